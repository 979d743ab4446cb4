//! Builds a dictionary in one pass over a column.

use ahash::AHashMap;
use arrow_array::{Array, ArrayRef, cast::AsArray};
use holdfast_expr::{FieldAccess, PathStep};
use holdfast_index::{Cancel, SpareMemory, SparePriority};
use holdfast_types::DataType;
use serde_json::Value as Json;

use super::{Dictionary, Entry, Postings};
use crate::{
    built_on_use::BuiltOnUse,
    filter::{
        json,
        leaf::list_range,
        operand::{Scalar, ScalarColumn},
    },
};

/// A build gives up when it needs more memory than this for each row. That is enough for passages of text.
const ROW_BYTES_MAX: usize = 8 << 10;
/// A build counts as large beyond this memory for each row, which is enough for a distinct URL or thirty tags.
const SMALL_ROW_BYTES_MAX: usize = 768;
/// The same for a column of numbers or times, which is quick to scan. It is enough if each value is in four rows.
const SMALL_NUMBER_BYTES_MAX: usize = 64;
/// A build gives up at this size, so that all offsets fit into 32 bits.
const BYTES_MAX: usize = u32::MAX as usize;
/// The most memory that a distinct value takes during a build, without the bytes of a text.
const ENTRY_BYTES: usize = 144;
/// The most memory that a row or an element takes during a build.
const OCCURRENCE_BYTES: usize = 20;
/// Memory per byte of a distinct string: once as a hash map key, and twice for a buffer that may be
/// half empty.
const TEXT_COPIES: usize = 3;

impl Dictionary {
    /// Builds the dictionary of `access` from the chunks of its field's column. Returns `None` if a chunk is
    /// missing, the read is cancelled, there is no spare memory, the values are too large, or one is NaN.
    pub(super) fn build(
        access: &FieldAccess,
        rows: usize,
        chunks: &mut dyn Iterator<Item = Option<ArrayRef>>,
        cancel: &Cancel,
    ) -> Option<Self> {
        let is_json = access.data_type == DataType::Json;
        // Without its dictionary, a JSON path is read by parsing every document. Other fields lose less.
        let high_priority_bytes_max = if is_json {
            BYTES_MAX
        } else if access.data_type.is_numeric() || access.data_type == DataType::Timestamptz {
            rows * SMALL_NUMBER_BYTES_MAX
        } else {
            rows * SMALL_ROW_BYTES_MAX
        };
        let mut builder = Builder {
            values: Encoder::default(),
            elements: Encoder::default(),
            element_rows: Vec::new(),
            reservations: Vec::new(),
            reserved_bytes: 0,
            bytes_max: (rows * ROW_BYTES_MAX).min(BYTES_MAX),
            high_priority_bytes_max,
            cancel,
        };
        // Reserve the memory for the rows first, so that a build that can't fit fails before it
        // reads anything.
        builder.reserve(rows * OCCURRENCE_BYTES)?;
        for chunk in chunks {
            builder.add_column(access, &chunk?)?;
        }
        builder.finish(is_json)
    }
}

/// A build in progress. Its methods return `None` when it has to be given up.
struct Builder<'a> {
    values: Encoder,
    elements: Encoder,
    /// The row of each element.
    element_rows: Vec<u32>,
    reservations: Vec<SpareMemory>,
    reserved_bytes: usize,
    bytes_max: usize,
    /// A build that needs more memory than this must leave room for smaller dictionaries.
    high_priority_bytes_max: usize,
    cancel: &'a Cancel,
}

impl Builder<'_> {
    fn add_column(&mut self, access: &FieldAccess, column: &dyn Array) -> Option<()> {
        if access.data_type == DataType::Json {
            let read = json::path_reader(&access.path);
            for document in column.as_string_opt::<i32>()? {
                match document.and_then(&read) {
                    Some(Json::Array(items)) => self.add_list(items.iter().map(Scalar::of_json))?,
                    value => self.add_scalar(value.as_ref().and_then(Scalar::of_json))?,
                }
            }
        } else if let Some(lists) = column.as_list_opt::<i32>() {
            let items = ScalarColumn::new(lists.values()).ok()?;
            for row in 0..lists.len() {
                match (list_range(lists, row), access.path.first()) {
                    (Some(mut range), Some(PathStep::Index(index))) => {
                        self.add_scalar(range.nth(*index).and_then(|at| items.get(at)))?;
                    }
                    (Some(range), _) => self.add_list(range.map(|at| items.get(at)))?,
                    (None, _) => self.add_scalar(None)?,
                }
            }
        } else {
            let values = ScalarColumn::new(column).ok()?;
            for row in 0..column.len() {
                self.add_scalar(values.get(row))?;
            }
        }
        Some(())
    }

    fn add_scalar(&mut self, value: Option<Scalar<'_>>) -> Option<()> {
        match value {
            Some(value) => self.values.add_scalar(value)?,
            None => self.values.add_entry(Entry::Null),
        }
        self.end_row()
    }

    fn add_list<'v>(
        &mut self,
        items: impl ExactSizeIterator<Item = Option<Scalar<'v>>>,
    ) -> Option<()> {
        let row = self.values.ids.len() as u32;
        let len = u32::try_from(items.len()).ok()?;
        self.values.add_entry(Entry::List { len });
        for item in items.flatten() {
            self.elements.add_scalar(item)?;
            self.element_rows.push(row);
        }
        self.end_row()
    }

    fn end_row(&mut self) -> Option<()> {
        self.cancel.check().ok()?;
        self.reserve(self.values.bytes() + self.elements.bytes())
    }

    /// Makes sure that at least this many bytes are reserved in all.
    fn reserve(&mut self, bytes: usize) -> Option<()> {
        if bytes > self.bytes_max {
            return None;
        }
        if bytes > self.reserved_bytes {
            let more = bytes + bytes / 8 - self.reserved_bytes;
            let priority = if bytes > self.high_priority_bytes_max {
                SparePriority::Low
            } else {
                SparePriority::High
            };
            let memory = self.cancel.reserve_spare(more, priority)?;
            self.reservations.push(memory);
            self.reserved_bytes += more;
        }
        Some(())
    }

    fn finish(self, is_json: bool) -> Option<Dictionary> {
        let (elements, _) = self.elements.finish(self.element_rows.into_iter());
        let (values, codes) = self.values.finish(0..);
        let bytes = values.bytes() + elements.bytes() + codes.capacity() * size_of::<u32>();
        drop(self.reservations);
        let memory = self.cancel.reserve_spare(bytes, SparePriority::High)?;
        let texts = (0..values.len()).filter_map(|code| values.text(code));
        Some(Dictionary {
            is_json,
            text_bytes_max: texts.map(str::len).max().unwrap_or(0),
            codes,
            values,
            elements,
            signatures: BuiltOnUse::default(),
            _memory: memory,
        })
    }
}

