//! Indexes over scalar columns and over the elements of arrays.
//!
//! All kinds have the same layout: the distinct values in ascending order, and for each the
//! ascending rows that have it. To find a value, a list of values, a range or a prefix takes a few
//! binary searches. NaN is not in the index, because no comparison with it is true. -0 is stored as
//! 0.
//!
//! | module     | what it does                              |
//! |------------|-------------------------------------------|
//! | [`build`]  | builds the index over an Arrow column     |
//! | [`values`] | the distinct values, and how they compare |

mod build;
mod values;

use std::ops::{Bound, Range};

use bytes::Bytes;
use holdfast_types::Value;
use roaring::RoaringBitmap;

pub use build::build_scalar;

use self::values::DistinctValues;
use crate::{
    allow::BitSet,
    error::DamagedIndex,
    file::{Kind, Reader, Section},
};

/// A bit set of this length is cleared and read in the time in which one row is sorted and added.
const BITS_PER_SORTED_ROW: usize = 1_024;

mod tag {
    pub(super) const META: u32 = 1;
    pub(super) const VALUES: u32 = 2;
    pub(super) const VALUE_OFFSETS: u32 = 3;
    pub(super) const OFFSETS: u32 = 4;
    pub(super) const ROWS: u32 = 5;
    pub(super) const NULLS: u32 = 6;
}

/// Positions in the META section, which is an array of u32.
mod meta {
    pub(super) const ROWS: usize = 0;
    pub(super) const FAMILY: usize = 1;
    pub(super) const KIND: usize = 2;
    pub(super) const ARRAY: usize = 3;
    pub(super) const VALUES: usize = 4;
    pub(super) const WORDS: usize = 8;
}

/// The kind of index that the user asked for. The layout is the same for all; the kind is only
/// stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScalarIndexKind {
    /// INVERTED: values to rows.
    Inverted,
    /// BITMAP: for few distinct values.
    Bitmap,
    /// STL_SORT: for ranges.
    Sorted,
}

impl ScalarIndexKind {
    const NUMBERS: [(Self, u32); 3] = [(Self::Inverted, 1), (Self::Bitmap, 2), (Self::Sorted, 3)];

    fn number(self) -> u32 {
        match self {
            Self::Inverted => 1,
            Self::Bitmap => 2,
            Self::Sorted => 3,
        }
    }
}

/// An index over a scalar or array column. Every result is exact. `None` means that this index
/// cannot answer the question, and the column must be read.
#[derive(Clone)]
pub struct ScalarIndex {
    kind: ScalarIndexKind,
    len: usize,
    array: bool,
    values: DistinctValues,
    offsets: Section<u32>,
    rows: Section<u32>,
    nulls: Section<u32>,
}

impl std::fmt::Debug for ScalarIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScalarIndex")
            .field("kind", &self.kind)
            .field("len", &self.len)
            .field("array", &self.array)
            .finish_non_exhaustive()
    }
}

