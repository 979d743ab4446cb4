//! Copies of the updated rows, so that filters read them as fast as any rows in memory.
//!
//! A **layer** has the rows that were updated in some period, with the values that a condition reads
//! as they were at its end. It never changes, so it can have dictionaries. A read adds a layer for the
//! latest updates, and joins it with the small layers before it. So a row is copied O(log n) times,
//! and there are O(log n) layers. They only use spare memory.

use std::{collections::VecDeque, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch, StringArray};
use holdfast_expr::{PathStep, Predicate};
use holdfast_index::{BitSet, SpareMemory, SparePriority};
use holdfast_types::{FieldId, FieldSchema, Timestamp};
use parking_lot::Mutex;

use super::{UpdatedFilter, batch_bytes, patch};
use crate::{
    SegmentError,
    error::all,
    fields::downcast,
    filter::{TextMatches, in_memory::Lookups},
    table,
};

/// The most sets of fields for which a segment keeps layers. The least recently used goes first.
const STACKS_MAX: usize = 16;

/// Rows are copied in pieces that take at most this much if their values are as large as the schema
/// allows, but of at least [`PIECE_ROWS_MIN`] rows.
const PIECE_BYTES_MAX: u64 = 256 << 20;
const PIECE_ROWS_MIN: u64 = 64;

/// The layers of a segment, for each set of values that recent conditions have read.
#[derive(Debug, Default)]
pub(super) struct Layers(Mutex<VecDeque<(Copied, Stack)>>);

/// Which values a layer has.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Copied {
    /// Fields, ascending. Of a JSON field that is only read by top-level keys, each such key.
    values: Vec<(FieldId, Option<String>)>,
    /// Rows that are older than a field have its default value, which is part of the schema.
    schema_version: i32,
}

/// Layers that together have every row that was updated up to some timestamp, the oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Stack(Vec<Arc<Layer>>);

#[derive(Debug)]
struct Layer {
    /// The timestamp at which the rows have the copied values.
    at: Timestamp,
    rows: BitSet,
    pieces: Vec<(Piece, SpareMemory)>,
    _memory: SpareMemory,
}

#[derive(Debug)]
struct Piece {
    rows: Vec<u32>,
    batch: RecordBatch,
    lookups: Lookups,
}

impl Layers {
    /// The layers with the values of a condition, which reads the updated `fields`. They reach at least
    /// to the read's timestamp. `None` if there is no spare memory.
    pub(super) fn stack(
        &self,
        copier: &Copier<'_>,
        fields: &[FieldId],
        rows: usize,
    ) -> Result<Option<Stack>, SegmentError> {
        let UpdatedFilter { updates, at, .. } = *copier.read;
        let mut stack = self.keep(&copier.copied, Stack::default());
        let last = updates.last_update(fields, at);
        if last <= stack.at() {
            return Ok(Some(stack));
        }

        let mut changed = updates.rows_between(fields, (stack.at(), last), rows);
        while let Some(small) = stack.0.pop_if(|it| it.rows.count() <= 2 * changed.count()) {
            changed.or(&BitSet::from_words(small.rows.words().to_vec(), rows));
        }
        let Some(layer) = copier.layer(changed, last)? else {
            return Ok(None);
        };
        stack.0.push(Arc::new(layer));
        Ok(Some(self.keep(&copier.copied, stack)))
    }

    /// Keeps the later of `stack` and the known one as the most recently used, and returns it.
    fn keep(&self, copied: &Copied, stack: Stack) -> Stack {
        let mut stacks = self.0.lock();
        let position = stacks.iter().position(|(of, _)| of == copied);
        let known = position.and_then(|at| stacks.remove(at));
        let later = known.filter(|(_, known)| known.at() >= stack.at());
        let later = later.unwrap_or_else(|| (copied.clone(), stack));
        stacks.truncate(STACKS_MAX - 1);
        stacks.push_front_mut(later).1.clone()
    }
}

impl Stack {
    pub(super) fn at(&self) -> Timestamp {
        self.0.last().map_or_default(|layer| layer.at)
    }

    /// Takes the rows that the layers have out of `undecided`, and adds those that pass to `passing`.
    pub(super) fn decide(
        &self,
        copier: &Copier<'_>,
        undecided: &mut BitSet,
        passing: &mut BitSet,
    ) -> Result<(), SegmentError> {
        let texts = copier.text_matches()?;
        for layer in self.0.iter().rev() {
            if undecided.count() == 0 {
                break;
            }
            for (piece, _) in &layer.pieces {
                let selected = BitSet::from_values(&piece.rows, |row| undecided.get(row as usize));
                if selected.count() > 0 {
                    copier.test(piece, &texts, selected, passing)?;
                }
            }
            // A growing segment may have more or fewer rows now than when the layer was made.
            undecided.and_not(&BitSet::from_words(
                layer.rows.words().to_vec(),
                undecided.len(),
            ));
        }
        Ok(())
    }
}

