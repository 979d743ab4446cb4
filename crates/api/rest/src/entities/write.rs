//! Insert, upsert, delete.

use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use holdfast_proto::{
    json::rows::RowForm,
    kv::UPDATE_ONLY,
    milvus::{
        common::MsgBase,
        milvus,
        schema::{CollectionSchema, FieldPartialUpdateOp, IDs, field_partial_update_op::OpType},
    },
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    caller::Int64,
    entities::{cell, columns, primary, schema, templates},
    grpc::{Encoded, Rpc},
    json::Raw,
    parser::Span,
    refusal::Refusal,
    reply::{self, Done, Reply},
};

/// Rows to be written.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rows {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    #[serde(default)]
    partition_name: String,
    /// Objects with a value for each field, and dynamic keys.
    #[schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>")]
    data: Span,
    /// Upserts only: fields that are left out keep their values.
    #[serde(default)]
    partial_update: bool,
    /// Upserts only: a partial update that refuses keys without a row, and keeps generated keys.
    #[serde(default)]
    update_only: bool,
    /// Upserts only: how the elements of lists are changed.
    #[serde(default)]
    field_ops: Vec<FieldOp>,
    /// Upserts only: a partial update of only those rows whose versions are newer than the stored ones.
    #[serde(default)]
    write_condition: Option<WriteCondition>,
    /// An insert reads no rows, so this changes nothing. Upserts refuse it.
    #[serde(default)]
    filter: String,
    /// A write is durable when it is acknowledged, whatever the level.
    #[serde(default, rename = "consistencyLevel")]
    _consistency_level: String,
}

/// Compares the version of a given row with that of the stored row.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct WriteCondition {
    /// The integer field with the version.
    field: String,
    /// `gt` or `gte`.
    op: String,
    /// What happens to a key without a row: `insert`, which is the default, `skip` or `error`.
    #[serde(default)]
    on_missing: String,
}

impl WriteCondition {
    fn to_wire(&self) -> Result<milvus::WriteCondition, Refusal> {
        use milvus::write_condition::{MissingRowPolicy, Op};
        let on_missing = match &*self.on_missing {
            "" | "insert" => MissingRowPolicy::InsertIfMissing,
            "skip" => MissingRowPolicy::SkipIfMissing,
            "error" => MissingRowPolicy::ErrorIfMissing,
            _ => {
                return Err(Refusal::invalid(
                    "writeCondition: onMissing must be insert, skip or error",
                ));
            }
        };
        // The proxy refuses an unspecified operator.
        let op = Op::from_str_name(&self.op.to_uppercase()).unwrap_or(Op::Unspecified);
        Ok(milvus::WriteCondition {
            field: self.field.clone(),
            op: op.into(),
            on_missing: on_missing.into(),
        })
    }
}

/// How a partial update changes a list.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct FieldOp {
    field_name: String,
    /// `REPLACE`, `ARRAY_APPEND` or `ARRAY_REMOVE`.
    op: String,
}

/// Inserts rows.
pub(crate) async fn insert(call: Call, rows: Rows) -> Result<Written, Refusal> {
    if rows.partial_update || !rows.field_ops.is_empty() {
        return Err(Refusal::invalid(
            "partialUpdate and fieldOps are for upserts",
        ));
    }
    if rows.write_condition.is_some() {
        return Err(Refusal::invalid("writeCondition is for upserts"));
    }
    if rows.update_only {
        return Err(Refusal::invalid("updateOnly is for upserts"));
    }
    let written = write(&call, rows, RowForm::Whole, |rows, columns| {
        milvus::InsertRequest {
            db_name: rows.db_name,
            collection_name: rows.collection_name,
            namespace: rows.namespace,
            partition_name: rows.partition_name,
            fields_data: columns.columns,
            num_rows: columns.count,
            ..Default::default()
        }
    })
    .await?;
    Ok(Written {
        names: ["insertCount", "insertIds"],
        count: written.insert_cnt,
        ids: written.i_ds.unwrap_or_default(),
        int64: call.caller.int64,
    })
}

/// Inserts rows, and replaces those that have the same keys.
pub(crate) async fn upsert(call: Call, rows: Rows) -> Result<Written, Refusal> {
    if !rows.filter.is_empty() {
        return Err(Refusal::unbuilt("an upsert with a filter"));
    }
    let ops = rows
        .field_ops
        .iter()
        .map(field_op)
        .collect::<Result<_, _>>()?;
    let write_condition = rows
        .write_condition
        .as_ref()
        .map(WriteCondition::to_wire)
        .transpose()?;
    let partial = rows.partial_update || rows.update_only || write_condition.is_some();
    let form = if partial {
        RowForm::Partial
    } else {
        RowForm::Whole
    };
    let written = write(&call, rows, form, move |rows, columns| {
        milvus::UpsertRequest {
            base: rows.update_only.then(|| MsgBase {
                properties: [(UPDATE_ONLY.to_owned(), "true".to_owned())].into(),
                ..MsgBase::default()
            }),
            db_name: rows.db_name,
            collection_name: rows.collection_name,
            namespace: rows.namespace,
            partition_name: rows.partition_name,
            fields_data: columns.columns,
            num_rows: columns.count,
            partial_update: partial,
            field_ops: ops,
            write_condition,
            ..Default::default()
        }
    })
    .await?;
    Ok(Written {
        names: ["upsertCount", "upsertIds"],
        count: written.upsert_cnt,
        ids: written.i_ds.unwrap_or_default(),
        int64: call.caller.int64,
    })
}

