//! Aggregates of groups of rows: `count`, `sum`, `min`, `max` and `avg`.

use std::{cmp::Ordering, sync::Arc};

use ahash::AHashMap;
use holdfast_types::DataType;

use super::{Input, InputValues, Summary};
use crate::{Cell, GroupValue, RowRef, SegmentError};

/// Maximum groups of a query, whatever its limit.
pub const MAX_GROUPS: usize = 100_000;

/// What an aggregate computes. Nulls are left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AggregateFunction {
    /// The number of values.
    Count,
    /// The sum of numbers.
    Sum,
    /// The smallest value.
    Min,
    /// The largest value.
    Max,
    /// The mean of numbers.
    Avg,
}

/// One aggregate of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aggregate {
    /// The aggregate function.
    pub function: AggregateFunction,
    /// The field or path that is read. `None` for `count(*)`.
    pub input: Option<Input>,
}

/// How rows are grouped, and what is computed for each group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AggregateSpec {
    /// The fields and paths to group by. If empty, all rows form one group.
    pub group_by: Vec<Input>,
    /// The aggregates to compute for each group.
    pub aggregates: Vec<Aggregate>,
}

/// The state of one aggregate over some values. Only the parts that its function needs are used.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Accumulator {
    /// Number of values.
    pub count: u64,
    /// Sum of the integers. It is wide enough for any number of rows.
    pub int_sum: i128,
    /// Sum of the floats.
    pub float_sum: f64,
    /// The accumulated rounding error of `float_sum`.
    pub compensation: f64,
    /// The minimum or the maximum.
    pub extreme: Cell,
    /// Whether a sum or mean has met a value that is not a number. It then has no result.
    pub has_non_number: bool,
}

impl Accumulator {
    /// Adds a value.
    pub fn add(&mut self, function: AggregateFunction, value: &Cell) {
        use AggregateFunction::{Avg, Count, Max, Min, Sum};
        match (function, value) {
            (_, Cell::Null) => return,
            (Count, _) => {}
            (Sum | Avg, Cell::Text(_) | Cell::Json(_)) => self.has_non_number = true,
            (Sum | Avg, Cell::Int(int)) => self.int_sum += i128::from(*int),
            (Sum | Avg, Cell::Float(float)) => self.add_float(*float),
            (Min | Max, _) => self.add_extreme(function, value),
        }
        self.count += 1;
    }

    /// Adds the values of another accumulator.
    pub fn merge(&mut self, function: AggregateFunction, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.int_sum = self.int_sum.saturating_add(other.int_sum);
        self.add_float(other.float_sum);
        self.compensation += other.compensation;
        self.has_non_number |= other.has_non_number;
        if other.extreme != Cell::Null {
            self.add_extreme(function, &other.extreme);
        }
    }

    /// The result: null if there was no value, except for a count. `None` if it is out of the range
    /// of its type `result`, or if [`Self::has_non_number`]. A sum of JSON numbers is exact if all are
    /// integers and it fits `i64`.
    #[must_use]
    pub fn finish(&self, function: AggregateFunction, result: &DataType) -> Option<Cell> {
        let float = |float: f64| float.is_finite().then_some(Cell::Float(float));
        let float_sum = self.float_sum + self.compensation;
        let sum = self.int_sum as f64 + float_sum;
        let int_sum = i64::try_from(self.int_sum).ok().map(Cell::Int);
        match function {
            _ if self.has_non_number => None,
            AggregateFunction::Count => i64::try_from(self.count).ok().map(Cell::Int),
            _ if self.count == 0 => Some(Cell::Null),
            AggregateFunction::Sum if result.is_integer() => int_sum,
            AggregateFunction::Sum if result.is_floating() || float_sum != 0.0 => float(sum),
            AggregateFunction::Sum => int_sum.or_else(|| float(sum)),
            AggregateFunction::Avg => float(sum / self.count as f64),
            AggregateFunction::Min | AggregateFunction::Max => Some(self.extreme.clone()),
        }
    }

    /// Neumaier's summation, so that the result hardly depends on how rows are divided among segments.
    fn add_float(&mut self, float: f64) {
        let sum = self.float_sum + float;
        self.compensation += if self.float_sum.abs() >= float.abs() {
            (self.float_sum - sum) + float
        } else {
            (float - sum) + self.float_sum
        };
        self.float_sum = sum;
    }

