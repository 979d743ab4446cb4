//! Collection schemas: checked in requests, and returned as they were given.
//!
//! | module          | responsibility                    |
//! |-----------------|-----------------------------------|
//! | `field`         | one field and its type parameters |
//! | `default_value` | the default of a field            |
//! | `function`      | the functions that fill fields    |
//! | `name`          | names of collections and fields   |
//! | `stored_as`     | vectors stored in 16 bits         |
//! | `structs`       | arrays of structs                 |

mod default_value;
mod field;
mod function;
mod name;
mod stored_as;
mod structs;

use std::collections::HashSet;

use holdfast_types::{
    Code, CollectionSchema, Failure, FieldId, FieldSchema,
    limits::{MAX_FIELDS, MAX_VECTOR_FIELDS},
    schema::FIRST_USER_FIELD,
};
use prost::Message;

use crate::milvus::schema as wire;
pub use default_value::{read_default_in, show_default_in};
pub use field::{field_to_domain, field_to_wire};
pub use function::{to_add as function_to_add, to_attach as function_to_attach};
pub use name::check_name;
pub use structs::{struct_to_domain, struct_to_wire};

/// Decodes the schema in a request, where it is a field of serialized bytes. The caller handles its
/// name, properties and database; [`to_domain`] reads the rest.
///
/// # Errors
/// [`Code::InvalidArgument`]: the bytes are no such message.
pub fn decode(bytes: &[u8]) -> Result<wire::CollectionSchema, Failure> {
    wire::CollectionSchema::decode(bytes)
        .map_err(|e| Failure::invalid(format!("schema: not a CollectionSchema message: {e}")))
}

/// Converts and checks a schema. Field ids count up from [`FIRST_USER_FIELD`] in declaration order;
/// ids in the message are ignored. Structs follow the plain fields, and the dynamic field is the last.
///
/// # Errors
/// [`Code::InvalidArgument`] for an invalid schema, [`Code::Unsupported`] for features that
/// Holdfast does not have. Both name the field.
pub fn to_domain(schema: &wire::CollectionSchema) -> Result<CollectionSchema, Failure> {
    // Destructured, so that a new protobuf field does not compile until it is handled.
    let wire::CollectionSchema {
        name: _, // the name in the request is used
        description,
        auto_id: _, // obsolete: the primary field has its own
        fields,
        enable_dynamic_field,
        properties: _, // the properties in the request are used
        functions,
        db_name: _, // the database in the request is used
        struct_array_fields,
        version: _, // a new schema starts at 0
        external_source,
        external_spec,
        do_physical_backfill,
        file_resource_ids,
        enable_namespace,
    } = schema;
    for (requested, what) in [
        (
            !external_source.is_empty() || !external_spec.is_empty(),
            "external collections",
        ),
        (*do_physical_backfill, "physical backfill"),
        (!file_resource_ids.is_empty(), "file resources"),
    ] {
        if requested {
            return Err(unsupported("schema", what));
        }
    }
    let nested = struct_array_fields.iter().map(|s| s.fields.len() + 1);
    let count = fields.len() + nested.sum::<usize>();
    if count > MAX_FIELDS {
        return Err(Failure::invalid(format!(
            "maximum field's number should be limited to {MAX_FIELDS}, got {count}"
        )));
    }

    let mut next = FIRST_USER_FIELD.0;
    let mut checked = Vec::with_capacity(fields.len() + 1);
    for field in fields {
        checked.push(field_to_domain(field, FieldId(next))?);
        next += 1;
    }
    let mut structs = Vec::with_capacity(struct_array_fields.len());
    for given in struct_array_fields {
        let (parent, fields) = struct_to_domain(given, FieldId(next))?;
        next = fields.last().map_or(next, |last| last.id.0) + 1;
        structs.push(parent);
        checked.extend(fields);
    }
    if *enable_dynamic_field {
        checked.push(FieldSchema::dynamic(FieldId(next)));
    }
    let mut schema = CollectionSchema {
        description: description.clone(),
        functions: function::to_domain(functions, &checked)?,
        fields: checked,
        structs,
        enable_dynamic_field: *enable_dynamic_field,
        version: 0,
    };
    check_fields(&schema)?;
    if *enable_namespace {
        add_stored_key(
            &mut schema,
            FieldId(next + i64::from(*enable_dynamic_field)),
        )?;
    }
    Ok(schema)
}

