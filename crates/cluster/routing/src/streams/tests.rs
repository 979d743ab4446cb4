//! Calls while owners change, fail or lose answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use holdfast_members::{Member, Owner};
use holdfast_meta::{
    DEFAULT_DATABASE, MemoryStore, NewCollection,
    topology::{self, Phase, Site},
};
use holdfast_node_api::{
    Coordinator, QueryNode, Worker, fake,
    placement::SegmentFilter,
    read::{ShardPoint, ShardView},
    write::WritePart,
};
use holdfast_runtime::ManualClock;
use holdfast_segment::{RowRef, SearchSpec};
use holdfast_types::{Epoch, FieldId, Lsn, ManifestVersion, Metric, Pk, RowIdx, SegmentId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::*;
use crate::testing::{advance_clock, schema};

mod shared_points;
mod standbys;

/// A stream-node that owns some shards, and records the numbers of the writes it got.
#[derive(Default)]
struct Node {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    owned: BTreeSet<u32>,
    applied: u64,
    writes: Vec<Option<(u64, u64)>>,
    /// How many more writes lose their answers.
    answers_to_lose: u32,
    /// Whether the node accepts writes and never answers.
    silent: bool,
    /// Whether the node omits the shards of hits, like an older release.
    hides_shards: bool,
    points: Vec<Guarantee>,
    grants_leases: bool,
    /// The delay before a read point reaches the caller.
    points_in: Option<Duration>,
    /// Whether the node refuses to close recent timestamps, which would move `applied`.
    refuses_closing: bool,
    /// The last record of channels that get no more writes.
    last_record: Option<ChannelPoint>,
    /// The applied points of shards whose channel has another last record.
    applied_points: BTreeMap<u32, ChannelPoint>,
    /// How long the node takes to answer a count.
    counts_in: Duration,
    /// For each count request, whether the node was asked as a standby.
    counts: Vec<bool>,
    is_dead: bool,
    is_taking_over: bool,
    /// How many more writes the node refuses as if it were at a standby site.
    refusals_as_standby: u32,
}

impl Node {
    fn check(&self, wanted: &Shards) -> Result<(), Failure> {
        self.check_alive()?;
        let owned = &self.state.lock().owned;
        let only = wanted.only.as_deref().expect("shards are named");
        if only.iter().all(|shard| owned.contains(shard)) {
            Ok(())
        } else {
            Err(Failure::new(Code::NotOwner, "not mine"))
        }
    }

    fn point(&self, shards: &Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure> {
        self.check(shards)?;
        let mut state = self.state.lock();
        state.points.push(guarantee);
        if let Some(last) = state.last_record {
            return Ok(point_at(shards, last));
        }
        if let Guarantee::AtLeast(ts) | Guarantee::Issued(ts) = guarantee {
            state.applied = state.applied.max(ts.0);
        }
        let point = |shard: &u32| ShardPoint {
            shard: *shard,
            lsn: Lsn(state.applied),
            oldest: ManifestVersion(0),
            newest: ManifestVersion(0),
            flushed_in: None,
        };
        Ok(ReadPoint {
            ts: Timestamp(state.applied),
            shards: shards
                .only
                .iter()
                .flat_map(|s| s.iter())
                .map(point)
                .collect(),
            is_leased: state.grants_leases && guarantee == Guarantee::LEASED,
        })
    }

    fn check_alive(&self) -> Result<(), Failure> {
        if self.state.lock().is_dead {
            Err(Failure::new(Code::Unavailable, "connection refused"))
        } else {
            Ok(())
        }
    }

    fn segment(shard: u32) -> SegmentId {
        SegmentId(i64::from(shard) + 100)
    }

    /// A key that belongs to this shard of three.
    fn key(shard: u32) -> Pk {
        let mut keys = (0..).map(Pk::Int);
        keys.find(|key| key.stable_hash() % 3 == u64::from(shard))
            .expect("every shard has keys")
    }
}

impl Topology for Node {}

#[async_trait]
impl fake::StreamNode for Node {
    async fn write(&self, request: WriteRequest) -> Result<WriteAck, Failure> {
        let only = Some([request.parts[0].shard].as_slice().into());
        self.check(&Shards {
            collection: request.collection,
            only,
        })?;
        self.state.lock().writes.push(request.request);
        if self.state.lock().silent {
            return std::future::pending().await;
        }
        let mut state = self.state.lock();
        if state.refusals_as_standby > 0 {
            state.refusals_as_standby -= 1;
            return Err(Failure::new(Code::NotPrimary, "this site is a standby"));
        }
        if state.answers_to_lose > 0 {
            state.answers_to_lose -= 1;
            return Err(Failure::new(Code::OutcomeUnknown, "the answer was lost"));
        }
        state.applied += 1;
        Ok(WriteAck {
            ts: Timestamp(state.applied),
        })
    }

    async fn read_point(&self, shards: Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure> {
        let is_closing = guarantee == Guarantee::AtLeast(Timestamp::from_unix_ms(NOW_MS - 1_000));
        if is_closing && self.state.lock().refuses_closing {
            return Err(Failure::invalid("as the test wants it"));
        }
        let point = self.point(&shards, guarantee);
        let takes = self.state.lock().points_in;
        if let Some(takes) = takes {
            advance_clock(takes).await;
        }
        point
    }

    async fn applied_point(&self, shards: Shards) -> Result<ReadPoint, Failure> {
        self.check_alive()?;
        let state = self.state.lock();
        let mut only = shards.only.iter().flat_map(|only| only.iter());
        let own = only.find_map(|shard| state.applied_points.get(shard));
        let last = own.copied().or(state.last_record);
        Ok(point_at(&shards, last.unwrap_or_default()))
    }

    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        let hides_shards = self.state.lock().hides_shards;
        let hit = |shard: &ShardView| Hit {
            distance: shard.shard as f32,
            rank: shard.shard as f32,
            exceeds_share: false,
            pk: Self::key(shard.shard),
            ts: Timestamp(1),
            row: RowRef {
                segment: Self::segment(shard.shard),
                row: RowIdx(0),
                holder: if hides_shards {
                    Holder::QueryNode
                } else {
                    Holder::StreamNode { shard: shard.shard }
                },
            },
            element: None,
            group: None,
        };
        Ok(vec![search.view.shards.iter().map(hit).collect()])
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        self.check_alive()?;
        if self.state.lock().is_taking_over && !query.view.allows_standby {
            return Err(Failure::new(Code::NotOwner, "not yet"));
        }
        self.state.lock().counts.push(query.view.allows_standby);
        let takes = self.state.lock().counts_in;
        advance_clock(takes).await;
        Ok(query.view.shards.len() as u64)
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        let owned = &self.state.lock().owned;
        let mine: BTreeSet<_> = owned.iter().map(|shard| Self::segment(*shard)).collect();
        if !fetch.rows.iter().all(|row| mine.contains(&row.segment)) {
            return Err(Failure::new(Code::Conflict, "no such segment here"));
        }
        let segments = fetch.rows.iter().map(|row| row.segment.0);
        let column: arrow_array::Int64Array = segments.collect();
        let columns = [("segment", Arc::new(column) as arrow_array::ArrayRef)];
        Ok(RecordBatch::try_from_iter(columns).unwrap())
    }

    async fn flush(&self, shards: Shards) -> Result<Flushed, Failure> {
        self.check(&shards)?;
        let only = shards.only.expect("shards are named");
        Ok(Flushed {
            segments: only.iter().map(|shard| Self::segment(*shard)).collect(),
            ts: Timestamp(self.state.lock().applied),
        })
    }
}

fn point_at(shards: &Shards, at: ChannelPoint) -> ReadPoint {
    let point = |shard: &u32| ShardPoint {
        shard: *shard,
        lsn: at.lsn,
        oldest: ManifestVersion(0),
        newest: ManifestVersion(0),
        flushed_in: None,
    };
    let only = shards.only.iter().flat_map(|only| only.iter());
    ReadPoint {
        ts: at.ts,
        shards: only.map(point).collect(),
        is_leased: false,
    }
}

struct TestClients(BTreeMap<String, Arc<Node>>);

impl NodeClients for TestClients {
    fn stream_node(&self, address: &str) -> Arc<dyn StreamNode> {
        fake::stream_node(self.0[address].clone())
    }
    fn query_node(&self, _: &str) -> Arc<dyn QueryNode> {
        unreachable!("only stream-nodes are asked")
    }
    fn coordinator(&self, _: &str) -> Arc<dyn Coordinator> {
        unreachable!("only stream-nodes are asked")
    }
    fn worker(&self, _: &str) -> Arc<dyn Worker> {
        unreachable!("only stream-nodes are asked")
    }
}

/// Two stream-nodes, `a` and `b`, and a collection of three shards on three channels.
struct World {
    routes: Arc<StreamRouter>,
    collection: CollectionId,
    a: Arc<Node>,
    b: Arc<Node>,
    owners: watch::Sender<Arc<BTreeMap<ChannelId, Owner>>>,
    _members: watch::Sender<Arc<[Member]>>,
}

const NOW_MS: u64 = 1_700_000_000_000;
const RETRY_TIMEOUT: RetryTimeout = RetryTimeout(Duration::from_secs(10));

impl World {
    async fn new() -> Self {
        let store = Arc::new(MemoryStore::new());
        let now = Timestamp::from_unix_ms(1);
        let catalog = Catalog::open(store, now).await.unwrap();
        let new = NewCollection {
            name: "things".to_owned(),
            schema: Arc::new(schema()),
            shards: (0..3).map(ChannelId).collect(),
            consistency: 0,
            properties: BTreeMap::new(),
            num_partitions: 0,
            partitions: vec!["p".to_owned()],
        };
        let created = catalog.create_collection(DEFAULT_DATABASE, &new, now).await;
        let collection = created.unwrap().id;
        let a = Arc::new(Node::default());
        let b = Arc::new(Node::default());
        let member = |node: &str| Member {
            node: node.into(),
            incarnation: 1,
            zone: "z".into(),
            roles: vec![MemberRole::StreamNode],
            address: node.into(),
            public_address: "".into(),
            http_address: "".into(),
            weight: 1.0,
            leaving: false,
            connectivity: None,
            version: "".into(),
            memory_budget: 0,
            format_level: holdfast_meta::FormatLevel::NEWEST.number(),
        };
        let (members_now, members) = watch::channel([member("a"), member("b")].into());
        let (owners_now, owners) = watch::channel(Arc::default());
        let net = [("a".to_owned(), &a), ("b".to_owned(), &b)];
        let net = net.map(|(name, node)| (name, Arc::clone(node)));
        let world = Self {
            routes: Arc::new(StreamRouter::new(
                catalog,
                Members::from_watch(members),
                Owners::from_watch(owners),
                Arc::new(TestClients(net.into())),
                RETRY_TIMEOUT,
                Arc::new(ManualClock::new(NOW_MS)),
            )),
            collection,
            a,
            b,
            owners: owners_now,
            _members: members_now,
        };
        world.set_owned(&[0, 1], &[2]);
        world.set_claims(&["a", "a", "b"]);
        world
    }

    /// Sets the shards that the nodes believe they own.
    fn set_owned(&self, a: &[u32], b: &[u32]) {
        self.a.state.lock().owned = a.iter().copied().collect();
        self.b.state.lock().owned = b.iter().copied().collect();
    }

    /// Sets the owners that the metadata store lists.
    fn set_claims(&self, owners: &[&str]) {
        let owner = |node: &&str| Owner {
            epoch: Epoch(1),
            node: (*node).into(),
        };
        let owners = (0..).map(ChannelId).zip(owners.iter().map(owner));
        self.owners.send_replace(Arc::new(owners.collect()));
    }

    fn write(&self, shard: u32, request: Option<(u64, u64)>) -> WriteRequest {
        WriteRequest {
            name: None,
            collection: self.collection,
            unchanged_since: None,
            keeps_partition_keys: false,
            request,
            parts: vec![WritePart {
                shard,
                partition: PartitionId(1),
                rows: None,
                deletes: None,
                updates: None,
            }],
        }
    }

    fn search(&self) -> NodeSearch {
        let view = |shard| ShardView {
            shard,
            version: ManifestVersion(0),
            lsn: Lsn(0),
        };
        NodeSearch {
            view: ReadView {
                collection: self.collection,
                shards: (0..3).map(view).collect(),
                partitions: None,
                allows_standby: false,
                namespace: None,
            },
            segment_filter: SegmentFilter::default(),
            spec: Arc::new(SearchSpec {
                field: FieldId(101),
                metric: Metric::L2,
                queries: vec![holdfast_index::QueryVector::F32(vec![0.0; 2])].into(),
                top_k: 10,
                params: Default::default(),
                within: holdfast_index::DistanceRange::ALL,
                filter: None,
                group_by: None,
                at: Timestamp(1),
                ttl_before: None,
                explain: None,
            }),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_next_owner() {
    let world = World::new().await;
    world.set_owned(&[1], &[2]);
    let request = world.write(0, None);
    let write = world.routes.write(request);
    let take_over = async {
        tokio::time::advance(Duration::from_secs(1)).await;
        world.set_owned(&[1], &[0, 2]);
        world.set_claims(&["b", "a", "b"]);
    };
    let (ack, ()) = tokio::join!(write, take_over);
    ack.unwrap();
    assert_eq!(world.b.state.lock().writes.len(), 1);
    assert_eq!(world.a.state.lock().writes.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_an_owner_to_learn_that_its_site_is_the_primary() {
    for (phase, refusal, attempts) in [
        (Phase::Active, None, 3),
        (Phase::Held, Some(Code::NotPrimary), 1),
        (Phase::Fenced, Some(Code::NotPrimary), 1),
    ] {
        let world = World::new().await;
        let mut sites = topology::Topology::alone(Site::default());
        sites.groups[0].phase = phase;
        let storing = world.routes.catalog.update_topology(|_| Ok(sites.clone()));
        storing.await.unwrap();
        world.a.state.lock().refusals_as_standby = 2;
        let ack = world.routes.write(world.write(0, None)).await;
        assert_eq!(ack.err().map(|it| it.code), refusal, "{phase:?}");
        assert_eq!(world.a.state.lock().writes.len(), attempts, "{phase:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_without_an_answer_is_sent_again_only_with_its_number() {
    let world = World::new().await;
    world.a.state.lock().answers_to_lose = 2;
    let lost = world.routes.write(world.write(0, None)).await;
    assert_eq!(lost.unwrap_err().code, Code::OutcomeUnknown);
    let number = Some((7, 8));
    world.routes.write(world.write(0, number)).await.unwrap();
    assert_eq!(world.a.state.lock().writes, [None, number, number]);
}

#[tokio::test(start_paused = true)]
async fn a_write_without_an_answer_is_not_called_refused_after_a_drop() {
    let world = World::new().await;
    world.a.state.lock().answers_to_lose = 100;
    let write = world.routes.write(world.write(0, Some((7, 8))));
    let dropping = async {
        tokio::time::advance(Duration::from_secs(1)).await;
        let catalog = &world.routes.catalog;
        let now = Timestamp::from_unix_ms(2);
        let begun = catalog.begin_drop_collection(DEFAULT_DATABASE, "things", now);
        begun.await.unwrap();
    };
    let (lost, ()) = tokio::join!(write, dropping);
    assert_eq!(lost.unwrap_err().code, Code::OutcomeUnknown);
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_wait_for_a_silent_node_that_lost_its_channel() {
    let world = World::new().await;
    world.a.state.lock().silent = true;
    let number = Some((7, 8));
    let write = world.routes.write(world.write(0, number));
    let once = world.routes.write(world.write(0, None));
    let take_over = async {
        tokio::time::advance(Duration::from_secs(1)).await;
        world.set_owned(&[1], &[0, 2]);
        world.set_claims(&["b", "a", "b"]);
    };
    let (ack, once, ()) = tokio::join!(
        write,
        tokio::time::timeout(RETRY_TIMEOUT.0, once),
        take_over
    );
    ack.unwrap();
    assert!(once.is_err(), "without a number it can't be sent again");
    assert_eq!(world.a.state.lock().writes, [number, None]);
    assert_eq!(world.b.state.lock().writes, [number]);
}

#[tokio::test(start_paused = true)]
async fn a_channel_without_an_owner_is_unavailable_in_the_end() {
    let world = World::new().await;
    world.set_claims(&[]);
    let none = world.routes.write(world.write(0, Some((7, 8)))).await;
    let none = none.unwrap_err();
    assert_eq!(none.code, Code::Unavailable);
    assert!(none.message.contains("no owner"), "{none}");
}

#[tokio::test(start_paused = true)]
async fn a_read_point_of_several_owners_has_one_timestamp() {
    let world = World::new().await;
    world.a.state.lock().applied = 5;
    world.b.state.lock().applied = 9;
    let point = world
        .routes
        .read_point(world.collection.into(), Guarantee::Strong);
    let point = point.await.unwrap();
    assert_eq!(point.ts, Timestamp(9));
    let shards: Vec<_> = point.shards.iter().map(|p| (p.shard, p.lsn.0)).collect();
    assert_eq!(shards, [(0, 9), (1, 9), (2, 9)]);
    let both = [Guarantee::Strong, Guarantee::Issued(Timestamp(9))];
    assert_eq!(world.a.state.lock().points, both);
}

#[tokio::test(start_paused = true)]
async fn hits_of_several_owners_are_fetched_where_they_were_found() {
    fetch_what_was_found(&World::new().await).await;
}

#[tokio::test(start_paused = true)]
async fn hits_of_nodes_that_do_not_send_shards_are_fetched_where_they_were_found() {
    let world = World::new().await;
    world.a.state.lock().hides_shards = true;
    fetch_what_was_found(&world).await;
    world.b.state.lock().hides_shards = true;
    fetch_what_was_found(&world).await;
}

/// The channel of a hit may move before its fields are fetched: its new owner has the same rows.
#[tokio::test(start_paused = true)]
async fn hits_are_fetched_from_the_present_owner_of_their_shard() {
    let world = World::new().await;
    let search = world.search();
    let hits = world.routes.search(search.clone()).await.unwrap();
    world.set_owned(&[0], &[1, 2]);
    world.set_claims(&["a", "b", "b"]);
    let fetch = NodeFetch {
        view: search.view,
        rows: hits[0].iter().map(|hit| hit.row).collect(),
        fields: Vec::new(),
        at: Timestamp::MAX,
    };
    let rows = world.routes.fetch(fetch).await.unwrap();
    let segments = arrow_array::Int64Array::from(vec![100, 101, 102]);
    assert_eq!(rows.column(0).as_ref(), &segments);
}

async fn fetch_what_was_found(world: &World) {
    let search = world.search();
    let hits = world.routes.search(search.clone()).await.unwrap();
    let found: Vec<_> = hits[0].iter().map(|hit| hit.row).collect();
    assert_eq!(found.len(), 3);
    let fetch = NodeFetch {
        view: search.view,
        rows: vec![found[2], found[0], found[1]],
        fields: Vec::new(),
        at: Timestamp::MAX,
    };
    let rows = world.routes.fetch(fetch).await.unwrap();
    let segments = rows.column(0);
    assert_eq!(
        segments.as_ref(),
        &arrow_array::Int64Array::from(vec![102, 100, 101])
    );
}

#[tokio::test(start_paused = true)]
async fn every_owner_flushes_its_own_shards() {
    let world = World::new().await;
    let flushed = world.routes.flush(world.collection.into()).await.unwrap();
    let mut segments: Vec<i64> = flushed.segments.iter().map(|segment| segment.0).collect();
    segments.sort_unstable();
    assert_eq!(segments, [100, 101, 102]);
}
