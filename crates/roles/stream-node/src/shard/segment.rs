//! What a shard keeps in memory: segments and deleted keys, with the memory reserved for them.

use std::{
    borrow::Borrow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arrow_array::RecordBatch;
use holdfast_runtime::Reservation;
use holdfast_scan::{Cancel, Readable};
use holdfast_segment::{
    Bounds, FoundRow, GrowingSegment, Hit, MatchingRows, Method, QuerySpec, SearchSpec, SearchWork,
    SummaryQuery, TermSpec, TermStatistics, Updates,
};
use holdfast_storage::SegmentEntry;
use holdfast_types::{
    CollectionSchema, Failure, FieldId, Lsn, Namespace, PartitionId, PkList, RowIdx, SegmentId,
    Timestamp,
};
use holdfast_wal::record::{WritePart, rows_bytes};
use parking_lot::Mutex;

use super::updates::update_bytes;

/// Memory per row in addition to its columns: the entry in the key map, and timestamps.
const ROW_OVERHEAD_BYTES: u64 = 96;

/// Memory that rows will take in a segment.
pub(crate) fn rows_in_memory_bytes(rows: &RecordBatch) -> u64 {
    rows_bytes(rows) + rows.num_rows() as u64 * ROW_OVERHEAD_BYTES
}

/// Memory that one part of a write will take.
pub(crate) fn part_bytes<Rows: Borrow<RecordBatch>>(part: &WritePart<Rows>) -> u64 {
    let rows = part.rows.as_ref().map(Rows::borrow);
    let updates = part.updates.as_ref().map(Rows::borrow);
    rows.map_or(0, rows_in_memory_bytes)
        + part.deletes.as_ref().map_or(0, DeletedKeys::bytes)
        + updates.map_or(0, update_bytes)
}

/// A segment in memory, with the memory reserved for it.
#[derive(Debug)]
pub(crate) struct MemorySegment {
    pub(crate) id: SegmentId,
    pub(crate) partition: PartitionId,
    pub(crate) schema_version: i32,
    pub(crate) rows: GrowingSegment,
    /// The stored segments that already have these rows, if they came from an import. Otherwise
    /// empty.
    pub(crate) imported: Vec<SegmentEntry>,
    /// The position of the record with the segment's first rows.
    first: Lsn,
    memory: Mutex<Reservation>,
    is_searched: Arc<AtomicBool>,
}

impl MemorySegment {
    /// Starts a segment with the rows at `first`. `memory` is the reservation for them.
    pub(crate) fn begin(
        id: SegmentId,
        (shard, partition): (u32, PartitionId),
        schema: &Arc<CollectionSchema>,
        first: Lsn,
        memory: &mut Reservation,
    ) -> Self {
        Self {
            id,
            partition,
            schema_version: schema.version,
            rows: GrowingSegment::new(id, shard, partition, Arc::clone(schema)),
            imported: Vec::new(),
            first,
            memory: Mutex::new(memory.split(0)),
            is_searched: Arc::default(),
        }
    }

    /// Whether a manifest that covers the log up to `covers` has any of its rows.
    pub(super) fn begins_within(&self, covers: Lsn) -> bool {
        self.first <= covers
    }

    /// A view for one read, with only the rows of a namespace. `None` if the segment has none.
    pub(crate) fn in_namespace(&self, namespace: &Namespace) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            rows: self.rows.in_namespace(namespace)?,
            imported: Vec::new(),
            memory: Mutex::new(self.split(0)),
            is_searched: Arc::clone(&self.is_searched),
            ..*self
        }))
    }

    /// Splits off part of the reservation, for keys that outlive the segment.
    pub(super) fn split(&self, bytes: u64) -> Reservation {
        self.memory.lock().split(bytes)
    }

    /// Adds the reservation for appended rows, and corrects the total to what the segment takes.
    pub(super) fn account(&self, more: Reservation) {
        let mut memory = self.memory.lock();
        memory.merge(more);
        memory.resize(self.bytes());
    }

    /// Applies the updates of the keys that have a row here.
    pub(super) fn update(&self, updates: &Updates) {
        if self.rows.update(updates) {
            self.memory.lock().resize(self.bytes());
        }
    }

    /// Memory that the segment takes.
    pub(crate) fn bytes(&self) -> u64 {
        self.rows.bytes() as u64
    }

    /// Records that a search has scanned the segment, here or on a replica.
    pub(crate) fn mark_searched(&self) {
        self.is_searched.store(true, Ordering::Relaxed);
    }

    /// Whether a search has scanned the segment.
    pub(crate) fn is_searched(&self) -> bool {
        self.is_searched.load(Ordering::Relaxed)
    }

    /// The approximate memory of the segment's replaced or deleted rows.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.bytes() / self.rows.len().max(1) as u64 * self.rows.deleted() as u64
    }
}

impl Borrow<GrowingSegment> for MemorySegment {
    fn borrow(&self) -> &GrowingSegment {
        &self.rows
    }
}

impl Readable for MemorySegment {
    fn search(
        &self,
        spec: &SearchSpec,
        bounds: &Bounds,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), Failure> {
        self.mark_searched();
        let (hits, work) = Readable::search(&self.rows, spec, bounds, cancel)?;
        if matches!(work.method, Method::SignScan | Method::CodeScan) {
            // The search may have built quantized codes, which take memory.
            self.memory.lock().resize(self.bytes());
        }
        Ok((hits, work))
    }

    fn search_cost(&self, spec: &SearchSpec) -> Option<u64> {
        self.rows.search_cost(spec)
    }

    fn query_cost(&self, spec: &QuerySpec) -> Option<u64> {
        self.rows.query_cost(spec)
    }

    fn find(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Vec<FoundRow>, Failure> {
        Readable::find(&self.rows, spec, cancel)
    }

    fn count(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<u64, Failure> {
        Readable::count(&self.rows, spec, cancel)
    }

    fn matching(&self, query: &SummaryQuery, cancel: &Cancel) -> Result<MatchingRows, Failure> {
        Readable::matching(&self.rows, query, cancel)
    }

    fn term_statistics(&self, spec: &TermSpec, cancel: &Cancel) -> Result<TermStatistics, Failure> {
        Readable::term_statistics(&self.rows, spec, cancel)
    }

    fn fetch(
        &self,
        rows: &[RowIdx],
        fields: &[FieldId],
        at: Timestamp,
    ) -> Result<RecordBatch, Failure> {
        Readable::fetch(&self.rows, rows, fields, at)
    }

    fn text_bytes(&self, row: RowIdx, field: FieldId) -> Option<u64> {
        self.rows.text_bytes(row, field)
    }
}

/// Deleted keys that are in no manifest yet.
#[derive(Debug)]
pub(crate) struct DeletedKeys {
    pub(crate) lsn: Lsn,
    pub(crate) ts: Timestamp,
    pub(crate) keys: PkList,
    _memory: Reservation,
}

impl DeletedKeys {
    /// Memory that these keys take.
    pub(crate) fn bytes(keys: &PkList) -> u64 {
        keys.bytes() + size_of::<Self>() as u64
    }

    /// Takes over the reservation for the keys, and corrects it to what they take.
    pub(super) fn new(lsn: Lsn, ts: Timestamp, keys: PkList, mut memory: Reservation) -> Arc<Self> {
        memory.resize(Self::bytes(&keys));
        Arc::new(Self {
            lsn,
            ts,
            keys,
            _memory: memory,
        })
    }
}
