//! The arguments and results of the coordinator's calls: the generated messages, and domain types for
//! those that contain a schema in its stored format, or a state that must be checked.

pub use holdfast_proto::internal::node::{
    Done, Pair, change_groups_request::Change as GroupChange, change_known_request::Change,
    merge_plan::State as MergeState,
};
use holdfast_types::{CollectionSchema, FieldSchema, FunctionSchema, StructSchema};

include!(concat!(env!("OUT_DIR"), "/coordinator.rs"));

/// Keys and values as the client sent them.
pub type Params = Vec<(String, String)>;

/// A new collection.
#[derive(Clone, Debug)]
pub struct CreateCollection {
    /// Its database and name.
    pub name: CollectionName,
    /// Already checked, with field ids assigned.
    pub schema: CollectionSchema,
    /// Number of shards, at least 1.
    pub shards: u32,
    /// The consistency level, as the public API numbers it.
    pub consistency: i32,
    /// Collection properties.
    pub properties: Params,
    /// Number of partitions to create; set if and only if the schema has a partition key.
    pub key_partitions: Option<u32>,
}

/// An array of structs for an existing collection. The coordinator assigns other ids.
#[derive(Clone, Debug, PartialEq)]
pub struct AddStruct {
    /// The collection.
    pub name: CollectionName,
    /// Already checked.
    pub parent: StructSchema,
    /// Its fields, already checked.
    pub fields: Vec<FieldSchema>,
}

/// A function for an existing collection. It comes with the field that it fills, and an index on it.
#[derive(Clone, Debug, PartialEq)]
pub struct AddFunction {
    /// The collection.
    pub name: CollectionName,
    /// The field that it fills. The coordinator assigns the id.
    pub output: FieldSchema,
    /// Already checked. The coordinator assigns its id and that of the output.
    pub function: FunctionSchema,
    /// Name of the index; empty: derived from the field's name.
    pub index: String,
    /// As for [`CreateIndexRequest`].
    pub index_params: Params,
}

/// A change of the functions that fill existing fields.
#[derive(Clone, Debug, PartialEq)]
pub enum FunctionChange {
    /// Adds a function, which fills its field in subsequently written rows. Already validated; the
    /// coordinator assigns the id.
    Attach(FunctionSchema),
    /// The same, in place of the function with this name.
    Replace(FunctionSchema),
    /// Drops the function with this name. Its field stays, with its values.
    Detach(String),
}

/// State of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadState {
    /// No such collection or partition.
    NotExist,
    /// Not loaded.
    NotLoaded,
    /// Loading, percent done.
    Loading(u8),
    /// Answers searches.
    Loaded,
}

/// Returned in place of a compaction's id when there is nothing to merge.
pub const NOTHING_TO_MERGE: i64 = -1;
