//! Reads while query-nodes fail, hang, are late or join.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use holdfast_meta::{DEFAULT_DATABASE, LoadSpec, MemoryStore, NewCollection};
use holdfast_node_api::{
    Coordinator, Reader, StreamNode, Worker, fake,
    placement::SegmentFilter,
    read::{NodeFetch, NodeQuery, ReadView, ShardView},
    replica::ListedSegment,
};
use holdfast_segment::{Holder, QuerySpec, RowRef};
use holdfast_types::{ChannelId, FieldId, Lsn, PartitionId, RowIdx, Timestamp};
use tokio::sync::watch;

use super::*;
use crate::testing::{advance_clock, schema};

mod replicas;

const SEGMENTS: i64 = 200;
const RETRY_TIMEOUT: RetryTimeout = RetryTimeout(Duration::from_secs(3));
const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Default)]
enum Behavior {
    #[default]
    Well,
    Slow(Duration),
    Fails(Code),
    Silent,
}

/// A node that has every segment. It counts one row per selected segment.
struct Node {
    behavior: Mutex<Behavior>,
    asked: AtomicUsize,
    /// Whether the node supports listing segments. Segment `n` is listed in partition `n`.
    lists: AtomicBool,
    version: Mutex<ManifestVersion>,
    progress: Mutex<LoadProgress>,
    /// Collections with a file that the node can't open.
    damaged: Mutex<HashSet<CollectionId>>,
}

impl Node {
    async fn answer(&self) -> Result<(), Failure> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let behavior = self.behavior.lock().clone();
        match behavior {
            Behavior::Well => Ok(()),
            Behavior::Slow(time) => {
                advance_clock(time).await;
                Ok(())
            }
            Behavior::Fails(code) => Err(Failure::new(code, "as the test wants it")),
            Behavior::Silent => std::future::pending().await,
        }
    }

    fn set(&self, behavior: Behavior) {
        *self.behavior.lock() = behavior;
    }

    fn asked(&self) -> usize {
        self.asked.swap(0, Ordering::Relaxed)
    }
}

impl Topology for Node {}

#[async_trait]
impl fake::QueryNode for Node {
    async fn load(&self, _: CollectionId) -> Result<(), Failure> {
        self.answer().await
    }

    async fn release(&self, _: CollectionId) -> Result<(), Failure> {
        self.answer().await
    }

    async fn progress(&self, collection: CollectionId) -> Result<LoadProgress, Failure> {
        self.answer().await?;
        if self.damaged.lock().contains(&collection) {
            return Err(Failure::new(Code::Corrupt, "as the test wants it"));
        }
        Ok(*self.progress.lock())
    }

    async fn versions(
        &self,
        _: CollectionId,
        at_least: &[ManifestVersion],
    ) -> Result<Vec<ManifestVersion>, Failure> {
        self.answer().await?;
        Ok(vec![*self.version.lock(); at_least.len()])
    }

    async fn list_segments(&self, _: &ListSegmentsRequest) -> Result<SegmentList, Failure> {
        if !self.lists.load(Ordering::Relaxed) {
            return Err(Failure::new(Code::Unavailable, "no such call"));
        }
        let segments = (1..=SEGMENTS).map(|id| ListedSegment {
            namespace_hashes: vec![
                (id as u32 - 1) * (u32::MAX / SEGMENTS as u32),
                id as u32 * (u32::MAX / SEGMENTS as u32) - 1,
            ],
            id,
            partition: Some(id),
            has_centroids: false,
        });
        Ok(SegmentList {
            segments: segments.collect(),
            is_complete: true,
        })
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        self.answer().await?;
        let only = query.view.partitions.as_deref();
        let is_read = |id: &i64| only.is_none_or(|only| only.contains(&PartitionId(*id)));
        let segments = (1..=SEGMENTS).filter(is_read).map(SegmentId);
        Ok(segments
            .filter(|id| query.segment_filter.contains(*id))
            .count() as u64)
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        self.answer().await?;
        let rows: Int64Array = fetch.rows.iter().map(|row| row.segment.0).collect();
        Ok(RecordBatch::try_from_iter([("segment", Arc::new(rows) as ArrayRef)]).unwrap())
    }

