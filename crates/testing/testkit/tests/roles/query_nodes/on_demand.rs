//! Segments that are loaded when they are read: by choice, for lack of room, or after a pause.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::{QueryNode, read::Guarantee};
use holdfast_query_node::{Components, Options, QueryNodeService};
use holdfast_runtime::{Clock, ManualClock, Shutdown};
use holdfast_storage::{CacheOptions, Store, testing::FaultyStore};
use holdfast_testkit::{Rig, Settings, rows, until};
use holdfast_types::{Code, FileRole, Timestamp};
use tempfile::TempDir;

/// A query-node with a cache of its own, which answers the reads of a rig.
struct Node {
    service: Arc<QueryNodeService>,
    /// The store from which the node reads segment files. Reads of manifests bypass it.
    bucket: Arc<FaultyStore>,
    clock: Arc<ManualClock>,
    cache: TempDir,
    shutdown: Shutdown,
}

impl Node {
    async fn start(rig: &mut Rig, bytes_max: u64, options: Options) -> Self {
        let (_, bucket) = rig.remote_query_components("unused");
        let cache = tempfile::tempdir().unwrap();
        let folder = cache.path().to_owned();
        let store = Store::new(
            Arc::clone(&bucket) as _,
            &CacheOptions { folder, bytes_max },
        );
        let clock = Arc::new(ManualClock::new(rig.query_components.clock.unix_ms()));
        let components = Components {
            store: Arc::new(store.unwrap()),
            clock: Arc::clone(&clock) as _,
            ..rig.query_components.clone()
        };
        let options = Options {
            maintenance_interval: Duration::from_millis(20),
            ..options
        };
        let shutdown = Shutdown::new();
        let service = Arc::new(QueryNodeService::new(options, components, shutdown.clone()));
        rig.reads = Arc::clone(&service) as _;
        service.load(rig.collection).await.unwrap();
        until("the load is complete", async || {
            let progress = service.progress(rig.collection).await.unwrap();
            progress.loaded == progress.total
        })
        .await;
        Self {
            service,
            bucket,
            clock,
            cache,
            shutdown,
        }
    }

    /// The bytes that each segment has in the cache as whole files.
    async fn local_bytes(&self, rig: &Rig) -> Vec<u64> {
        let segments = self.service.segments(rig.collection).await.unwrap();
        segments.iter().map(|segment| segment.bytes).collect()
    }

    fn in_an_hour(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.clock.unix_ms() + 3_600_000)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shutdown.trigger();
    }
}

/// A collection of indexed segments, and its rows.
async fn indexed(segments: i64, rows_each: i64) -> (Rig, BTreeMap<i64, i64>) {
    let rig = Rig::new(Settings::default()).await;
    for n in 0..segments {
        let rows = rows::rows_of(n * rows_each..(n + 1) * rows_each, 1);
        rig.put(&rows, 1, false).await.unwrap();
        rig.flush().await.unwrap();
    }
    rig.build_indexes().await.unwrap();
    (rig, rows::map(&rows::rows_of(0..segments * rows_each, 1)))
}

async fn change(rig: &Rig, change: impl Fn(&mut CollectionMeta) + Send + Sync) {
    let changed = rig.catalog.update_collection(rig.collection, None, |meta| {
        let mut meta = meta.clone();
        change(&mut meta);
        Ok(meta)
    });
    changed.await.unwrap();
}

async fn set(rig: &Rig, key: &str, value: &str) {
    change(rig, |meta| {
        meta.properties.insert(key.to_owned(), value.to_owned());
    })
    .await;
}

