//! A segment in memory, to which rows are appended.
//!
//! ```text
//! writer ── append, delete ──> lock: key map, list of chunks
//! reader ── one short lock ──> its own copy of the list, then no lock at all
//! ```
//! The rows of a chunk never change: updates are kept beside them. The only thing in a chunk that
//! changes is the timestamp of a row's earliest delete, which is an atomic. A reader at timestamp T
//! ignores deletes after T, and all others were applied before it copied the list. So it sees exactly
//! the rows that are visible at T, whatever the writer does at the same time.
//!
//! Small chunks are merged into larger ones, so that rows that were written one by one are searched
//! together.

mod chunk;
mod cost;
mod keys;
mod max_sim;
mod read;
mod seal;
mod search;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_types::{
    CollectionSchema, Lsn, Namespace, PartitionId, Pk, PkList, RowIdx, SegmentId, Timestamp,
    columns,
};
use parking_lot::{RwLock, RwLockUpgradableReadGuard};

pub use self::seal::{DEAD_ROWS_MIN, SealPlan, SealedRows, SegmentSize};
use self::{chunk::Chunk, keys::KeyMap};
use crate::{SegmentError, Updates, fields::ReadSchema, updates::UpdatedRows};

/// A growing segment. All methods take `&self`. There may be one writer at a time and any number of
/// readers.
#[derive(Debug)]
pub struct GrowingSegment {
    id: SegmentId,
    shard: u32,
    partition: PartitionId,
    /// The schema of the rows in the segment.
    schema: Arc<CollectionSchema>,
    read_schema: ReadSchema,
    state: Arc<RwLock<State>>,
    updates: UpdatedRows,
    /// The only rows that reads see, ascending, if this is [the view of a namespace](Self::in_namespace).
    only: Option<Vec<u32>>,
}

#[derive(Debug)]
struct State {
    chunks: Vec<Arc<Chunk>>,
    keys: KeyMap,
    rows: usize,
    deleted: usize,
    /// Memory of the chunks, in bytes. The key map counts its own.
    bytes: usize,
    timestamps: Option<(Timestamp, Timestamp)>,
    lsn: Lsn,
}

impl GrowingSegment {
    /// An empty segment of the shard with this number. Rows of an older schema version may be
    /// appended. Fields that they lack have their default value, or null.
    #[must_use]
    pub fn new(
        id: SegmentId,
        shard: u32,
        partition: PartitionId,
        schema: Arc<CollectionSchema>,
    ) -> Self {
        let keys = KeyMap::new(schema.primary());
        Self {
            id,
            shard,
            partition,
            read_schema: ReadSchema::new(Arc::clone(&schema)),
            schema,
            state: Arc::new(RwLock::new(State {
                chunks: Vec::new(),
                keys,
                rows: 0,
                deleted: 0,
                bytes: 0,
                timestamps: None,
                lsn: Lsn::default(),
            })),
            updates: UpdatedRows::default(),
            only: None,
        }
    }

    /// A view for one read, which sees only the rows that a namespace has so far. `None` if it has none.
    #[must_use]
    pub fn in_namespace(&self, namespace: &Namespace) -> Option<Self> {
        let rows = self
            .state
            .read()
            .keys
            .rows_of_namespace(namespace.name())?
            .to_vec();
        Some(Self {
            schema: Arc::clone(&self.schema),
            read_schema: ReadSchema::new(self.read_schema.get()),
            state: Arc::clone(&self.state),
            updates: self.updates.clone(),
            only: Some(rows),
            ..*self
        })
    }

    /// The segment's id.
    #[must_use]
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// The partition that the rows belong to.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The schema of the rows in the segment.
    #[must_use]
    pub fn schema(&self) -> &Arc<CollectionSchema> {
        &self.schema
    }

    /// Updates the schema that reads use, if `schema` is newer. Fields that rows lack have their
    /// default value, or null.
    pub fn update_schema(&self, schema: &Arc<CollectionSchema>) {
        self.read_schema.update(schema);
    }

    /// Number of rows, deleted ones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.read().rows
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of deleted rows.
    #[must_use]
    pub fn deleted(&self) -> usize {
        self.state.read().deleted
    }

