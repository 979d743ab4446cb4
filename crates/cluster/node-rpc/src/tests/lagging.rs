//! Nodes with catalogs at different revisions.

use std::collections::BTreeMap;

use async_trait::async_trait;
use holdfast_meta::{DEFAULT_DATABASE, NewCollection, testing::FaultyMetaStore};
use holdfast_node_api::{
    Worker,
    read::Guarantee,
    worker::{Compacted, CompactionJob, IndexJob, JobOutcome},
};
use holdfast_types::{ChannelId, CollectionId, Failure, IndexId, SegmentId, ShardId};
use tokio::{sync::watch, time::Instant};

use super::*;
use crate::catalog_sync::CatalogSync;

/// Returns an up-to-date catalog, a lagging catalog over the same store, and a sender that lets the
/// lagging one catch up.
async fn early_and_late_catalogs() -> (Arc<Catalog>, Arc<Catalog>, watch::Sender<bool>) {
    let store = Arc::new(MemoryStore::new());
    let early = catalog(Arc::<MemoryStore>::clone(&store)).await;
    let late = FaultyMetaStore::new(store);
    let open = late.watch_gate();
    open.send_replace(false);
    (early, catalog(late).await, open)
}

async fn create(catalog: &Catalog, name: &str) -> CollectionId {
    let new = NewCollection {
        name: name.to_owned(),
        schema: Arc::new(samples::schema()),
        shards: vec![ChannelId(0)],
        consistency: 2,
        properties: BTreeMap::new(),
        num_partitions: 0,
        partitions: vec!["_default".to_owned()],
    };
    let created = catalog.create_collection(DEFAULT_DATABASE, &new, Timestamp(2));
    created.await.unwrap().id
}

/// A worker that reads its catalog, or changes it.
struct CatalogReader(Arc<Catalog>);

#[async_trait]
impl Worker for CatalogReader {
    async fn build_index(&self, job: IndexJob) -> Result<JobOutcome, Failure> {
        Ok(match self.0.snapshot().collection(job.shard.collection) {
            Some(_) => JobOutcome::Done,
            None => JobOutcome::Obsolete,
        })
    }

    async fn compact(&self, _: CompactionJob) -> Result<Compacted, Failure> {
        create(&self.0, "made_before_it_failed").await;
        Err(Failure::invalid("no"))
    }
}

fn catalog_reader(catalog: &Arc<Catalog>) -> Services {
    Services {
        worker: Some(Arc::new(CatalogReader(Arc::clone(catalog)))),
        ..Services::default()
    }
}

fn shard(collection: CollectionId) -> ShardId {
    ShardId {
        collection,
        index: 0,
    }
}

#[tokio::test]
async fn a_node_catches_up_with_its_caller_before_it_starts() {
    let (early, late, open) = early_and_late_catalogs().await;
    let process = Process::start(catalog_reader(&late), Arc::clone(&late));
    let remote = RemoteNodes::new(CLUSTER, "coordinator-0", Arc::clone(&early));
    let job = IndexJob {
        shard: shard(create(&early, "new").await),
        segment: SegmentId(1),
        index: IndexId(1),
        kind: None,
    };
    let worker = remote.worker(&process.address());
    let (outcome, ()) = tokio::join!(in_time(worker.build_index(job)), async {
        open.send_replace(true);
    });
    assert_eq!(outcome, Ok(JobOutcome::Done));
}

#[tokio::test]
async fn a_caller_catches_up_with_its_node_even_after_a_failed_call() {
    let (early, late, open) = early_and_late_catalogs().await;
    let process = Process::start(catalog_reader(&early), Arc::clone(&early));
    let remote = RemoteNodes::new(CLUSTER, "coordinator-0", Arc::clone(&late));
    let job = CompactionJob {
        shard: shard(CollectionId(1)),
        sources: Vec::new(),
        drop_deleted_before: Timestamp(1),
        expired_before: None,
        parts: 1,
        retires_sources: false,
        division: None,
        only_folds_updates: false,
    };
    let worker = remote.worker(&process.address());
    let before = early.snapshot().revision();
    let (refused, ()) = tokio::join!(in_time(worker.compact(job)), async {
        in_time(early.wait_for_newer(before)).await.unwrap();
        open.send_replace(true);
    });
    assert_eq!(refused, Err(Failure::invalid("no")));
    let seen = late.snapshot();
    seen.resolve(DEFAULT_DATABASE, "made_before_it_failed")
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn calls_wait_only_once_for_a_catalog_that_does_not_advance() {
    let (early, late, open) = early_and_late_catalogs().await;
    create(&early, "new").await;
    let revision = early.last_change_revision();
    let catalog_sync = CatalogSync::new(late);
    let began = Instant::now();
    let refused = catalog_sync.wait_for(revision).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable);
    let waited = began.elapsed();
    assert!(waited >= Duration::from_secs(5), "{waited:?}");
    catalog_sync.wait_for(revision).await.unwrap_err();
    create(&early, "newer").await;
    let revision = early.last_change_revision();
    catalog_sync.wait_for(revision).await.unwrap_err();
    assert!(began.elapsed() < waited + Duration::from_secs(1));

    open.send_replace(true);
    catalog_sync
        .catalog()
        .wait_for_newer(revision - 1)
        .await
        .unwrap();
    catalog_sync.wait_for(revision).await.unwrap();
}

/// As when etcd fails after one process has seen a change, and before the other has.
#[tokio::test]
async fn rows_are_read_and_written_although_a_change_of_another_collection_never_arrives() {
    let (early, late, open) = early_and_late_catalogs().await;
    open.send_replace(true);
    let collection = create(&early, "old").await;
    let arrived = late.wait_for_revision(early.last_change_revision());
    in_time(arrived).await.unwrap();
    open.send_replace(false);
    let unknown = create(&early, "new").await;
    let echo: Arc<Echo> = Arc::default();
    let services = Services {
        stream_node: Some(echo.clone()),
        query_node: Some(echo),
        ..Services::default()
    };
    let process = Process::start(services, late);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", early);
    let streams = remote.stream_node(&process.address());
    let queries = remote.query_node(&process.address());
    let mut write = samples::write();
    let mut search = samples::search();
    write.collection = collection;
    search.view.collection = collection;
    in_time(streams.write(write.clone())).await.unwrap();
    let point = streams.read_point(collection.into(), Guarantee::Strong);
    in_time(point).await.unwrap();
    in_time(queries.versions(collection, &[])).await.unwrap();
    in_time(queries.search(search)).await.unwrap();

    write.collection = unknown;
    let mut waiting = streams.write(write);
    let too_early = tokio::time::timeout(Duration::from_millis(100), &mut waiting).await;
    assert!(too_early.is_err(), "{too_early:?}");
    open.send_replace(true);
    in_time(waiting).await.unwrap();
}