    fn add_extreme(&mut self, function: AggregateFunction, value: &Cell) {
        let better = if function == AggregateFunction::Min {
            Ordering::Less
        } else {
            Ordering::Greater
        };
        if self.extreme == Cell::Null || value.compare(&self.extreme) == better {
            self.extreme = value.clone();
        }
    }

    fn bytes(&self) -> u64 {
        (size_of::<Self>() - size_of::<Cell>()) as u64 + self.extreme.bytes()
    }
}

/// The aggregates of some rows of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct PartialGroup {
    /// One value per field of [`AggregateSpec::group_by`].
    pub key: Box<[GroupValue]>,
    /// One accumulator per aggregate.
    pub accumulators: Box<[Accumulator]>,
}

impl PartialGroup {
    /// The group's memory in bytes, allowing for a hash table that is half empty.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let key: u64 = self.key.iter().map(GroupValue::bytes).sum();
        let accumulators: u64 = self.accumulators.iter().map(Accumulator::bytes).sum();
        2 * size_of::<Self>() as u64 + key + accumulators
    }

    /// The memory of the group's row in the answer: a value for each field and each aggregate.
    #[must_use]
    pub fn answer_bytes(&self) -> u64 {
        let results = self.accumulators.iter().map(|one| one.extreme.bytes());
        self.key.iter().map(GroupValue::bytes).chain(results).sum()
    }
}

/// The groups of some rows, with their aggregates.
#[derive(Debug)]
pub struct Groups {
    spec: Arc<AggregateSpec>,
    /// The index of each key in `accumulators`.
    places: AHashMap<Box<[GroupValue]>, usize>,
    accumulators: Vec<Box<[Accumulator]>>,
    bytes: u64,
}

impl Groups {
    /// Creates an empty set of groups.
    #[must_use]
    pub fn new(spec: Arc<AggregateSpec>) -> Self {
        Self {
            spec,
            places: AHashMap::new(),
            accumulators: Vec::new(),
            bytes: 0,
        }
    }

    /// Adds groups that were aggregated elsewhere. A key may occur several times.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] beyond [`MAX_GROUPS`]; [`SegmentError::Internal`] if `groups` have
    /// different fields or aggregates.
    pub fn add_groups(&mut self, groups: Vec<PartialGroup>) -> Result<(), SegmentError> {
        let spec = Arc::clone(&self.spec);
        for PartialGroup { key, accumulators } in groups {
            if (key.len(), accumulators.len()) != (spec.group_by.len(), spec.aggregates.len()) {
                return Err(SegmentError::Internal(
                    "groups have other fields or aggregates".to_owned(),
                ));
            }
            let place = self.place_of(&key)?;
            for (at, (other, aggregate)) in accumulators.iter().zip(&spec.aggregates).enumerate() {
                self.update(place, at, |own| own.merge(aggregate.function, other));
            }
        }
        Ok(())
    }

    /// The groups, in no order.
    #[must_use]
    pub fn into_groups(self) -> Vec<PartialGroup> {
        let mut accumulators = self.accumulators;
        let groups = self.places.into_iter().map(|(key, place)| PartialGroup {
            key,
            accumulators: std::mem::take(&mut accumulators[place]),
        });
        groups.collect()
    }

    /// The index of a group, which is added if it is new.
    fn place_of(&mut self, key: &[GroupValue]) -> Result<usize, SegmentError> {
        if let Some(place) = self.places.get(key) {
            return Ok(*place);
        }
        let place = self.accumulators.len();
        if place == MAX_GROUPS {
            return Err(SegmentError::Invalid(format!(
                "GROUP BY produced too many groups (more than {MAX_GROUPS}): add a filter, or group by fewer fields"
            )));
        }
        let group = PartialGroup {
            key: key.into(),
            accumulators: vec![Accumulator::default(); self.spec.aggregates.len()].into(),
        };
        self.bytes += group.bytes();
        self.places.insert(group.key, place);
        self.accumulators.push(group.accumulators);
        Ok(place)
    }

