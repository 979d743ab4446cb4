//! A segment that is read from its files.
//!
//! The files never change, and their rows are sorted by key, then timestamp. Two things are kept
//! beside them: the deleted rows, with the timestamp of each one's earliest delete, and the updated
//! values. Both are first read from files, and grow with [`SealedSegment::delete`] and
//! [`SealedSegment::update`].
//!
//! | module       | what it does                                                |
//! |--------------|-------------------------------------------------------------|
//! | `open`       | verifies the files and checks that they belong together     |
//! | `scalars`    | the scalar columns, mapped or read by ranges                |
//! | `ranged`     | segments whose files are read by ranges                     |
//! | `slice`      | the rows of one namespace, as a segment of their own        |
//! | `visibility` | the deleted rows, and which rows are visible at a timestamp |
//! | `updates`    | applies updates to the rows                                 |
//! | `indexes`    | opens index files, and evaluates conditions with them       |
//! | `lookups`    | conditions whose rows are lists in a scalar index           |
//! | `spatial`    | finds the candidates of spatial conditions in R-trees       |
//! | `filtering`  | finds the rows that pass a filter                           |
//! | `elements`   | finds the elements of structs that pass a filter            |
//! | `filter_cache` | the rows that passed recent filters                       |
//! | `post_filter` | tests slow conditions only on the nearest rows             |
//! | `pruning`    | leaves the segment out by the ranges of its values          |
//! | `plan`       | chooses between index and scan, and estimates the cost      |
//! | `search`     | runs vector searches                                        |
//! | `vector_search` | searches the allowed rows of one column                  |
//! | `max_sim`    | searches by lists of vectors                                |
//! | `beam`       | divides the hits of a search among its segments             |
//! | `completion` | completes an open index with what its file lacks            |
//! | `candidates` | what segments find before the comparison, and the hits of it |
//! | `comparison` | one exact comparison for all segments of a search           |
//! | `query`      | query, count and fetch                                      |

mod beam;
mod candidates;
mod comparison;
mod completion;
mod elements;
mod expiry;
mod filter_cache;
mod filtering;
mod graph;
mod indexes;
mod lookups;
mod max_sim;
mod open;
mod plan;
mod post_filter;
mod pruning;
mod query;
mod ranged;
mod scalars;
mod search;
mod slice;
mod spatial;
#[cfg(test)]
mod tests;
mod updates;
mod vector_search;
mod visibility;

use std::{borrow::Cow, sync::Arc};

use arrow_array::{Array, RecordBatch};
use bytes::Bytes;
use holdfast_index::Neighbor;
use holdfast_types::{
    CollectionSchema, FieldId, FieldSchema, IndexId, PartitionId, Pk, PkList, SegmentId, Timestamp,
};
use parking_lot::RwLock;
use roaring::RoaringBitmap;

pub(crate) use self::plan::SPARSE_INDEX_ROWS_MIN;
pub use self::{
    candidates::{Candidates, Prefetch, best_of_candidates},
    pruning::rules_out_keys,
    ranged::{Heads, RangedFiles, RangedIndex, blocks_of_likely_hits},
};
use self::{
    filter_cache::FilterCache, indexes::OpenIndex, pruning::Ranges, scalars::Scalars,
    visibility::Deletes,
};
use crate::{
    DamagedSegment, GroupValue, Hit, Holder, IndexFile, SegmentError, SegmentStats,
    compression::CompressedColumns,
    fields::ReadSchema,
    file::keys::Keys,
    filter::dictionary::Dictionaries,
    terms::TermCache,
    updates::UpdatedRows,
    vectors::{LazyCodes, VectorColumn},
};

/// A sealed segment. Only its deletes and its updates can change.
#[derive(Debug)]
pub struct SealedSegment {
    core: Arc<Core>,
    indexes: Vec<Arc<OpenIndex>>,
    /// The codes for exact searches of each column in `core.vectors`. They are not shared with other
    /// versions of the segment, so that they are freed when an index arrives.
    codes: Box<[LazyCodes]>,
}

/// The part that is shared between versions of a segment with different indexes.
#[derive(Debug)]
struct Core {
    id: SegmentId,
    partition: PartitionId,
    read_schema: ReadSchema,
    /// The scalar columns as they are stored.
    scalars: Scalars,
    /// The decompressors of the scalar columns that are compressed.
    compressed: CompressedColumns,
    /// The vector fields of the schema with which the segment was opened. Fields that the files
    /// lack are null.
    vectors: Vec<(FieldId, VectorColumn)>,
    keys: Keys,
    stats: SegmentStats,
    deletes: RwLock<Deletes>,
    updates: UpdatedRows,
    unresolved_updates: updates::UnresolvedUpdates,
    /// Cached term statistics for text searches.
    terms: TermCache,
    filters: FilterCache,
    dictionaries: Dictionaries,
    ranges: Ranges,
    unexpired: expiry::Unexpired,
    /// Names and bytes of the files that reads use, without indexes.
    files: Arc<[(String, Bytes)]>,
}

