//! The values of rows in the form in which the server returns them, and their hashes.
//!
//! The rows of the files pass through the server's own conversions. So a value is equal to the stored
//! one however the file spells it, and a missing value is equal to its field's default.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    rc::Rc,
};

use anyhow::Context;
use arrow_array::{ArrayRef, UInt32Array};
use arrow_select::take::take;
use holdfast_copy::{Key, column_hashes, keys_of};
use holdfast_proto::{
    field_data::{absent_column, from_column, struct_to_columns, to_column_in},
    json::read::each_member,
    milvus::schema::{
        DataType, FieldData, StructArrayField, field_data::Field, scalar_field::Data,
    },
};
use holdfast_types::{CollectionSchema, FieldId, FieldSchema, FunctionKind, Zone};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::lacking::Lacking;

/// Some of the texts that models read: one bit for each, in the order of [`Compared::inputs`].
pub(super) type Inputs = u64;
/// The columns of some rows.
pub(super) type Arrays = HashMap<FieldId, ArrayRef>;

/// What is kept of a row to compare it.
pub(super) struct Digest {
    /// A hash of all values except the key.
    pub(super) values: u64,
    /// A hash of each text that a model reads.
    pub(super) texts: Box<[u64]>,
    /// A hash of the partition key. 0 if it is not compared.
    pub(super) partition_key: u64,
    /// The texts that are not empty.
    pub(super) filled: Inputs,
    /// The names of the dynamic keys. Neighbouring rows share them if they are the same.
    pub(super) dynamic_keys: Rc<BTreeSet<String>>,
}

/// The fields that files can fill: all except those that functions compute, and those that are kept.
pub(super) struct Compared<'s> {
    schema: &'s CollectionSchema,
    zone: &'s Zone,
    kept: &'s Lacking,
    /// The primary key, and then the other fields. Those of a struct are adjacent.
    fields: Vec<&'s FieldSchema>,
    /// The fields that models read. Several functions may read the same one.
    pub(super) inputs: Vec<&'s FieldSchema>,
}

impl<'s> Compared<'s> {
    pub(super) fn new(schema: &'s CollectionSchema, zone: &'s Zone, kept: &'s Lacking) -> Self {
        let given = schema.fields.iter().filter(|it| !kept.has_field(it));
        let mut fields = Vec::from_iter(given.filter(|it| schema.function_of(it.id).is_none()));
        fields.sort_by_key(|it| (!it.is_primary, it.parent));
        let is_embedded = |field: &&FieldSchema| {
            let mut functions = schema.functions_of(FunctionKind::TextEmbedding);
            functions.any(|it| it.input == field.id)
        };
        let inputs = fields.iter().copied().filter(is_embedded).collect();
        Self {
            schema,
            zone,
            kept,
            fields,
            inputs,
        }
    }

