//! The columns of a request, and the whole rows built from them.

use std::collections::HashMap;

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use holdfast_index::Cancel;
use holdfast_proto::{field_data, milvus::schema::FieldData};
use holdfast_types::{
    CollectionSchema, Failure, FieldId, FieldSchema, Namespace, PkList, StructSchema, Value, Zone,
    columns, limits::MAX_MESSAGE_BYTES, namespace::NAMESPACE_COLUMN, schema::DYNAMIC_FIELD,
};
use prost::Message;

use crate::write::{functions, row_namespaces::RowNamespaces};

/// Maximum size of the rows of one write, in bytes. Fields without values take almost no space in a
/// request, but some in each row. So the size of the message does not limit the size of the rows.
pub(crate) const ROWS_BYTES_MAX: usize = 4 * MAX_MESSAGE_BYTES;

/// The columns of a request, all with the same number of rows.
#[derive(Clone, Debug)]
pub(crate) struct RequestColumns {
    /// Number of rows, at least 1.
    pub(crate) rows: usize,
    columns: HashMap<FieldId, ArrayRef>,
    namespaces: RowNamespaces,
    bytes: usize,
}

impl RequestColumns {
    /// Returns the columns of a request with one row, which has no values yet.
    pub(crate) fn one_row(
        schema: &CollectionSchema,
        namespace: Option<Namespace>,
    ) -> Result<Self, Failure> {
        let namespaces = RowNamespaces::of(schema, namespace, None, 1)?;
        Ok(Self {
            rows: 1,
            columns: HashMap::new(),
            bytes: namespaces.bytes(1),
            namespaces,
        })
    }

    /// The size of the values, without the unused capacity of their buffers.
    pub(crate) fn value_bytes(&self) -> u64 {
        let sizes = self
            .columns
            .values()
            .map(|it| it.to_data().get_slice_memory_size());
        sizes.flatten().sum::<usize>() as u64
    }

    /// Selects the rows at these indexes. There must be at least one.
    pub(crate) fn take(&self, rows: &UInt32Array) -> Result<Self, Failure> {
        let taken = self.columns.iter().map(|(field, column)| {
            let column = arrow_select::take::take(column, rows, None);
            Ok((
                *field,
                column.map_err(|e| Failure::internal(e.to_string()))?,
            ))
        });
        Ok(Self {
            rows: rows.len(),
            columns: taken.collect::<Result<_, Failure>>()?,
            namespaces: self.namespaces.take(rows),
            bytes: self.bytes / self.rows * rows.len(),
        })
    }

    /// Converts and checks the columns of a request. Rows without a value for a field get its
    /// default, or null. Times without an offset are in `zone`. Only in an import may a dynamic key
    /// have the name of a field: rows from before the field have such keys, and so do their exports.
    /// Likewise, only an import may have a column of namespaces.
    pub(crate) fn read(
        mut data: Vec<FieldData>,
        schema: &CollectionSchema,
        namespace: Option<Namespace>,
        rows: u32,
        zone: &Zone,
        is_import: bool,
    ) -> Result<Self, Failure> {
        if rows == 0 {
            return Err(Failure::invalid("num_rows: it must be at least 1"));
        }
        if data.is_empty() {
            return Err(Failure::invalid("fields_data: it must not be empty"));
        }
        let rows = usize::try_from(rows).map_err(|_| too_many(0))?;
        let at = data.iter().position(|it| it.field_name == NAMESPACE_COLUMN);
        let names = at
            .filter(|_| is_import && schema.has_namespaces())
            .map(|at| data.remove(at));
        let namespaces = RowNamespaces::of(schema, namespace, names, rows)?;
        let mut given = Self {
            rows,
            columns: HashMap::new(),
            bytes: namespaces.bytes(rows),
            namespaces,
        };
        for data in data {
            if let Some(parent) = schema.struct_named(&data.field_name) {
                given.add_struct(data, parent, schema)?;
                continue;
            }
            let field = field_of(&data, schema)?;
            if let Some(function) = schema.function_of(field.id) {
                return Err(Failure::invalid(format!(
                    "field {}: function {} computes it, so rows must not bring a value",
                    field.name, function.name
                )));
            }
            if given.columns.contains_key(&field.id) {
                return Err(Failure::invalid(format!(
                    "field {}: duplicated field data",
                    field.name
                )));
            }
            let column = if field.is_dynamic && !is_import {
                field_data::dynamic_to_column(data, schema, rows)?
            } else {
                field_data::to_column_in(data, field, rows, zone)?
            };
            given.add(field.id, column)?;
        }
        Ok(given)
    }

