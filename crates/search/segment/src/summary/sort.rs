//! The first rows in the order of some fields.

use std::{cmp::Ordering, sync::Arc};

use holdfast_types::{Category, DataType};

use super::{Input, InputValues, Summary};
use crate::{Cell, RowRef, SegmentError};

/// Surplus rows are dropped once there are as many as the limit, and at least this many.
const SURPLUS_MIN: usize = 64;

/// How values are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Direction {
    /// Whether larger values come first.
    pub descending: bool,
    /// Whether nulls come before all values, or after them.
    pub nulls_first: bool,
}

impl Direction {
    /// Smaller values first, nulls last.
    pub const ASCENDING: Self = Self {
        descending: false,
        nulls_first: false,
    };

    /// `Less` if `a` comes first.
    #[must_use]
    pub fn compare(self, a: &Cell, b: &Cell) -> Ordering {
        let (order, is_reversed) = match (matches!(a, Cell::Null), matches!(b, Cell::Null)) {
            (false, false) => (a.compare(b), self.descending),
            (a_is_null, b_is_null) => (a_is_null.cmp(&b_is_null), self.nulls_first),
        };
        if is_reversed { order.reverse() } else { order }
    }

    /// The order of two rows, by the first of their values that differ.
    pub fn compare_rows<'a>(
        directions: impl IntoIterator<Item = Self>,
        a: impl IntoIterator<Item = &'a Cell>,
        b: impl IntoIterator<Item = &'a Cell>,
    ) -> Ordering {
        let values = directions.into_iter().zip(a.into_iter().zip(b));
        let mut orders = values.map(|(direction, (a, b))| direction.compare(a, b));
        orders.find(|o| o.is_ne()).unwrap_or(Ordering::Equal)
    }
}

/// Whether rows can be sorted by a field of this type.
#[must_use]
pub fn is_sortable(data_type: &DataType) -> bool {
    match data_type.category() {
        Category::Bool | Category::Integer | Category::Floating | Category::Timestamp => true,
        Category::Text => *data_type == DataType::VarChar,
        Category::Json | Category::Geometry | Category::Array | Category::Vector => false,
    }
}

/// A value by which rows are sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortKey {
    /// A scalar field, or a JSON path.
    pub input: Input,
    /// The sort direction, and where nulls go.
    pub direction: Direction,
}

/// A row, with the values by which it is sorted.
#[derive(Clone, Debug, PartialEq)]
pub struct SortedRow {
    /// One value per sort key.
    pub values: Box<[Cell]>,
    /// Where the row is: enough to fetch its fields.
    pub row: RowRef,
}

impl SortedRow {
    /// The row's memory in bytes, allowing for a list that is half empty.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        2 * size_of::<Self>() as u64 + self.values.iter().map(Cell::bytes).sum::<u64>()
    }
}

/// The first rows in the order of the keys. For an order without ties, one of the keys must be the
/// primary key.
#[derive(Debug)]
pub struct TopRows {
    keys: Arc<[SortKey]>,
    limit: usize,
    rows: Vec<SortedRow>,
    /// Whether `rows` begins with `limit` sorted rows. Any row that sorts after the last of those
    /// can be dropped.
    is_full: bool,
    bytes: u64,
}

impl TopRows {
    /// Keeps the first `limit` rows.
    #[must_use]
    pub fn new(keys: Arc<[SortKey]>, limit: usize) -> Self {
        Self {
            keys,
            limit,
            rows: Vec::new(),
            is_full: false,
            bytes: 0,
        }
    }

    /// Adds rows that were sorted elsewhere.
    ///
    /// # Errors
    /// [`SegmentError::Internal`] if the rows have a different number of sort keys.
    pub fn add_rows(&mut self, rows: Vec<SortedRow>) -> Result<(), SegmentError> {
        for row in rows {
            if row.values.len() != self.keys.len() {
                return Err(SegmentError::Internal(
                    "rows were sorted by other keys".to_owned(),
                ));
            }
            if self.is_wanted(&row.values) {
                self.push(row);
            }
        }
        Ok(())
    }

    /// The first rows, in their order.
    #[must_use]
    pub fn into_rows(mut self) -> Vec<SortedRow> {
        self.drop_surplus();
        self.rows
    }

    fn is_wanted<'a>(&'a self, values: impl IntoIterator<Item = &'a Cell>) -> bool {
        let Some(last) = self.limit.checked_sub(1) else {
            return false;
        };
        let directions = self.keys.iter().map(|key| key.direction);
        !self.is_full
            || Direction::compare_rows(directions, values, &self.rows[last].values).is_lt()
    }

    fn push(&mut self, row: SortedRow) {
        self.bytes += row.bytes();
        self.rows.push(row);
        if self.rows.len().saturating_sub(self.limit) >= self.limit.max(SURPLUS_MIN) {
            self.drop_surplus();
        }
    }

    fn drop_surplus(&mut self) {
        let keys = &self.keys;
        self.rows.sort_by(|a, b| {
            Direction::compare_rows(keys.iter().map(|key| key.direction), &a.values, &b.values)
        });
        self.rows.truncate(self.limit);
        self.is_full = self.rows.len() == self.limit;
        self.bytes = self.rows.iter().map(SortedRow::bytes).sum();
    }
}

impl Summary for TopRows {
    const REMEDY: &'static str =
        "order_by_fields: lower limit and offset, sort by shorter values, or raise memory_budget";

    fn empty(&self) -> Self {
        Self::new(Arc::clone(&self.keys), self.limit)
    }

    fn inputs(&self) -> Vec<Input> {
        self.keys.iter().map(|key| key.input.clone()).collect()
    }

    fn key_count(&self) -> usize {
        self.keys.len()
    }

    fn order(&self) -> Option<(Arc<[SortKey]>, usize)> {
        Some((Arc::clone(&self.keys), self.limit))
    }

    fn add(&mut self, values: &[InputValues], rows: &[RowRef]) -> Result<(), SegmentError> {
        let columns = values.iter().map(InputValues::cells);
        let columns: Vec<_> = columns.collect::<Result<_, _>>()?;
        for (at, row) in rows.iter().enumerate() {
            if self.is_wanted(columns.iter().map(|column| &column[at])) {
                let values = columns.iter().map(|column| column[at].clone());
                self.push(SortedRow {
                    values: values.collect(),
                    row: *row,
                });
            }
        }
        Ok(())
    }

    fn merge(&mut self, other: Self) -> Result<(), SegmentError> {
        self.add_rows(other.rows)
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }
}
