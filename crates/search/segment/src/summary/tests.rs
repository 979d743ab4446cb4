//! Summaries do not depend on how rows are divided, and never give a wrong number.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::Schema;
use holdfast_types::{DataType, FieldId, FieldSchema, RowIdx, SegmentId, columns};
use proptest::prelude::*;

use super::*;
use crate::{Cell, Holder};

const KEY: FieldId = FieldId(100);
const N: FieldId = FieldId(101);

/// Adds rows with the keys from `first` on, and these values of `N`.
fn add(
    summary: &mut impl Summary,
    first: usize,
    values: &[Option<i64>],
) -> Result<(), SegmentError> {
    let field = |id, name| {
        columns::arrow_field(&FieldSchema::plain(id, name, DataType::Int64)).with_nullable(true)
    };
    let keys = first..first + values.len();
    let arrays: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(keys.clone().map(|k| k as i64))),
        Arc::new(Int64Array::from(values.to_vec())),
    ];
    let schema = Schema::new(vec![field(KEY, "id"), field(N, "n")]);
    let rows = keys.map(|key| RowRef {
        segment: SegmentId(1),
        row: RowIdx(key as u32),
        holder: Holder::QueryNode,
    });
    let batch = RecordBatch::try_new(Arc::new(schema), arrays).unwrap();
    let read = |input| InputValues::of_batch(&input, &batch).unwrap();
    let values: Vec<_> = summary.inputs().into_iter().map(read).collect();
    summary.add(&values, &rows.collect::<Vec<_>>())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_top_rows_of_parts_are_those_of_the_whole(
        values in prop::collection::vec(prop::option::of(-9..9_i64), 0..400),
        (limit, step) in (1..90_usize, 1..200_usize),
        (descending, nulls_first) in any::<(bool, bool)>(),
    ) {
        let keys = [
            SortKey { input: Input::Field(N), direction: Direction { descending, nulls_first } },
            SortKey { input: Input::Field(KEY), direction: Direction::ASCENDING },
        ];
        let mut all = TopRows::new(keys.into(), limit);
        for (i, values) in values.chunks(step).enumerate() {
            let mut part = all.empty();
            add(&mut part, i * step, values).unwrap();
            all.merge(part).unwrap();
        }
        let mut expect: Vec<usize> = (0..values.len()).collect();
        expect.sort_by_key(|row| {
            let value = values[*row];
            (value.is_none() != nulls_first, value.map(|n| if descending { -n } else { n }))
        });
        expect.truncate(limit);
        let found: Vec<usize> = all.into_rows().iter().map(|r| r.row.row.0 as usize).collect();
        prop_assert_eq!(found, expect);
    }
}

/// The aggregate of values that were all on different nodes.
fn aggregate(function: AggregateFunction, values: &[Cell]) -> Option<Cell> {
    let mut all = Accumulator::default();
    for value in values {
        let mut part = Accumulator::default();
        part.add(function, value);
        all.merge(function, &part);
    }
    let has_floats = values.iter().any(|v| matches!(v, Cell::Float(_)));
    let result = if has_floats {
        DataType::Double
    } else {
        DataType::Int64
    };
    all.finish(function, &result)
}

#[test]
fn a_sum_is_right_or_out_of_range() {
    use AggregateFunction::{Avg, Sum};
    let max = i64::MAX;
    let min = i64::MIN;
    assert_eq!(aggregate(Sum, &[max, 1].map(Cell::Int)), None);
    let back_in_range = [max, max, min, min].map(Cell::Int);
    assert_eq!(aggregate(Sum, &back_in_range), Some(Cell::Int(-2)));
    let mean = Cell::Float(max as f64);
    assert_eq!(aggregate(Avg, &[max, max].map(Cell::Int)), Some(mean));
    let cancelling = [1e100, 1.0, -1e100].map(Cell::Float);
    assert_eq!(aggregate(Sum, &cancelling), Some(Cell::Float(1.0)));
    assert_eq!(aggregate(Sum, &[f64::MAX; 2].map(Cell::Float)), None);
}

#[test]
fn only_a_count_of_nulls_is_a_number() {
    use AggregateFunction::{Avg, Count, Max, Min, Sum};
    assert_eq!(aggregate(Count, &[Cell::Null]), Some(Cell::Int(0)));
    for function in [Sum, Min, Max, Avg] {
        assert_eq!(aggregate(function, &[Cell::Null]), Some(Cell::Null));
    }
}

#[test]
fn one_group_too_many_is_refused() {
    let mut groups = Groups::new(Arc::new(AggregateSpec {
        group_by: vec![Input::Field(KEY)],
        aggregates: Vec::new(),
    }));
    add(&mut groups, 0, &vec![None; MAX_GROUPS]).unwrap();
    add(&mut groups, 0, &[None]).unwrap();
    let refused = add(&mut groups, MAX_GROUPS, &[None]).unwrap_err();
    assert!(refused.to_string().contains("too many groups"), "{refused}");
}