    fn add_struct(
        &mut self,
        data: FieldData,
        parent: &StructSchema,
        schema: &CollectionSchema,
    ) -> Result<(), Failure> {
        for (field, column) in field_data::struct_to_columns(data, parent, schema, self.rows)? {
            if self.columns.contains_key(&field) {
                return Err(Failure::invalid(format!(
                    "field {}: duplicated field data",
                    parent.name
                )));
            }
            self.add(field, column)?;
        }
        Ok(())
    }

    /// An upper estimate of the bytes that [`Self::read`] writes.
    pub(crate) fn read_bytes(data: &[FieldData], schema: &CollectionSchema, rows: u32) -> u64 {
        let given: usize = data.iter().map(Message::encoded_len).sum();
        (given as u64).saturating_add(absent_rows_bytes(&schema.fields, rows as usize))
    }

    /// An upper estimate of the bytes that building and encoding whole rows writes. With a function
    /// that analyzes texts, bytes say nothing about the time, and there is no limit.
    pub(crate) fn batch_bytes(&self, schema: &CollectionSchema) -> u64 {
        match schema.local_functions().next() {
            Some(_) => u64::MAX,
            None => {
                (self.bytes as u64).saturating_add(absent_rows_bytes(&schema.fields, self.rows))
            }
        }
    }

    /// Adds a column, which must have the same number of rows.
    pub(crate) fn add(&mut self, field: FieldId, column: ArrayRef) -> Result<(), Failure> {
        self.bytes = self.bytes.saturating_add(column.get_array_memory_size());
        self.columns.insert(field, column);
        if self.bytes > ROWS_BYTES_MAX {
            Err(too_many(self.rows))
        } else {
            Ok(())
        }
    }

    /// The column of a field, if the request has it.
    pub(crate) fn column(&self, field: FieldId) -> Option<&ArrayRef> {
        self.columns.get(&field)
    }

    /// The same rows with these primary keys.
    pub(crate) fn with_keys(mut self, schema: &CollectionSchema, keys: &PkList) -> Self {
        self.columns
            .insert(schema.client_primary().id, keys.to_array());
        self
    }

    /// The primary keys of the rows.
    pub(crate) fn keys(&self, schema: &CollectionSchema) -> Result<PkList, Failure> {
        let primary = schema.client_primary();
        let column = self.column(primary.id).ok_or_else(|| {
            Failure::invalid(format!(
                "field {}: the primary key is required, but the request has no data for it",
                primary.name
            ))
        })?;
        keys_of(column, primary)
    }

    /// The keys under which the rows are stored if the client knows them by `keys`.
    pub(crate) fn stored_keys(&self, keys: PkList) -> PkList {
        self.namespaces.stored_keys(keys)
    }

    /// Whole rows. Fields that the request leaves out get their default, or null; local functions
    /// compute theirs.
    ///
    /// Call it on the CPU pool.
    pub(crate) fn into_batch(
        mut self,
        schema: &CollectionSchema,
        cancel: &Cancel,
    ) -> Result<RecordBatch, Failure> {
        if schema.has_namespaces() {
            let keys = self.stored_keys(self.keys(schema)?);
            self.columns.insert(schema.primary().id, keys.to_array());
        }
        let absent = schema
            .fields
            .iter()
            .filter(|f| !self.columns.contains_key(&f.id) && !schema.is_computed(f.id));
        let absent: Vec<&FieldSchema> = absent.collect();
        let added = absent_rows_bytes(absent.iter().copied(), self.rows);
        if added.saturating_add(self.bytes as u64) > ROWS_BYTES_MAX as u64 {
            return Err(too_many(self.rows));
        }
        for field in absent {
            let column = absent_column(field, self.rows)?;
            self.add(field.id, column)?;
        }
        batch(schema, cancel, |field| Ok(self.columns[&field.id].clone()))
    }
}

