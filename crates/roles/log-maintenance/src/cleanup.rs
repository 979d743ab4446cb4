//! Deletes what is no longer needed on this disk and in object storage.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use holdfast_log_store::{ListName, Listed, LogStoreError};
use holdfast_types::{ChannelId, LogSegment};
use holdfast_wal_protocol::{
    maintenance::{LocalCopy, droppable, is_orphaned_upload},
    messages::{Answer, Ask, Request},
    meta::SegmentState,
};

use crate::{
    cluster_state::ClusterState,
    maintenance::{Maintenance, Memory},
    metrics,
};

/// Time limit for the log-node to drop segments.
const PATIENCE: Duration = Duration::from_secs(10);

impl Maintenance {
    /// Drops segments from this disk that were trimmed, or that are in object storage and exceed
    /// the limits for local copies.
    pub(crate) async fn drop_unneeded_segments(&self, memory: &mut Memory, state: &ClusterState) {
        // If this fails, the log-node is stopping.
        let Ok(status) = self.log_node.status().await else {
            return;
        };
        let images = status.image.logs.iter();
        let held: BTreeMap<ChannelId, Vec<LogSegment>> = images
            .map(|(log, image)| (*log, image.segments.keys().copied().collect()))
            .collect();
        self.note_uploaded(memory, state, &held).await;
        let rule = self.options.local();
        let dropped = droppable(&state.logs, &held, &memory.stored, rule, self.now());
        for (log, through) in dropped {
            let count = held[&log].iter().filter(|s| **s <= through).count();
            match self.trim_here(log, through).await {
                Ok(()) => {
                    tracing::info!(%log, %through, count, "dropped log segments from this disk");
                    ::metrics::counter!(metrics::DROPPED).increment(count as u64);
                }
                Err(problem) => {
                    tracing::warn!(
                        %log, %through, problem,
                        "cannot drop log segments from this disk: will try again"
                    );
                }
            }
        }
    }

    /// Records which segments on this disk can be read from object storage.
    async fn note_uploaded(
        &self,
        memory: &mut Memory,
        state: &ClusterState,
        held: &BTreeMap<ChannelId, Vec<LogSegment>>,
    ) {
        let all = held.iter();
        let here: BTreeSet<(ChannelId, LogSegment)> = all
            .flat_map(|(log, segments)| segments.iter().map(|segment| (*log, *segment)))
            .collect();
        memory.stored.retain(|key, _| here.contains(key));
        let Some(objects) = &self.objects else { return };
        for (log, segment) in here {
            let view = state.logs.get(&log);
            let descriptor = view.and_then(|view| view.segments.get(&segment));
            let Some(SegmentState::Tiered { manifest, .. }) = descriptor.map(|d| &d.state) else {
                continue;
            };
            if memory.stored.contains_key(&(log, segment)) {
                continue;
            }
            match objects.open_segment(log, manifest).await {
                Ok(stored) => {
                    let here = LocalCopy {
                        since: self.now(),
                        bytes: stored.bytes(),
                    };
                    memory.stored.insert((log, segment), here);
                }
                Err(error) => {
                    tracing::warn!(
                        %log, %segment, %error,
                        "cannot read an uploaded log segment from object storage: it stays on this \
                         disk"
                    );
                    // If object storage does not answer, the other segments cannot be read either.
                    // A damaged object affects only its own log.
                    if matches!(error, LogStoreError::Unavailable { .. }) {
                        return;
                    }
                }
            }
        }
    }

    async fn trim_here(&self, log: ChannelId, through: LogSegment) -> Result<(), String> {
        let asked = async {
            let (session, mut answers) = self.log_node.join().await.map_err(|e| e.to_string())?;
            let request = Request {
                cluster: self.cluster,
                storage: Some(self.storage),
                sender: self.owner.clone(),
                ask: Ask::Trim { log, through },
            };
            let given = session.request(request).await;
            given.map_err(|e| e.to_string())?;
            match answers.recv().await.map(|reply| reply.answer) {
                Some(Answer::Trimmed { .. }) => Ok(()),
                Some(Answer::Rejected { why, .. }) => Err(why.to_string()),
                other => Err(format!("unexpected answer {other:?}")),
            }
        };
        tokio::time::timeout(PATIENCE, asked)
            .await
            .unwrap_or_else(|_| Err(format!("no answer within {PATIENCE:?}")))
    }

    /// Lists all objects, if it is time to look for unreachable ones. This must happen before the
    /// metadata is read: objects written later are then not in the list.
    pub(crate) async fn list_objects(&self, memory: &mut Memory) -> Option<Listed> {
        let objects = self.objects.as_ref()?;
        let every = self.options.garbage_interval;
        let looked = memory.garbage_searched;
        if looked.is_some_and(|at| self.now().saturating_sub(at) < every) {
            return None;
        }
        memory.garbage_searched = Some(self.now());
        match objects.list().await {
            Ok(listed) => Some(listed),
            Err(error) => {
                tracing::warn!(%error, "cannot list the objects of the logs: will try again later");
                None
            }
        }
    }

    /// Deletes objects that have been unreachable for long enough.
    pub(crate) async fn delete_unreachable(
        &self,
        memory: &mut Memory,
        state: &ClusterState,
        listed: Option<Listed>,
    ) {
        let (Some(objects), Some(mut listed)) = (&self.objects, listed) else {
            return;
        };
        let Listed { folders, lists } = &mut listed;
        folders.retain(|folder, _| {
            let view = state.logs.get(&folder.log);
            view.is_some_and(|view| is_orphaned_upload(view, folder.segment, &folder.path))
        });
        let now = self.now();
        let before = std::mem::take(&mut memory.garbage);
        for folder in folders.keys() {
            let since = before.get(folder).copied().unwrap_or(now);
            memory.garbage.insert(folder.clone(), since);
        }
        // Keep only the lists that can be deleted: those that are not current, and can no longer
        // become current. The current list must be known for that.
        lists.retain(|name, list| {
            let view = state.logs.get(&list.log);
            let known = view.is_some_and(|view| view.list_ref.is_none());
            let current = memory.lists.get(&list.log).map(|(manifest, _)| manifest);
            let counts = current.is_some_and(|current| *current.key == **name);
            known && !counts && !list.may_follow(current)
        });
        let before = std::mem::take(&mut memory.garbage_lists);
        for name in lists.keys() {
            let since = before.get(name).copied().unwrap_or(now);
            memory.garbage_lists.insert(name.clone(), since);
        }
        if !state.is_first(self.storage) {
            return;
        }
        let grace = self.options.garbage_grace;
        for (name, ListName { log, .. }) in listed.lists {
            if now.saturating_sub(memory.garbage_lists[&name]) < grace {
                continue;
            }
            if let Err(error) = objects.delete(&name).await {
                tracing::warn!(%error, "cannot delete an unused object: will try again later");
                return;
            }
            ::metrics::counter!(metrics::OBJECTS_DELETED).increment(1);
            tracing::info!(%log, name, "deleted an unused list of old log segments");
        }
        for (folder, names) in listed.folders {
            if now.saturating_sub(memory.garbage[&folder]) < grace {
                continue;
            }
            for name in names {
                if let Err(error) = objects.delete(&name).await {
                    tracing::warn!(%error, "cannot delete an unused object: will try again later");
                    return;
                }
                ::metrics::counter!(metrics::OBJECTS_DELETED).increment(1);
            }
            let log = folder.log;
            let segment = folder.segment;
            tracing::info!(
                %log, %segment, folder = folder.path,
                "deleted unused objects of a log segment"
            );
        }
    }
}
