//! Waits until shards have what the view of a read asks for, and finds its segments.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::future::try_join_all;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    placement::SegmentFilter,
    read::{ReadView, ShardView},
};
use holdfast_scan::KeyScope;
use holdfast_segment::RowRef;
use holdfast_types::{
    Code, Failure, FieldId, Lsn, ManifestVersion, PartitionId, SegmentId, Timestamp,
};
use metrics::counter;
use tokio::time::timeout;

use crate::{
    node::Node,
    opening::Purpose,
    reading::{Needs, Part, Reading},
    shard::{Phase, ServedShard},
    view::{Extent, OpenSegment, View},
};

/// A read that waits longer than this is reported in the log.
const LOG_AFTER: Duration = Duration::from_secs(3);

impl Node {
    /// Waits until the shard serves this version or a later one, or fails. Returns the newest
    /// version.
    pub(crate) async fn wait_for_version(
        &self,
        shard: &ServedShard,
        at_least: ManifestVersion,
    ) -> Result<ManifestVersion, Failure> {
        let newest = || shard.newest().map_or(ManifestVersion(0), |v| v.version);
        if matches!(*shard.phase.borrow(), Phase::Serving) {
            let served = newest();
            if served >= at_least {
                return Ok(served);
            }
        }
        let mut phase = shard.phase.subscribe();
        // `phase` is sent again with every new version.
        let ready = async {
            let ready = phase.wait_for(|p| match p {
                Phase::Loading => false,
                Phase::Failed(_) => true,
                Phase::Serving => newest() >= at_least,
            });
            ready.await.map(|phase| phase.clone())
        };
        let ready = self.with_timeout(ready, || {
            let is_loading = matches!(*shard.phase.borrow(), Phase::Loading);
            if is_loading {
                format!("shard {} is still being loaded", shard.id)
            } else {
                format!(
                    "newly flushed segments are not served yet: shard {} is at manifest version \
                     {}, and {at_least} is needed",
                    shard.id,
                    newest()
                )
            }
        });
        match Box::pin(ready).await? {
            Ok(phase) => match phase {
                Phase::Failed(failure) => Err(failure),
                Phase::Loading | Phase::Serving => Ok(newest()),
            },
            Err(_) => Err(Failure::new(
                Code::CollectionNotLoaded,
                "collection not loaded: it was released",
            )),
        }
    }

    pub(crate) async fn wait_for_log(&self, shard: &ServedShard, lsn: Lsn) -> Result<(), Failure> {
        if shard.applied.upto() >= Some(lsn) {
            return Ok(());
        }
        let reached = self.with_timeout(shard.applied.wait_for(lsn), || {
            let applied = shard.applied.upto().unwrap_or(Lsn(0));
            format!(
                "shard {}: the read needs the deletes up to record {lsn} of the log, and they are \
                 applied up to {applied}",
                shard.id
            )
        });
        Box::pin(reached).await
    }

    /// Waits for at most the time that a read may take. Long before that a line is logged, because
    /// the client may give up earlier.
    async fn with_timeout<T>(
        &self,
        wait: impl Future<Output = T>,
        what: impl Fn() -> String,
    ) -> Result<T, Failure> {
        let mut wait = std::pin::pin!(wait);
        let soon = LOG_AFTER.min(self.options.wait_max);
        if let Ok(done) = timeout(soon, &mut wait).await {
            return Ok(done);
        }
        if self.may_log_waiting() {
            tracing::warn!("a read has waited for {soon:?}: {}", what());
        }
        let done = timeout(self.options.wait_max.saturating_sub(soon), wait).await;
        done.map_err(|_| {
            let what = what();
            Failure::new(Code::Unavailable, format!("{what}; try again"))
        })
    }

    /// What a read needs of a segment that is not open. It uses the indexes of the fields `searched`.
    pub(crate) fn extent_of_read(&self, searched: impl IntoIterator<Item = FieldId>) -> Extent {
        if self.loader.reads_by_ranges() {
            Extent::Ranges {
                columns: BTreeSet::new(),
                indexes: searched.into_iter().collect(),
            }
        } else {
            Extent::Whole
        }
    }

