//! A node in memory whose writes a test can disturb.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_index::Cancel;
use holdfast_meta::{Catalog, CollectionMeta, LoadSpec, MemoryStore, NewCollection};
use holdfast_node_api::{
    Topology, fake,
    live_keys::LiveKeys,
    read::{Guarantee, NodeQuery, ReadPoint, RowSet, ShardPoint},
    stream_node::Shards,
    write::{WriteAck, WritePart, WriteRequest},
};
use holdfast_runtime::{CpuPool, ManualClock, MemoryBudget};
use holdfast_segment::{GrowingSegment, Rows, Updates, merge_rows};
use holdfast_types::{
    ChannelId, Code, CollectionId, CollectionSchema, Failure, Lsn, ManifestVersion, PartitionId,
    Pk, PkList, SegmentId, Timestamp, columns,
};

use crate::{Components, Options, Proxy, fakes};

/// Rows in an answer that may be cut. So small that most reads of the tests take several pieces.
const PIECE_ROWS: usize = 3;

/// What happens to the next write.
pub(super) enum NextWrite {
    /// The write is refused with this failure.
    Refuse(Failure),
    /// Another client's write is stored just before this one.
    After(Vec<WritePart>),
    /// The write is stored.
    Store,
}

#[derive(Default)]
pub(super) struct State {
    /// Every write that reached the node, including refused ones.
    pub(super) requests: Vec<WriteRequest>,
    pub(super) next: VecDeque<NextWrite>,
    /// The guarantees that reads asked for.
    pub(super) points: Vec<Guarantee>,
    last_timestamp: u64,
    written: HashMap<Pk, Timestamp>,
    segments: BTreeMap<(u32, PartitionId), Arc<GrowingSegment>>,
}

/// Gives timestamps to writes, checks `unchanged_since` and keeps rows, like a stream-node. As a
/// query-node it serves nothing.
pub(super) struct Node {
    catalog: Arc<Catalog>,
    state: Mutex<State>,
}

impl Node {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn meta(&self, collection: CollectionId) -> Arc<CollectionMeta> {
        Arc::clone(self.catalog.snapshot().collection(collection).unwrap())
    }
}

impl State {
    fn store(&mut self, meta: &CollectionMeta, parts: &[WritePart]) -> Timestamp {
        self.last_timestamp += 1;
        let ts = Timestamp(self.last_timestamp << 18);
        let primary = meta.schema.primary().id;
        for part in parts {
            let keys = |rows: &RecordBatch| {
                PkList::from_array(columns::column(rows, primary).unwrap()).unwrap()
            };
            let dead: Vec<PkList> = part
                .deletes
                .clone()
                .into_iter()
                .chain(part.rows.as_deref().map(keys))
                .collect();
            for keys in &dead {
                self.written.extend(keys.iter().map(|key| (key, ts)));
                for ((shard, _), segment) in &self.segments {
                    if *shard == part.shard {
                        segment.delete(keys, ts);
                    }
                }
            }
            if let Some(batch) = &part.updates {
                self.written.extend(keys(batch).iter().map(|key| (key, ts)));
                let updates = Updates::logged(batch, ts).unwrap();
                for segment in self.segments.values() {
                    segment.update(&updates);
                }
            }
            if let Some(rows) = &part.rows {
                let id = SegmentId(self.segments.len() as i64 + 1);
                self.segments
                    .entry((part.shard, part.partition))
                    .or_insert_with(|| {
                        Arc::new(GrowingSegment::new(
                            id,
                            part.shard,
                            part.partition,
                            Arc::clone(&meta.schema),
                        ))
                    })
                    .append(rows, ts, Lsn(self.last_timestamp))
                    .unwrap();
            }
        }
        ts
    }

    /// The partition that has the live row of a key.
    pub(super) fn partition_of(&self, key: &Pk) -> Option<PartitionId> {
        self.segments
            .iter()
            .find(|(_, segment)| segment.contains(key))
            .map(|((_, partition), _)| *partition)
    }
}

