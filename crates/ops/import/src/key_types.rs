//! The types of the dynamic keys that columns of CSV files fill.
//!
//! A CSV file has only text. If it turned the stored prices into text, filters would no longer find them.

use std::collections::BTreeMap;

use holdfast_client::{request, server::Collection};
use holdfast_proto::{kv::pair, milvus::common::ConsistencyLevel};
use holdfast_row_files::KeyType;
use holdfast_types::{CollectionSchema, schema::DYNAMIC_FIELD};
use serde_json::Value;

use crate::{Options, layout::field_for, profile::Profile, sync::objects_of};

/// How many stored values of a key are looked at.
const SAMPLE_ROWS: usize = 100;

/// The columns whose dynamic key has one type in the stored rows, other than text. There are none if the
/// user may not read those rows, or the collection is not loaded.
pub(crate) async fn find(
    at: Collection<'_>,
    schema: &CollectionSchema,
    profile: &Profile,
    options: &Options,
) -> anyhow::Result<BTreeMap<String, KeyType>> {
    let mut found = BTreeMap::new();
    for column in profile
        .columns
        .iter()
        .filter(|it| it.is_untyped && schema.enable_dynamic_field)
    {
        if field_for(&column.name, schema, options).is_some() || column.name == DYNAMIC_FIELD {
            continue;
        }
        let key = options.rename.get(&column.name).unwrap_or(&column.name);
        let query = request!(QueryRequest, at,
            expr: format!("exists {DYNAMIC_FIELD}[{}]", Value::from(&**key)),
            namespace: options.namespace.clone(),
            output_fields: vec![DYNAMIC_FIELD.to_owned()],
            query_params: vec![pair("limit", SAMPLE_ROWS.to_string())],
            consistency_level: ConsistencyLevel::Strong.into(),
        );
        let Ok(answer) = at.server.ask(query).await? else {
            continue;
        };
        let mut types = Vec::new();
        for object in answer.fields_data.iter().flat_map(objects_of) {
            types.push(match serde_json::from_slice::<Value>(object)?[key] {
                Value::Null => continue,
                Value::String(_) => None,
                Value::Bool(_) => Some(KeyType::Bool),
                Value::Number(_) => Some(KeyType::Number),
                Value::Array(_) | Value::Object(_) => Some(KeyType::Json),
            });
        }
        types.dedup();
        if let [Some(only)] = types[..] {
            found.insert(column.name.clone(), only);
        }
    }
    Ok(found)
}
