//! Converts rows given as JSON objects to columns.

use std::collections::HashMap;

use bytes::Bytes;
use holdfast_types::schema::{DYNAMIC_FIELD, split_struct_field_name};

use super::{Problem, column::Column, read, scalar, structs::StructColumn};
use crate::milvus::schema::{
    CollectionSchema, DataType, FieldData, JsonArray, ScalarField, field_data::Field,
    scalar_field::Data,
};

/// The memory overhead of one row's object of dynamic keys, in addition to its text.
const ENTRY_BYTES: usize = 32;

/// Which fields rows have to name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowForm {
    /// A row may leave out fields that can be null or have a default.
    Whole,
    /// All rows name the same fields, because those that are left out keep their values.
    Partial,
    /// Like `Whole`, for imported files. Dynamic keys may also be in an object under `$meta`.
    /// Primary keys that a spreadsheet has rounded, and keys that nearly match the name of a
    /// missing field, are rejected.
    File,
}

/// Rows that become columns. Fields that no row has are left out.
pub struct JsonRows<'s> {
    schema: &'s CollectionSchema,
    form: RowForm,
    /// The name of the primary key, if the rows are those of a file.
    checked_key: Option<&'s str>,
    /// The columns of the fields that occur in at least one row, by field name.
    columns: HashMap<&'s str, Column<'s>>,
    structs: HashMap<&'s str, StructColumn<'s>>,
    /// The dynamic keys of each row, for the rows that have any.
    dynamic: Vec<Bytes>,
    /// About how much memory the values take.
    bytes: usize,
}

impl<'s> JsonRows<'s> {
    /// Creates an empty set of rows.
    #[must_use]
    pub fn new(schema: &'s CollectionSchema, form: RowForm) -> Self {
        let mut fields = schema.fields.iter();
        let key = fields.find(|field| field.is_primary_key && form == RowForm::File);
        Self {
            schema,
            form,
            checked_key: key.map(|field| &*field.name),
            columns: HashMap::new(),
            structs: HashMap::new(),
            dynamic: Vec::new(),
            bytes: 0,
        }
    }

    /// About how much memory the values take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a row. Rows are numbered from 0.
    ///
    /// # Errors
    /// A message to append to the row's path. It begins with `.key` if it is about one key.
    pub fn add(&mut self, row: usize, value: &str) -> Result<(), String> {
        let mut dynamic = String::new();
        // Fields, each with a key that resembles its name.
        let mut resembled = HashMap::new();
        read::each_member::<Problem>(value, |key, value| {
            let within = |problem: String| format!(".{key}: {problem}");
            if self.checked_key == Some(&*key) {
                scalar::check_key(value).map_err(within)?;
            }
            if let Some(added) = self.push(&key, row, value) {
                self.bytes += added.map_err(within)?;
            } else if key != DYNAMIC_FIELD {
                if self.form == RowForm::File
                    && let Some(field) = resembling(self.schema, &key)
                {
                    resembled.insert(field, key.to_string());
                }
                self.check_dynamic().map_err(within)?;
                add_member(&mut dynamic, &key, value);
            } else if self.form == RowForm::File {
                if ["null", "\"\""].contains(&value) {
                    return Ok(());
                }
                self.check_dynamic().map_err(within)?;
                let object = read::plain(value)?;
                read::each_member::<Problem>(&object, |key, value| {
                    add_member(&mut dynamic, &key, value);
                    Ok(())
                })
                .map_err(|Problem(text)| within(text))?;
            } else {
                return Err(Problem(within(
                    "write the dynamic keys beside the other fields".to_owned(),
                )));
            }
            Ok(())
        })
        .map_err(|Problem(text)| text)?;
        check_resembled(value, resembled)?;
        if !dynamic.is_empty() {
            dynamic.push('}');
            self.bytes += ENTRY_BYTES * (row + 1 - self.dynamic.len()) + dynamic.len();
            self.dynamic.resize(row, NO_KEYS);
            self.dynamic.push(dynamic.into());
        }
        Ok(())
    }

    /// Adds a value to the column of the field with this name, if the collection has one. Returns the
    /// memory that it takes.
    fn push(&mut self, name: &str, row: usize, value: &str) -> Option<Result<usize, String>> {
        if !self.columns.contains_key(name) {
            let mut fields = self.schema.fields.iter();
            let Some(field) = fields.find(|field| field.name == name && !field.is_dynamic) else {
                return self.push_struct(name, row, value);
            };
            match Column::new(field, self.form == RowForm::Partial) {
                Ok(column) => self.columns.insert(&field.name, column),
                Err(problem) => return Some(Err(problem)),
            };
        }
        Some(self.columns.get_mut(name)?.push(row, value))
    }