fn keys_of(meta: &CollectionMeta, part: &WritePart) -> Vec<Pk> {
    let primary = meta.schema.primary().id;
    let rows = (part.rows.as_ref().or(part.updates.as_ref()))
        .map(|r| PkList::from_array(columns::column(r, primary).unwrap()).unwrap());
    rows.iter()
        .chain(&part.deletes)
        .flat_map(PkList::iter)
        .collect()
}

impl Topology for Node {}

#[async_trait]
impl fake::StreamNode for Node {
    async fn write(&self, request: WriteRequest) -> Result<WriteAck, Failure> {
        let meta = self.meta(request.collection);
        let mut state = self.state();
        state.requests.push(request.clone());
        assert!(!request.parts.is_empty());
        let channel = |part: &WritePart| meta.shards[part.shard as usize];
        assert!(
            request
                .parts
                .iter()
                .all(|p| channel(p) == channel(&request.parts[0])),
            "parts on several channels"
        );
        match state.next.pop_front() {
            Some(NextWrite::Refuse(failure)) => return Err(failure),
            Some(NextWrite::After(parts)) => {
                state.store(&meta, &parts);
            }
            Some(NextWrite::Store) | None => {}
        }
        if let Some(since) = request.unchanged_since {
            for key in request.parts.iter().flat_map(|part| keys_of(&meta, part)) {
                if state.written.get(&key).is_some_and(|&ts| ts > since) {
                    return Err(Failure::new(
                        Code::Conflict,
                        format!("the row of key {key} was changed"),
                    ));
                }
            }
        }
        Ok(WriteAck {
            ts: state.store(&meta, &request.parts),
        })
    }

