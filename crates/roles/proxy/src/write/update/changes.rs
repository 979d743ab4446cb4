//! Reads what an update does to each field.

use std::collections::{BTreeMap, HashSet};

use arrow_array::new_null_array;
use holdfast_meta::CollectionMeta;
use holdfast_proto::{
    json::rows::{JsonRows, RowForm},
    milvus::{
        milvus::{FieldChange, UpdateAssignment, field_change::Operation},
        schema::{ScalarField, scalar_field, update_literal, value_field},
    },
};
use holdfast_types::{Failure, FieldSchema, Namespace, columns, schema::DYNAMIC_FIELD};
use prost::Message;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use crate::{
    ddl::collection::wire_schema,
    write::{
        arrays::ArrayOp, dynamic_keys::KeyOp, increments, merge::FieldOps, rows::RequestColumns,
    },
};

/// The size of what [`read`] reads.
pub(super) fn bytes(assignments: &[UpdateAssignment], changes: &[FieldChange]) -> u64 {
    let sizes = assignments.iter().map(Message::encoded_len);
    sizes
        .chain(changes.iter().map(Message::encoded_len))
        .sum::<usize>() as u64
}

/// The values that all rows are given, as one row without a key, and the changes that depend on the
/// stored values.
///
/// # Errors
/// `InvalidArgument`: a change does not fit its field.
pub(super) fn read(
    meta: &CollectionMeta,
    namespace: Option<Namespace>,
    assignments: Vec<UpdateAssignment>,
    mut changes: Vec<FieldChange>,
) -> Result<(RequestColumns, FieldOps), Failure> {
    for assignment in assignments {
        changes.push(as_change(meta, assignment)?);
    }
    if changes.is_empty() {
        return Err(Failure::invalid("an update must change at least one field"));
    }
    let mut read = Read::default();
    let mut named = HashSet::new();
    for change in &changes {
        let name = &change.field_name;
        if !named.insert(name) {
            return Err(invalid(
                name,
                "it is changed twice: send one update after the other",
            ));
        }
        read.add(meta, change)?;
    }

    let schema = &meta.schema;
    let mut given = if read.values.is_empty() {
        RequestColumns::one_row(schema, namespace)?
    } else {
        let wire = wire_schema(meta);
        let mut row = JsonRows::new(&wire, RowForm::Partial);
        let text =
            serde_json::to_string(&read.values).map_err(|e| Failure::internal(e.to_string()))?;
        let data = row.add(0, &text).and_then(|()| row.finish(1));
        let data =
            data.map_err(|it| Failure::invalid(format!("field {}", it.trim_start_matches('.'))))?;
        RequestColumns::read(data, schema, namespace, 1, &meta.zone(), false)?
    };
    // In a row, null would stand for the field's default value.
    for field in read.nulls {
        given.add(field.id, new_null_array(&columns::arrow_type(field), 1))?;
    }
    Ok((given, read.ops))
}

/// The changes that were read so far.
#[derive(Default)]
struct Read<'r> {
    values: BTreeMap<&'r str, &'r RawValue>,
    nulls: Vec<&'r FieldSchema>,
    ops: FieldOps,
}

impl<'r> Read<'r> {
    fn add(&mut self, meta: &'r CollectionMeta, change: &'r FieldChange) -> Result<(), Failure> {
        let name = &*change.field_name;
        let operation = Operation::try_from(change.operation)
            .map_err(|_| invalid(name, &format!("{} is no operation", change.operation)))?;
        let schema = &meta.schema;
        let field = schema.visible_fields().find(|it| it.top_name() == name);
        let Some(field) = field.filter(|it| !it.is_dynamic) else {
            if schema.dynamic().is_none() || name.is_empty() || name == DYNAMIC_FIELD {
                return Err(invalid(name, "the collection has no field of this name"));
            }
            return self.add_dynamic_key(operation, change);
        };
        if field.id == schema.client_primary().id {
            return Err(invalid(
                name,
                "the primary key can't be changed: insert a new row, and delete the old one",
            ));
        }
        if let Some(function) = schema.function_of(field.id) {
            return Err(invalid(
                name,
                &format!("function {} computes it: change its text", function.name),
            ));
        }
        let is_array = field.data_type.is_array() && field.parent.is_none();
        let can_be_null = field.nullable && field.parent.is_none();
        match operation {
            Operation::Unset if can_be_null => self.nulls.push(field),
            Operation::Unset => return Err(invalid(name, "it can't be null: set it to a value")),
            Operation::Set if can_be_null && change.json_value.trim() == "null" => {
                self.nulls.push(field);
            }
            Operation::Set if field.default.is_some() && change.json_value.trim() == "null" => {
                return Err(invalid(name, "it can't be null: set it to a value"));
            }
            Operation::Set => drop(self.values.insert(name, operand(change, "JSON")?)),
            Operation::Increment => {
                let by = operand(change, "a number")?;
                increments::check(field, &by)?;
                self.ops.increments.insert(field.id, by);
            }
            Operation::Append | Operation::Remove if !is_array => {
                return Err(invalid(
                    name,
                    "it is no array of scalars: set its whole value",
                ));
            }
            Operation::Append | Operation::Remove => {
                operand::<Vec<&RawValue>>(change, "a list")?;
                self.values.insert(name, operand(change, "a list")?);
                let is_append = operation == Operation::Append;
                let op = if is_append {
                    ArrayOp::Append
                } else {
                    ArrayOp::Remove
                };
                self.ops.arrays.insert(field.id, op);
            }
        }
        Ok(())
    }

