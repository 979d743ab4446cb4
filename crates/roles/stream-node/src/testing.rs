//! What the tests of several modules start with.

use std::sync::Arc;

use holdfast_meta::{Catalog, DEFAULT_DATABASE, MemoryStore, MetaStore, NewCollection};
use holdfast_runtime::{CpuPool, MemoryBudget, SystemClock};
use holdfast_storage::{Manifests, Store};
use holdfast_types::{
    ChannelId, CollectionId, CollectionSchema, DataType, FieldId, FieldSchema, Timestamp,
};
use holdfast_wal::LocalWal;

use crate::{Components, Options, node::Node};

/// The only channel.
pub(crate) const CHANNEL: ChannelId = ChannelId(0);

/// A node with empty stores. Its files are in `dir`.
pub(crate) async fn node(dir: &tempfile::TempDir) -> Arc<Node> {
    node_with(dir, &Options::default()).await
}

/// Like [`node`], with these settings.
pub(crate) async fn node_with(dir: &tempfile::TempDir, options: &Options) -> Arc<Node> {
    let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
    let catalog = Catalog::open(Arc::clone(&meta), Timestamp(1))
        .await
        .unwrap();
    let store = Arc::new(Store::open_local(&dir.path().join("objects")).unwrap());
    let wal = LocalWal::open(dir.path().join("log"), Default::default()).unwrap();
    let parts = Components {
        catalog,
        wal: Arc::new(wal),
        manifests: Arc::new(Manifests::new(Arc::clone(&meta), Arc::clone(&store))),
        meta,
        store,
        clock: Arc::new(SystemClock::new()),
        pool: CpuPool::new(1).unwrap(),
        budget: MemoryBudget::new(1 << 30),
        dead_rows_retention: None,
    };
    Node::new("test", options, &parts)
}

/// A schema with only a primary key.
fn schema() -> CollectionSchema {
    let id = FieldSchema {
        is_primary: true,
        ..FieldSchema::plain(FieldId(100), "id", DataType::Int64)
    };
    CollectionSchema {
        description: String::new(),
        fields: vec![id],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 1,
    }
}

/// Creates a collection of one shard, on [`CHANNEL`].
pub(crate) async fn collection(node: &Node, name: &str) -> CollectionId {
    let new = NewCollection {
        name: name.to_owned(),
        schema: Arc::new(schema()),
        shards: vec![CHANNEL],
        consistency: 0,
        properties: Default::default(),
        num_partitions: 0,
        partitions: vec!["p".to_owned()],
    };
    let catalog = &node.components.catalog;
    let made = catalog.create_collection(DEFAULT_DATABASE, &new, Timestamp(1));
    made.await.unwrap().id
}
