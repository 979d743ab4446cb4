//! Moves the descriptors of a log's old segments from the metadata store into a list in object
//! storage, so that the metadata store holds few keys. Also adds the segments in such lists to the
//! cluster's state.

use holdfast_log_store::{LogStore, LogStoreError};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    meta::{LogView, TxnOutcome, move_to_list},
    segment_list::{SegmentList, extend},
};

use crate::{
    cluster_state::ClusterState,
    maintenance::{Maintenance, Memory},
};

impl Maintenance {
    /// Extends the list of each log if that is due and this node's task, and adds the listed
    /// segments to the log's view. If the list cannot be read, the view keeps its reference to the
    /// list.
    pub(crate) async fn add_listed_segments(&self, memory: &mut Memory, state: &mut ClusterState) {
        let Some(objects) = &self.objects else { return };
        let first = state.is_first(self.storage);
        memory.lists.retain(|log, _| {
            let view = state.logs.get(log);
            view.is_some_and(|view| view.list_ref.is_some())
        });
        for (log, view) in &mut state.logs {
            let list = match list_of(objects, memory, *log, view).await {
                Ok(list) => list,
                Err(error) => {
                    tracing::warn!(
                        %log, %error,
                        "cannot read the list of a log's old segments: will try again"
                    );
                    continue;
                }
            };
            if first && let Some(longer) = extend(view, &list) {
                self.write_list(objects, memory, *log, view, &longer).await;
            }
            view.segments.extend(list.segments);
            view.list_ref = None;
        }
    }

    async fn write_list(
        &self,
        objects: &LogStore,
        memory: &mut Memory,
        log: ChannelId,
        view: &LogView,
        list: &SegmentList,
    ) {
        memory.attempts += 1;
        let before = view.list_ref.as_ref().map(|list_ref| &list_ref.manifest);
        let by = (&self.owner, memory.attempts);
        let written = objects.put_list(log, list, before, by);
        let list_ref = match written.await {
            Ok(Some(list_ref)) => list_ref,
            Ok(None) => return,
            Err(error) => {
                tracing::warn!(
                    %log, %error,
                    "cannot write the list of a log's old segments: will try again"
                );
                return;
            }
        };
        let Some(txn) = move_to_list(log, view, &list_ref) else {
            return;
        };
        match self.registry.txn(&txn).await {
            TxnOutcome::Applied => {
                let segments = list.segments.len();
                tracing::info!(
                    %log, segments, through = %list_ref.through,
                    "moved a log's old segments to a list in object storage"
                );
            }
            TxnOutcome::Refused => drop(objects.delete(&list_ref.manifest.key).await),
            // If the list is not used, it is cleaned up later.
            TxnOutcome::Unknown => {}
        }
    }
}

/// The list that a view refers to; an empty one if there is none. Each list is read only once.
async fn list_of(
    objects: &LogStore,
    memory: &mut Memory,
    log: ChannelId,
    view: &LogView,
) -> Result<SegmentList, LogStoreError> {
    let Some(list_ref) = &view.list_ref else {
        return Ok(SegmentList::default());
    };
    if let Some((manifest, list)) = memory.lists.get(&log)
        && *manifest == list_ref.manifest
    {
        return Ok(list.clone());
    }
    let list = objects.read_list(log, &list_ref.manifest).await?;
    let known = (list_ref.manifest.clone(), list.clone());
    memory.lists.insert(log, known);
    Ok(list)
}
