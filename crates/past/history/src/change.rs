//! What a record changes, whatever its kind, and whether a schema is new enough to apply it.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_meta::CollectionMeta;
use holdfast_segment::Updates;
use holdfast_storage::imported;
use holdfast_types::{
    Code, CollectionId, Failure, FieldId, FileRole, Namespace, PartitionId, PkList, ShardId,
    Timestamp, columns,
};
use holdfast_wal::{Record, record::ImportPart};

/// What one record does to its collection.
#[derive(Debug)]
pub struct Change<'r> {
    /// The timestamp of the whole change.
    pub ts: Timestamp,
    /// The collection.
    pub collection: CollectionId,
    /// Whether the record removes all earlier rows of the collection's shards on its channel.
    /// `parts` is then empty.
    pub truncates: bool,
    /// The namespace that the record drops. `parts` delete the keys that it had, so only those who
    /// bring back other keys need this.
    pub dropped_namespace: Option<&'r Namespace>,
    /// The changes, one for each shard and partition.
    pub parts: Vec<ShardChange<'r>>,
}

/// What a record does to one shard and partition.
#[derive(Clone, Copy, Debug)]
pub struct ShardChange<'r> {
    /// The shard.
    pub shard: ShardId,
    /// The partition of `rows`.
    pub partition: PartitionId,
    /// Keys whose older rows are deleted, in all partitions.
    pub deletes: Option<&'r PkList>,
    /// New rows. They replace older rows with their keys in all partitions, even if their own
    /// partition was dropped since.
    pub rows: Option<Rows<'r>>,
    /// The keys of live rows in any partition, with new values for some of their fields.
    pub updates: Option<&'r RecordBatch>,
}

/// Where the new rows of a change are stored.
#[derive(Clone, Copy, Debug)]
pub enum Rows<'r> {
    /// The rows are in the log record.
    Logged(&'r RecordBatch),
    /// The rows are in imported files, which [`crate::imported_rows`] reads. The record has only
    /// their keys.
    Imported(&'r ImportPart),
}

impl<'r> Change<'r> {
    /// Returns the change that `record` makes.
    #[must_use]
    pub fn of(record: &'r Record) -> Self {
        let shard = |collection, index| ShardId { collection, index };
        let (collection, parts) = match record {
            Record::Write(write) => {
                let parts = write.parts.iter().map(|part| ShardChange {
                    shard: shard(write.collection, part.shard),
                    partition: part.partition,
                    deletes: part.deletes.as_ref(),
                    rows: part.rows.as_ref().map(Rows::Logged),
                    updates: part.updates.as_ref(),
                });
                (write.collection, parts.collect())
            }
            Record::Import(import) => {
                let parts = import.parts.iter().map(|part| ShardChange {
                    shard: shard(import.collection, part.shard),
                    partition: part.partition,
                    deletes: None,
                    rows: Some(Rows::Imported(part)),
                    updates: None,
                });
                (import.collection, parts.collect())
            }
            Record::Truncate { collection, .. } => (*collection, Vec::new()),
        };
        Self {
            ts: record.ts(),
            collection,
            truncates: matches!(record, Record::Truncate { .. }),
            dropped_namespace: record.dropped_namespace(),
            parts,
        }
    }

    /// Whether the change affects no row, like the record that begins a flush.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.truncates && self.parts.iter().all(ShardChange::is_empty)
    }

    /// Whether `meta` is new enough for all rows of this change, as in [`knows_rows`]. For an
    /// import, only the vector fields are checked, because its record names no others.
    #[must_use]
    pub fn is_known_to(&self, meta: &CollectionMeta) -> bool {
        let mut updates = self.parts.iter().filter_map(|part| part.updates);
        updates.all(|it| knows_fields(meta, field_ids(it)))
            && self.parts.iter().all(|part| match part.rows {
                None => true,
                Some(Rows::Logged(rows)) => knows_rows(meta, part.partition, rows),
                Some(Rows::Imported(import)) => {
                    // Damage is reported when the rows are read.
                    let segments = import.segments.iter().flat_map(imported::decode);
                    let files = segments.flat_map(|segment| segment.files);
                    let fields = files.filter_map(|file| {
                        let FileRole::Vector(id) = file.role else {
                            return None;
                        };
                        Some(id)
                    });
                    meta.partition_by_id(part.partition).is_some() && knows_fields(meta, fields)
                }
            })
    }
}

impl ShardChange<'_> {
    /// Whether this change has no rows, deletes or updates.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_none() && self.deletes.is_none() && self.updates.is_none()
    }

    /// Returns the primary keys whose older rows this change deletes or replaces.
    ///
    /// # Errors
    /// As [`primary_keys`].
    pub fn keys(&self, primary: FieldId) -> Result<Vec<PkList>, Failure> {
        let replaced = match self.rows {
            None => None,
            Some(Rows::Logged(rows)) => Some(primary_keys(rows, primary)?),
            Some(Rows::Imported(import)) => Some(import.keys.clone()),
        };
        Ok(self.deletes.cloned().into_iter().chain(replaced).collect())
    }

    /// Like [`Self::keys`], with the keys of the updated rows.
    ///
    /// # Errors
    /// As [`primary_keys`].
    pub fn changed_keys(&self, primary: FieldId) -> Result<Vec<PkList>, Failure> {
        let mut keys = self.keys(primary)?;
        keys.extend(
            self.updates
                .map(|it| primary_keys(it, primary))
                .transpose()?,
        );
        Ok(keys)
    }

    /// The updates in the form that segments take. `ts` is the timestamp of the change.
    ///
    /// # Errors
    /// The record has no valid batch of updates.
    pub fn updates_at(&self, ts: Timestamp) -> Result<Option<Arc<Updates>>, Failure> {
        let updates = self.updates.map(|batch| Updates::logged(batch, ts));
        Ok(updates.transpose()?.map(Arc::new))
    }
}

/// Whether a collection has this partition, and has or once had every field of these rows. If not,
/// `meta` may be older than the rows, and applying them with it would lose values.
#[must_use]
pub fn knows_rows(meta: &CollectionMeta, partition: PartitionId, rows: &RecordBatch) -> bool {
    meta.partition_by_id(partition).is_some() && knows_fields(meta, field_ids(rows))
}

/// The fields of the columns of rows or updates.
pub fn field_ids(batch: &RecordBatch) -> impl Iterator<Item = FieldId> {
    let fields = batch.schema_ref().fields().iter();
    fields.filter_map(|it| columns::field_id(it))
}

/// Whether a collection has or once had these fields.
pub fn knows_fields(meta: &CollectionMeta, mut fields: impl Iterator<Item = FieldId>) -> bool {
    // Ids are never reused, so a lower one that the schema lacks is that of a dropped field.
    fields.all(|id| id < meta.next_field_id || meta.schema.field_by_id(id).is_some())
}

/// The primary keys of rows.
///
/// # Errors
/// `Corrupt` if the rows have no column for `primary`.
pub fn primary_keys(rows: &RecordBatch, primary: FieldId) -> Result<PkList, Failure> {
    let keys = columns::column(rows, primary).and_then(|column| PkList::from_array(column));
    keys.ok_or_else(|| Failure::new(Code::Corrupt, "a record has rows without their primary key"))
}
