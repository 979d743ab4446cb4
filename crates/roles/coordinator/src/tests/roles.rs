//! Fakes of the other roles. They record their calls, and fail when told to.

use std::{collections::HashSet, sync::Arc};

use async_trait::async_trait;
use holdfast_node_api::{
    Topology, Worker, fake,
    query_node::{LoadProgress, LoadedSegment},
    stream_node::{ChannelPoint, Flushed, FreshSegment, Shards},
    worker::{Compacted, CompactionJob, IndexJob, JobOutcome},
};
use holdfast_storage::{CommitError, Manifests};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, PartitionId, SegmentId, Timestamp};
use parking_lot::Mutex;

use super::fixtures::{index_entry, segment};

/// The calls to all roles, in order, and which calls fail.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) made: Mutex<Vec<String>>,
    failing: Mutex<HashSet<&'static str>>,
}

impl Calls {
    fn call(&self, name: &'static str, about: impl std::fmt::Display) -> Result<(), Failure> {
        self.made.lock().push(format!("{name} {about}"));
        if self.failing.lock().contains(name) {
            return Err(Failure::new(Code::Unavailable, format!("{name} fails")));
        }
        Ok(())
    }

    pub(super) fn fail(&self, name: &'static str) {
        self.failing.lock().insert(name);
    }

    pub(super) fn stop_failing(&self) {
        self.failing.lock().clear();
    }

    /// The calls since this was last called.
    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.made.lock())
    }
}

#[derive(Default)]
pub(super) struct FakeStreamNode {
    pub(super) calls: Arc<Calls>,
    pub(super) fresh: Mutex<Vec<FreshSegment>>,
}

impl Topology for FakeStreamNode {}

#[async_trait]
impl fake::StreamNode for FakeStreamNode {
    async fn point_of_channel(&self, _: ChannelId, _: Timestamp) -> Result<ChannelPoint, Failure> {
        Ok(ChannelPoint::default())
    }

    async fn flush(&self, shards: Shards) -> Result<Flushed, Failure> {
        self.calls.call("flush", shards.collection)?;
        Ok(Flushed {
            segments: vec![SegmentId(5)],
            ts: Timestamp::from_unix_ms(77_000_000),
        })
    }

    async fn truncate(&self, shards: Shards) -> Result<Timestamp, Failure> {
        self.calls.call("truncate", shards.collection)?;
        Ok(Timestamp::from_unix_ms(66_000_000))
    }

    async fn drop_partition(&self, _: Shards, partition: PartitionId) -> Result<(), Failure> {
        self.calls.call("drop_partition", partition)?;
        self.fresh.lock().retain(|s| s.partition != partition);
        Ok(())
    }

    async fn drop_collection(&self, collection: CollectionId) -> Result<(), Failure> {
        self.calls.call("drop_collection", collection)
    }

    async fn fresh_segments(&self, _: Shards) -> Result<Vec<FreshSegment>, Failure> {
        Ok(self.fresh.lock().clone())
    }
}

pub(super) struct FakeQueryNode {
    pub(super) calls: Arc<Calls>,
    pub(super) progress: Mutex<Result<LoadProgress, Failure>>,
    pub(super) nodes: Mutex<Vec<Arc<str>>>,
    pub(super) segments: Mutex<Vec<LoadedSegment>>,
    pub(super) searched_queries: Mutex<u64>,
}

impl FakeQueryNode {
    pub(super) fn new(calls: Arc<Calls>) -> Self {
        let progress = Mutex::new(Ok(LoadProgress {
            loaded: 1,
            total: 1,
        }));
        Self {
            calls,
            progress,
            nodes: Mutex::default(),
            segments: Mutex::default(),
            searched_queries: Mutex::default(),
        }
    }
}

impl Topology for FakeQueryNode {
    fn nodes(&self) -> Vec<Arc<str>> {
        self.nodes.lock().clone()
    }
}

#[async_trait]
impl fake::QueryNode for FakeQueryNode {
    async fn load(&self, collection: CollectionId) -> Result<(), Failure> {
        self.calls.call("load", collection)
    }

    async fn release(&self, collection: CollectionId) -> Result<(), Failure> {
        self.calls.call("release", collection)
    }

    async fn progress(&self, _: CollectionId) -> Result<LoadProgress, Failure> {
        self.progress.lock().clone()
    }

    async fn searched_queries(&self, _: CollectionId) -> Result<u64, Failure> {
        Ok(*self.searched_queries.lock())
    }

    async fn segments(&self, _: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        Ok(self.segments.lock().clone())
    }
}

/// A worker that commits manifests, but writes no files.
pub(super) struct FakeWorker {
    pub(super) calls: Arc<Calls>,
    pub(super) manifests: Arc<Manifests>,
    /// While set, every index build fails with this.
    pub(super) index_failure: Mutex<Option<Failure>>,
    /// Locked by a test to make jobs wait.
    pub(super) gate: tokio::sync::Mutex<()>,
}

#[async_trait]
impl Worker for FakeWorker {
    async fn build_index(&self, job: IndexJob) -> Result<JobOutcome, Failure> {
        self.calls
            .call("build", format!("{} {}", job.segment, job.index))?;
        let _open = self.gate.lock().await;
        if let Some(failure) = self.index_failure.lock().clone() {
            return Err(failure);
        }
        let update = self.manifests.update(job.shard, |current| {
            let mut next = current
                .expect("a job is about a segment")
                .next(Timestamp::ZERO);
            let found = next.segments.iter_mut().find(|s| s.id == job.segment);
            let entry = index_entry(job.shard, job.segment, job.index);
            found.expect("nobody merged it").indexes.push(entry);
            Ok::<_, CommitError>(Some(next))
        });
        update.await.expect("committed");
        Ok(JobOutcome::Done)
    }

    async fn compact(&self, job: CompactionJob) -> Result<Compacted, Failure> {
        self.calls.call("merge", job.sources.len())?;
        let _open = self.gate.lock().await;
        let mut target = None;
        let update = self.manifests.update(job.shard, |current| {
            let mut next = current
                .expect("a job is about segments")
                .next(Timestamp::ZERO);
            let (gone, kept): (Vec<_>, Vec<_>) = next
                .segments
                .into_iter()
                .partition(|s| job.sources.contains(&s.id));
            next.segments = kept;
            let mut merged = segment(job.shard, gone[0].partition, gone[0].id.0 + 1_000);
            merged.rows = gone.iter().map(|s| s.rows).sum();
            merged.level = 1;
            target = Some(merged.id);
            next.segments.push(merged);
            Ok::<_, CommitError>(Some(next))
        });
        update.await.expect("committed");
        Ok(Compacted {
            outcome: JobOutcome::Done,
            target,
        })
    }
}
