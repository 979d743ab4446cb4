//! Dictionaries: indexes in memory over the fields and JSON paths that filters keep reading.
//!
//! A dictionary has the distinct values in order, and a value's position is its *code*. It also has
//! the code of each row, and the rows of each code. `docs/internals/dictionaries.md` has the reasons.
//!
//! | module     | what it does                                                |
//! |------------|-------------------------------------------------------------|
//! | [`cache`]  | decides which dictionaries a segment builds and keeps       |
//! | [`build`]  | builds a dictionary from a column, within limited memory    |
//! | [`codes`]  | sets of codes                                               |
//! | [`plan`]   | translates a condition into a lookup                        |
//! | [`lookup`] | finds the rows of a lookup, in the cheapest of several ways |
//! | [`arithmetic`] | finds the codes of a comparison with arithmetic         |
//! | [`calculated`] | evaluates any other comparison, also of several paths   |
//! | [`tested`] | evaluates a condition for the distinct values               |
//! | [`signatures`] | rules out the texts that can't match a pattern          |
//! | [`groups`] | finds the rows of groups, for grouping searches             |
//! | [`summaries`] | gives ordered queries and aggregates their values        |

mod arithmetic;
mod build;
mod cache;
mod calculated;
mod codes;
mod groups;
mod lookup;
mod plan;
mod signatures;
mod summaries;
mod tested;
#[cfg(test)]
mod tests;

use std::{cmp::Ordering, fmt, ops::Range};

use holdfast_index::SpareMemory;

pub(crate) use self::{
    cache::{ColumnParts, Dictionaries, Source},
    groups::GroupingRound,
    plan::lists_rows_of,
};
use self::{codes::CodeSet, lookup::Lookup, signatures::Signatures};
use super::operand::Scalar;
use crate::{binary_search::partition_points, built_on_use::BuiltOnUse};

/// An in-memory index of the values of one field or JSON path, over immutable rows.
pub(crate) struct Dictionary {
    /// The code of each row's value in `values`.
    codes: Vec<u32>,
    values: Postings,
    /// Whether the values are from JSON documents.
    is_json: bool,
    text_bytes_max: usize,
    /// The scalar elements of the values that are lists.
    elements: Postings,
    /// The signatures of `values`, if patterns keep reading them.
    signatures: BuiltOnUse<Signatures>,
    _memory: SpareMemory,
}

impl fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a dictionary of {} values", self.values.len())
    }
}

/// Distinct values in ascending order, each with the rows that have it.
struct Postings {
    entries: Vec<Entry>,
    /// The bytes of all entries that are texts, in the order of their codes.
    texts: String,
    has_floats: bool,
    /// Where the rows of each code begin in `rows`, and where the last ones end.
    offsets: Vec<u32>,
    rows: Vec<u32>,
}

/// A distinct value. 1 and 1.0 are two entries next to each other, because arithmetic differs for them.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Entry {
    /// A null, or a path that the document does not have.
    Null,
    Bool(bool),
    Int(i64),
    Float {
        bits: u64,
    },
    Text {
        start: u32,
        end: u32,
    },
    Object,
    List {
        len: u32,
    },
}

/// A class of values that can be compared with each other. Entries are sorted by their kind first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Null,
    Bool,
    Number,
    Text,
    Object,
    List,
}

impl Kind {
    fn of(scalar: Scalar<'_>) -> Self {
        match scalar {
            Scalar::Bool(_) => Self::Bool,
            Scalar::Int(_) | Scalar::Float(_) => Self::Number,
            Scalar::Str(_) => Self::Text,
            Scalar::Other => Self::Object,
        }
    }
}

impl Entry {
    fn kind(self) -> Kind {
        match self {
            Self::Null => Kind::Null,
            Self::Bool(_) => Kind::Bool,
            Self::Int(_) | Self::Float { .. } => Kind::Number,
            Self::Text { .. } => Kind::Text,
            Self::Object => Kind::Object,
            Self::List { .. } => Kind::List,
        }
    }

