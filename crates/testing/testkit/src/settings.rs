//! The settings of a rig's roles, and the collection that it begins with.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_meta::{Catalog, DEFAULT_DATABASE, IndexKind, IndexMeta, LoadSpec, NewCollection};
use holdfast_runtime::Clock;
use holdfast_types::{ChannelId, CollectionId, IndexId, Metric, Timestamp};

use crate::rows;

/// Settings of the roles, and of the collection.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Settings of the stream-node.
    pub stream: holdfast_stream_node::Options,
    /// Settings of the query-node.
    pub query: holdfast_query_node::Options,
    /// Settings of the worker.
    pub worker: holdfast_worker::Options,
    /// Settings of the log.
    pub wal: holdfast_wal::local::Options,
    /// Memory budget in bytes.
    pub budget: u64,
    /// If set, the first stream-node and the worker read objects through a cache of this many
    /// bytes.
    pub cache_bytes: Option<u64>,
    /// Number of shards of the collection.
    pub shards: u32,
    /// Number of channels for the shards.
    pub channels: u32,
    /// Number of partitions of the collection. A row's partition is its key modulo this number.
    pub partitions: i64,
    /// Whether keys are strings.
    pub text_keys: bool,
    /// Number of stream-nodes that are standbys at the start.
    pub standbys: usize,
    /// The clock of each stream-node, beginning with the first owner. Others have the machine's.
    pub stream_clocks: Vec<Arc<dyn Clock>>,
}

impl Default for Settings {
    fn default() -> Self {
        let quick = Duration::from_millis(20);
        Self {
            stream: holdfast_stream_node::Options {
                linger: Duration::from_millis(60),
                maintenance_interval: quick,
                // The archive's puts would hit the faults that tests prepare for the puts of a
                // flush.
                archive: false,
                ..holdfast_stream_node::Options::default()
            },
            query: holdfast_query_node::Options {
                linger: Duration::from_millis(100),
                maintenance_interval: quick,
                wait_max: Duration::from_secs(10),
                ..holdfast_query_node::Options::default()
            },
            worker: holdfast_worker::Options::default(),
            wal: holdfast_wal::local::Options {
                segment_bytes: 64 << 10,
                reserve_bytes: 0,
                ..holdfast_wal::local::Options::default()
            },
            budget: 256 << 20,
            cache_bytes: None,
            shards: 1,
            channels: 1,
            partitions: 1,
            text_keys: false,
            standbys: 0,
            stream_clocks: Vec::new(),
        }
    }
}

impl Settings {
    /// Creates the collection.
    ///
    /// # Panics
    /// If the collection can't be created.
    pub async fn create(&self, catalog: &Catalog, now: Timestamp) -> CollectionId {
        let Settings {
            shards,
            channels,
            partitions,
            text_keys,
            ..
        } = *self;
        let new = NewCollection {
            name: "things".to_owned(),
            schema: Arc::new(rows::schema(text_keys)),
            shards: (0..shards).map(|s| ChannelId(s % channels)).collect(),
            consistency: 0,
            properties: BTreeMap::new(),
            num_partitions: 0,
            partitions: (0..partitions).map(|p| format!("p{p}")).collect(),
        };
        let meta = catalog
            .create_collection(DEFAULT_DATABASE, &new, now)
            .await
            .expect("a new collection");
        let ids = catalog.allocate_ids(2).await.expect("ids");
        let meta = catalog
            .update_collection(meta.id, None, |meta| {
                let mut meta = meta.clone();
                let definition = |id, field, kind, metric| IndexMeta {
                    id: IndexId(id),
                    field,
                    name: format!("index {id}"),
                    kind,
                    asked: Vec::new(),
                    metric,
                    json_path: None,
                    created: now,
                    original: None,
                };
                meta.indexes = vec![
                    definition(
                        ids,
                        rows::VECTOR,
                        IndexKind::Hnsw {
                            m: 8,
                            ef_construction: 40,
                            layout: holdfast_meta::GraphLayout::Compact,
                        },
                        Some(Metric::L2),
                    ),
                    definition(ids + 1, rows::NUMBER, IndexKind::StlSort, None),
                ];
                meta.load = Some(LoadSpec::whole(1));
                Ok(meta)
            })
            .await;
        meta.expect("indexes").id
    }
}