/// Bytes of the whole files in a cache. The file of blocks has holes, so its length says nothing.
fn bytes_in(cache: &Path) -> u64 {
    let files = std::fs::read_dir(cache).unwrap().flatten();
    let whole = files.filter(|file| file.file_name() != "blocks");
    whole
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collection_that_is_larger_than_the_cache_is_read_in_batches() {
    let (mut rig, mut expected) = indexed(12, 200).await;
    let manifest = rig.newest().await.remove(0);
    let indexes = manifest.segments.iter().flat_map(|s| &s.indexes);
    // Not even the graphs fit, which are never read by ranges.
    let graphs = indexes.filter(|index| index.field == rows::VECTOR);
    let bytes_max = graphs.map(|index| index.object.size).sum();
    let node = Node::start(&mut rig, bytes_max, Options::default()).await;
    assert_eq!(node.local_bytes(&rig).await, [0; 12]);
    for round in 0..2 {
        assert_eq!(rig.strong().await.1, expected);
        assert!(bytes_in(node.cache.path()) <= bytes_max);
        // Most of the keys' segments are closed when these deletes arrive.
        let keys: Vec<i64> = (round..2_400).step_by(50).collect();
        rig.delete(&keys).await.unwrap();
        expected.retain(|key, _| !keys.contains(key));
    }
    assert_eq!(rig.strong().await.1, expected);
    let refused = node
        .service
        .prewarm(rig.collection, &[], node.in_an_hour(), None);
    let refused = refused.await.unwrap_err();
    assert_eq!(refused.code, Code::QuotaExceeded);
    assert!(refused.message.contains("loaded on demand"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_segment_whose_graph_is_larger_than_the_cache_is_searched_without_it() {
    let (mut rig, expected) = indexed(1, 400).await;
    let entry = rig.newest().await[0].segments[0].clone();
    assert!(entry.indexes.iter().any(|i| i.field == rows::VECTOR));
    // Everything that is read whole, except the vectors.
    let files = entry.files.iter();
    let files = files.filter(|file| matches!(file.role, FileRole::Keys | FileRole::Deletes));
    let indexes = entry.indexes.iter().map(|index| index.object.size);
    let bytes_max = files.map(|file| file.object.size).chain(indexes).sum();
    let node = Node::start(&mut rig, bytes_max, Options::default()).await;
    assert_eq!(rig.strong().await.1, expected);
    assert!(bytes_in(node.cache.path()) <= bytes_max);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_load_nor_a_read_waits_for_an_async_warmup() {
    let (mut rig, expected) = indexed(2, 20).await;
    let manifest = rig.newest().await.remove(0);
    let whole: Vec<u64> = manifest.segments.iter().map(|entry| entry.bytes).collect();
    set(&rig, "warmup", "disable").await;
    let node = Node::start(&mut rig, 1 << 30, Options::default()).await;
    node.bucket.set_unavailable(true);
    set(&rig, "warmup", "async").await;
    let refused = rig.read(Guarantee::Strong).await.unwrap_err();
    assert_eq!(refused.code, Code::Unavailable, "{refused}");
    let progress = node.service.progress(rig.collection).await.unwrap();
    assert_eq!(progress.loaded, progress.total);

    // The clock stands still, so a download that has failed is not tried again yet.
    node.bucket.set_unavailable(false);
    assert_eq!(rig.strong().await.1, expected);
    until("the segments are downloaded", async || {
        node.clock.advance(Options::default().retry_max);
        node.local_bytes(&rig).await == whole
    })
    .await;
    node.bucket.set_unavailable(true);
    assert_eq!(rig.strong().await.1, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_warmup_nothing_is_fetched_until_a_read_or_a_prewarm() {
    let (mut rig, expected) = indexed(3, 20).await;
    set(&rig, "warmup", "disable").await;
    let node = Node::start(&mut rig, 1 << 30, Options::default()).await;
    assert_eq!(node.local_bytes(&rig).await, [0; 3]);
    assert_eq!(node.bucket.get_count(), 0);
    assert_eq!(rig.strong().await.1, expected);
    drop(node);

    let node = Node::start(&mut rig, 1 << 30, Options::default()).await;
    until("the prewarm is complete", async || {
        let progress = node
            .service
            .prewarm(rig.collection, &[], node.in_an_hour(), None);
        let progress = progress.await.unwrap();
        progress.loaded == progress.total
    })
    .await;
    node.bucket.set_unavailable(true);
    assert_eq!(rig.strong().await.1, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fields_and_indexes_override_their_collection_and_load_fields_overrides_both() {
    let (mut rig, expected) = indexed(1, 20).await;
    let entry = rig.newest().await[0].segments[0].clone();
    let graph = entry.indexes.iter().find(|i| i.field == rows::VECTOR);
    let graph = graph.unwrap().object.blake3.to_string();
    let has_graph = async |rig: &mut Rig| {
        let node = Node::start(rig, 1 << 30, Options::default()).await;
        let mut files = std::fs::read_dir(node.cache.path()).unwrap();
        let has = files.any(|f| f.unwrap().file_name().to_string_lossy().starts_with(&graph));
        let is_open = node.local_bytes(rig).await != [0];
        assert_eq!(rig.strong().await.1, expected);
        (is_open, has)
    };
    assert_eq!(has_graph(&mut rig).await, (true, true));
    set(&rig, "warmup.vectorIndex", "disable").await;
    assert_eq!(has_graph(&mut rig).await, (true, false));
    set(&rig, "warmup", "disable").await;
    assert_eq!(has_graph(&mut rig).await, (false, false));
    let sync = || ("warmup".to_owned(), "sync".to_owned());
    change(&rig, |meta| {
        let mut schema = (*meta.schema).clone();
        schema.fields[0].type_params.push(sync());
        schema.version += 1;
        meta.schema = Arc::new(schema);
    })
    .await;
    assert_eq!(has_graph(&mut rig).await, (true, false));
    change(&rig, |meta| meta.indexes[0].asked.push(sync())).await;
    assert_eq!(has_graph(&mut rig).await, (true, true));
    change(&rig, |meta| {
        let schema = Arc::make_mut(&mut meta.schema);
        let vector = schema.fields.iter_mut().find(|f| f.id == rows::VECTOR);
        let skip = ("field.skipLoad".to_owned(), "true".to_owned());
        vector.unwrap().type_params.push(skip);
        schema.version += 1;
    })
    .await;
    assert_eq!(has_graph(&mut rig).await, (true, false));
    change(&rig, |meta| {
        meta.load.as_mut().unwrap().fields = vec![rows::ID, rows::VECTOR];
    })
    .await;
    assert_eq!(has_graph(&mut rig).await, (true, true));
    change(&rig, |meta| {
        meta.load.as_mut().unwrap().fields = vec![rows::ID];
    })
    .await;
    assert_eq!(has_graph(&mut rig).await, (true, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_collection_wakes_with_the_deletes_that_it_missed() {
    let (mut rig, mut expected) = indexed(2, 20).await;
    let options = Options {
        active_collections_max: 0,
        ..Options::default()
    };
    let node = Node::start(&mut rig, 1 << 30, options.clone()).await;
    assert!(node.service.is_idle(rig.collection));
    for key in [3, 25] {
        rig.delete(&[key]).await.unwrap();
        expected.remove(&key);
        assert_eq!(rig.strong().await.1, expected);
        assert!(!node.service.is_idle(rig.collection));
        until("it is idle", async || {
            node.clock.advance(options.idle_after);
            node.service.is_idle(rig.collection)
        })
        .await;
    }
    set(&rig, "warmup", "sync").await;
    until("it wakes", async || !node.service.is_idle(rig.collection)).await;
}