fn field_op(op: &FieldOp) -> Result<FieldPartialUpdateOp, Refusal> {
    let kind = OpType::from_str_name(&op.op.trim().to_uppercase());
    let kind = kind.ok_or_else(|| {
        Refusal::invalid(format!(
            "fieldOps: {:?} is not REPLACE, ARRAY_APPEND or ARRAY_REMOVE",
            op.op
        ))
    })?;
    Ok(FieldPartialUpdateOp {
        field_name: op.field_name.clone(),
        path: String::new(),
        op: kind.into(),
    })
}

/// Builds a gRPC request from the rows in the text of the call, and sends it.
async fn write<C: Rpc<Answer = milvus::MutationResult> + 'static>(
    call: &Call,
    rows: Rows,
    form: RowForm,
    request: impl FnOnce(Rows, columns::Rows) -> C + Send + 'static,
) -> Result<milvus::MutationResult, Refusal> {
    let schema: CollectionSchema = schema(call, &rows.db_name, &rows.collection_name).await?;
    let text = call.text.clone();
    let memory = Arc::clone(&call.memory);
    // The columns take about as much memory as their text. Any excess is reserved later, without
    // waiting.
    memory.reserve(text.len()).await?;
    let encoded = call.compute(text.len(), move || {
        let data = rows.data.text(&text)?;
        let columns = columns::read(&schema, form, data, &memory, text.len())?;
        let encoded = Encoded::new(&request(rows, columns))?;
        memory.set(text.len() + encoded.len());
        Ok(encoded)
    });
    Ok(call.fetch(encoded.await?).await?.0)
}

/// How many rows were written, and their keys.
pub(crate) struct Written {
    names: [&'static str; 2],
    count: i64,
    ids: IDs,
    int64: Int64,
}

impl Reply for Written {
    fn respond(self) -> Response {
        let [count, ids] = self.names;
        let head = format!(
            r#"{{"code":0,"cost":0,"data":{{"{count}":{},"{ids}":"#,
            self.count
        );
        let mut out = head.into_bytes();
        cell::write_ids(&mut out, &self.ids, self.int64);
        out.extend(b"}}");
        ([reply::JSON], out).into_response()
    }

    fn schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "properties": {
                "code": { "const": 0 },
                "cost": { "const": 0 },
                "data": {
                    "type": "object",
                    "description": "`insertCount` and `insertIds`, or `upsertCount` and `upsertIds`.",
                },
            },
        })
    }
}

/// Which rows to delete: those that pass `filter`, or those with the keys in `id`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Delete {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    #[serde(default)]
    partition_name: String,
    #[serde(default)]
    filter: String,
    /// Values for the placeholders of the filter.
    #[serde(default)]
    expr_params: Raw,
    /// One primary key, or a list.
    #[serde(default)]
    id: Raw,
    /// A delete sees all writes before it, whatever the level.
    #[serde(default, rename = "consistencyLevel")]
    _consistency_level: String,
}

/// The number of deleted rows.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deleted {
    delete_count: i64,
}

/// Deletes rows.
pub(crate) async fn delete(call: Call, request: Delete) -> Result<Done<Deleted>, Refusal> {
    let (expr, values) = match &request.id {
        Some(keys) if !request.filter.is_empty() && !matches!(keys.get(), "[]" | "\"\"") => {
            return Err(Refusal::invalid(
                "filter and id: give one of them, or write the keys in the filter",
            ));
        }
        _ if !request.filter.is_empty() => {
            (request.filter, templates::templates(&request.expr_params)?)
        }
        Some(keys) => {
            let schema = schema(&call, &request.db_name, &request.collection_name).await?;
            templates::by_key(primary(&schema)?, keys.get())?
        }
        None => return Err(Refusal::missing("filter or id")),
    };
    let deleted = call.grpc(milvus::DeleteRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace: request.namespace,
        partition_name: request.partition_name,
        expr,
        expr_template_values: values,
        ..Default::default()
    });
    Ok(Done::with_cost(Deleted {
        delete_count: deleted.await?.delete_cnt,
    }))
}
