//! The loops: index builds, merges, garbage collection, and shutdown.

use std::{sync::Arc, time::Duration};

use holdfast_meta::topology::{Phase, Site, Topology};
use holdfast_node_api::{
    coordinator::{CompactionProgress, Done, IndexProgress, MergeState},
    stream_node::FreshSegment,
};
use holdfast_runtime::Shutdown;
use holdfast_types::{Code, Failure, SegmentId};

use super::{
    ddl::{set, unset},
    fixtures,
    world::{World, eventually, on},
};
use crate::Options;

/// With such long periods, work can only begin because it was announced.
fn long_periods() -> Options {
    Options {
        scheduling_interval: Duration::from_secs(3_600),
        retry_min: Duration::from_millis(1),
        ..Options::default()
    }
}

struct Running {
    shutdown: Shutdown,
    task: tokio::task::JoinHandle<()>,
}

impl World {
    fn run(&self) -> Running {
        let shutdown = Shutdown::new();
        let task = tokio::spawn(Arc::clone(&self.service).run(shutdown.clone()));
        Running { shutdown, task }
    }

    async fn enter(&self, phase: Phase) {
        let mut topology = Topology::alone(Site::default());
        topology.groups[0].phase = phase;
        let storing = self.catalog.update_topology(|_| Ok(topology.clone()));
        storing.await.unwrap();
    }

    async fn progress(&self) -> IndexProgress {
        self.service
            .index_progress(&on("c"), None)
            .await
            .unwrap()
            .remove(0)
    }
}

impl Running {
    async fn stop(self) {
        self.shutdown.trigger();
        tokio::time::timeout(Duration::from_secs(20), self.task)
            .await
            .unwrap()
            .unwrap();
    }
}

#[tokio::test]
async fn indexes_are_built_as_soon_as_segments_or_definitions_appear() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    let running = w.run();
    w.store_segments(partition, &[1], |_| {}).await;
    w.index("vec", &[]).await.unwrap();
    eventually("segment 1 is indexed", async || {
        w.segments().await == [(1, 1)]
    })
    .await;
    w.store_segments(partition, &[2, 3], |s| {
        s.rows = if s.id.0 == 3 { 10 } else { 2_000 }
    })
    .await;
    eventually("segment 2 is indexed", async || {
        w.segments().await == [(1, 1), (2, 1), (3, 0)]
    })
    .await;
    let p = w.progress().await;
    assert_eq!(
        (p.indexed_rows, p.total_rows, p.pending_rows, p.failure),
        (4_010, 4_010, 0, None)
    );
    running.stop().await;
}

#[tokio::test]
async fn each_worker_gets_an_index_to_build() {
    let mut w = World::with(long_periods()).await;
    let parts = crate::Components {
        workers: Arc::new(|| 3),
        ..w.service.parts.clone()
    };
    let opened = crate::CoordinatorService::open(long_periods(), parts).await;
    w.service = opened.unwrap();
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1, 2, 3, 4, 5], |s| {
        s.rows = 1_000_000;
        s.bytes = 8 << 30;
    })
    .await;
    w.index("vec", &[]).await.unwrap();
    let gate = w.worker.gate.lock().await;
    let running = w.run();
    let started = parking_lot::Mutex::new(0);
    eventually("three builds run", async || {
        let calls = w.calls.take();
        let mut started = started.lock();
        *started += calls.iter().filter(|c| c.starts_with("build")).count();
        *started >= 3
    })
    .await;
    assert_eq!(*started.lock(), 3);
    drop(gate);
    eventually("all are indexed", async || {
        w.segments().await.iter().all(|(_, indexes)| *indexes == 1)
    })
    .await;
    running.stop().await;
}

