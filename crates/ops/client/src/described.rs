//! What a server says about a collection, in domain types.

use anyhow::{Context, bail};
use holdfast_proto::{
    kv,
    milvus::{
        common::ConsistencyLevel,
        milvus::{IndexDescription, QueryRequest},
        schema::{self as wire, FunctionType, field_data::Field, scalar_field::Data},
    },
    schema::{field_to_domain, struct_to_domain},
};
use holdfast_types::{
    CollectionSchema, FieldId, FieldSchema, FunctionId, FunctionKind, FunctionSchema,
};

use crate::server::{Collection, Server, request};

/// The property of an exported schema that lists the collection's indexes in JSON: name, field and parameters of each.
pub const EXPORTED_INDEXES: &str = "export.indexes";
/// The error code of `DescribeIndex` for a collection without indexes.
pub const NO_INDEX: i32 = 700;
/// The `error_code` with which older servers say the same as [`NO_INDEX`].
const OLDER_NO_INDEX: i32 = 25;

/// Converts the schema that a server describes. After schema changes, it may break the rules for
/// new collections.
///
/// # Errors
/// The schema has a type or a function that this release does not know.
pub fn schema(described: &wire::CollectionSchema) -> anyhow::Result<CollectionSchema> {
    let mut fields = Vec::new();
    let mut structs = Vec::new();
    let mut functions = Vec::new();
    for field in described.fields.iter().filter(|it| !it.is_dynamic) {
        fields.push(field_to_domain(field, FieldId(field.field_id))?);
    }
    for parent in &described.struct_array_fields {
        let (parent, members) = struct_to_domain(parent, FieldId(parent.field_id))?;
        structs.push(parent);
        fields.extend(members);
    }
    if described.enable_dynamic_field {
        fields.push(FieldSchema::dynamic(FieldId(0)));
    }
    for function in &described.functions {
        let id_of = |names: &[String]| {
            let found = fields.iter().find(|it| names.contains(&it.name));
            found
                .map(|it| it.id)
                .with_context(|| format!("function {} lacks a field", function.name))
        };
        functions.push(FunctionSchema {
            id: FunctionId(function.id),
            name: function.name.clone(),
            description: function.description.clone(),
            kind: match function.r#type() {
                FunctionType::Bm25 => FunctionKind::Bm25,
                FunctionType::TextEmbedding => FunctionKind::TextEmbedding,
                FunctionType::MinHash => FunctionKind::MinHash,
                _ => bail!(
                    "this release does not know the type of function {}",
                    function.name
                ),
            },
            input: id_of(&function.input_field_names)?,
            output: id_of(&function.output_field_names)?,
            params: kv::to_domain(&function.params),
        });
    }
    Ok(CollectionSchema {
        description: described.description.clone(),
        fields,
        structs,
        functions,
        enable_dynamic_field: described.enable_dynamic_field,
        version: described.version,
    })
}

/// The indexes of a collection, which may have none.
///
/// # Errors
/// The call fails.
pub async fn indexes(of: Collection<'_>) -> anyhow::Result<Vec<IndexDescription>> {
    match of.server.ask(request!(DescribeIndexRequest, of)).await? {
        Err(none) if none.codes.0 == NO_INDEX || none.codes.1 == OLDER_NO_INDEX => Ok(Vec::new()),
        answer => Ok(answer?.index_descriptions),
    }
}

/// The number of rows that a query finds now.
///
/// # Errors
/// The call fails.
pub async fn count(server: &Server, mut query: QueryRequest) -> anyhow::Result<u64> {
    query.output_fields = vec!["count(*)".to_owned()];
    query.consistency_level = ConsistencyLevel::Strong.into();
    let column = server.call(query).await?.fields_data.pop();
    if let Some(Field::Scalars(scalars)) = column.and_then(|it| it.field)
        && let Some(Data::LongData(counts)) = scalars.data
        && let [count] = counts.data[..]
    {
        return Ok(count.unsigned_abs());
    }
    bail!("the server has not counted the rows")
}