    /// The index of each row's group. `keys` has the values that the rows are grouped by.
    fn places_of(&mut self, keys: &[InputValues], rows: usize) -> Result<Vec<usize>, SegmentError> {
        let Some((first_rows, classes)) = classes_by_codes(keys, rows) else {
            return self.places_by_value(keys, rows);
        };
        let distinct = keys.iter().map(|values| values.take(&first_rows));
        let distinct: Vec<_> = distinct.collect::<Result<_, _>>()?;
        let places = self.places_by_value(&distinct, first_rows.len())?;
        Ok(classes.iter().map(|it| places[*it as usize]).collect())
    }

    /// Like [`Self::places_of`], with one lookup for each row.
    fn places_by_value(
        &mut self,
        keys: &[InputValues],
        rows: usize,
    ) -> Result<Vec<usize>, SegmentError> {
        let mut columns = Vec::with_capacity(keys.len());
        for values in keys {
            columns.push(values.groups()?.into_iter());
        }
        let mut key = Vec::new();
        let mut places = Vec::with_capacity(rows);
        for _ in 0..rows {
            key.clear();
            key.extend(columns.iter_mut().filter_map(Iterator::next));
            places.push(self.place_of(&key)?);
        }
        Ok(places)
    }

    /// Changes one accumulator of a group, and updates the memory count, because the accumulator
    /// may hold a string.
    fn update(&mut self, place: usize, aggregate: usize, change: impl FnOnce(&mut Accumulator)) {
        let accumulator = &mut self.accumulators[place][aggregate];
        self.bytes -= accumulator.bytes();
        change(accumulator);
        self.bytes += accumulator.bytes();
    }
}

/// Divides rows into classes with the same dictionary codes in all keys, so that the group of a class is
/// looked up only once. Returns the first row of each class, and the class of each row. `None` if a key
/// has no dictionary, or if the codes of a row do not fit into 64 bits.
fn classes_by_codes(keys: &[InputValues], rows: usize) -> Option<(Vec<u32>, Vec<u32>)> {
    let mut combined = vec![0_u64; rows];
    let mut combinations = 1_u64;
    for values in keys {
        let (codes, distinct) = values.codes()?;
        combinations = combinations.checked_mul(distinct as u64)?;
        for (combined, code) in combined.iter_mut().zip(codes) {
            *combined = *combined * distinct as u64 + u64::from(*code);
        }
    }
    let mut first_rows = Vec::new();
    let mut known = AHashMap::new();
    let classes = combined.into_iter().zip(0..).map(|(codes, row)| {
        *known.entry(codes).or_insert_with(|| {
            first_rows.push(row);
            first_rows.len() as u32 - 1
        })
    });
    let classes = classes.collect();
    Some((first_rows, classes))
}

impl Summary for Groups {
    const REMEDY: &'static str =
        "group_by_fields: add a filter, ask for fewer aggregates, or raise memory_budget";
    const COUNTS_ELEMENTS: bool = true;

    fn empty(&self) -> Self {
        Self::new(Arc::clone(&self.spec))
    }

    fn inputs(&self) -> Vec<Input> {
        let aggregated = self
            .spec
            .aggregates
            .iter()
            .filter_map(|it| it.input.as_ref());
        self.spec
            .group_by
            .iter()
            .chain(aggregated)
            .cloned()
            .collect()
    }

    fn key_count(&self) -> usize {
        self.spec.group_by.len()
    }

    fn add(&mut self, values: &[InputValues], rows: &[RowRef]) -> Result<(), SegmentError> {
        let spec = Arc::clone(&self.spec);
        let (keys, aggregated) = values.split_at(spec.group_by.len());
        let mut aggregated = aggregated.iter();
        let places = self.places_of(keys, rows.len())?;
        for (at, aggregate) in spec.aggregates.iter().enumerate() {
            match aggregate.input.as_ref().and_then(|_| aggregated.next()) {
                Some(values) if aggregate.function != AggregateFunction::Count => {
                    for (place, value) in places.iter().zip(&*values.cells()?) {
                        self.update(*place, at, |own| own.add(aggregate.function, value));
                    }
                }
                // A count needs only the nulls, so its field may have any type.
                counted => {
                    for (row, place) in places.iter().enumerate() {
                        let is_counted = counted.is_none_or(|values| !values.is_null(row));
                        self.accumulators[*place][at].count += u64::from(is_counted);
                    }
                }
            }
        }
        Ok(())
    }

    fn merge(&mut self, other: Self) -> Result<(), SegmentError> {
        self.add_groups(other.into_groups())
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }
}
