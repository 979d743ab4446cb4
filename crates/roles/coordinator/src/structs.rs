//! DDL of arrays of structs. A struct's fields are added and dropped together.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::{AddStruct, AlterParams};
use holdfast_types::{
    CollectionSchema, DataType, Failure, FieldId, FieldSchema, StructSchema,
    limits::{MAX_FIELDS, MAX_VECTOR_FIELDS},
};

use crate::{
    CoordinatorService,
    collections::alter,
    fields::{MAX_CAPACITY, alter_params, insert, next_id, next_version, remove_by_id},
    properties::check_field,
};

impl CoordinatorService {
    pub(crate) async fn add_struct(&self, add: AddStruct) -> Result<(), Failure> {
        self.change_schema(&add.name, |meta| {
            check_addition(&meta.schema, &add)?;
            let id = next_id(meta)?;
            for field in &add.fields {
                let field = FieldSchema {
                    parent: Some(id),
                    ..field.clone()
                };
                insert(meta, field)?;
            }
            let schema = Arc::make_mut(&mut meta.schema);
            schema.structs.push(StructSchema {
                id,
                ..add.parent.clone()
            });
            next_version(schema)
        })
        .await
    }
}

fn check_addition(schema: &CollectionSchema, add: &AddStruct) -> Result<(), Failure> {
    let name = &add.parent.name;
    let of_fields = add.fields.iter().flat_map(|field| &field.type_params);
    for (key, value) in of_fields.chain(&add.parent.type_params) {
        check_field(key, value)?;
    }
    let vectors = add.fields.iter().filter(|f| f.data_type.has_vectors());
    let problem = if !add.parent.nullable {
        format!("added struct field must be nullable, please check it, struct field name = {name}")
    } else if !schema.fields_named(name).is_empty() {
        format!("duplicated field name {name}")
    } else if schema.declared_count() + 1 + add.fields.len() > MAX_FIELDS {
        format!("maximum field's number should be limited to {MAX_FIELDS}")
    } else if schema.vectors().count() + vectors.count() > MAX_VECTOR_FIELDS {
        format!("maximum vector field's number should be limited to {MAX_VECTOR_FIELDS}")
    } else {
        return Ok(());
    };
    Err(Failure::invalid(problem))
}

/// Removes a struct with its fields and their indexes.
pub(crate) fn remove(meta: &mut CollectionMeta, parent: &StructSchema) -> Result<(), Failure> {
    let id = parent.id;
    let version = meta.schema.version;
    if meta.schema.visible_vectors().all(|f| f.parent == Some(id)) {
        return Err(Failure::invalid(format!(
            "cannot drop struct array field {}: it would leave no vector field in the collection",
            parent.name
        )));
    }
    let fields: Vec<FieldId> = meta.schema.fields_of(id).map(|f| f.id).collect();
    for field in fields {
        remove_by_id(meta, field)?;
    }
    let schema = Arc::make_mut(&mut meta.schema);
    schema.structs.retain(|s| s.id != id);
    // This counts as one schema change, however many fields were removed.
    schema.version = version;
    next_version(schema)
}

/// Changes the parameters of the struct at this position. `max_capacity` is raised in all its fields.
pub(crate) fn alter_struct(
    schema: &mut CollectionSchema,
    at: usize,
    change: &AlterParams,
) -> Result<(), Failure> {
    let parent = &mut schema.structs[at];
    let mut capacity = AlterParams::default();
    let mut own = change.clone();
    let is_capacity = |key: &str| key == MAX_CAPACITY;
    capacity
        .set
        .extend(own.set.extract_if(.., |pair| is_capacity(&pair.key)));
    for field in &mut schema.fields {
        if field.parent == Some(parent.id) {
            alter_params(field, &capacity)?;
        }
    }
    // The struct's other parameters are handled like those of a field without limits.
    let mut like_field = FieldSchema {
        description: parent.description.clone(),
        type_params: parent.type_params.clone(),
        ..FieldSchema::plain(parent.id, &parent.name, DataType::Json)
    };
    if own.set.iter().any(|pair| pair.key == "max_length") {
        return Err(Failure::invalid(format!(
            "max_length belongs to a field of struct {0}: name it as {0}[field]",
            parent.name
        )));
    }
    alter_params(&mut like_field, &own)?;
    parent.description = like_field.description;
    parent.type_params = like_field.type_params;
    if parent.type_params.iter().any(|(key, _)| is_capacity(key)) {
        alter(&mut parent.type_params, &capacity);
    }
    Ok(())
}
