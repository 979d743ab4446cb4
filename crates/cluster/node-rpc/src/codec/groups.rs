//! Wire conversions for a search's grouping options and group values.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_expr::FieldAccess;
use holdfast_proto::internal::node as pb;
use holdfast_segment::{GroupBy, GroupCast, GroupValue};
use holdfast_types::{DataType, Failure};

use super::{Malformed, WireMessage, list, list_to_wire, present, required, size, unknown};

impl WireMessage for GroupBy {
    type Wire = pb::GroupBy;

    fn into_wire(self) -> Result<pb::GroupBy, Failure> {
        let Self {
            access,
            others,
            cast,
            only,
            group_size,
            strict,
        } = self;
        // An older node that knows neither `fields` nor `cast` must not group by the first field
        // alone. Omitting `access` makes it refuse the search.
        let (access, fields) = if others.is_empty() && cast.is_none() {
            (Some(access.into_wire()?), Vec::new())
        } else {
            (None, list_to_wire([access].into_iter().chain(others))?)
        };
        Ok(pb::GroupBy {
            access,
            fields,
            cast: cast.map(|GroupCast { to, is_strict }| pb::GroupCast {
                data_type: to.as_ref().map(DataType::wire_number),
                is_strict,
            }),
            only: list_to_wire(only.iter().flat_map(|only| only.iter()).cloned())?,
            group_size: group_size as u64,
            strict,
        })
    }

    fn from_wire(wire: pb::GroupBy) -> Result<Self, Malformed> {
        let pb::GroupBy {
            access,
            fields,
            cast,
            only,
            group_size,
            strict,
        } = wire;
        if group_size == 0 {
            return Err(Malformed::new("group_size", "0"));
        }
        let mut others: Vec<FieldAccess> = list("fields", fields)?;
        let access = if others.is_empty() {
            required("access", access)?
        } else {
            others.remove(0)
        };
        let data_type =
            |number| DataType::from_wire(number, 0).ok_or_else(|| unknown("cast", number));
        let cast = match cast {
            None => None,
            Some(cast) => Some(GroupCast {
                to: cast.data_type.map(data_type).transpose()?,
                is_strict: cast.is_strict,
            }),
        };
        let only: BTreeSet<GroupValue> = list("only", only)?;
        Ok(Self {
            access,
            others,
            cast,
            only: (!only.is_empty()).then(|| Arc::new(only)),
            group_size: size("group_size", group_size)?,
            strict,
        })
    }
}

impl WireMessage for GroupValue {
    type Wire = pb::Group;

    fn into_wire(self) -> Result<pb::Group, Failure> {
        Ok(group_to_wire(Some(self)))
    }

    fn from_wire(wire: pb::Group) -> Result<Self, Malformed> {
        present("value", group_from_wire(wire))
    }
}

pub(super) fn group_to_wire(group: Option<GroupValue>) -> pb::Group {
    use pb::group::Value;
    let value = group.map(|group| match group {
        GroupValue::Null => Value::Null(pb::Done {}),
        GroupValue::Bool(truth) => Value::Bool(truth),
        GroupValue::Int(int) => Value::Int(int),
        GroupValue::Str(string) => Value::String(string.into_string()),
        GroupValue::Json(json) => Value::Json(json.into_string()),
        GroupValue::Tuple(values) => {
            let values = values.into_vec().into_iter();
            let values = values.map(|value| group_to_wire(Some(value))).collect();
            Value::Tuple(pb::GroupTuple { values })
        }
    });
    pb::Group { value }
}

pub(super) fn group_from_wire(pb::Group { value }: pb::Group) -> Option<GroupValue> {
    use pb::group::Value;
    Some(match value? {
        Value::Null(pb::Done {}) => GroupValue::Null,
        Value::Bool(truth) => GroupValue::Bool(truth),
        Value::Int(int) => GroupValue::Int(int),
        Value::String(string) => GroupValue::Str(string.into_boxed_str()),
        Value::Json(json) => GroupValue::Json(json.into_boxed_str()),
        Value::Tuple(pb::GroupTuple { values }) => {
            let values = values.into_iter().map(group_from_wire);
            GroupValue::Tuple(values.collect::<Option<_>>()?)
        }
    })
}