impl SealedSegment {
    fn new(core: Arc<Core>, indexes: Vec<Arc<OpenIndex>>) -> Self {
        let codes = core.vectors.iter().map(|_| LazyCodes::default()).collect();
        Self {
            core,
            indexes,
            codes,
        }
    }

    /// The segment's id.
    #[must_use]
    pub fn id(&self) -> SegmentId {
        self.core.id
    }

    /// The partition that the rows belong to. If the segment has rows of several partitions, one of
    /// those.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.core.partition
    }

    /// The schema that reads use. It may be newer than the files.
    #[must_use]
    pub fn schema(&self) -> Arc<CollectionSchema> {
        self.core.read_schema.get()
    }

    /// Updates the schema that reads use, if `schema` is newer. Fields that the files lack have
    /// their default value, or null.
    pub fn update_schema(&self, schema: &Arc<CollectionSchema>) {
        self.core.read_schema.update(schema);
    }

    /// Number of rows, deleted ones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.core.keys.len()
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Statistics of the files. Deletes after the segment was written are not counted.
    #[must_use]
    pub fn stats(&self) -> &SegmentStats {
        &self.core.stats
    }

    /// Timestamps of the oldest and the newest row.
    #[must_use]
    pub fn ts_range(&self) -> (Timestamp, Timestamp) {
        (self.core.stats.min_ts, self.core.stats.max_ts)
    }

    /// Number of deleted rows.
    #[must_use]
    pub fn deleted(&self) -> usize {
        self.core.deletes.read().len()
    }

    /// Memory for the deleted rows, the updated values, the answers to filters, and the heads of files
    /// that are read by ranges, in bytes. Dictionaries and codes reserve their own memory, and the
    /// segment's other data is in its files.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let filters = FilterCache::bytes_max(self.len());
        self.core.deletes.read().bytes()
            + self.core.updates.bytes()
            + self.core.unresolved_updates.bytes()
            + filters
            + self.head_bytes()
            + self.core.compressed.memory_bytes()
    }

    /// The segment's indexes.
    pub fn indexes(&self) -> impl Iterator<Item = IndexId> + '_ {
        self.indexes.iter().map(|index| index.id())
    }

    /// Names and bytes of the files that reads use.
    pub fn files(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let indexes = self.indexes.iter().map(|index| index.file());
        let files = self.core.files.iter().chain(indexes);
        files.map(|(name, bytes)| (name.as_str(), bytes))
    }

    /// Whether the segment has a row with this key that is not deleted.
    #[must_use]
    pub fn contains(&self, key: &Pk) -> bool {
        let deletes = self.core.deletes.read();
        self.core
            .keys
            .rows(key)
            .any(|row| deletes.deleted(row as u32).is_none())
    }

    /// Deletes the rows with these keys that are older than `ts`. Returns the number of rows that
    /// were not deleted yet. Repeating a delete has no effect. If a row is deleted several times,
    /// the earliest timestamp counts.
    ///
    /// A segment that is read by ranges may lack the row timestamps that a delete needs. It then
    /// defers the delete to the next read, and does not count those rows.
    pub fn delete(&self, keys: &PkList, ts: Timestamp) -> usize {
        let core = &self.core;
        if let Some(namespaces) = core.keys.only_namespaces() {
            core.deletes.write().delete_later(keys, ts, namespaces);
            return 0;
        }
        let versions = keys.iter().map(|key| core.keys.rows(&key));
        let versions: Vec<_> = versions.filter(|rows| !rows.is_empty()).collect();
        if versions.is_empty() {
            return 0;
        }
        let mut deletes = core.deletes.write();
        versions
            .into_iter()
            .map(|rows| match &core.scalars {
                Scalars::Whole(_) => deletes.delete_key(rows, ts, |row| core.timestamp(row)),
                Scalars::Ranged(_) | Scalars::Slice(..) => {
                    deletes.delete_by_range(rows, ts, &core.stats)
                }
            })
            .sum()
    }

    /// The same segment with an additional index, or with a new file for an index. Rows and deletes
    /// are shared.
    ///
    /// # Errors
    /// [`DamagedSegment`] if the index file is damaged or was built over other rows.
    pub fn with_index(&self, file: IndexFile) -> Result<Self, DamagedSegment> {
        self.with_index_prefetching(file, &|_| {})
    }

    /// Like [`Self::with_index`], and calls `prefetch` with the vectors that are sampled when a
    /// graph is opened.
    ///
    /// # Errors
    /// As [`Self::with_index`].
    pub fn with_index_prefetching(
        &self,
        file: IndexFile,
        prefetch: Prefetch<'_>,
    ) -> Result<Self, DamagedSegment> {
        let index = Arc::new(OpenIndex::open(&self.core, file, prefetch)?);
        let mut indexes: Vec<_> = self
            .indexes
            .iter()
            .filter(|other| other.id() != index.id())
            .cloned()
            .collect();
        indexes.push(index);
        Ok(Self::new(self.core.clone(), indexes))
    }

    /// The same segment without an index. Rows and deletes are shared.
    #[must_use]
    pub fn without_index(&self, id: IndexId) -> Self {
        let others = self.indexes.iter().filter(|index| index.id() != id);
        Self::new(self.core.clone(), others.cloned().collect())
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.core.keys
    }

    pub(crate) fn timestamp(&self, row: usize) -> Timestamp {
        self.core.timestamp(row)
    }

    /// The deleted rows, ascending, with the timestamp of the earliest delete of each.
    pub(crate) fn deletes(&self) -> Vec<(u32, Timestamp)> {
        self.core.deletes.read().by_row()
    }

    /// The columns that are compressed in [`Self::batches`].
    pub(crate) fn compressed(&self) -> &CompressedColumns {
        &self.core.compressed
    }

    /// The scalar columns as they are stored, in batches with the numbers of their first rows.
    pub(crate) fn batches(&self) -> Vec<(usize, RecordBatch)> {
        let chunks = self.core.scalars.whole().iter();
        chunks
            .map(|chunk| (chunk.base, chunk.batch.clone()))
            .collect()
    }

    pub(crate) fn vectors(&self, field: FieldId) -> Result<&VectorColumn, SegmentError> {
        self.core.vectors(field)
    }

    /// The whole column of a scalar field.
    pub(crate) fn scalar_column(
        &self,
        field: FieldId,
    ) -> Result<arrow_array::ArrayRef, SegmentError> {
        let schema = self.core.read_schema.get();
        let columns = self.core.scalars.columns(&schema, field)?;
        let arrays: Vec<&dyn arrow_array::Array> = columns.iter().map(|c| &**c).collect();
        let stored = arrow_select::concat::concat(&arrays)?;
        self.core.compressed.decompress(field, stored)
    }
}