#[tokio::test]
async fn each_worker_gets_a_merge() {
    // Small segments, and full ones.
    for bytes in [100 << 20, 300 << 20] {
        let options = Options {
            large_segment_bytes: 1_300 << 20,
            index_rows_min: Some(u64::MAX),
            ..long_periods()
        };
        let mut w = World::with(options.clone()).await;
        let parts = crate::Components {
            workers: Arc::new(|| 3),
            budget: holdfast_runtime::MemoryBudget::new(64 << 30),
            ..w.service.parts.clone()
        };
        w.service = crate::CoordinatorService::open(options, parts)
            .await
            .unwrap();
        let partition = w.collection().await.partitions[0].id;
        let ids: Vec<i64> = (1..=24).collect();
        w.store_segments(partition, &ids, |s| s.bytes = bytes).await;
        w.index("vec", &[]).await.unwrap();
        let gate = w.worker.gate.lock().await;
        let running = w.run();
        let merges = || {
            w.calls
                .made
                .lock()
                .iter()
                .filter(|c| c.starts_with("merge"))
                .count()
        };
        eventually("three merges run", async || merges() >= 3).await;
        assert_eq!(merges(), 3);
        drop(gate);
        eventually("the others follow", async || merges() > 3).await;
        running.stop().await;
    }
}

#[tokio::test]
async fn a_collection_that_is_planned_in_batches_gets_each_index_once() {
    let w = World::with(long_periods()).await;
    let meta = w.collection().await;
    w.service
        .alter_collection(&on("c"), &set("collection.divide_by_vector", "false"))
        .await
        .unwrap();
    let ids: Vec<i64> = (1..=520).collect();
    // All are too large for a merge, and only three have enough rows for an index.
    w.store_segments(meta.partitions[0].id, &ids, |s| {
        s.rows = if s.id.0 <= 3 { 100_000 } else { 10 };
        s.bytes = 8 << 30;
    })
    .await;
    w.index("vec", &[]).await.unwrap();
    let running = w.run();
    eventually("all three are indexed", async || {
        w.progress().await.pending_rows == 0
    })
    .await;
    assert!(w.service.index_work.is_batched(meta.id));
    running.stop().await;
    let calls = w.calls.take();
    assert_eq!(calls.iter().filter(|c| c.starts_with("build")).count(), 3);
}

#[tokio::test]
async fn no_build_starts_during_a_switchover() {
    let w = World::with(long_periods()).await;
    let meta = w.collection().await;
    // The segments are too large for a merge.
    w.store_segments(meta.partitions[0].id, &[1, 2], |s| s.bytes = 8 << 30)
        .await;
    w.index("vec", &[]).await.unwrap();
    let builds = || {
        let calls = w.calls.made.lock();
        calls.iter().filter(|c| c.starts_with("build")).count()
    };
    let gate = w.worker.gate.lock().await;
    let running = w.run();
    eventually("the first build runs", async || builds() == 1).await;
    w.enter(Phase::Draining).await;
    drop(gate);
    eventually("it has ended", async || w.segments().await[0].1 > 0).await;
    assert_eq!(builds(), 1);

    // The switchover is given up.
    w.enter(Phase::Active).await;
    w.service.announce_segments(meta.id);
    eventually("each segment is indexed once", async || {
        w.segments().await == [(1, 1), (2, 1)]
    })
    .await;
    running.stop().await;
}

#[tokio::test]
async fn an_empty_collection_is_indexed_at_once() {
    let w = World::new().await;
    let partition = w.collection().await.partitions[0].id;
    assert_eq!(w.service.index_progress(&on("c"), None).await, Ok(vec![]));
    w.index("vec", &[]).await.unwrap();
    let p = w.progress().await;
    assert_eq!((p.indexed_rows, p.total_rows, p.pending_rows), (0, 0, 0));
    *w.streams.fresh.lock() = vec![FreshSegment {
        id: SegmentId(9),
        partition,
        shard: 0,
        rows: 7,
        bytes: 1,
        growing: true,
        oldest: None,
    }];
    let p = w.progress().await;
    assert_eq!((p.indexed_rows, p.total_rows, p.pending_rows), (7, 7, 0));
}

#[tokio::test]
async fn a_build_that_fails_is_tried_again_unless_it_is_final() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1], |_| {}).await;
    w.index("vec", &[]).await.unwrap();
    *w.worker.index_failure.lock() = Some(Failure::new(Code::Unavailable, "no memory"));
    let running = w.run();
    let builds = || {
        w.calls
            .made
            .lock()
            .iter()
            .filter(|c| c.starts_with("build"))
            .count()
    };
    eventually("the build was tried", async || builds() == 1).await;
    assert_eq!(w.progress().await.failure, None);
    w.clock.advance(Duration::from_secs(1));
    eventually("the build was tried again", async || builds() == 2).await;
    *w.worker.index_failure.lock() = Some(Failure::invalid("row 3 is no vector"));
    eventually("the failure is final", async || {
        w.clock.advance(Duration::from_secs(1));
        w.progress().await.failure.is_some()
    })
    .await;
    let p = w.progress().await;
    assert_eq!(
        (p.pending_rows, p.failure.as_deref()),
        (2_000, Some("row 3 is no vector"))
    );
    running.stop().await;
}