    /// The names under which a query returns the fields. The first is the primary key.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.fields.iter().map(|it| it.top_name().to_owned()));
        names.dedup();
        names
    }

    /// Converts the columns of a piece as the server would. Only a generated key may be missing.
    pub(super) fn arrays(&self, columns: Vec<FieldData>, rows: usize) -> anyhow::Result<Arrays> {
        let schema = self.schema;
        let mut arrays = Arrays::new();
        for data in columns {
            if self.kept.fields.contains(&data.field_name) {
                continue;
            }
            if let Some(parent) = schema.struct_named(&data.field_name) {
                arrays.extend(struct_to_columns(data, parent, schema, rows)?);
            } else if let Some(field) = schema.field(&data.field_name).or(schema.dynamic()) {
                arrays.insert(field.id, to_column_in(data, field, rows, self.zone)?);
            }
        }
        for field in &self.fields {
            if !field.is_primary && !arrays.contains_key(&field.id) {
                arrays.insert(field.id, absent_column(field, rows)?);
            }
        }
        Ok(arrays)
    }

    /// The `wanted` arrays as the columns of an answer, which a write takes too.
    pub(super) fn columns(
        &self,
        arrays: &Arrays,
        wanted: impl Fn(&FieldSchema) -> bool,
    ) -> anyhow::Result<Vec<FieldData>> {
        let mut columns: Vec<FieldData> = Vec::new();
        for field in self.fields.iter().filter(|it| wanted(it)) {
            let Some(array) = arrays.get(&field.id) else {
                continue;
            };
            let column = FieldData {
                field_name: field.short_name().to_owned(),
                field_id: 0,
                ..from_column(array, field)?
            };
            match columns.last_mut() {
                _ if field.parent.is_none() => columns.push(column),
                Some(FieldData {
                    field_name,
                    field: Some(Field::StructArrays(members)),
                    ..
                }) if field_name == field.top_name() => members.fields.push(column),
                _ => columns.push(FieldData {
                    r#type: DataType::ArrayOfStruct.into(),
                    field_name: field.top_name().to_owned(),
                    field: Some(Field::StructArrays(StructArrayField {
                        fields: vec![column],
                    })),
                    ..FieldData::default()
                }),
            }
        }
        Ok(columns)
    }

    /// The columns of the `wanted` fields for rows that were written without them.
    pub(super) fn absent(
        &self,
        rows: usize,
        wanted: impl Fn(&FieldSchema) -> bool,
    ) -> anyhow::Result<Vec<FieldData>> {
        let mut arrays = Arrays::new();
        for field in self.fields.iter().filter(|it| wanted(it)) {
            arrays.insert(field.id, absent_column(field, rows)?);
        }
        self.columns(&arrays, |_| true)
    }

    /// The primary keys among these columns. Empty if the server generates them.
    pub(super) fn keys(&self, columns: &[FieldData]) -> anyhow::Result<Vec<Key>> {
        let name = &self.schema.primary().name;
        let column = columns.iter().find(|it| it.field_name == *name);
        column.map_or(Ok(Vec::new()), keys_of)
    }

    /// The digest of each row in the columns of an answer.
    pub(super) fn digests(
        &self,
        columns: &[FieldData],
        rows: usize,
    ) -> anyhow::Result<Vec<Digest>> {
        let column = |name: &str| {
            let found = columns.iter().find(|it| it.field_name == name);
            found.with_context(|| format!("the rows lack the field {name}"))
        };
        let mut values = vec![0; rows];
        let own_keys = match self.schema.dynamic() {
            Some(field) => Some(self.without_kept_keys(column(&field.name)?)?),
            None => None,
        };
        for name in &self.names()[1..] {
            let column = match &own_keys {
                Some(own) if own.field_name == *name => own,
                _ => column(name)?,
            };
            for (all, one) in values.iter_mut().zip(column_hashes(column, rows)?) {
                *all = xxh3_64_with_seed(&one.to_le_bytes(), *all);
            }
        }
        let mut inputs = Vec::new();
        for field in &self.inputs {
            let hashes = column_hashes(column(&field.name)?, rows)?;
            inputs.push((hashes, texts_in(columns, &field.name)));
        }
        let partition_keys = match self.fields.iter().find(|it| it.is_partition_key) {
            Some(field) => column_hashes(column(&field.name)?, rows)?,
            None => vec![0; rows],
        };
        let objects = own_keys.as_ref().map(objects_of).unwrap_or_default();
        let mut dynamic_keys = Rc::default();
        let mut digests = Vec::with_capacity(rows);
        for (row, values) in values.into_iter().enumerate() {
            if let Some(object) = objects.get(row) {
                let names = names_in(object)?;
                if names != *dynamic_keys {
                    dynamic_keys = Rc::new(names);
                }
            }
            let has_text = |texts: &[String]| texts.get(row).is_some_and(|it| !it.is_empty());
            let bits = inputs.iter().enumerate();
            digests.push(Digest {
                values,
                partition_key: partition_keys[row],
                texts: inputs.iter().map(|(hashes, _)| hashes[row]).collect(),
                filled: bits
                    .map(|(bit, (_, texts))| Inputs::from(has_text(texts)) << bit)
                    .sum(),
                dynamic_keys: Rc::clone(&dynamic_keys),
            });
        }
        Ok(digests)
    }

    /// The column of the dynamic field, with only the keys that the files have.
    fn without_kept_keys(&self, column: &FieldData) -> anyhow::Result<FieldData> {
        let mut column = column.clone();
        if let Some(Field::Scalars(scalars)) = &mut column.field
            && let Some(Data::JsonData(objects)) = &mut scalars.data
        {
            for object in &mut objects.data {
                let own = members(str::from_utf8(object)?, |key| !self.kept.has_key(key))?;
                *object = format!("{{{}}}", own.join(",")).into();
            }
        }
        Ok(column)
    }

    /// Adds to the `counts` of the `cleared` fields and dynamic keys how many of these stored rows
    /// have a value there.
    pub(super) fn count_values(
        &self,
        cleared: &Lacking,
        columns: &[FieldData],
        rows: usize,
        counts: &mut BTreeMap<String, u64>,
    ) -> anyhow::Result<()> {
        for empty in self.absent(1, |it| cleared.has_field(it))? {
            let nothing = column_hashes(&empty, 1)?[0];
            for stored in columns
                .iter()
                .filter(|it| it.field_name == empty.field_name)
            {
                let values = column_hashes(stored, rows)?.into_iter();
                let count = values.filter(|it| *it != nothing).count();
                *counts.entry(stored.field_name.clone()).or_default() += count as u64;
            }
        }
        let dynamic = self.schema.dynamic().map(|it| &it.name);
        let dynamic = columns.iter().find(|it| Some(&it.field_name) == dynamic);
        for object in dynamic.map(objects_of).unwrap_or_default() {
            for key in names_in(object)? {
                if cleared.has_key(&key) {
                    *counts.entry(key).or_default() += 1;
                }
            }
        }
        Ok(())
    }
}

