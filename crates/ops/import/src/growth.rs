//! Lets a synced collection follow its table when cells become empty and columns are added.

use anyhow::Context;
use holdfast_client::{
    request,
    server::{Collection, Server},
};
use holdfast_proto::{milvus::schema as wire, schema::field_to_domain};
use holdfast_types::{CollectionSchema, DataType, FieldId};
use prost::Message;

use crate::{
    Options, infer,
    layout::{field_for, is_left_out},
    names,
    profile::Profile,
};

/// Makes the scalar fields of a new collection nullable, except its keys.
pub(crate) fn allow_empty_cells(schema: &mut wire::CollectionSchema) {
    for field in &mut schema.fields {
        let is_key = field.is_primary_key || field.is_partition_key || field.is_clustering_key;
        field.nullable |= !is_key && is_scalar(field);
    }
}

/// Adds to `schema` a nullable field for each column of scalars that has none, and returns those fields.
/// Adds to `notes` what a first import would say about their columns.
pub(crate) fn plan_fields(
    server: &Server,
    schema: &mut CollectionSchema,
    profile: &Profile,
    options: &Options,
    notes: &mut Vec<String>,
) -> anyhow::Result<Vec<wire::FieldSchema>> {
    let mut columns = Vec::from_iter(profile.columns.iter());
    columns
        .retain(|it| !is_left_out(it, options) && field_for(&it.name, schema, options).is_none());
    if columns.is_empty() || schema.enable_dynamic_field {
        return Ok(Vec::new());
    }
    let without_key = Options {
        key: None,
        generate_key: true,
        ..options.clone()
    };
    // The notes about all other columns describe a collection that is not created.
    let mut all_notes = Vec::new();
    let inferred = infer::schema(server, profile, None, &without_key, &mut all_notes)?;
    let mut added = Vec::new();
    for column in columns {
        let origin = names::origin(&column.name);
        let mut fields = inferred.fields.iter();
        let field = fields.find(|it| it.name == column.name || it.description == origin);
        if let Some(field) = field.filter(|it| is_scalar(it) && schema.field(&it.name).is_none()) {
            let field = wire::FieldSchema {
                nullable: true,
                ..field.clone()
            };
            // Writes name their fields, so the server may choose another id.
            let id = schema.fields.iter().map(|it| it.id.0 + 1).max();
            let id = FieldId(id.unwrap_or_default());
            schema.fields.push(field_to_domain(&field, id)?);
            added.push(field);
            let subject = format!("Column {:?} ", column.name);
            notes.extend(all_notes.extract_if(.., |note| note.starts_with(&subject)));
        }
    }
    Ok(added)
}

pub(crate) async fn add_fields(
    at: Collection<'_>,
    fields: &[wire::FieldSchema],
) -> anyhow::Result<()> {
    for field in fields {
        let add = request!(AddCollectionFieldRequest, at, schema: field.encode_to_vec().into());
        at.server.call(add).await.with_context(|| {
            format!(
                "cannot add the field {}; to sync without it, give its column to --exclude",
                field.name
            )
        })?;
    }
    Ok(())
}

fn is_scalar(field: &wire::FieldSchema) -> bool {
    DataType::from_wire(field.data_type, field.element_type).is_some_and(|it| !it.has_vectors())
}