#[tokio::test]
async fn a_forced_compaction_runs_and_its_result_is_indexed() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    w.index("vec", &[]).await.unwrap();
    w.store_segments(partition, &[1, 2], |_| {}).await;
    let id = w.service.compact(&on("c"), true).await.unwrap();
    assert!(id > 0);
    let waiting = w.service.compaction_progress(id).await.unwrap();
    assert_eq!((waiting.executing, waiting.completed), (1, 0));
    let running = w.run();
    let done = async || w.service.compaction_progress(id).await.unwrap().completed == 1;
    eventually("the compaction is done", done).await;
    let progress = w.service.compaction_progress(id).await.unwrap();
    assert_eq!(progress.plans[0].sources, [1, 2]);
    assert_eq!(progress.plans[0].target, Some(1_001));
    eventually("the result is indexed", async || {
        w.segments().await == [(1_001, 1)]
    })
    .await;
    let listed = w.service.stored_segments(&on("c")).await.unwrap();
    assert_eq!(listed[0].merged_from, [1, 2]);
    assert_eq!(
        w.service.compact(&on("c"), true).await,
        Ok(-1),
        "nothing is left to be gained"
    );
    assert_eq!(
        w.service.compaction_progress(-1).await,
        Ok(CompactionProgress::default())
    );
    running.stop().await;
}

#[tokio::test]
async fn the_next_coordinator_goes_on_with_a_compaction_unless_it_is_cancelled() {
    for (cancels, state, segments) in [(false, "completed", 1), (true, "cancelled", 2)] {
        let mut w = World::with(long_periods()).await;
        let partition = w.collection().await.partitions[0].id;
        w.store_segments(partition, &[1, 2], |_| {}).await;
        let id = w.service.compact(&on("c"), true).await.unwrap();
        if cancels {
            let job = w.catalog.job(id).await.unwrap().unwrap();
            w.catalog.cancel_job(&job).await.unwrap();
        }
        w.restart().await;
        let progress = async || w.service.compaction_progress(id).await.unwrap();
        assert_eq!(progress().await.executing, 1);
        let running = w.run();
        eventually("it has ended", async || progress().await.executing == 0).await;
        assert_eq!(progress().await.completed, u64::from(!cancels));
        assert_eq!(
            w.catalog.job(id).await.unwrap().unwrap().state_name(),
            state
        );
        assert_eq!(w.segments().await.len(), segments);
        running.stop().await;
    }
}

#[tokio::test]
async fn small_segments_are_merged_without_being_asked() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    let running = w.run();
    w.store_segments(partition, &[1, 2, 3, 4], |_| {}).await;
    eventually("they are merged", async || {
        w.segments().await == [(1_001, 0)]
    })
    .await;
    running.stop().await;
}

#[tokio::test]
async fn a_long_load_is_merged_on_its_way_but_only_into_final_segments() {
    // Thirteen fill a large segment.
    for (segments, indexed, sources) in [(127, 20, 0), (128, 12, 0), (128, 20, 13)] {
        let w = World::with(long_periods()).await;
        w.collection().await;
        let hnsw = [("index_type", "HNSW"), ("metric_type", "L2")];
        w.index("vec", &hnsw).await.unwrap();
        let meta = w.c();
        let ids = Vec::from_iter(1..=segments);
        let shard = meta.shard_ids().next().unwrap();
        let is_indexed = |id: i64| id > segments - indexed;
        w.store_segments(meta.partitions[0].id, &ids, |s| {
            s.bytes = 300 << 20;
            if is_indexed(s.id.0) {
                let index = fixtures::index_entry(shard, s.id, meta.indexes[0].id);
                s.indexes.push(index);
            }
        })
        .await;
        w.service.plan_merge().await;
        let merging = w.service.compactions.lock().sources();
        assert_eq!(merging.len(), sources, "{indexed} of {segments}");
        assert!(merging.iter().all(|id| is_indexed(id.0)));
    }
}

