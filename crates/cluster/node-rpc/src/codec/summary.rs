//! Sorting and aggregating on a node: the requests, and the rows and groups that they return.

use std::sync::Arc;

use holdfast_expr::FieldAccess;
use holdfast_node_api::read::{NodeAggregate, NodeSort};
use holdfast_proto::internal::node as pb;
use holdfast_segment::{
    Accumulator, Aggregate, AggregateFunction, AggregateSpec, Cell, Direction, GroupValue, Input,
    PartialGroup, RowRef, SortKey, SortedRow,
};
use holdfast_types::{CollectionId, DataType, Failure, FieldId, limits::MAX_MESSAGE_BYTES};

use super::{Malformed, WireMessage, list, list_to_wire, optional, required, unknown};

/// Stands in a request in place of a field id, for the next of its `json_paths`. No field has this id, so
/// a node that does not know paths fails instead of reading another value.
const NEXT_JSON_PATH: i64 = i64::MIN;

/// Returns the field id that stands for an input, and adds its path to `json_paths` if it has one.
fn input_to_wire(input: &Input, json_paths: &mut Vec<FieldAccess>) -> i64 {
    match input {
        Input::Field(field) => field.0,
        Input::JsonPath(access) => {
            json_paths.push(access.clone());
            NEXT_JSON_PATH
        }
    }
}

fn input_from_wire(
    field: i64,
    json_paths: &mut impl Iterator<Item = pb::Access>,
) -> Result<Input, Malformed> {
    if field != NEXT_JSON_PATH {
        return Ok(Input::Field(FieldId(field)));
    }
    let access: FieldAccess = required("json_paths", json_paths.next())?;
    if access.data_type != DataType::Json {
        return Err(Malformed::new("json_paths", "not in a JSON field"));
    }
    Ok(Input::JsonPath(access))
}

impl WireMessage for NodeSort {
    type Wire = pb::SortRequest;

    fn into_wire(self) -> Result<pb::SortRequest, Failure> {
        let Self { query, keys } = self;
        let mut json_paths = Vec::new();
        let key = |SortKey { input, direction }: &SortKey| pb::SortKey {
            field: input_to_wire(input, &mut json_paths),
            descending: direction.descending,
            nulls_first: direction.nulls_first,
        };
        Ok(pb::SortRequest {
            query: Some(query.into_wire()?),
            keys: keys.iter().map(key).collect(),
            json_paths: list_to_wire(json_paths)?,
        })
    }