/// The rows at these positions.
pub(super) fn take_rows(arrays: &Arrays, rows: &[u32]) -> anyhow::Result<Arrays> {
    let indices = UInt32Array::from(rows.to_vec());
    let mut taken = Arrays::new();
    for (field, array) in arrays {
        taken.insert(*field, take(array, &indices, None)?);
    }
    Ok(taken)
}

/// The values of a text field among the columns of an answer. A null is an empty text.
pub(super) fn texts_in<'c>(columns: &'c [FieldData], field: &str) -> &'c [String] {
    let column = columns.iter().find(|it| it.field_name == field);
    if let Some(Field::Scalars(scalars)) = column.and_then(|it| it.field.as_ref())
        && let Some(Data::StringData(texts)) = &scalars.data
    {
        return &texts.data;
    }
    &[]
}

pub(crate) fn objects_of(column: &FieldData) -> Vec<&[u8]> {
    if let Some(Field::Scalars(scalars)) = &column.field
        && let Some(Data::JsonData(objects)) = &scalars.data
    {
        return objects.data.iter().map(|it| &it[..]).collect();
    }
    Vec::new()
}

/// The members of a JSON object that have a `wanted` key, each as it is written in an object.
pub(super) fn members(object: &str, wanted: impl Fn(&str) -> bool) -> anyhow::Result<Vec<String>> {
    let mut members = Vec::new();
    each_member::<serde_json::Error>(object, |key, value| {
        if wanted(&key) {
            members.push(format!("{}:{value}", serde_json::to_string(&key)?));
        }
        Ok(())
    })?;
    Ok(members)
}

fn names_in(object: &[u8]) -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    each_member::<serde_json::Error>(str::from_utf8(object)?, |name, _| {
        names.insert(name.into_owned());
        Ok(())
    })?;
    Ok(names)
}
