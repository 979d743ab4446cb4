//! The limits that every input is checked against. They are the ones that Milvus clients know.

/// Maximum dimensions of a dense vector.
pub const MAX_DIM: u32 = 32_768;
/// Maximum dimensions of a binary vector.
pub const MAX_BINARY_DIM: u32 = 262_144;
/// Minimum dimensions of a float vector.
pub const MIN_DIM: u32 = 2;
/// Maximum length of a `VarChar` value, in bytes.
pub const MAX_VARCHAR_LENGTH: u32 = 65_535;
/// Maximum length of a `Text` value, in bytes. The 64 rows of the smallest batch of a segment must fit
/// the 32-bit offsets of Arrow.
pub const MAX_TEXT_BYTES: usize = 16 << 20;
/// Maximum size of one JSON value, in bytes.
pub const MAX_JSON_BYTES: usize = 65_536;
/// Maximum elements of an array.
pub const MAX_ARRAY_CAPACITY: u32 = 4_096;
/// Maximum hits of a search, or rows of a query, offset included.
pub const MAX_TOP_K: u64 = 16_384;
/// Replaces [`MAX_TOP_K`] in a collection whose `query_mode` is `large_topk`.
pub const MAX_LARGE_TOP_K: u64 = 1_000_000;
/// Maximum query vectors of one search.
pub const MAX_NQ: usize = 16_384;
/// Maximum fields of a collection.
pub const MAX_FIELDS: usize = 256;
/// Maximum vector fields of a collection.
pub const MAX_VECTOR_FIELDS: usize = 10;
/// Maximum partitions of a collection.
pub const MAX_PARTITIONS: usize = 1_024;
/// Maximum shards of a collection.
pub const MAX_SHARDS: u32 = 16;
/// Maximum length of the name of a collection, field, partition, alias, database or index, in
/// bytes.
pub const MAX_NAME_LENGTH: usize = 255;
/// Maximum sub-requests of a hybrid search.
pub const MAX_HYBRID_REQUESTS: usize = 1_024;
/// Maximum hits per group of a grouping search.
pub const MAX_GROUP_SIZE: u64 = 10;
/// Maximum size of a message from a client, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 128 << 20;
/// Maximum size of one log record, in bytes. All that one request writes to a channel is one
/// record. The limit is twice that of a client message, because rows can take more space in columns
/// than in the request. Everything that writes, stores or transfers records accepts this size: the
/// proxy, the logs and the journals of log-nodes.
pub const MAX_RECORD_BYTES: usize = 2 * MAX_MESSAGE_BYTES;
/// Maximum size of a message between nodes, in bytes: one record and its envelope.
pub const MAX_NODE_MESSAGE_BYTES: usize = MAX_RECORD_BYTES + (16 << 20);
/// Maximum non-zero entries of one sparse vector.
pub const MAX_SPARSE_ENTRIES: usize = 65_536;