    async fn segments(&self, _: CollectionId) -> Result<Vec<LoadedSegment>, Failure> {
        self.answer().await?;
        Ok(vec![LoadedSegment {
            id: SegmentId(7),
            partition: PartitionId(1),
            shard: 0,
            rows: 1,
            bytes: 1,
            indexes: Vec::new(),
            nodes: Vec::new(),
        }])
    }
}

struct TestClients(BTreeMap<String, Arc<Node>>);

impl NodeClients for TestClients {
    fn stream_node(&self, _: &str) -> Arc<dyn StreamNode> {
        unreachable!("only query-nodes are asked")
    }
    fn query_node(&self, address: &str) -> Arc<dyn QueryNode> {
        fake::query_node(self.0[address].clone())
    }
    fn coordinator(&self, _: &str) -> Arc<dyn Coordinator> {
        unreachable!("only query-nodes are asked")
    }
    fn worker(&self, _: &str) -> Arc<dyn Worker> {
        unreachable!("only query-nodes are asked")
    }
}

/// A router over nodes named `0`, `1` and so on.
struct World {
    routes: QueryRouter,
    collection: CollectionId,
    nodes: Vec<Arc<Node>>,
    members: watch::Sender<Arc<[Member]>>,
    shutdown: Shutdown,
}

fn members(nodes: std::ops::Range<usize>) -> Arc<[Member]> {
    let member = |n: usize| Member {
        node: n.to_string().into(),
        incarnation: 1,
        zone: (n % 2).to_string().into(),
        roles: vec![MemberRole::QueryNode],
        address: n.to_string().into(),
        public_address: "".into(),
        http_address: "".into(),
        weight: 1.0,
        leaving: false,
        connectivity: None,
        version: "".into(),
        memory_budget: 0,
        format_level: holdfast_meta::FormatLevel::NEWEST.number(),
    };
    nodes.map(member).collect()
}

fn collection(name: &str) -> NewCollection {
    NewCollection {
        name: name.to_owned(),
        schema: Arc::new(schema()),
        shards: vec![ChannelId(0)],
        consistency: 0,
        properties: BTreeMap::new(),
        num_partitions: 0,
        partitions: vec!["p".to_owned()],
    }
}

impl World {
    async fn new(nodes: usize, replicas: u32) -> Self {
        let now = Timestamp::from_unix_ms(1);
        let catalog = Catalog::open(Arc::new(MemoryStore::new()), now)
            .await
            .unwrap();
        let new = collection("things");
        let created = catalog.create_collection(DEFAULT_DATABASE, &new, now).await;
        let loaded = catalog.update_collection(created.unwrap().id, None, |meta| {
            let mut meta = meta.clone();
            meta.load = Some(LoadSpec::whole(replicas));
            Ok(meta)
        });
        let collection = loaded.await.unwrap().id;
        let (sender, list) = watch::channel(members(0..nodes));
        let nodes: Vec<Arc<Node>> = (0..nodes)
            .map(|_| {
                Arc::new(Node {
                    behavior: Mutex::default(),
                    asked: AtomicUsize::new(0),
                    lists: AtomicBool::new(false),
                    version: Mutex::new(ManifestVersion(1)),
                    progress: Mutex::new(LoadProgress {
                        loaded: 2,
                        total: 2,
                    }),
                    damaged: Mutex::default(),
                })
            })
            .collect();
        let net = nodes.iter().enumerate();
        let net = TestClients(
            net.map(|(n, node)| (n.to_string(), Arc::clone(node)))
                .collect(),
        );
        let shutdown = Shutdown::new();
        Self {
            routes: QueryRouter::new(
                catalog,
                Members::from_watch(list),
                Arc::new(net),
                RETRY_TIMEOUT,
                &shutdown,
            ),
            collection,
            nodes,
            members: sender,
            shutdown,
        }
    }

    fn view(&self) -> ReadView {
        ReadView {
            collection: self.collection,
            shards: Arc::new([ShardView {
                shard: 0,
                version: ManifestVersion(1),
                lsn: Lsn(1),
            }]),
            partitions: None,
            allows_standby: false,
            namespace: None,
        }
    }