impl ScalarIndex {
    /// Opens an index over a column of `rows_of_column` rows. The number of rows in the file must
    /// be the same. It cannot be trusted on its own: rows without a value take no space in the
    /// file, so a small file could claim any number, and the memory for results depends on it.
    ///
    /// # Errors
    /// [`DamagedIndex`] if a checksum, a length, an order or any number is wrong.
    pub fn open(bytes: Bytes, rows_of_column: usize) -> Result<Self, DamagedIndex> {
        let file = Reader::open(bytes, Kind::Scalar)?;
        let head = file.array::<u32>(tag::META, "meta", meta::WORDS)?;
        let word = |i: usize| head.get()[i];
        let kind = ScalarIndexKind::NUMBERS
            .iter()
            .find(|(_, number)| *number == word(meta::KIND))
            .map(|(kind, _)| *kind)
            .ok_or_else(|| head.damaged(meta::KIND, "unknown kind"))?;
        let array = match word(meta::ARRAY) {
            0 => false,
            1 => true,
            other => {
                return Err(head.damaged(meta::ARRAY, format!("the flag is {other}, not 0 or 1")));
            }
        };
        let len = word(meta::ROWS) as usize;
        if len != rows_of_column {
            let problem = format!("built over {len} rows, not {rows_of_column}");
            return Err(head.damaged(meta::ROWS, problem));
        }
        let count = word(meta::VALUES) as usize;
        let values = DistinctValues::open(&file, word(meta::FAMILY), count)?
            .ok_or_else(|| head.damaged(meta::FAMILY, "unknown family of values"))?;
        let offsets = file.array::<u32>(tag::OFFSETS, "row list offsets", count + 1)?;
        let rows = file.array_of_any_length::<u32>(tag::ROWS, "row lists")?;
        offsets.check_offsets(rows.get().len())?;
        rows.check_below(len)?;
        for list in offsets.get().windows(2) {
            let from = list[0] as usize;
            let to = list[1] as usize;
            if from == to {
                return Err(rows.damaged(from, "a value without rows"));
            }
            if let Some(i) = rows.get()[from..to].windows(2).position(|w| w[0] >= w[1]) {
                return Err(rows.damaged(from + i, "rows do not ascend"));
            }
        }
        let nulls = file.array_of_any_length::<u32>(tag::NULLS, "nulls")?;
        nulls.check_below(len)?;
        if let Some(i) = nulls.get().windows(2).position(|w| w[0] >= w[1]) {
            return Err(nulls.damaged(i, "rows do not ascend"));
        }
        Ok(Self {
            kind,
            len,
            array,
            values,
            offsets,
            rows,
            nulls,
        })
    }

    /// The kind of index that the user asked for.
    #[must_use]
    pub fn kind(&self) -> ScalarIndexKind {
        self.kind
    }

    /// Number of rows of the column, nulls included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the column has no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the index is over the elements of arrays. Then only [`Self::contains`] and
    /// [`Self::is_null`] give a result.
    #[must_use]
    pub fn is_over_arrays(&self) -> bool {
        self.array
    }

    /// Returns a view of an array index that supports every lookup. A row matches if any of its
    /// elements does. The view shares the file.
    #[must_use]
    pub fn by_any_element(&self) -> Self {
        Self {
            array: false,
            ..self.clone()
        }
    }

    /// Rows whose value equals `value`. Numbers are compared by value: 3 equals 3.0. The values of
    /// a `Float` column are f32 converted to f64. So to find the f32 nearest to `0.1`, the caller
    /// has to round it first.
    #[must_use]
    pub fn equal(&self, value: &Value) -> Option<RoaringBitmap> {
        self.of_scalar()?.rows_of(value)
    }

    /// Rows whose value equals any of `values`.
    #[must_use]
    pub fn in_list(&self, values: &[Value]) -> Option<RoaringBitmap> {
        Some(self.lists_of(values)?.to_rows())
    }