/// Copies the values that a condition reads, and tests the copies.
pub(super) struct Copier<'a> {
    read: &'a UpdatedFilter<'a>,
    condition: &'a Predicate,
    copied: Copied,
}

impl<'a> Copier<'a> {
    pub(super) fn new(read: &'a UpdatedFilter<'a>, condition: &'a Predicate) -> Self {
        let mut values = Vec::new();
        condition.visit_accesses(&mut |access| {
            let key = match access.path.first() {
                Some(PathStep::Key(key)) => Some(key.clone()),
                Some(PathStep::Index(_)) | None => None,
            };
            values.push((access.field, key));
        });
        values.sort_unstable();
        values.dedup();
        let schema_version = read.schema.version;
        Self {
            read,
            condition,
            copied: Copied {
                values,
                schema_version,
            },
        }
    }

    /// Adds those of `rows` that pass to `passing`, by copies that are not kept.
    pub(super) fn test_each(
        &self,
        rows: &BitSet,
        passing: &mut BitSet,
    ) -> Result<(), SegmentError> {
        if rows.count() == 0 {
            return Ok(());
        }
        let texts = self.text_matches()?;
        all(self.divide(rows).into_iter().map(|rows| {
            let selected = BitSet::full(rows.len());
            let piece = self.piece(rows, self.read.at, Lookups::none)?;
            self.test(&piece, &texts, selected, passing)
        }))?;
        Ok(())
    }

    fn layer(&self, rows: BitSet, at: Timestamp) -> Result<Option<Layer>, SegmentError> {
        let reserve = |bytes| self.read.cancel.reserve_spare(bytes, SparePriority::High);
        let Some(memory) = reserve(size_of_val(rows.words())) else {
            return Ok(None);
        };
        let mut pieces = Vec::new();
        for rows in self.divide(&rows) {
            let piece = match self.piece(rows, at, Lookups::new) {
                // Testing the rows one by one fetches the blocks, for the next read.
                Err(SegmentError::Missing(_)) => return Ok(None),
                piece => piece?,
            };
            let Some(memory) = reserve(batch_bytes(&piece.batch) + size_of_val(&*piece.rows))
            else {
                return Ok(None);
            };
            pieces.push((piece, memory));
        }
        Ok(Some(Layer {
            at,
            rows,
            pieces,
            _memory: memory,
        }))
    }

    /// The values of each field.
    fn fields(&self) -> impl Iterator<Item = &[(FieldId, Option<String>)]> {
        self.copied.values.chunk_by(|a, b| a.0 == b.0)
    }

    /// The rows of each piece.
    fn divide(&self, rows: &BitSet) -> Vec<Vec<u32>> {
        let fields = self
            .fields()
            .filter_map(|it| self.read.schema.field_by_id(it[0].0));
        let row_bytes: u64 = fields.map(FieldSchema::value_bytes_max).sum();
        let step = (PIECE_BYTES_MAX / row_bytes.max(1)).max(PIECE_ROWS_MIN);
        let rows = Vec::from_iter(rows.ones().map(|row| row as u32));
        rows.chunks(step as usize).map(<[_]>::to_vec).collect()
    }

    fn piece(
        &self,
        rows: Vec<u32>,
        at: Timestamp,
        lookups: fn(usize) -> Lookups,
    ) -> Result<Piece, SegmentError> {
        let read = self.read;
        read.cancel.check()?;
        let columns = all(self.fields().map(|values| {
            let field = values[0].0;
            let stored = |rows: &[u32]| (read.stored_values)(field, rows);
            let column = read.updates.gather(field, &rows, at, stored)?;
            let keys: Option<Vec<&str>> = values.iter().map(|(_, key)| key.as_deref()).collect();
            let Some(keys) = keys else {
                return Ok((field, column));
            };
            let documents: &StringArray = downcast(&*column)?;
            let reduced = documents
                .iter()
                .map(|it| Some(patch::with_only(it?, &keys)));
            Ok((field, Arc::new(StringArray::from_iter(reduced)) as ArrayRef))
        }))?;
        Ok(Piece {
            batch: table::batch_of(read.schema, columns, rows.len())?,
            lookups: lookups(rows.len()),
            rows,
        })
    }

    fn text_matches(&self) -> Result<TextMatches<'a>, SegmentError> {
        TextMatches::prepare(self.condition, self.read.schema, self.read.cancel, |_| None)
    }

    /// Adds the selected rows of a piece that pass to `passing`.
    fn test(
        &self,
        piece: &Piece,
        texts: &TextMatches<'_>,
        selected: BitSet,
        passing: &mut BitSet,
    ) -> Result<(), SegmentError> {
        let UpdatedFilter {
            schema,
            trace,
            cancel,
            ..
        } = *self.read;
        let rows = (&piece.batch, schema, selected);
        let found = piece
            .lookups
            .passing(rows, self.condition, texts, trace, cancel)?;
        found
            .ones()
            .for_each(|at| passing.set(piece.rows[at] as usize));
        Ok(())
    }
}
