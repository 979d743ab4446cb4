//! What a proxy sends to the owner of a channel to change rows.

use holdfast_types::{CollectionId, DatabaseId, ShardId, Timestamp};
/// What a write consists of. The owner logs the encoded rows unchanged.
pub use holdfast_wal::record::{EncodedRows, Receipt, WritePart, rows_bytes};

/// A change to rows that is acknowledged, and becomes visible, atomically.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The collection.
    pub collection: CollectionId,
    /// Refuse with `CollectionNotFound` if the collection no longer has this name.
    pub name: Option<ResolvedName>,
    /// Refuse with `Conflict` if a key of this write was written after this timestamp. Protects the
    /// read-modify-write of a partial upsert.
    pub unchanged_since: Option<Timestamp>,
    /// Client and sequence number of the request. One that is sent again, even to a later owner of
    /// the channel, gets the first answer again and changes nothing. `None` for a request that is
    /// never sent again.
    pub request: Option<(u64, u64)>,
    /// One entry per changed shard and partition.
    pub parts: Vec<WritePart>,
}

/// A write that is durable and visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteAck {
    /// The write's timestamp: a read with a guarantee of at least this sees it.
    pub ts: Timestamp,
}

/// The first write with an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedWrite {
    /// Its timestamp.
    pub ts: Timestamp,
    /// What was logged with it.
    pub receipt: Receipt,
}

/// Asks for a [`LoggedWrite`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteLookup {
    /// Any shard on its channel.
    pub shard: ShardId,
    /// As [`WriteRequest::request`].
    pub request: (u64, u64),
}

/// The name or alias by which a proxy has found a collection.
#[derive(Clone, Debug)]
pub struct ResolvedName {
    /// The database in which the name was looked up.
    pub database: DatabaseId,
    /// The name as the client sent it.
    pub name: String,
}