    /// The segments of a view that are in the requested share.
    pub(crate) async fn read(
        self: &Arc<Self>,
        view: &ReadView,
        share: &SegmentFilter,
        at: Timestamp,
        searched: Option<FieldId>,
    ) -> Result<Reading, Failure> {
        counter!("holdfast_query_node_reads_total").increment(1);
        let shards = self.shards_to_read(view.collection)?;
        let meta = self.meta(view.collection)?;
        let mut partitions: Vec<PartitionId> = match view.partitions.as_deref() {
            Some(partitions) => partitions.to_vec(),
            // The rows of a dropped partition disappear at once, whichever version is served.
            None => meta.partitions.iter().map(|p| p.id).collect(),
        };
        partitions.sort_unstable();
        let wanted = (share, &partitions[..]);
        let parts = view.shards.iter();
        let parts = parts.map(|requested| self.read_shard(&shards, &meta, requested, at, wanted));
        let parts = try_join_all(parts).await?;
        let needs_all_keys = view.namespace.is_none() && meta.schema.has_namespaces();
        let extent = self.extent_of_read(
            searched
                .into_iter()
                .chain(needs_all_keys.then(|| meta.schema.primary().id)),
        );
        let needs = Needs {
            meta,
            extent,
            namespace: view.namespace.clone(),
            searched,
        };
        let mut reading = Reading::new(Arc::clone(self), needs, parts);
        reading
            .narrow(&KeyScope::of_namespace(view.namespace.as_ref()))
            .await?;
        Ok(reading)
    }

    async fn read_shard(
        &self,
        shards: &[Arc<ServedShard>],
        meta: &CollectionMeta,
        requested: &ShardView,
        at: Timestamp,
        (share, partitions): (&SegmentFilter, &[PartitionId]),
    ) -> Result<Part, Failure> {
        let (shard, view) = self.shard_view(shards, meta, requested).await?;
        view.check_read(at)?;
        let mut left = view.share(share, partitions);
        left.retain(|place| !view.entries()[*place].is_retired_by(at));
        Ok(Part {
            shard: Arc::clone(shard),
            view,
            left,
            truncated: shard.truncated_upto(at),
        })
    }

    /// A shard at the requested version, with the log applied as far as requested.
    async fn shard_view<'a>(
        &self,
        shards: &'a [Arc<ServedShard>],
        meta: &CollectionMeta,
        requested: &ShardView,
    ) -> Result<(&'a Arc<ServedShard>, Arc<View>), Failure> {
        let shard = shards.get(requested.shard as usize).ok_or_else(|| {
            Failure::invalid(format!(
                "shard {} is not in 0..{}",
                requested.shard,
                shards.len()
            ))
        })?;
        let is_ready =
            || !matches!(*shard.phase.borrow(), Phase::Loading) && shard.applied.has_caught_up();
        if self.membership.is_some() && !is_ready() {
            // Another node can answer now.
            return Err(Failure::new(
                Code::CollectionNotLoaded,
                format!(
                    "shard {} is still being loaded on this query node",
                    shard.id
                ),
            ));
        }
        self.wait_for_version(shard, ManifestVersion(0)).await?;
        let generation = shard.generation();
        // Do this before taking the view: a view from before the log was lost is refused
        // afterwards.
        self.wait_for_log(shard, requested.lsn).await?;
        let view = self
            .view(shard, generation, requested.version, meta)
            .await?;
        Ok((shard, view))
    }

    /// The segments that contain these rows, in any shard.
    pub(crate) async fn segments_of(
        self: &Arc<Self>,
        view: &ReadView,
        rows: &[RowRef],
        meta: &Arc<CollectionMeta>,
    ) -> Result<Vec<Arc<OpenSegment>>, Failure> {
        let shards = self.shards_to_read(view.collection)?;
        let wanted: HashSet<SegmentId> = rows.iter().map(|row| row.segment).collect();
        let mut found = Vec::new();
        let extent = self.extent_of_read(None);
        for requested in view.shards.iter() {
            if found.len() == wanted.len() {
                break;
            }
            let (shard, view) = self.shard_view(&shards, meta, requested).await?;
            let entries = view.entries().iter();
            let entries: Vec<_> = entries.filter(|e| wanted.contains(&e.id)).collect();
            let opened = self.open_all(shard, &view, meta, &entries, &extent, Purpose::Read);
            found.extend(opened.await?);
        }
        Ok(found)
    }
}
