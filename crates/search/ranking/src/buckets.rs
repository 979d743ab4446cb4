//! Aggregations of searches: the hits, divided into buckets level by level, with metrics and top hits.
//!
//! The nodes run a grouping search by the fields of all levels. Everything else is computed here from
//! its hits, so counts and metrics describe those, and not all rows of the collection.

mod parse;
pub mod wire;

use std::{collections::HashMap, ops::Range};

use arrow_array::RecordBatch;
use holdfast_segment::{
    Accumulator, AggregateFunction, Cell, Direction, GroupValue, Hit, is_sortable,
};
use holdfast_types::{DataType, Failure, FieldSchema, Metric};

use crate::{aggregates, cells};

/// A checked `search_aggregation`.
#[derive(Debug, Default)]
pub struct SearchAggregation {
    /// The levels of nested buckets, outermost first.
    levels: Vec<Level>,
    /// The fields that the hits are grouped by: those of all levels.
    keys: Vec<FieldSchema>,
    /// The fields that metrics and the order of top hits read.
    pub inputs: Vec<FieldSchema>,
}

#[derive(Debug)]
struct Level {
    /// This level's range of [`SearchAggregation::keys`].
    keys: Range<usize>,
    /// Maximum buckets in one bucket of the level above.
    size: usize,
    /// The number of buckets that are searched for, from which `order` chooses.
    search_size: usize,
    metrics: Vec<BucketMetric>,
    /// The sort keys of the buckets. If empty, buckets are ordered by their best hits.
    order: Vec<(BucketOrder, Direction)>,
    top_hits: Option<TopHits>,
}

#[derive(Debug)]
struct BucketMetric {
    alias: String,
    function: AggregateFunction,
    input: Input,
    result: DataType,
}

/// The value that a metric or a sort key reads from a hit.
#[derive(Clone, Copy, Debug)]
enum Input {
    /// The constant 1, for `count(*)`.
    One,
    Score,
    /// The field at this index of [`SearchAggregation::inputs`].
    Field(usize),
}

/// What buckets are sorted by.
#[derive(Clone, Copy, Debug)]
enum BucketOrder {
    Count,
    /// The level's grouping field with this index.
    Key(usize),
    /// The level's metric with this index.
    Metric(usize),
}

#[derive(Debug)]
struct TopHits {
    size: usize,
    sort: Vec<(Input, Direction)>,
}

/// A hit, with the field values that the aggregation needs.
struct Row {
    hit: Hit,
    score: Cell,
    inputs: Vec<Cell>,
}

impl Row {
    fn value(&self, input: Input) -> &Cell {
        static ONE: Cell = Cell::Int(1);
        match input {
            Input::One => &ONE,
            Input::Score => &self.score,
            Input::Field(at) => &self.inputs[at],
        }
    }
}

/// The hits that have the same values in the fields of a level.
pub struct Bucket {
    key: Vec<Cell>,
    count: Cell,
    /// The bucket's value for each metric of its level.
    metrics: Vec<Cell>,
    top_hits: Vec<Hit>,
    children: Vec<Bucket>,
}

impl Bucket {
    fn value(&self, order: BucketOrder) -> &Cell {
        match order {
            BucketOrder::Count => &self.count,
            BucketOrder::Key(at) => &self.key[at],
            BucketOrder::Metric(at) => &self.metrics[at],
        }
    }
}

impl SearchAggregation {
    /// The number of metrics whose result is a string.
    pub fn text_metrics(&self) -> usize {
        let metrics = self.levels.iter().flat_map(|level| &level.metrics);
        metrics.filter(|metric| metric.result.is_text()).count()
    }

    /// Builds the buckets of each query. `inputs` has the hits' field values, from [`values_of`].
    pub fn of_queries(
        &self,
        found: Vec<Vec<Hit>>,
        inputs: Vec<Vec<Cell>>,
        metric: Metric,
    ) -> Result<Vec<Vec<Bucket>>, Failure> {
        let mut inputs = inputs.into_iter();
        let of_query = |hits: Vec<Hit>| {
            let rows = hits.into_iter().zip(&mut inputs).map(|(hit, inputs)| Row {
                score: Cell::Float(f64::from(metric.score(hit.distance)) + 0.0),
                hit,
                inputs,
            });
            let rows: Vec<Row> = rows.collect();
            buckets(&self.levels, &rows.iter().collect::<Vec<_>>())
        };
        found.into_iter().map(of_query).collect()
    }
}