/// Gives each distinct value an id, in the order in which the values first occur.
#[derive(Default)]
struct Encoder {
    /// The distinct values, each with its id.
    entries: Vec<(Entry, u32)>,
    texts: String,
    id_of_text: AHashMap<Box<str>, u32>,
    id_of_other: AHashMap<Entry, u32>,
    /// The id of each value that was added.
    ids: Vec<u32>,
}

impl Encoder {
    fn add_scalar(&mut self, value: Scalar<'_>) -> Option<()> {
        match value {
            Scalar::Bool(value) => self.add_entry(Entry::Bool(value)),
            Scalar::Int(value) => self.add_entry(Entry::Int(value)),
            // NaN has no place in the order.
            Scalar::Float(value) if value.is_nan() => return None,
            Scalar::Float(value) => self.add_entry(Entry::Float {
                bits: value.to_bits(),
            }),
            Scalar::Str(text) => self.add_text(text),
            Scalar::Other => self.add_entry(Entry::Object),
        }
        Some(())
    }

    fn add_entry(&mut self, entry: Entry) {
        let next_id = self.entries.len() as u32;
        let id = *self.id_of_other.entry(entry).or_insert(next_id);
        if id == next_id {
            self.entries.push((entry, id));
        }
        self.ids.push(id);
    }

    fn add_text(&mut self, text: &str) {
        if let Some(id) = self.id_of_text.get(text) {
            self.ids.push(*id);
            return;
        }
        let id = self.entries.len() as u32;
        let start = self.texts.len() as u32;
        self.texts.push_str(text);
        let end = self.texts.len() as u32;
        self.entries.push((Entry::Text { start, end }, id));
        self.id_of_text.insert(text.into(), id);
        self.ids.push(id);
    }

    /// The most memory that the values added so far take until the build ends.
    fn bytes(&self) -> usize {
        self.entries.len() * ENTRY_BYTES
            + self.texts.len() * TEXT_COPIES
            + self.ids.len() * OCCURRENCE_BYTES
    }

    /// Sorts the distinct values and builds their postings. `rows_of_values` gives the row of each
    /// added value. Also returns the code of each added value.
    fn finish(self, rows_of_values: impl Iterator<Item = u32>) -> (Postings, Vec<u32>) {
        drop((self.id_of_text, self.id_of_other));
        let unsorted = self.texts;
        let mut entries = self.entries;
        entries
            .sort_unstable_by(|(a, _), (b, _)| a.order(&unsorted, b.kind(), b.scalar(&unsorted)));
        let mut texts = String::with_capacity(unsorted.len());
        for (entry, _) in &mut entries {
            if let Entry::Text { start, end } = entry {
                let text = &unsorted[*start as usize..*end as usize];
                *start = texts.len() as u32;
                texts.push_str(text);
                *end = texts.len() as u32;
            }
        }

        let mut code_of_id = vec![0; entries.len()];
        for (code, (_, id)) in (0..).zip(&entries) {
            code_of_id[*id as usize] = code;
        }
        let mut codes = self.ids;
        codes.shrink_to_fit();
        let mut offsets = vec![0; entries.len() + 1];
        for code in &mut codes {
            *code = code_of_id[*code as usize];
            offsets[*code as usize + 1] += 1;
        }
        for code in 0..entries.len() {
            offsets[code + 1] += offsets[code];
        }

        let mut next_free = offsets.clone();
        let mut rows = vec![0; codes.len()];
        for (code, row) in codes.iter().zip(rows_of_values) {
            let at = &mut next_free[*code as usize];
            rows[*at as usize] = row;
            *at += 1;
        }
        let postings = Postings {
            entries: entries.iter().map(|(entry, _)| *entry).collect(),
            texts,
            has_floats: (entries.iter()).any(|(entry, _)| matches!(entry, Entry::Float { .. })),
            offsets,
            rows,
        };
        (postings, codes)
    }
}