#[tokio::test]
async fn a_collection_may_leave_merges_to_its_clients() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1, 2, 3, 4], |_| {}).await;
    let key = "collection.autocompaction.enabled";
    w.service
        .alter_collection(&on("c"), &set(key, "false"))
        .await
        .unwrap();
    assert!(!w.service.plan_merge().await, "nobody asked");
    w.service
        .alter_collection(&on("c"), &unset(key))
        .await
        .unwrap();
    assert!(w.service.plan_merge().await);
}

#[tokio::test]
async fn a_client_waits_for_a_merge_that_is_running_already() {
    let w = World::with(long_periods()).await;
    let meta = w.collection().await;
    let partition = meta.partitions[0].id;
    w.store_segments(partition, &[1, 2, 3, 4], |_| {}).await;
    let closed = w.worker.gate.lock().await;
    let running = w.run();
    eventually("a merge is under way", async || {
        let made = w.calls.made.lock();
        made.iter().any(|c| c.starts_with("merge"))
    })
    .await;
    let id = w.service.compact(&on("c"), false).await.unwrap();
    assert!(id > 0, "there is something to wait for: {id}");
    let progress = w.service.compaction_progress(id).await.unwrap();
    assert_eq!((progress.executing, progress.plans.len()), (1, 1));
    assert_eq!(progress.plans[0].state, Some(MergeState::Running(Done {})));
    assert_eq!(progress.plans[0].partition, partition.0);
    let listed = w.service.compactions(&on("c")).await.unwrap();
    assert_eq!(listed, progress);
    drop(closed);
    eventually("it is done", async || {
        let progress = w.service.compaction_progress(id).await.unwrap();
        progress.completed == 1 && progress.plans[0].target == Some(1_001)
    })
    .await;
    assert_eq!(w.service.compact(&on("c"), false).await, Ok(-1));
    running.stop().await;
}

#[tokio::test]
async fn a_compaction_that_keeps_failing_is_reported() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1, 2], |_| {}).await;
    w.calls.fail("merge");
    let running = w.run();
    let id = w.service.compact(&on("c"), false).await.unwrap();
    let failed = async || w.service.compaction_progress(id).await.unwrap().failed == 1;
    eventually("it has failed", failed).await;
    let merges = w
        .calls
        .take()
        .iter()
        .filter(|c| c.starts_with("merge"))
        .count();
    assert_eq!(merges, 5);
    running.stop().await;
}

#[tokio::test]
async fn a_running_job_does_not_delay_a_shutdown() {
    let w = World::with(long_periods()).await;
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1, 2, 3, 4], |_| {}).await;
    w.index("vec", &[]).await.unwrap();
    let _closed = w.worker.gate.lock().await;
    let running = w.run();
    eventually("a build and a merge are under way", async || {
        let made = w.calls.made.lock();
        made.iter().any(|c| c.starts_with("merge"))
    })
    .await;
    running.stop().await;
    assert_eq!(w.segments().await.len(), 4, "nothing was committed");
}

#[tokio::test]
async fn undone_work_is_finished_while_running() {
    let w = World::with(long_periods()).await;
    w.collection().await;
    w.calls.fail("drop_collection");
    w.service.drop_collection(&on("c")).await.unwrap();
    w.calls.stop_failing();
    let running = w.run();
    eventually("the drop is finished", async || {
        w.catalog.snapshot().list_dropping().is_empty()
    })
    .await;
    running.stop().await;
}

#[tokio::test]
async fn objects_of_a_dropped_collection_are_deleted_after_the_grace() {
    let options = Options {
        gc_interval: Duration::from_millis(1),
        gc_grace: Duration::from_millis(1),
        ..long_periods()
    };
    let w = World::with(options).await;
    // The age of objects comes from the machine's clock, so this clock has to be far ahead of it.
    w.clock.set(4_000_000_000_000);
    let partition = w.collection().await.partitions[0].id;
    w.store_segments(partition, &[1], |_| {}).await;
    assert!(w.object_files() > 0);
    w.service.drop_collection(&on("c")).await.unwrap();
    let running = w.run();
    eventually("all objects are gone", async || {
        w.clock.advance(Duration::from_secs(1));
        w.object_files() == 0
    })
    .await;
    running.stop().await;
}