    /// The value that a filter reads in a row with this entry, or `None` for null.
    fn scalar(self, texts: &str) -> Option<Scalar<'_>> {
        Some(match self {
            Self::Null => return None,
            Self::Bool(value) => Scalar::Bool(value),
            Self::Int(value) => Scalar::Int(value),
            Self::Float { bits } => Scalar::Float(f64::from_bits(bits)),
            Self::Text { start, end } => Scalar::Str(&texts[start as usize..end as usize]),
            Self::Object | Self::List { .. } => Scalar::Other,
        })
    }

    /// Compares this entry with a value of the given kind, in the dictionary's sort order.
    fn order(self, texts: &str, kind: Kind, value: Option<Scalar<'_>>) -> Ordering {
        let within_kind = || self.scalar(texts)?.compare(value?);
        (self.kind().cmp(&kind)).then_with(|| within_kind().unwrap_or(Ordering::Equal))
    }
}

impl Postings {
    /// The number of distinct values.
    fn len(&self) -> usize {
        self.entries.len()
    }

    /// The value with this code, if it is a text.
    fn text(&self, code: usize) -> Option<&str> {
        match self.entries[code] {
            Entry::Text { start, end } => Some(&self.texts[start as usize..end as usize]),
            _ => None,
        }
    }

    /// The codes of all values of a kind.
    fn codes_of_kind(&self, kind: Kind) -> Range<usize> {
        self.codes_where(|entry| entry.kind().cmp(&kind))
    }

    /// The codes of the values that are equal to `value`. If there is none, the range is empty and
    /// lies between the smaller and the larger values.
    fn codes_equal_to(&self, value: Scalar<'_>) -> Range<usize> {
        self.codes_where(|entry| self.compare(entry, value))
    }

    /// [`Self::codes_equal_to`] for each of many values.
    fn codes_equal_to_each<'v>(
        &self,
        values: impl Iterator<Item = Scalar<'v>>,
    ) -> impl Iterator<Item = Range<usize>> {
        let is_before =
            |code: usize, value: &Scalar<'_>| self.compare(self.entries[code], *value).is_lt();
        partition_points(self.len(), values, is_before).map(|(value, start)| {
            // At most three entries are equal: 0, 0.0 and -0.0.
            let is_equal = |entry: &&Entry| self.compare(**entry, value).is_eq();
            start..start + self.entries[start..].iter().take_while(is_equal).count()
        })
    }

    /// Like [`Entry::order`], and faster for the integers and texts that most lists have.
    #[inline(always)]
    fn compare(&self, entry: Entry, value: Scalar<'_>) -> Ordering {
        match (entry, value) {
            (Entry::Int(own), Scalar::Int(other)) => own.cmp(&other),
            (Entry::Text { start, end }, Scalar::Str(other)) => {
                self.texts.as_bytes()[start as usize..end as usize].cmp(other.as_bytes())
            }
            _ => entry.order(&self.texts, Kind::of(value), Some(value)),
        }
    }

    /// The codes of the texts that begin with `prefix`.
    fn codes_with_prefix(&self, prefix: &str) -> Range<usize> {
        self.codes_where(|entry| match entry.scalar(&self.texts) {
            Some(Scalar::Str(text)) if text.starts_with(prefix) => Ordering::Equal,
            _ => self.compare(entry, Scalar::Str(prefix)),
        })
    }

    fn codes_where(&self, order: impl Fn(Entry) -> Ordering) -> Range<usize> {
        let start = self.entries.partition_point(|entry| order(*entry).is_lt());
        let end = self.entries.partition_point(|entry| order(*entry).is_le());
        start..end
    }

    /// The rows that have these codes, in no particular order.
    fn rows_of<'a>(&'a self, codes: &'a CodeSet) -> impl Iterator<Item = &'a [u32]> {
        codes.ranges().iter().map(|range| self.rows_in(range))
    }

    /// The rows that have a range of codes, in the order of their codes.
    fn rows_in(&self, codes: &Range<usize>) -> &[u32] {
        &self.rows[self.offsets[codes.start] as usize..self.offsets[codes.end] as usize]
    }

    /// How often these codes occur.
    fn count(&self, codes: &CodeSet) -> usize {
        self.rows_of(codes).map(<[u32]>::len).sum()
    }

    fn bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>()
            + self.texts.capacity()
            + (self.offsets.capacity() + self.rows.capacity()) * size_of::<u32>()
    }
}