    /// Memory that rows, timestamps, keys, updates and 8-bit codes take, in bytes. 1-bit codes and
    /// dictionaries reserve their own.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let state = self.state.read();
        let codes: usize = state.chunks.iter().map(|chunk| chunk.codes_bytes()).sum();
        state.bytes + state.keys.bytes() + codes + self.updates.bytes()
    }

    /// Timestamps of the oldest and the newest row. `None` if the segment is empty.
    #[must_use]
    pub fn ts_range(&self) -> Option<(Timestamp, Timestamp)> {
        self.state.read().timestamps
    }

    /// The log position of the last append.
    #[must_use]
    pub fn lsn(&self) -> Lsn {
        self.state.read().lsn
    }

    /// Whether the segment has a row with this key that is not deleted.
    #[must_use]
    pub fn contains(&self, key: &Pk) -> bool {
        let state = self.state.read();
        state
            .keys
            .versions(key)
            .any(|row| locate(&state.chunks, row).is_some_and(|(c, i)| c.deleted(i).is_none()))
    }

    /// The position and the row of each of `keys` that has a visible row at `at`, expired or not.
    #[must_use]
    pub fn visible_rows(&self, keys: &[Pk], at: Timestamp) -> Vec<(usize, RowIdx)> {
        let state = self.state.read();
        let mut found = Vec::new();
        for (position, key) in keys.iter().enumerate() {
            let newest = state.keys.versions(key).find_map(|row| {
                let (chunk, i) = locate(&state.chunks, row)?;
                (chunk.timestamp(i) <= at).then(|| (row, chunk.deleted(i)))
            });
            if let Some((row, deleted)) = newest
                && deleted.is_none_or(|deleted| deleted > at)
            {
                found.push((position, RowIdx(row)));
            }
        }
        found
    }

    /// The keys of the rows that were written after `after` and up to `up_to`, deleted or not, each with
    /// its timestamp.
    ///
    /// # Errors
    /// [`SegmentError::Internal`] if a chunk has no key column.
    pub fn keys_written(
        &self,
        after: Timestamp,
        up_to: Timestamp,
    ) -> Result<Vec<(Pk, Timestamp)>, SegmentError> {
        let mut written = Vec::new();
        for chunk in self.snapshot().iter().rev() {
            for i in (0..chunk.len()).rev() {
                let ts = chunk.timestamp(i);
                if ts <= after {
                    // Rows are appended in the order of their timestamps.
                    return Ok(written);
                }
                if ts <= up_to {
                    written.push((chunk.key(i)?, ts));
                }
            }
        }
        Ok(written)
    }

    /// Appends rows with timestamp `ts` from position `lsn` of the log. If several rows in one call
    /// have the same key, only the last is ever visible. Older versions from earlier calls are not
    /// deleted. For that, the caller applies the log record's deletes with [`Self::delete`], before
    /// or after this call.
    ///
    /// # Errors
    /// [`SegmentError::Internal`] if the columns do not match the schema. Then no row is appended.
    pub fn append(&self, rows: &RecordBatch, ts: Timestamp, lsn: Lsn) -> Result<(), SegmentError> {
        if rows.num_rows() == 0 {
            self.state.write().lsn = lsn;
            return Ok(());
        }
        let primary = self.schema.primary().id;
        let keys = columns::column(rows, primary)
            .and_then(|column| PkList::from_array(&**column))
            .ok_or_else(|| SegmentError::Internal("rows have no key column".to_owned()))?;
        // Built without the lock, so that readers only wait while the list changes.
        let mut chunk = Chunk::new(&self.schema, rows, ts)?;
        let mut state = self.state.write();
        let first = state.rows;
        let end = u32::try_from(first + rows.num_rows())
            .map_err(|_| SegmentError::Unsupported("a segment cannot have 2^32 rows".to_owned()))?;
        state.keys.check_kind(&keys)?;
        chunk.set_base(first);
        for (i, row) in (first as u32..end).enumerate() {
            let replaced = state.keys.insert(&keys, i, row);
            if let Some(replaced) = replaced.filter(|r| *r as usize >= first) {
                chunk.delete(replaced as usize - first, ts);
                state.deleted += 1;
            }
        }
        state.rows = end as usize;
        state.bytes += chunk.bytes();
        state.timestamps = Some(match state.timestamps {
            None => (ts, ts),
            Some((min, max)) => (min.min(ts), max.max(ts)),
        });
        state.lsn = lsn;
        state.chunks.push(Arc::new(chunk));
        drop(state);
        self.coalesce();
        Ok(())
    }

    /// Applies the updates of the keys that have a row here. The caller applies updates, deletes and
    /// rows in the order of their timestamps. Returns whether any row was updated.
    pub fn update(&self, updates: &Updates) -> bool {
        let state = self.state.read();
        let targets = updates
            .keys()
            .iter()
            .enumerate()
            .filter_map(|(position, key)| {
                let row = state.keys.versions(key).next()?;
                let (chunk, i) = locate(&state.chunks, row)?;
                chunk.deleted(i).is_none().then_some((position, row))
            });
        let targets = Vec::from_iter(targets);
        drop(state);
        self.updates.add(updates, &targets);
        !targets.is_empty()
    }

    /// Whether any row has been updated.
    #[must_use]
    pub fn has_updates(&self) -> bool {
        !self.updates.is_empty()
    }

    /// Deletes the rows with these keys that are older than `ts`. Returns the number of rows that
    /// were not deleted yet. Repeating a delete has no effect. If a row is deleted several times,
    /// the earliest timestamp counts.
    pub fn delete(&self, keys: &PkList, ts: Timestamp) -> usize {
        let mut state = self.state.write();
        let mut hit = 0;
        for key in keys.iter() {
            for row in state.keys.versions(&key) {
                let Some((chunk, i)) = locate(&state.chunks, row) else {
                    continue;
                };
                let inserted = chunk.timestamp(i);
                match chunk.deleted(i) {
                    // The earlier delete has also been applied to all older versions of the row.
                    Some(deleted) if deleted <= ts && deleted > inserted => break,
                    Some(deleted) if deleted <= ts => {}
                    before if inserted < ts => {
                        chunk.delete(i, ts);
                        hit += usize::from(before.is_none());
                    }
                    _ => {}
                }
            }
        }
        state.deleted += hit;
        hit
    }
}

