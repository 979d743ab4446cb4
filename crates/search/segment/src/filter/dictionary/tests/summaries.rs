//! Ordered queries and aggregates get the same answers from dictionaries as from the rows.

use holdfast_types::{RowIdx, SegmentId};

use super::*;
use crate::{
    Aggregate, AggregateFunction, AggregateSpec, Cell, Direction, GroupValue, Groups, Holder,
    Input, MatchingPart, RowRef, SortKey, Summary, SummaryQuery, TopRows,
};

impl Table {
    /// The rows that a summary reads from dictionaries once they are built, and those that it reads from columns.
    fn parts(&self, summary: &impl Summary, rows: &BitSet) -> [MatchingPart; 2] {
        let dictionaries = Dictionaries::new(rows.len());
        let query = SummaryQuery::new(fixture::query_spec().into(), summary);
        let mut parts = None;
        for _ in 0..50 {
            let mut rest = rows.clone();
            let taken = dictionaries.take_for_summary(
                &query,
                &self.schema,
                &self.batch,
                &mut rest,
                &Cancel::new(),
            );
            parts = taken.map(|taken| [taken, MatchingPart::without_dictionaries(rest)]);
        }
        parts.expect("repeated queries build dictionaries")
    }

    fn summarize<T: Summary>(&self, mut summary: T, parts: &[MatchingPart]) -> T {
        for part in parts {
            let rows: Vec<RowIdx> = part.rows().collect();
            let positions = arrow_array::UInt32Array::from_iter_values(rows.iter().map(|it| it.0));
            let batch = arrow_select::take::take_record_batch(&self.batch, &positions).unwrap();
            let values = part.values(&summary.inputs(), &rows, &batch).unwrap();
            let row_ref = |row| RowRef {
                segment: SegmentId(1),
                row,
                holder: Holder::QueryNode,
            };
            let rows: Vec<RowRef> = rows.into_iter().map(row_ref).collect();
            summary.add(&values, &rows).unwrap();
        }
        summary
    }

    /// The summary of every `step`th row, with and without dictionaries.
    fn both_ways<T: Summary>(&self, summary: &T, step: usize) -> [T; 2] {
        let mut rows = BitSet::new(self.batch.num_rows());
        (0..rows.len()).step_by(step).for_each(|row| rows.set(row));
        [
            self.summarize(summary.empty(), &self.parts(summary, &rows)),
            self.summarize(summary.empty(), &[MatchingPart::without_dictionaries(rows)]),
        ]
    }

    fn check_order(&self, keys: Vec<(Input, Direction)>, limit: usize, step: usize) {
        let [found, expected] = self.both_ways(&top_rows(keys, limit), step);
        assert_eq!(found.into_rows(), expected.into_rows());
    }

    fn check_groups(&self, group_by: &[Input], aggregated: &Input, step: usize) {
        use AggregateFunction::{Count, Max, Min};
        let aggregate = |function| Aggregate {
            function,
            input: Some(aggregated.clone()),
        };
        let groups = Groups::new(Arc::new(AggregateSpec {
            group_by: group_by.to_vec(),
            aggregates: [Count, Min, Max].map(aggregate).into(),
        }));
        let [found, expected] = self.both_ways(&groups, step).map(|groups| {
            let mut groups = groups.into_groups();
            groups.sort_by(|a, b| a.key.cmp(&b.key));
            groups
        });
        assert_eq!(found, expected);
    }
}

fn top_rows(mut keys: Vec<(Input, Direction)>, limit: usize) -> TopRows {
    keys.push((Input::Field(ID), Direction::ASCENDING));
    let key = |(input, direction)| SortKey { input, direction };
    TopRows::new(keys.into_iter().map(key).collect(), limit)
}

fn direction() -> impl Strategy<Value = Direction> {
    any::<(bool, bool)>().prop_map(|(descending, nulls_first)| Direction {
        descending,
        nulls_first,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn json_paths_are_sorted_and_grouped_as_in_the_documents(
        documents in vec(option::weighted(0.95, document()), 240),
        orders in vec((vec(direction(), 1..3), 1..80_usize), 8),
        step in 1..4_usize,
    ) {
        let table = Table::of_documents(documents);
        let paths = ["a", "b"].map(|key| Input::JsonPath(table.access(key)));
        for (directions, limit) in orders {
            table.check_order(paths.iter().cloned().zip(directions).collect(), limit, step);
        }
        for keys in 0..=2 {
            table.check_groups(&paths[..keys], &paths[1], step);
        }
    }

    #[test]
    fn declared_fields_are_sorted_and_grouped_as_in_their_columns(
        direction in direction(),
        limit in 1..40_usize,
    ) {
        let schema = fixture::every_type(DataType::Int64);
        let batch = fixture::rows(&schema, &(0..100).collect::<Vec<_>>(), 1);
        let table = Table { schema, batch };
        for field in &table.schema.fields {
            let data_type = &field.data_type;
            if data_type.is_numeric() || matches!(data_type, DataType::Bool | DataType::VarChar) {
                let input = Input::Field(field.id);
                table.check_order(vec![(input.clone(), direction)], limit, 2);
                table.check_groups(std::slice::from_ref(&input), &input, 2);
            }
        }
    }
}

#[test]
fn an_ordered_query_reads_only_its_first_rows_even_if_many_are_tied() {
    let table = Table::of_digits();
    let digit = Input::JsonPath(table.access("a"));
    let first = top_rows(vec![(digit, Direction::ASCENDING)], 3);
    let [taken, rest] = table.parts(&first, &BitSet::full(2_000));
    assert_eq!(taken.rows().collect::<Vec<_>>(), [0, 10, 20].map(RowIdx));
    assert_eq!(rest.count(), 0);
}

#[test]
fn a_json_value_survives_as_the_key_of_a_group() {
    for text in SCALARS.iter().chain(&["null", "[1]", r#"{"a":2}"#]) {
        let cell = Cell::of_json(serde_json::from_str(text).ok());
        let group: GroupValue = cell.clone().into_group();
        assert_eq!(Cell::of_group(&group), cell);
    }
}