    /// Like [`Self::in_list`], without reading the rows.
    #[must_use]
    pub fn lists_of(&self, values: &[Value]) -> Option<RowLists<'_>> {
        let scalar = self.of_scalar()?;
        let positions = values.iter().map(|value| scalar.values.position(value));
        Some(scalar.lists(positions.collect::<Option<Vec<_>>>()?.into_iter()))
    }

    /// Rows whose value is between two bounds, compared as in [`Self::equal`].
    #[must_use]
    pub fn range(&self, from: Bound<&Value>, to: Bound<&Value>) -> Option<RoaringBitmap> {
        Some(self.lists_between(from, to)?.to_rows())
    }

    /// Like [`Self::range`], without reading the rows.
    #[must_use]
    pub fn lists_between(&self, from: Bound<&Value>, to: Bound<&Value>) -> Option<RowLists<'_>> {
        let scalar = self.of_scalar()?;
        let start = match from {
            Bound::Unbounded => 0,
            Bound::Included(v) => scalar.values.position(v)?.start,
            Bound::Excluded(v) => scalar.values.position(v)?.end,
        };
        let end = match to {
            Bound::Unbounded => scalar.values.len(),
            Bound::Included(v) => scalar.values.position(v)?.end,
            Bound::Excluded(v) => scalar.values.position(v)?.start,
        };
        let nan = |bound: Bound<&Value>| match bound {
            Bound::Included(Value::Float(x)) | Bound::Excluded(Value::Float(x)) => x.is_nan(),
            _ => false,
        };
        if nan(from) || nan(to) {
            return Some(scalar.lists(std::iter::empty()));
        }
        Some(scalar.lists(std::iter::once(start..end.max(start))))
    }

    /// Rows whose text starts with `prefix`.
    #[must_use]
    pub fn prefix(&self, prefix: &str) -> Option<RoaringBitmap> {
        let scalar = self.of_scalar()?;
        Some(scalar.rows_of_values(scalar.values.prefix(prefix)?))
    }

    /// Rows for whose text `matches` returns true. It is called once for each distinct text.
    #[must_use]
    pub fn matching(&self, matches: impl FnMut(&str) -> bool) -> Option<RoaringBitmap> {
        let scalar = self.of_scalar()?;
        let values = scalar.values.matching(matches)?;
        let values = values.into_iter().map(|value| value..value + 1);
        Some(scalar.lists(values).to_rows())
    }

    /// Rows whose array has an element equal to `value`, compared as in [`Self::equal`].
    #[must_use]
    pub fn contains(&self, value: &Value) -> Option<RoaringBitmap> {
        if !self.array {
            return None;
        }
        self.rows_of(value)
    }

    /// Rows that are null.
    #[must_use]
    pub fn is_null(&self) -> RoaringBitmap {
        self.nulls.get().iter().copied().collect()
    }

    fn of_scalar(&self) -> Option<&Self> {
        (!self.array).then_some(self)
    }

    fn rows_of(&self, value: &Value) -> Option<RoaringBitmap> {
        Some(self.rows_of_values(self.values.position(value)?))
    }

    fn rows_of_values(&self, values: Range<usize>) -> RoaringBitmap {
        self.lists(std::iter::once(values)).to_rows()
    }

    /// The rows that have one of these values, given as ranges of positions.
    fn lists(&self, values: impl Iterator<Item = Range<usize>>) -> RowLists<'_> {
        let offsets = self.offsets.get();
        let rows = self.rows.get();
        let lists = values.map(|run| &rows[offsets[run.start] as usize..offsets[run.end] as usize]);
        RowLists {
            lists: lists.collect(),
            len: self.len,
        }
    }
}

/// The row lists of the values that a lookup matched, borrowed from the index.
#[derive(Debug)]
pub struct RowLists<'a> {
    lists: Vec<&'a [u32]>,
    /// Number of rows of the column.
    len: usize,
}

impl RowLists<'_> {
    /// Total length of the lists. A row that is in several lists is counted once per list.
    #[must_use]
    pub fn count(&self) -> usize {
        self.lists.iter().map(|list| list.len()).sum()
    }

    /// One bit for each row of the column.
    #[must_use]
    pub fn to_bits(&self) -> BitSet {
        let mut words = vec![0_u64; self.len.div_ceil(64)];
        for list in &self.lists {
            for &row in *list {
                words[row as usize / 64] |= 1 << (row % 64);
            }
        }
        BitSet::from_words(words, self.len)
    }

    /// The rows as a compressed bitmap.
    #[must_use]
    pub fn to_rows(&self) -> RoaringBitmap {
        // The concatenated lists are not ascending. Sort them if they have few rows, and otherwise
        // order them through a bit set.
        if self.count() < self.len / BITS_PER_SORTED_ROW {
            let mut rows = self.lists.concat();
            rows.sort_unstable();
            return rows.into_iter().collect();
        }
        self.to_bits().to_rows()
    }
}

#[cfg(test)]
mod tests;
