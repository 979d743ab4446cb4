//! `holdfast collections describe`.

use holdfast_client::{
    described,
    server::{Collection, request},
};
use holdfast_proto::{
    kv,
    milvus::{
        common::KeyValuePair,
        milvus::IndexDescription,
        schema::{FieldSchema, FunctionSchema},
    },
};
use holdfast_types::DataType;
use serde_json::{Map, Value, json};

use crate::answer::{Answer, cell};

pub(super) async fn describe(at: Collection<'_>) -> anyhow::Result<Answer> {
    let described = at
        .server
        .call(request!(DescribeCollectionRequest, at))
        .await?;
    let indexes = described::indexes(at).await?;
    let consistency = described.consistency_level().as_str_name();
    let schema = described.schema.unwrap_or_default();
    let declared = schema.fields.iter().filter(|it| !it.is_dynamic);
    let mut fields = Vec::from_iter(declared.map(|it| field(&it.name, it)));
    for parent in &schema.struct_array_fields {
        let members = parent.fields.iter();
        fields.extend(members.map(|it| field(&format!("{}[{}]", parent.name, it.name), it)));
    }
    let functions = schema.functions.iter().map(function).collect();
    let indexes = indexes.iter().map(index).collect();
    let fields = listing(fields, &["field", "type", "flags", "params"], "no fields");
    let functions = listing(
        functions,
        &["function", "type", "input", "output", "params"],
        "no functions",
    );
    let indexes = listing(
        indexes,
        &["index", "field", "state", "params", "problem"],
        "no indexes",
    );

    let mut facts = vec![
        format!("shards: {}", described.shards_num),
        format!("consistency: {consistency}"),
    ];
    facts.extend(schema.enable_namespace.then(|| "has namespaces".to_owned()));
    facts.extend(
        schema
            .enable_dynamic_field
            .then(|| "takes dynamic keys".to_owned()),
    );
    facts.extend(described.aliases.iter().map(|it| format!("alias: {it}")));
    facts.extend(
        described
            .properties
            .iter()
            .map(|it| format!("{}={}", it.key, it.value)),
    );
    let name = &described.collection_name;
    Ok(Answer {
        text: format!(
            "{}.{name}\n  {}\n\n{}\n{}\n{}",
            at.server.database,
            facts.join("\n  "),
            fields.text,
            functions.text,
            indexes.text
        ),
        json: json!({
            "database": at.server.database, "name": name, "description": schema.description,
            "shards": described.shards_num, "consistency": consistency,
            "has_namespaces": schema.enable_namespace, "has_dynamic_keys": schema.enable_dynamic_field,
            "aliases": described.aliases, "properties": object(&described.properties),
            "fields": fields.json, "functions": functions.json, "indexes": indexes.json,
        }),
    })
}

/// A listing whose table shows the object `params` as `key=value`.
fn listing(rows: Vec<Value>, keys: &[&str], none: &str) -> Answer {
    let mut shown = rows.clone();
    for row in &mut shown {
        let params = row["params"].as_object().into_iter().flatten();
        row["params"] = params
            .map(|(key, value)| format!("{key}={}", cell(value)))
            .collect();
    }
    Answer {
        json: rows.into(),
        ..Answer::listing(shown, keys, none)
    }
}

fn field(name: &str, field: &FieldSchema) -> Value {
    let type_name = |number| DataType::name_of(number).unwrap_or("Array");
    let data_type = match field.element_type {
        0 => type_name(field.data_type).to_owned(),
        element => format!("Array<{}>", type_name(element)),
    };
    let flags = [
        (field.is_primary_key, "primary key"),
        (field.auto_id, "generated"),
        (field.is_partition_key, "partition key"),
        (field.is_clustering_key, "clustering key"),
        (field.nullable, "nullable"),
        (field.default_value.is_some(), "has a default"),
    ];
    let flags = Vec::from_iter(flags.into_iter().filter(|it| it.0).map(|it| it.1));
    json!({ "field": name, "type": data_type, "flags": flags, "params": object(&field.type_params) })
}

fn function(function: &FunctionSchema) -> Value {
    json!({
        "function": function.name, "type": function.r#type().as_str_name(),
        "input": function.input_field_names, "output": function.output_field_names,
        "params": object(&function.params),
    })
}

fn index(index: &IndexDescription) -> Value {
    json!({
        "index": index.index_name, "field": index.field_name, "state": index.state().as_str_name(),
        "params": object(&index.params), "problem": index.index_state_fail_reason,
    })
}

fn object(pairs: &[KeyValuePair]) -> Map<String, Value> {
    let pairs = kv::to_domain(pairs).into_iter();
    pairs.map(|(key, value)| (key, value.into())).collect()
}
