//! Random values of what grouping, sorting and aggregating send.

use std::sync::Arc;

use holdfast_node_api::read::{NodeAggregate, NodeSort, PartialGroups, SortedRows};
use holdfast_segment::{
    Accumulator, Aggregate, AggregateFunction, AggregateSpec, Cell, Direction, GroupBy, GroupCast,
    GroupValue, Input, PartialGroup, SortKey, SortedRow,
};
use holdfast_types::DataType;
use proptest::{
    collection::{btree_set, vec},
    option,
    prelude::*,
    sample::select,
};

use super::samples::{access, query, row_ref};
use crate::codec::WireMessage;

fn single_group() -> impl Strategy<Value = GroupValue> {
    prop_oneof![
        Just(GroupValue::Null),
        any::<bool>().prop_map(GroupValue::Bool),
        any::<i64>().prop_map(GroupValue::Int),
        any::<String>().prop_map(|s| GroupValue::Str(s.into())),
        any::<String>().prop_map(|s| GroupValue::Json(s.into())),
    ]
}

pub(super) fn group() -> impl Strategy<Value = GroupValue> {
    let tuple = vec(single_group(), 2..4).prop_map(|values| GroupValue::Tuple(values.into()));
    prop_oneof![5 => single_group(), 1 => tuple]
}

pub(super) fn group_by() -> impl Strategy<Value = GroupBy> {
    let cast = (option::of(Just(DataType::Int16)), any::<bool>());
    let cast = option::of(cast.prop_map(|(to, is_strict)| GroupCast { to, is_strict }));
    let only = option::of(btree_set(group(), 1..3).prop_map(Arc::new));
    let fields = (access(), vec(access(), 0..2));
    (fields, cast, only, 1..9_usize, any::<bool>()).prop_map(
        |((access, others), cast, only, group_size, strict)| GroupBy {
            access,
            others,
            cast,
            only,
            group_size,
            strict,
        },
    )
}

fn cell() -> impl Strategy<Value = Cell> {
    prop_oneof![
        Just(Cell::Null),
        any::<i64>().prop_map(Cell::Int),
        (-1e9..1e9_f64).prop_map(Cell::Float),
        any::<String>().prop_map(|s| Cell::Text(s.into())),
        any::<String>().prop_map(|s| Cell::Json(s.into())),
    ]
}

fn input() -> impl Strategy<Value = Input> {
    access().prop_map(|access| {
        if access.data_type == DataType::Json {
            Input::JsonPath(access)
        } else {
            Input::Field(access.field)
        }
    })
}

pub(super) fn sort() -> impl Strategy<Value = NodeSort> {
    let key =
        (input(), any::<(bool, bool)>()).prop_map(|(input, (descending, nulls_first))| SortKey {
            input,
            direction: Direction {
                descending,
                nulls_first,
            },
        });
    (query(), vec(key, 1..4)).prop_map(|(query, keys)| NodeSort {
        query,
        keys: keys.into(),
    })
}

pub(super) fn sorted_rows() -> impl Strategy<Value = SortedRows> {
    (any::<bool>(), 1..4_usize).prop_flat_map(|(in_memory, keys)| {
        let row = (vec(cell(), keys), row_ref(in_memory)).prop_map(|(values, row)| SortedRow {
            values: values.into(),
            row,
        });
        vec(row, 0..5)
    })
}

pub(super) fn aggregate() -> impl Strategy<Value = NodeAggregate> {
    use AggregateFunction::{Avg, Count, Max, Min, Sum};
    let aggregate = (select(vec![Count, Sum, Min, Max, Avg]), option::of(input()));
    let aggregate = aggregate.prop_map(|(function, input)| Aggregate { function, input });
    (query(), vec(input(), 0..3), vec(aggregate, 0..4)).prop_map(|(query, group_by, aggregates)| {
        let spec = Arc::new(AggregateSpec {
            group_by,
            aggregates,
        });
        NodeAggregate { query, spec }
    })
}

pub(super) fn partial_groups() -> impl Strategy<Value = PartialGroups> {
    let accumulator = (
        any::<(u64, i128, bool)>(),
        1.0..1e9_f64,
        1e-9..1.0_f64,
        cell(),
    )
        .prop_map(
            |((count, int_sum, has_non_number), float_sum, compensation, extreme)| Accumulator {
                count,
                int_sum,
                float_sum,
                compensation,
                extreme,
                has_non_number,
            },
        );
    let group = (vec(single_group(), 0..3), vec(accumulator, 0..3));
    let group = group.prop_map(|(key, accumulators)| PartialGroup {
        key: key.into(),
        accumulators: accumulators.into(),
    });
    vec(group, 0..4)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    /// An older node skips the message fields that it does not know, and requires `access`.
    #[test]
    fn a_node_that_groups_by_one_field_refuses_other_groups(group_by in group_by()) {
        let is_known = group_by.others.is_empty() && group_by.cast.is_none();
        prop_assert_eq!(group_by.into_wire().unwrap().access.is_some(), is_known);
    }
}