    /// Like [`Self::push`], for a struct.
    fn push_struct(
        &mut self,
        name: &str,
        row: usize,
        value: &str,
    ) -> Option<Result<usize, String>> {
        let top = split_struct_field_name(name).map_or(name, |(parent, _)| parent);
        let mut structs = self.schema.struct_array_fields.iter();
        let parent = structs.find(|parent| parent.name == top)?;
        if top != name {
            return Some(Err(format!(
                "struct field '{top}' must be provided as a struct array; flat sub-field '{name}' is not supported"
            )));
        }
        let is_partial = self.form == RowForm::Partial;
        let column = self.structs.entry(&parent.name);
        let column = column.or_insert_with(|| StructColumn::new(parent, is_partial));
        Some(column.push(row, value))
    }

    fn check_dynamic(&self) -> Result<(), String> {
        if self.schema.enable_dynamic_field {
            Ok(())
        } else {
            Err("the collection has neither this field nor dynamic keys".to_owned())
        }
    }

    /// Finishes all columns with `rows` rows each.
    ///
    /// # Errors
    /// A message that begins with the name of the invalid field.
    pub fn finish(mut self, rows: usize) -> Result<Vec<FieldData>, String> {
        let mut columns = Vec::with_capacity(self.columns.len() + 1);
        for field in &self.schema.fields {
            if let Some(column) = self.columns.remove(&*field.name) {
                let column = column.finish(rows);
                columns.push(column.map_err(|problem| format!("{}: {problem}", field.name))?);
            }
        }
        for parent in &self.schema.struct_array_fields {
            if let Some(column) = self.structs.remove(&*parent.name) {
                let column = column.finish(rows);
                columns.push(column.map_err(|problem| format!("{}: {problem}", parent.name))?);
            }
        }
        if !self.dynamic.is_empty() {
            self.dynamic.resize(rows, NO_KEYS);
            columns.push(FieldData {
                r#type: DataType::Json.into(),
                is_dynamic: true,
                field: Some(Field::Scalars(ScalarField {
                    data: Some(Data::JsonData(JsonArray { data: self.dynamic })),
                    valid_data: Vec::new(),
                })),
                ..FieldData::default()
            });
        }
        Ok(columns)
    }
}

/// The name of a field or struct that rows fill, if it differs from `name` at most in letter case and
/// in spaces around it.
#[must_use]
pub fn resembling<'s>(schema: &'s CollectionSchema, name: &str) -> Option<&'s str> {
    let filled = schema.fields.iter();
    let filled = filled.filter(|field| !field.auto_id && !field.is_function_output);
    let structs = schema.struct_array_fields.iter().map(|s| &*s.name);
    let mut names = filled.map(|field| &*field.name).chain(structs);
    names.find(|known| known.eq_ignore_ascii_case(name.trim()))
}

/// Refuses a row that leaves out a field and has a dynamic key with nearly the same name.
fn check_resembled(row: &str, mut resembled: HashMap<&str, String>) -> Result<(), String> {
    if resembled.is_empty() {
        return Ok(());
    }
    read::each_member::<Problem>(row, |key, _| {
        resembled.remove(&*key);
        Ok(())
    })
    .map_err(|Problem(text)| text)?;
    match resembled.into_iter().min() {
        None => Ok(()),
        Some((field, key)) => Err(format!(
            ".{field}: the row has {key:?} instead. Write the name as the collection has it, or put a dynamic key under {DYNAMIC_FIELD}"
        )),
    }
}

/// Adds a member to the text of an object that is not closed yet.
fn add_member(object: &mut String, key: &str, value: &str) {
    object.push(if object.is_empty() { '{' } else { ',' });
    object.push_str(&serde_json::Value::from(key).to_string());
    object.push(':');
    object.push_str(value);
}

/// The dynamic keys of a row that has none.
const NO_KEYS: Bytes = Bytes::from_static(b"{}");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_files_may_have_their_dynamic_keys_in_an_object() {
        let schema = CollectionSchema {
            enable_dynamic_field: true,
            ..CollectionSchema::default()
        };
        let read = |form, row| {
            let mut rows = JsonRows::new(&schema, form);
            rows.add(0, row)?;
            let columns = rows.finish(1)?;
            let Some(Field::Scalars(ScalarField {
                data: Some(Data::JsonData(texts)),
                ..
            })) = &columns[0].field
            else {
                panic!("{columns:?}")
            };
            Ok::<_, String>(String::from_utf8_lossy(&texts.data[0]).into_owned())
        };
        let row = r#"{"a": 1, "$meta": {"b": [2], "c": null}}"#;
        let all = r#"{"a":1,"b":[2],"c":null}"#;
        assert_eq!(read(RowForm::File, row).as_deref(), Ok(all));
        let text = r#"{"$meta": "{\"b\": 2}"}"#;
        assert_eq!(read(RowForm::File, text).as_deref(), Ok(r#"{"b":2}"#));
        let refused = read(RowForm::Whole, row).unwrap_err();
        assert!(refused.starts_with(".$meta: "), "{refused}");
        let refused = read(RowForm::File, r#"{"$meta": 1}"#).unwrap_err();
        assert!(refused.starts_with(".$meta: "), "{refused}");
    }
}
