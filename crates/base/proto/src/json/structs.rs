//! An array of structs in rows that are written as JSON: a list of objects in each row, or an object
//! of lists, which is how Hugging Face datasets stores a `Sequence` of objects.

use holdfast_types::limits::MAX_ARRAY_CAPACITY;

use super::{Problem, column::Column, read};
use crate::{
    field_data::struct_data,
    milvus::schema::{FieldData, FieldSchema, StructArrayFieldSchema, field_data::Field},
};

/// The overhead of the elements that a row has in one field.
const LIST_BYTES: usize = 128;

/// The values of one struct.
pub(super) struct StructColumn<'s> {
    schema: &'s StructArrayFieldSchema,
    /// For each field of the struct, a schema that describes a single element.
    elements: Vec<FieldSchema>,
    /// For each field of the struct, the elements of the rows that are not null.
    lists: Vec<Vec<Field>>,
    /// Which of the rows so far have a value.
    valid: Vec<bool>,
    /// Whether a row may leave the struct out.
    is_optional: bool,
}

impl<'s> StructColumn<'s> {
    /// A column without rows. As [`Column::new`].
    pub(super) fn new(schema: &'s StructArrayFieldSchema, is_partial: bool) -> Self {
        let elements = schema.fields.iter().map(|field| FieldSchema {
            name: field.name.clone(),
            data_type: field.element_type,
            type_params: field.type_params.clone(),
            ..FieldSchema::default()
        });
        Self {
            schema,
            elements: elements.collect(),
            lists: vec![Vec::new(); schema.fields.len()],
            valid: Vec::new(),
            is_optional: !is_partial && schema.nullable,
        }
    }

    /// Adds the value of a row. Returns the bytes of memory added. The caller prepends the path to
    /// an error.
    pub(super) fn push(&mut self, row: usize, value: &str) -> Result<usize, String> {
        if self.valid.len() > row {
            return Err("it is given twice".to_owned());
        }
        let skipped = self.skip_to(row)?;
        let is_null = value == "null";
        if is_null && !self.schema.nullable {
            return Err("it can't be null".to_owned());
        }
        self.valid.push(!is_null);
        let added = if is_null { 0 } else { self.add(value)? };
        Ok(skipped + 1 + added)
    }

    /// Marks the rows skipped before `row` as having no value. Returns the bytes of memory added.
    fn skip_to(&mut self, row: usize) -> Result<usize, String> {
        let rows = self.valid.len();
        if rows < row && !self.is_optional {
            return Err(format!("row {rows} leaves it out, and others have it"));
        }
        self.valid.resize(row, false);
        Ok(row - rows)
    }

    fn add(&mut self, value: &str) -> Result<usize, String> {
        let columns = self.elements.iter().map(|field| Column::new(field, true));
        let mut columns = columns.collect::<Result<Vec<_>, _>>()?;
        let mut bytes = LIST_BYTES * columns.len();
        let mut push = |field: usize, at: usize, value: &str| -> Result<(), String> {
            bytes += columns[field].push(at, value)?;
            Ok(())
        };
        let count = if value.starts_with('{') {
            let mut count = None;
            each_field(&self.elements, value, |field, list| {
                let own = each_element(list, |at, value| push(field, at, value))?;
                match *count.get_or_insert(own) {
                    others if others == own => Ok(()),
                    others => Err(format!(
                        "it has {own} elements, and other fields have {others}"
                    )),
                }
            })?;
            count.unwrap_or(0)
        } else {
            each_element(value, |at, element| {
                each_field(&self.elements, element, |field, value| {
                    push(field, at, value)
                })
            })?
        };
        for (column, lists) in columns.into_iter().zip(&mut self.lists) {
            lists.extend(column.finish(count)?.field);
        }
        Ok(bytes)
    }

    /// Finishes the column with `rows` rows. The caller prepends the path to an error.
    pub(super) fn finish(mut self, rows: usize) -> Result<FieldData, String> {
        self.skip_to(rows)?;
        Ok(struct_data(self.schema, self.lists, &self.valid))
    }
}

/// Calls `each` with the elements of a list and their positions. Returns how many there are.
fn each_element(
    list: &str,
    mut each: impl FnMut(usize, &str) -> Result<(), String>,
) -> Result<usize, String> {
    let mut count = 0;
    read::each_item::<Problem>(list, |at, element| {
        if at == MAX_ARRAY_CAPACITY as usize {
            return Err(Problem(format!(
                "the length of array exceeds max capacity, which is at most {MAX_ARRAY_CAPACITY}"
            )));
        }
        count += 1;
        each(at, element).map_err(|problem| Problem(format!("element {at}: {problem}")))
    })
    .map_err(|Problem(text)| text)?;
    Ok(count)
}

/// Calls `each` with each member of an object and its position in `fields`. The members must be
/// exactly `fields`.
fn each_field(
    fields: &[FieldSchema],
    object: &str,
    mut each: impl FnMut(usize, &str) -> Result<(), String>,
) -> Result<(), String> {
    let mut is_given = vec![false; fields.len()];
    read::each_member::<Problem>(object, |key, value| {
        let found = fields.iter().position(|field| field.name == key);
        let found = found.ok_or_else(|| format!("the struct has no field {key}"))?;
        each(found, value).map_err(|problem| format!("{key}: {problem}"))?;
        is_given[found] = true;
        Ok(())
    })
    .map_err(|Problem(text)| text)?;
    match is_given.iter().position(|is_given| !is_given) {
        None => Ok(()),
        Some(missing) => Err(format!("field {} is missing", fields[missing].name)),
    }
}