/// Builds whole rows, calling `column` for each field except those that local functions compute.
pub(crate) fn batch(
    schema: &CollectionSchema,
    cancel: &Cancel,
    mut column: impl FnMut(&FieldSchema) -> Result<ArrayRef, Failure>,
) -> Result<RecordBatch, Failure> {
    let given = schema.fields.iter();
    let given = given.filter(|f| !schema.is_computed(f.id));
    let mut columns = given
        .map(|field| Ok((field.id, column(field)?)))
        .collect::<Result<HashMap<_, _>, Failure>>()?;
    functions::check_long_texts(schema, &columns)?;
    functions::add_outputs(schema, &mut columns, cancel)?;
    let all = schema.fields.iter().map(|field| columns[&field.id].clone());
    let all = all.collect();
    RecordBatch::try_new(columns::row_schema(schema), all)
        .map_err(|e| Failure::internal(format!("checked columns don't make rows: {e}")))
}

/// The keys in a column of the primary key.
pub(crate) fn keys_of(column: &ArrayRef, primary: &FieldSchema) -> Result<PkList, Failure> {
    PkList::from_array(column).ok_or_else(|| {
        Failure::invalid(format!(
            "field {}: the primary key must not be null",
            primary.name
        ))
    })
}

/// The keys of rows that were read.
pub(crate) fn keys_in(rows: &RecordBatch, schema: &CollectionSchema) -> Result<PkList, Failure> {
    let primary = schema.client_primary();
    let column = columns::column(rows, primary.id)
        .ok_or_else(|| Failure::internal("rows were read without their primary key"))?;
    keys_of(column, primary)
}

/// The field that `data` belongs to. For a struct, its first field.
pub(crate) fn field_of<'a>(
    data: &FieldData,
    schema: &'a CollectionSchema,
) -> Result<&'a FieldSchema, Failure> {
    if data.is_dynamic || data.field_name == DYNAMIC_FIELD {
        return schema.dynamic().ok_or_else(|| {
            Failure::invalid(format!(
                "field {DYNAMIC_FIELD}: the collection has no dynamic field"
            ))
        });
    }
    let name = &data.field_name;
    let mut fields = schema.visible_fields();
    fields.find(|f| f.top_name() == name).ok_or_else(|| {
        Failure::invalid(match schema.field(name) {
            Some(field) => part_of_struct(field),
            None => format!("field {name} not exist: the collection has no field of this name"),
        })
    })
}

/// The column for a field that a request omits. For a required field, fails with a message that
/// ends as in Milvus.
pub(crate) fn absent_column(field: &FieldSchema, rows: usize) -> Result<ArrayRef, Failure> {
    field_data::absent_column(field, rows).map_err(|mut failure| {
        if field.parent.is_none() && field.default.is_none() && !field.nullable {
            let name = &field.name;
            failure.message +=
                &format!("; fieldSchema({name}) has no corresponding fieldData pass in");
        }
        failure
    })
}

/// Why a field of a struct can't be written on its own.
pub(crate) fn part_of_struct(field: &FieldSchema) -> String {
    format!(
        "partial struct update is not supported for struct sub-field '{}'; use the whole struct field instead",
        field.name
    )
}

/// Approximate size of a row's value if the request leaves out the field.
fn absent_bytes(field: &FieldSchema) -> usize {
    /// The size of an offset, or of the widest number.
    const FIXED: usize = 8;
    match &field.default {
        Some(Value::Str(text)) => FIXED + text.len(),
        _ => field.vector_bytes().unwrap_or(FIXED),
    }
}

/// Approximate size of rows that leave out these fields.
fn absent_rows_bytes<'a>(fields: impl IntoIterator<Item = &'a FieldSchema>, rows: usize) -> u64 {
    let row: usize = fields.into_iter().map(absent_bytes).sum();
    (row as u64).saturating_mul(rows as u64)
}

fn too_many(rows: usize) -> Failure {
    Failure::invalid(format!(
        "{rows} rows take more than {ROWS_BYTES_MAX} bytes at once, send fewer rows"
    ))
}