impl GrowingSegment {
    /// Merges the trailing chunks, going back until a chunk is larger than all later chunks
    /// together or the result would be too large. So each row is copied O(log rows) times, and
    /// there are O(log rows) small chunks.
    ///
    /// Readers can continue while the merged chunk is built. Only writers wait.
    fn coalesce(&self) {
        let state = self.state.upgradable_read();
        let Some(from) = state.small_tail() else {
            return;
        };
        let merged = match Chunk::merge(&self.schema, &state.chunks[from..]) {
            Ok(merged) => merged,
            Err(error) => {
                // The chunks stay as they are, so no row is lost.
                tracing::error!(
                    segment = self.id.0,
                    %error,
                    "could not merge small chunks of a growing segment; its searches are slower"
                );
                return;
            }
        };
        let mut state = RwLockUpgradableReadGuard::upgrade(state);
        let old: usize = state.chunks.drain(from..).map(|chunk| chunk.bytes()).sum();
        state.bytes = state.bytes - old + merged.bytes();
        state.chunks.push(Arc::new(merged));
    }
}

impl State {
    /// Returns the index from which the trailing chunks should be merged. `None` if there is
    /// nothing to merge.
    fn small_tail(&self) -> Option<usize> {
        let mut from = self.chunks.len().checked_sub(1)?;
        let mut rows = self.chunks[from].len();
        let mut bytes = self.chunks[from].bytes();
        while from > 0 {
            let before = &self.chunks[from - 1];
            if before.len() > rows
                || before.len() + rows > chunk::ROWS_MAX
                || before.bytes() + bytes > chunk::BYTES_MAX
            {
                break;
            }
            rows += before.len();
            bytes += before.bytes();
            from -= 1;
        }
        (self.chunks.len() - from > 1).then_some(from)
    }
}

/// The chunk of a row, and the row's position in it.
fn locate(chunks: &[Arc<Chunk>], row: u32) -> Option<(&Chunk, usize)> {
    let at = row as usize;
    let chunk = chunks
        .partition_point(|chunk| chunk.base() <= at)
        .checked_sub(1)?;
    let chunk = &*chunks[chunk];
    Some((chunk, at - chunk.base()))
}