    fn add_dynamic_key(
        &mut self,
        operation: Operation,
        change: &'r FieldChange,
    ) -> Result<(), Failure> {
        let op = match operation {
            Operation::Set => {
                self.values
                    .insert(&change.field_name, operand(change, "JSON")?);
                return Ok(());
            }
            Operation::Increment => KeyOp::Increment(operand(change, "a number")?),
            Operation::Append => {
                let elements: Vec<&RawValue> = operand(change, "a list")?;
                KeyOp::Append(elements.iter().map(|it| it.get().to_owned()).collect())
            }
            Operation::Remove => KeyOp::Remove(operand(change, "a list")?),
            Operation::Unset => KeyOp::Unset,
        };
        self.ops.dynamic_keys.push((change.field_name.clone(), op));
        Ok(())
    }
}

fn operand<'c, T: Deserialize<'c>>(change: &'c FieldChange, expected: &str) -> Result<T, Failure> {
    let value = serde_json::from_str(&change.json_value);
    value.map_err(|e| {
        invalid(
            &change.field_name,
            &format!("its operand must be {expected}: {e}"),
        )
    })
}

fn invalid(field: &str, problem: &str) -> Failure {
    Failure::invalid(format!("field {field}: {problem}"))
}

/// An assignment of Milvus's protocol as a change.
fn as_change(meta: &CollectionMeta, assignment: UpdateAssignment) -> Result<FieldChange, Failure> {
    use update_literal::Value::{ArrayValue, ScalarValue, SetNull};

    let json_value = match assignment.literal.and_then(|it| it.value) {
        Some(SetNull(true)) => Some("null".to_owned()),
        Some(ScalarValue(scalar)) => scalar.data.and_then(|data| scalar_as_json(meta, data)),
        Some(ArrayValue(array)) => array_as_json(array).map(|it| it.to_string()),
        Some(SetNull(false)) | None => None,
    };
    let problem = "its literal must be a finite number, a boolean, text, a time, the bytes of JSON, an array, or set_null = true";
    Ok(FieldChange {
        json_value: json_value.ok_or_else(|| invalid(&assignment.field_name, problem))?,
        field_name: assignment.field_name,
        operation: Operation::Set.into(),
    })
}

fn scalar_as_json(meta: &CollectionMeta, data: value_field::Data) -> Option<String> {
    use value_field::Data;

    let value = match data {
        Data::BoolData(it) => json!(it),
        Data::IntData(it) => json!(it),
        Data::LongData(it) => json!(it),
        Data::FloatData(it) => finite(it.into())?,
        Data::DoubleData(it) => finite(it)?,
        Data::StringData(it) => json!(it),
        Data::TimestamptzData(micros) => json!(meta.zone().format(micros)),
        Data::BytesData(text) => return String::from_utf8(text.to_vec()).ok(),
        Data::DateData(_) | Data::TimeData(_) => return None,
    };
    Some(value.to_string())
}

fn array_as_json(array: ScalarField) -> Option<Value> {
    use scalar_field::Data;

    match array.data {
        None => Some(json!([])),
        Some(Data::BoolData(it)) => Some(json!(it.data)),
        Some(Data::IntData(it)) => Some(json!(it.data)),
        Some(Data::LongData(it)) => Some(json!(it.data)),
        Some(Data::FloatData(it)) => it.data.iter().map(|it| finite((*it).into())).collect(),
        Some(Data::DoubleData(it)) => it.data.iter().copied().map(finite).collect(),
        Some(Data::StringData(it)) => Some(json!(it.data)),
        Some(_) => None,
    }
}

fn finite(number: f64) -> Option<Value> {
    serde_json::Number::from_f64(number).map(Value::Number)
}