/// Returns the values of `fields`, row by row. A field that can only be counted yields 1 if it has
/// a value, and null otherwise.
pub fn values_of(batch: &RecordBatch, fields: &[FieldSchema]) -> Result<Vec<Vec<Cell>>, Failure> {
    let mut rows = vec![Vec::new(); batch.num_rows()];
    for field in fields {
        let column = cells::column(batch, field.id)?;
        let presence = |row| {
            if column.is_valid(row) {
                Cell::Int(1)
            } else {
                Cell::Null
            }
        };
        let values = if is_sortable(&field.data_type) {
            Cell::of_column(column)?
        } else {
            (0..column.len()).map(presence).collect()
        };
        for (row, value) in rows.iter_mut().zip(values) {
            row.push(value);
        }
    }
    Ok(rows)
}

/// Divides `rows` into the buckets of the first level, each with the nested buckets of the other
/// levels.
fn buckets(levels: &[Level], rows: &[&Row]) -> Result<Vec<Bucket>, Failure> {
    let Some((level, below)) = levels.split_first() else {
        return Ok(Vec::new());
    };
    let mut places: HashMap<&[GroupValue], usize> = HashMap::new();
    let mut members: Vec<(&[GroupValue], Vec<&Row>)> = Vec::new();
    for row in rows.iter().copied() {
        let group = row.hit.group.as_ref().map(GroupValue::values);
        let key = group.and_then(|values| values.get(level.keys.clone()));
        let key = key.ok_or_else(|| Failure::internal("a hit lacks values of its group"))?;
        let place = *places.entry(key).or_insert(members.len());
        if place == members.len() {
            members.push((key, Vec::new()));
        }
        members[place].1.push(row);
    }
    let mut buckets = Vec::with_capacity(members.len());
    for (key, rows) in members {
        let metrics = level.metrics.iter().map(|metric| metric.of(&rows));
        let bucket = Bucket {
            key: key.iter().map(Cell::of_group).collect(),
            count: Cell::Int(rows.len() as i64),
            metrics: metrics.collect::<Result<_, _>>()?,
            top_hits: Vec::new(),
            children: Vec::new(),
        };
        buckets.push((bucket, rows));
    }
    buckets.sort_by(|(a, _), (b, _)| {
        Direction::compare_rows(
            level.order.iter().map(|(_, direction)| *direction),
            level.order.iter().map(|(order, _)| a.value(*order)),
            level.order.iter().map(|(order, _)| b.value(*order)),
        )
    });
    buckets.truncate(level.size);
    let filled = buckets.into_iter().map(|(bucket, rows)| {
        Ok(Bucket {
            children: self::buckets(below, &rows)?,
            top_hits: level.top_hits.as_ref().map_or(Vec::new(), |t| t.of(rows)),
            ..bucket
        })
    });
    filled.collect()
}

impl BucketMetric {
    fn of(&self, rows: &[&Row]) -> Result<Cell, Failure> {
        let mut accumulator = Accumulator::default();
        for row in rows {
            accumulator.add(self.function, row.value(self.input));
        }
        aggregates::finish(&accumulator, self.function, (&self.alias, &self.result))
    }
}

impl TopHits {
    /// Selects a bucket's top hits. Ties keep the order of the search, closest first.
    fn of(&self, mut rows: Vec<&Row>) -> Vec<Hit> {
        rows.sort_by(|a, b| {
            let by_fields = Direction::compare_rows(
                self.sort.iter().map(|(_, direction)| *direction),
                self.sort.iter().map(|(input, _)| a.value(*input)),
                self.sort.iter().map(|(input, _)| b.value(*input)),
            );
            let by_distance = a.hit.distance.total_cmp(&b.hit.distance);
            by_fields.then(by_distance).then(a.hit.pk.cmp(&b.hit.pk))
        });
        let first = rows.into_iter().take(self.size);
        first.map(|row| row.hit.clone()).collect()
    }
}