    fn from_wire(wire: pb::SortRequest) -> Result<Self, Malformed> {
        let pb::SortRequest {
            query,
            keys,
            json_paths,
        } = wire;
        let mut json_paths = json_paths.into_iter();
        let key = |wire| {
            let pb::SortKey {
                field,
                descending,
                nulls_first,
            } = wire;
            Ok(SortKey {
                input: input_from_wire(field, &mut json_paths)?,
                direction: Direction {
                    descending,
                    nulls_first,
                },
            })
        };
        Ok(Self {
            query: required("query", query)?,
            keys: keys
                .into_iter()
                .map(key)
                .collect::<Result<_, Malformed>>()?,
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        self.query.only_collection()
    }
}

impl WireMessage for Vec<SortedRow> {
    type Wire = pb::SortedRows;

    fn into_wire(self) -> Result<pb::SortedRows, Failure> {
        let rows: Vec<RowRef> = self.iter().map(|sorted| sorted.row).collect();
        let values = self.into_iter().flat_map(|row| row.values.into_vec());
        let wire = pb::SortedRows {
            rows: Some(rows.into_wire()?),
            values: list_to_wire(values)?,
        };
        within_limit(wire, "order_by_fields", "lower limit and offset")
    }

    fn from_wire(pb::SortedRows { rows, values }: pb::SortedRows) -> Result<Self, Malformed> {
        let rows: Vec<RowRef> = required("rows", rows)?;
        let width = values.len().checked_div(rows.len()).unwrap_or(0);
        if width * rows.len() != values.len() {
            return Err(Malformed::new("values", "not equally many for each row"));
        }
        let mut values = list::<Cell, Vec<Cell>>("values", values)?.into_iter();
        let sorted = |row| SortedRow {
            values: values.by_ref().take(width).collect(),
            row,
        };
        Ok(rows.into_iter().map(sorted).collect())
    }
}

impl WireMessage for Cell {
    type Wire = pb::Cell;

    fn into_wire(self) -> Result<pb::Cell, Failure> {
        use pb::cell::Value;
        let value = match self {
            Self::Null => None,
            Self::Int(int) => Some(Value::Int(int)),
            Self::Float(float) => Some(Value::Float(float)),
            Self::Text(text) => Some(Value::Text(text.into_string())),
            Self::Json(text) => Some(Value::Json(text.into_string())),
        };
        Ok(pb::Cell { value })
    }

    fn from_wire(pb::Cell { value }: pb::Cell) -> Result<Self, Malformed> {
        use pb::cell::Value;
        Ok(match value {
            None => Self::Null,
            Some(Value::Int(int)) => Self::Int(int),
            Some(Value::Float(float)) => Self::Float(float),
            Some(Value::Text(text)) => Self::Text(text.into_boxed_str()),
            Some(Value::Json(text)) => Self::Json(text.into_boxed_str()),
        })
    }
}

impl WireMessage for NodeAggregate {
    type Wire = pb::AggregateRequest;

    fn into_wire(self) -> Result<pb::AggregateRequest, Failure> {
        let Self { query, spec } = self;
        let AggregateSpec {
            group_by,
            aggregates,
        } = &*spec;
        let mut json_paths = Vec::new();
        Ok(pb::AggregateRequest {
            query: Some(query.into_wire()?),
            group_by: group_by
                .iter()
                .map(|it| input_to_wire(it, &mut json_paths))
                .collect(),
            aggregates: aggregates
                .iter()
                .map(|it| aggregate_to_wire(it, &mut json_paths))
                .collect(),
            json_paths: list_to_wire(json_paths)?,
        })
    }

    fn from_wire(wire: pb::AggregateRequest) -> Result<Self, Malformed> {
        let pb::AggregateRequest {
            query,
            group_by,
            aggregates,
            json_paths,
        } = wire;
        let mut json_paths = json_paths.into_iter();
        Ok(Self {
            query: required("query", query)?,
            spec: Arc::new(AggregateSpec {
                group_by: group_by
                    .into_iter()
                    .map(|it| input_from_wire(it, &mut json_paths))
                    .collect::<Result<_, _>>()?,
                aggregates: aggregates
                    .into_iter()
                    .map(|it| aggregate_from_wire(it, &mut json_paths))
                    .collect::<Result<_, _>>()?,
            }),
        })
    }

    fn only_collection(&self) -> Option<CollectionId> {
        self.query.only_collection()
    }
}

fn aggregate_to_wire(aggregate: &Aggregate, json_paths: &mut Vec<FieldAccess>) -> pb::Aggregate {
    let Aggregate { function, input } = aggregate;
    let function = match function {
        AggregateFunction::Count => pb::AggregateFunction::Count,
        AggregateFunction::Sum => pb::AggregateFunction::Sum,
        AggregateFunction::Min => pb::AggregateFunction::Min,
        AggregateFunction::Max => pb::AggregateFunction::Max,
        AggregateFunction::Avg => pb::AggregateFunction::Avg,
    };
    pb::Aggregate {
        function: function.into(),
        field: input.as_ref().map(|it| input_to_wire(it, json_paths)),
    }
}

fn aggregate_from_wire(
    pb::Aggregate { function, field }: pb::Aggregate,
    json_paths: &mut impl Iterator<Item = pb::Access>,
) -> Result<Aggregate, Malformed> {
    let function = match pb::AggregateFunction::try_from(function) {
        Ok(pb::AggregateFunction::Count) => AggregateFunction::Count,
        Ok(pb::AggregateFunction::Sum) => AggregateFunction::Sum,
        Ok(pb::AggregateFunction::Min) => AggregateFunction::Min,
        Ok(pb::AggregateFunction::Max) => AggregateFunction::Max,
        Ok(pb::AggregateFunction::Avg) => AggregateFunction::Avg,
        Ok(pb::AggregateFunction::Unset) | Err(_) => {
            return Err(unknown("aggregates.function", function));
        }
    };
    let input = field
        .map(|it| input_from_wire(it, json_paths))
        .transpose()?;
    Ok(Aggregate { function, input })
}

impl WireMessage for Vec<PartialGroup> {
    type Wire = pb::PartialGroups;

    fn into_wire(self) -> Result<pb::PartialGroups, Failure> {
        let groups = list_to_wire(self)?;
        let remedy = "add a filter, or ask for fewer aggregates";
        within_limit(pb::PartialGroups { groups }, "group_by_fields", remedy)
    }

    fn from_wire(pb::PartialGroups { groups }: pb::PartialGroups) -> Result<Self, Malformed> {
        list("groups", groups)
    }
}

impl WireMessage for PartialGroup {
    type Wire = pb::PartialGroup;

    fn into_wire(self) -> Result<pb::PartialGroup, Failure> {
        let Self { key, accumulators } = self;
        Ok(pb::PartialGroup {
            key: list_to_wire(key.into_vec())?,
            accumulators: list_to_wire(accumulators.into_vec())?,
        })
    }

    fn from_wire(wire: pb::PartialGroup) -> Result<Self, Malformed> {
        let pb::PartialGroup { key, accumulators } = wire;
        Ok(Self {
            key: list::<GroupValue, _>("key", key)?,
            accumulators: list::<Accumulator, _>("accumulators", accumulators)?,
        })
    }
}

impl WireMessage for Accumulator {
    type Wire = pb::Accumulator;

    fn into_wire(self) -> Result<pb::Accumulator, Failure> {
        let Self {
            count,
            int_sum,
            float_sum,
            compensation,
            extreme,
            has_non_number,
        } = self;
        Ok(pb::Accumulator {
            count,
            int_sum_high: (int_sum >> 64) as i64,
            int_sum_low: int_sum as u64,
            float_sum,
            compensation,
            extreme: Some(extreme.into_wire()?),
            has_non_number,
        })
    }

    fn from_wire(wire: pb::Accumulator) -> Result<Self, Malformed> {
        let pb::Accumulator {
            count,
            int_sum_high,
            int_sum_low,
            float_sum,
            compensation,
            extreme,
            has_non_number,
        } = wire;
        Ok(Self {
            count,
            int_sum: (i128::from(int_sum_high) << 64) | i128::from(int_sum_low),
            float_sum,
            compensation,
            extreme: optional::<Cell>("extreme", extreme)?.unwrap_or_default(),
            has_non_number,
        })
    }
}

/// Refuses an answer that is too large to send. Otherwise the caller would conclude that the node
/// has failed.
fn within_limit<M: prost::Message>(wire: M, key: &str, remedy: &str) -> Result<M, Failure> {
    if wire.encoded_len() > MAX_MESSAGE_BYTES {
        Err(Failure::invalid(format!(
            "{key}: the values of one node take more than {MAX_MESSAGE_BYTES} bytes: {remedy}"
        )))
    } else {
        Ok(wire)
    }
}
