//! Fetches the rows of one namespace into the cache, which evicts them like those of any read.

use std::{collections::HashMap, sync::Arc};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::query_node::LoadProgress;
use holdfast_types::{Code, CollectionId, Failure, FieldId, ManifestVersion, Namespace, Timestamp};
use parking_lot::Mutex;

use crate::{node::Node, opening::Purpose, shard::ServedShard};

/// Maximum number of prewarms that a node runs or remembers.
const TASKS_MAX: usize = 1_024;

/// A request to prewarm a namespace. Its repetitions ask for the progress.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Task {
    pub(crate) collection: CollectionId,
    pub(crate) namespace: Namespace,
    /// The fields to fetch; empty for all.
    pub(crate) fields: Vec<FieldId>,
    /// Tells this request from earlier ones for the same rows.
    pub(crate) until: Timestamp,
}

/// The recent prewarms, each with its outcome once it has ended.
pub(crate) type Tasks = Mutex<HashMap<Task, Option<Result<(), Failure>>>>;

impl Node {
    /// Starts a prewarm unless it is known, and returns its progress.
    pub(crate) fn prewarm_namespace(self: &Arc<Self>, task: Task) -> Result<LoadProgress, Failure> {
        let meta = self.meta(task.collection)?;
        let shards = self.shards_to_read(task.collection)?;
        let progress = |loaded| Ok(LoadProgress { loaded, total: 1 });
        let mut tasks = self.prewarms.lock();
        match tasks.get(&task).cloned() {
            Some(None) => return progress(0),
            Some(Some(Ok(()))) => return progress(1),
            Some(Some(Err(failure))) => {
                tasks.remove(&task);
                return Err(failure);
            }
            None => {}
        }
        if tasks.len() >= TASKS_MAX {
            tasks.retain(|_, outcome| outcome.is_none());
        }
        if tasks.len() >= TASKS_MAX {
            let problem =
                format!("{TASKS_MAX} namespaces are being prewarmed already: try again later");
            return Err(Failure::new(Code::QuotaExceeded, problem));
        }
        tasks.insert(task.clone(), None);
        let node = Arc::clone(self);
        self.shutdown.spawn(async move {
            let fetching = Box::pin(node.fetch_namespace(&shards, &meta, &task));
            let outcome = node.shutdown.token().run_until_cancelled(fetching).await;
            node.prewarms.lock().insert(task, outcome);
        });
        progress(0)
    }

    async fn fetch_namespace(
        self: &Arc<Self>,
        shards: &[Arc<ServedShard>],
        meta: &Arc<CollectionMeta>,
        task: &Task,
    ) -> Result<(), Failure> {
        let is_wanted = |id: &FieldId| {
            *id != meta.schema.primary().id && (task.fields.is_empty() || task.fields.contains(id))
        };
        let fields: Vec<FieldId> = meta
            .schema
            .fields
            .iter()
            .map(|field| field.id)
            .filter(is_wanted)
            .collect();
        let extent = self.extent_of_read(fields.iter().copied());
        let assignment = self.assignment(meta);
        for shard in shards {
            self.wait_for_version(shard, ManifestVersion(0)).await?;
            let view = shard
                .newest()
                .ok_or_else(|| shard.not_served(ManifestVersion(0)))?;
            self.wait_for_log(shard, view.covers()).await?;
            let _turn = self.warming.acquire().await;
            for entry in view.entries() {
                let bounds = self.components.store.bounds(entry).await?;
                if !task.namespace.overlaps(&bounds.pk_min, &bounds.pk_max)
                    || entry.retired_at.is_some()
                    || !assignment.predicate()(entry.id)
                {
                    continue;
                }
                for open in self
                    .open_all(shard, &view, meta, &[entry], &extent, Purpose::Read)
                    .await?
                {
                    open.segment.update_schema(&meta.schema);
                    holdfast_scan::prewarm_namespace(
                        &self.components.pool,
                        &open.segment,
                        &task.namespace,
                        &fields,
                    )
                    .await?;
                }
            }
        }
        Ok(())
    }
}