/// Gives a checked schema namespaces: a hidden field with this id becomes its primary key.
fn add_stored_key(schema: &mut CollectionSchema, id: FieldId) -> Result<(), Failure> {
    let mut fields = schema.fields.iter();
    if let Some(field) = fields.find(|f| f.is_partition_key || f.is_clustering_key) {
        return Err(Failure::invalid(format!(
            "field {}: a collection with namespaces can have no partition key and no clustering key, because its rows are placed by namespace: make it an ordinary field",
            field.name
        )));
    }
    let stored_key = FieldSchema::stored_key(id, schema.primary());
    for field in &mut schema.fields {
        field.is_primary = false;
    }
    // The dynamic field stays last.
    let at = schema.fields.len() - usize::from(schema.enable_dynamic_field);
    schema.fields.insert(at, stored_key);
    Ok(())
}

/// Checks the rules between fields: one primary key, distinct names, at least one vector field.
/// Also used after a field was added.
///
/// # Errors
/// [`Code::InvalidArgument`], with the fields.
pub fn check_fields(schema: &CollectionSchema) -> Result<(), Failure> {
    let mut names = HashSet::new();
    let structs = schema.structs.iter().map(|s| &s.name);
    for name in structs.chain(schema.fields.iter().map(|f| &f.name)) {
        if !names.insert(name) {
            return Err(Failure::invalid(format!(
                "duplicated field name {name} found"
            )));
        }
    }
    let declared = schema.declared_count();
    if declared > MAX_FIELDS {
        return Err(Failure::invalid(format!(
            "maximum field's number should be limited to {MAX_FIELDS}, got {declared}"
        )));
    }
    if one_at_most(schema, "primary key", |f| f.is_primary)?.is_none() {
        return Err(Failure::invalid("primary key is not specified"));
    }
    one_at_most(schema, "partition key", |f| f.is_partition_key)?;
    one_at_most(schema, "clustering key", |f| f.is_clustering_key)?;
    match schema.vectors().count() {
        0 => Err(Failure::invalid("schema does not contain vector field")),
        n if n > MAX_VECTOR_FIELDS => Err(Failure::invalid(format!(
            "maximum vector field's number should be limited to {MAX_VECTOR_FIELDS}, got {n}"
        ))),
        _ => Ok(()),
    }
}

fn one_at_most<'a>(
    schema: &'a CollectionSchema,
    what: &str,
    is: impl Fn(&FieldSchema) -> bool,
) -> Result<Option<&'a FieldSchema>, Failure> {
    let mut found = schema.fields.iter().filter(|f| is(f));
    match (found.next(), found.next()) {
        (Some(a), Some(b)) => Err(Failure::invalid(format!(
            "there are more than one {what}, field name = {}, {}",
            a.name, b.name
        ))),
        (first, _) => Ok(first),
    }
}

/// The schema as clients see it: without the dynamic field, the stored key and the shadow fields.
#[must_use]
pub fn to_wire(schema: &CollectionSchema, name: &str) -> wire::CollectionSchema {
    if schema.visible_fields().count() < schema.fields.len() {
        return wire::CollectionSchema {
            enable_namespace: schema.has_namespaces(),
            ..to_wire(&schema.for_clients(), name)
        };
    }
    wire::CollectionSchema {
        name: name.to_owned(),
        description: schema.description.clone(),
        fields: schema
            .fields
            .iter()
            .filter(|f| !f.is_dynamic && f.parent.is_none())
            .map(|f| wire::FieldSchema {
                is_function_output: schema.function_of(f.id).is_some(),
                ..field_to_wire(f)
            })
            .collect(),
        functions: schema
            .functions
            .iter()
            .map(|f| function::to_wire(f, schema))
            .collect(),
        struct_array_fields: schema
            .structs
            .iter()
            .map(|s| struct_to_wire(s, schema))
            .collect(),
        enable_dynamic_field: schema.enable_dynamic_field,
        version: schema.version,
        ..wire::CollectionSchema::default()
    }
}

fn unsupported(place: impl std::fmt::Display, what: &str) -> Failure {
    Failure::new(Code::Unsupported, format!("{place}: {what} are not built"))
}

#[cfg(test)]
mod tests;