    async fn read_point(&self, shards: Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure> {
        let collection = shards.collection;
        let mut state = self.state();
        state.points.push(guarantee);
        let ts = match guarantee {
            Guarantee::Exactly(ts) => ts,
            Guarantee::Strong | Guarantee::AtLeast(_) | Guarantee::Issued(_) => {
                Timestamp(state.last_timestamp << 18)
            }
        };
        let none = ManifestVersion::default();
        let shards = (0u32..)
            .zip(&self.meta(collection).shards)
            .map(|(shard, _)| ShardPoint {
                shard,
                lsn: Lsn(0),
                oldest: none,
                newest: none,
                flushed_in: None,
            })
            .collect();
        Ok(ReadPoint {
            ts,
            shards,
            is_leased: false,
        })
    }

    async fn keys_in_partition(
        &self,
        _: Shards,
        partition: PartitionId,
        keys: PkList,
    ) -> Result<PkList, Failure> {
        let state = self.state();
        let inside = |key: &Pk| state.partition_of(key) == Some(partition);
        Ok(keys.iter().filter(inside).collect())
    }

    async fn find_live_keys(&self, _: Shards, keys: PkList) -> Result<LiveKeys, Failure> {
        let state = self.state();
        let is_live = |key: &Pk| state.partition_of(key).is_some();
        Ok(LiveKeys {
            keys: keys.iter().filter(is_live).collect(),
            partition_keys: Vec::new(),
        })
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        let meta = self.meta(query.view.collection);
        let wanted = |p: &PartitionId| {
            query
                .view
                .partitions
                .as_ref()
                .is_none_or(|all| all.contains(p))
        };
        let mut parts = vec![Rows::none(&query.spec, &meta.schema).unwrap()];
        for ((_, partition), segment) in &self.state().segments {
            if wanted(partition) {
                parts.push(segment.query(&query.spec, &Cancel::new())?);
            }
        }
        let mut rows = merge_rows(parts, query.spec.limit)?;
        if query.bytes_max.is_some() && rows.len() > PIECE_ROWS {
            rows.batch = rows.batch.slice(0, PIECE_ROWS);
            rows.is_cut = true;
        }
        Ok(rows)
    }
}

#[async_trait]
impl fake::QueryNode for Node {
    async fn versions(
        &self,
        collection: CollectionId,
        _: &[ManifestVersion],
    ) -> Result<Vec<ManifestVersion>, Failure> {
        Ok(vec![
            ManifestVersion::default();
            self.meta(collection).shards.len()
        ])
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        Ok(Rows::none(&query.spec, &self.meta(query.view.collection).schema).unwrap())
    }
}

/// The collection of a test. It is loaded, unless a test says otherwise.
pub(super) struct Setup {
    pub(super) schema: CollectionSchema,
    pub(super) shards: Vec<ChannelId>,
    pub(super) partitions: Vec<&'static str>,
    pub(super) properties: Vec<(&'static str, &'static str)>,
    /// The loaded partitions; an empty list means all, `None` that the collection is not loaded.
    pub(super) loaded: Option<Vec<&'static str>>,
}

impl Setup {
    /// One shard, one partition, loaded.
    pub(super) fn of(schema: CollectionSchema) -> Self {
        Self {
            schema,
            shards: vec![ChannelId(0)],
            partitions: vec!["_default"],
            properties: Vec::new(),
            loaded: Some(Vec::new()),
        }
    }
}

/// A proxy over a collection `c`, and the node behind it.
pub(super) struct World {
    pub(super) proxy: Proxy,
    pub(super) node: Arc<Node>,
    pub(super) meta: Arc<CollectionMeta>,
}

pub(super) async fn world(setup: Setup) -> World {
    let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1))
        .await
        .unwrap();
    let num_partitions = if setup.schema.partition_key().is_some() {
        setup.partitions.len()
    } else {
        0
    };
    let new = NewCollection {
        name: "c".to_owned(),
        schema: Arc::new(setup.schema),
        shards: setup.shards,
        consistency: 0,
        properties: setup
            .properties
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect(),
        num_partitions: u32::try_from(num_partitions).unwrap(),
        partitions: setup.partitions.iter().map(|p| (*p).to_owned()).collect(),
    };
    let meta = catalog
        .create_collection("default", &new, Timestamp(2 << 18))
        .await
        .unwrap();
    let load = setup.loaded.map(|names| LoadSpec {
        partitions: names
            .iter()
            .map(|name| meta.partition(name).unwrap().id)
            .collect(),
        ..LoadSpec::whole(1)
    });
    let meta = catalog
        .update_collection(meta.id, None, |old| {
            Ok(CollectionMeta {
                load: load.clone(),
                ..old.clone()
            })
        })
        .await
        .unwrap();
    let node = Arc::new(Node {
        catalog: Arc::clone(&catalog),
        state: Mutex::default(),
    });
    let components = Components {
        node: "".into(),
        catalog,
        coordinator: fake::coordinator(Arc::new(fakes::FakeComponents::default())),
        streams: fake::stream_node(node.clone()),
        queries: fake::query_node(node.clone()),
        replicas: Arc::new(holdfast_node_api::replica::LocalReplica {
            streams: fake::stream_node(node.clone()),
            queries: fake::query_node(node.clone()),
        }),
        clock: Arc::new(ManualClock::new(fakes::NOW_MS)),
        pool: CpuPool::new(1).unwrap(),
        budget: MemoryBudget::new(1 << 30),
        gate: fakes::gate(&holdfast_access::Options::default()).await,
        audit: holdfast_admission::audit::AuditLog::default(),
        models: Arc::default(),
        files: holdfast_row_files::Files::default(),
    };
    World {
        proxy: Proxy::new(Options::default(), components),
        node,
        meta,
    }
}

impl World {
    pub(super) fn partition(&self, name: &str) -> PartitionId {
        self.meta.partition(name).unwrap().id
    }

    pub(super) fn requests(&self) -> Vec<WriteRequest> {
        self.node.state().requests.clone()
    }

    /// Sets what happens to the next writes.
    pub(super) fn script(&self, next: impl IntoIterator<Item = NextWrite>) {
        self.node.state().next.extend(next);
    }
}