impl Core {
    fn vectors(&self, field: FieldId) -> Result<&VectorColumn, SegmentError> {
        self.vectors
            .iter()
            .find(|(id, _)| *id == field)
            .map(|(_, vectors)| vectors)
            .ok_or(SegmentError::UnknownField(field))
    }

    /// Returns a row's timestamp. Only for segments that were opened whole, not by ranges.
    fn timestamp(&self, row: usize) -> Timestamp {
        self.scalars.timestamp(row)
    }

    /// Turns rows into hits.
    fn hits(&self, found: Vec<(Neighbor, Option<GroupValue>)>) -> Result<Vec<Hit>, SegmentError> {
        let rows: Vec<u32> = found.iter().map(|(neighbor, _)| neighbor.row).collect();
        let timestamps = self.scalars.timestamps(&rows)?;
        let versions = self.keys.gather(&rows).into_iter().zip(timestamps);
        let mut hits = crate::rows::hits((self.id, Holder::QueryNode), found, versions);
        for hit in &mut hits {
            hit.row.row.0 += self.scalars.first_row();
        }
        Ok(hits)
    }

    /// The rows in which a scalar field is null.
    fn null_rows(&self, field: FieldId) -> Result<RoaringBitmap, SegmentError> {
        let schema = self.read_schema.get();
        let mut rows = RoaringBitmap::new();
        if self.scalars.has_no_nulls(field) {
            return Ok(rows);
        }
        for (chunk, column) in self.scalars.columns(&schema, field)?.iter().enumerate() {
            let base = self.scalars.rows_of(chunk).start;
            if let Some(nulls) = column.nulls().filter(|nulls| nulls.null_count() > 0) {
                let valid = nulls.iter().enumerate();
                rows.extend(valid.filter_map(|(i, valid)| (!valid).then_some((base + i) as u32)));
            }
        }
        Ok(rows)
    }

    /// The values that some rows have in a field at `at`.
    fn gather(
        &self,
        field: FieldId,
        rows: &[u32],
        at: Timestamp,
    ) -> Result<arrow_array::ArrayRef, SegmentError> {
        self.updates
            .gather(field, rows, at, |rows| self.gather_stored(field, rows))
    }

    /// The values of some rows in the files, without their updates.
    fn gather_stored(
        &self,
        field: FieldId,
        rows: &[u32],
    ) -> Result<arrow_array::ArrayRef, SegmentError> {
        let schema = self.read_schema.get();
        match schema
            .field_by_id(field)
            .filter(|f| f.data_type.has_vectors())
        {
            // Keys that are loaded need no fetching, unlike the key column.
            None if field == schema.primary().id
                && self.scalars.is_ranged()
                && self.keys.only_namespaces().is_none() =>
            {
                Ok(self.keys.column(rows))
            }
            None => {
                let stored = self.scalars.gather(&schema, field, rows)?;
                self.compressed.decompress(field, stored)
            }
            Some(definition) => {
                let column = self.vectors_or_null(definition)?;
                crate::vectors::gather(definition, &[(0, &*column)], rows)
            }
        }
    }

    /// The vectors of a field. All null if the field was added after the segment was opened.
    fn vectors_or_null(&self, field: &FieldSchema) -> Result<Cow<'_, VectorColumn>, SegmentError> {
        match self.vectors(field.id) {
            Ok(column) => Ok(Cow::Borrowed(column)),
            Err(_) => VectorColumn::all_null(field, self.keys.len()).map(Cow::Owned),
        }
    }
}
