//! A record in the form in which a shard applies it.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_runtime::Reservation;
use holdfast_types::{CollectionSchema, Lsn, PartitionId, PkList, Timestamp};

/// What one record does to one shard.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
    pub(crate) schema: &'a Arc<CollectionSchema>,
    pub(crate) parts: Vec<PartChange>,
}

/// What one record does to one partition of a shard; deletes reach all of the shard.
#[derive(Debug)]
pub(crate) struct PartChange {
    pub(crate) partition: PartitionId,
    /// Rows and their primary keys.
    pub(crate) rows: Option<(RecordBatch, PkList)>,
    /// Whether the partition still exists.
    pub(crate) keep_rows: bool,
    pub(crate) deletes: Option<PkList>,
    /// The memory that rows and deletes will hold.
    pub(crate) memory: Reservation,
}

impl PartChange {
    /// Whether this part only ends the growing segments.
    pub(super) fn only_ends_segments(&self) -> bool {
        self.rows.is_none() && self.deletes.is_none()
    }
}
