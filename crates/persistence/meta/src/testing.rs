//! Definitions and a faulty store, for the tests of other crates.

mod faulty;

use std::{collections::BTreeMap, sync::Arc};

use holdfast_types::{ChannelId, CollectionSchema, DataType, FieldId, FieldSchema};

pub use self::faulty::{FaultyMetaStore, MetaCall, MetaFault};
use crate::{FormatLevel, MemoryStore, MetaStore, NewCollection, Txn, keys};

/// An empty store that stays at format level 1, as if an older release had been started on it.
///
/// # Panics
/// Never: a store in memory does not fail.
pub async fn store_of_level_1() -> MemoryStore {
    let store = MemoryStore::new();
    let id = FormatLevel::V1.cluster_id_value([7; 16]);
    let written = store.txn(Txn::new().put(keys::CLUSTER_ID, id)).await;
    written.map(drop).expect("a store in memory does not fail");
    store
}

/// A collection that has only a key, with one shard on the first channel.
#[must_use]
pub fn new_collection(name: &str) -> NewCollection {
    let key = FieldSchema {
        is_primary: true,
        ..FieldSchema::plain(FieldId(100), "id", DataType::Int64)
    };
    NewCollection {
        name: name.to_owned(),
        schema: Arc::new(CollectionSchema {
            description: String::new(),
            fields: vec![key],
            functions: Vec::new(),
            structs: Vec::new(),
            enable_dynamic_field: false,
            version: 1,
        }),
        shards: vec![ChannelId(0)],
        consistency: 0,
        properties: BTreeMap::new(),
        num_partitions: 0,
        partitions: vec!["_default".to_owned()],
    }
}