    async fn count(&self) -> Result<u64, Failure> {
        self.count_in(self.view()).await
    }

    async fn count_in(&self, view: ReadView) -> Result<u64, Failure> {
        let spec = QuerySpec {
            filter: None,
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at: Timestamp(1),
            ttl_before: None,
            one_per_namespace: false,
        };
        let query = NodeQuery {
            view,
            segment_filter: SegmentFilter::default(),
            spec: Arc::new(spec),
            bytes_max: None,
        };
        self.routes.count(query).await
    }

    /// Counts the rows, which must be one per segment. Returns how long that took.
    #[track_caller]
    fn count_exactly(&self) -> impl Future<Output = Duration> {
        let caller = std::panic::Location::caller();
        async move {
            let began = Instant::now();
            let count = self.count().await;
            assert_eq!(count, Ok(SEGMENTS as u64), "{caller}");
            began.elapsed()
        }
    }
}

#[tokio::test(start_paused = true)]
async fn others_replace_a_failed_node_which_is_avoided_then_tried_again() {
    for replicas in 1..=2 {
        let world = World::new(3, replicas).await;
        for code in [Code::Unavailable, Code::OutcomeUnknown] {
            world.nodes[1].set(Behavior::Fails(code));
            for _ in 0..20 {
                world.count_exactly().await;
            }
            assert_eq!(world.nodes[1].asked(), 1, "it is asked though it fails");
            world.nodes[1].set(Behavior::Well);
            tokio::time::advance(Duration::from_secs(10)).await;
            for _ in 0..20 {
                world.count_exactly().await;
            }
            assert!(world.nodes[1].asked() >= 20, "it is not asked again");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_collection_that_one_node_does_not_know_yet_is_read_from_others() {
    let world = World::new(2, 1).await;
    world.nodes[0].set(Behavior::Fails(Code::CollectionNotLoaded));
    world.count_exactly().await;
    world.nodes[1].set(Behavior::Fails(Code::CollectionNotLoaded));
    let failure = world.count().await.unwrap_err();
    assert_eq!(failure.code, Code::CollectionNotLoaded);
}

#[tokio::test(start_paused = true)]
async fn a_read_survives_two_failures_of_three_and_fails_with_all() {
    let world = World::new(3, 2).await;
    world.nodes[0].set(Behavior::Fails(Code::Unavailable));
    world.nodes[2].set(Behavior::Silent);
    world.count_exactly().await;
    world.nodes[1].set(Behavior::Fails(Code::Unavailable));
    world.nodes[2].set(Behavior::Fails(Code::Unavailable));
    let failure = world.count().await.unwrap_err();
    assert_eq!(failure.code, Code::Unavailable);
    world.nodes[2].set(Behavior::Well);
    world.count_exactly().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_delays_one_request_by_a_second_and_no_other() {
    let world = World::new(3, 2).await;
    world.nodes[0].set(Behavior::Silent);
    let took = world.count_exactly().await;
    assert!((MS * 900..MS * 2_000).contains(&took), "{took:?}");
    for _ in 0..20 {
        assert_eq!(world.count_exactly().await, Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn when_a_node_is_late_others_are_asked_within_a_budget() {
    let world = World::new(3, 2).await;
    for _ in 0..400 {
        world.count_exactly().await;
    }
    world.nodes[0].set(Behavior::Slow(MS * 300));
    let mut slow = 0;
    for _ in 0..100 {
        slow += u32::from(world.count_exactly().await >= MS * 300);
    }
    // The budget starts with ten hedges, and each of a count's three requests earns a twentieth of
    // one.
    assert!((70..=95).contains(&slow), "{slow}");
}

#[tokio::test(start_paused = true)]
async fn a_conflict_reaches_the_caller_and_versions_are_asked_for_again() {
    let world = World::new(2, 1).await;
    let any = [ManifestVersion(0)];
    let versions = || world.routes.versions(world.collection, &any);
    assert_eq!(versions().await, Ok(vec![ManifestVersion(1)]));
    for node in &world.nodes {
        *node.version.lock() = ManifestVersion(2);
    }
    assert_eq!(versions().await, Ok(vec![ManifestVersion(1)]));
    world.nodes[0].set(Behavior::Fails(Code::Conflict));
    assert_eq!(world.count().await.unwrap_err().code, Code::Conflict);
    world.nodes[0].set(Behavior::Well);
    assert_eq!(versions().await, Ok(vec![ManifestVersion(2)]));
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_does_not_delay_versions() {
    let world = World::new(2, 1).await;
    world.nodes[0].set(Behavior::Silent);
    let versions = world
        .routes
        .versions(world.collection, &[ManifestVersion(1)]);
    assert_eq!(versions.await, Ok(vec![ManifestVersion(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_is_asked_once_it_is_ready() {
    let world = World::new(3, 1).await;
    world.members.send_replace(members(0..2));
    world.count_exactly().await;
    world.nodes[2].progress.lock().loaded = 1;
    world.members.send_replace(members(0..3));
    advance_clock(Duration::from_secs(10)).await;
    world.nodes[2].asked();
    world.count_exactly().await;
    assert_eq!(world.nodes[2].asked(), 0);
    world.nodes[2].progress.lock().loaded = 2;
    advance_clock(Duration::from_secs(10)).await;
    world.nodes[2].asked();
    world.count_exactly().await;
    assert_eq!(world.nodes[2].asked(), 1);
    world.shutdown.trigger();
    assert!(world.shutdown.drained(Duration::from_secs(10)).await);
}

#[tokio::test(start_paused = true)]
async fn rows_are_fetched_in_the_requested_order_from_any_node() {
    let world = World::new(3, 2).await;
    world.nodes[1].set(Behavior::Fails(Code::Unavailable));
    let wanted: Vec<i64> = (1..=50).rev().chain(20..30).collect();
    let row = |segment: &i64| RowRef {
        segment: SegmentId(*segment),
        row: RowIdx(0),
        holder: Holder::QueryNode,
    };
    let fetch = |rows: Vec<RowRef>| NodeFetch {
        view: world.view(),
        rows,
        fields: vec![FieldId(100)],
        at: Timestamp::MAX,
    };
    let fetched = world.routes.fetch(fetch(wanted.iter().map(row).collect()));
    let fetched = fetched.await.unwrap();
    let expected: Int64Array = wanted.into_iter().collect();
    assert_eq!(
        fetched.column(0).as_ref(),
        &expected as &dyn arrow_array::Array
    );
    let nothing = world.routes.fetch(fetch(Vec::new())).await.unwrap();
    assert_eq!((nothing.num_rows(), nothing.num_columns()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn progress_and_segments_include_all_nodes_that_answer() {
    let world = World::new(3, 1).await;
    world.nodes[1].progress.lock().loaded = 1;
    world.nodes[2].set(Behavior::Silent);
    let progress = world.routes.progress(world.collection).await;
    let expected = LoadProgress {
        loaded: 3,
        total: 4,
    };
    assert_eq!(progress, Ok(expected));
    let segments = world.routes.segments(world.collection).await.unwrap();
    assert_eq!(segments.len(), 1);
    assert_eq!(segments[0].nodes, ["0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn without_nodes_the_error_says_what_is_missing() {
    let world = World::new(0, 1).await;
    let failure = world.count().await.unwrap_err();
    assert_eq!(failure.code, Code::Unavailable);
    assert!(
        failure.message.contains("there is no query node"),
        "{failure}"
    );
    world.routes.release(world.collection).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_damaged_collection_does_not_hide_the_others() {
    let world = World::new(1, 1).await;
    let routes = &world.routes.0;
    // The order in which collections are polled is random, so there are several.
    for n in 0..8 {
        let new = collection(&format!("damaged{n}"));
        let made = routes
            .catalog
            .create_collection(DEFAULT_DATABASE, &new, Timestamp(1));
        let damaged = made.await.unwrap().id;
        world.nodes[0].damaged.lock().insert(damaged);
        routes.with_states(damaged, |_, _| ());
    }
    world.count().await.unwrap();
    advance_clock(3 * POLL_EVERY).await;
    let any = [ManifestVersion(0)];
    let known = routes.with_states(world.collection, |states, now| {
        states.choose_versions(&any, now)
    });
    assert_eq!(known, Some(vec![ManifestVersion(1)]));
}
