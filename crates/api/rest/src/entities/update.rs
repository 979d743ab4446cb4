//! Updates rows by key or by filter.

use holdfast_proto::{
    kv::DELETE_IDS,
    milvus::{
        common::MsgBase,
        milvus::{self, FieldChange, field_change::Operation},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    entities::{primary, schema, templates},
    json::{self, Raw},
    refusal::Refusal,
    reply::Done,
};

/// Which rows to change, and how. With both `id` and `filter`, a row must have one of the keys and pass
/// the filter.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Update {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    /// If set, rows of other partitions stay as they are.
    #[serde(default)]
    partition_name: String,
    /// The primary key of the row to change, or a list of keys.
    #[serde(default)]
    id: Raw,
    #[serde(default)]
    filter: String,
    /// Values for the placeholders of the filter.
    #[serde(default)]
    expr_params: Raw,
    /// An object with the new values of fields and dynamic keys.
    #[serde(default)]
    set: Raw,
    /// An object with the number to add to each of them.
    #[serde(default)]
    increment: Raw,
    /// An object with the list of elements to add to each of them.
    #[serde(default)]
    append: Raw,
    /// An object with the list of elements to remove from each of them.
    #[serde(default)]
    remove: Raw,
    /// Dynamic keys to remove, and fields to make null.
    #[serde(default)]
    unset: Vec<String>,
    /// Checks and counts the rows, and changes none.
    #[serde(default)]
    dry_run: bool,
}

/// What an update has done.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Updated {
    /// The number of changed rows.
    update_count: i64,
    /// What `holdfast restore rows --undo-update` takes. Absent if no row was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    undo_id: Option<String>,
}

/// Changes some fields of stored rows.
pub(crate) async fn update(call: Call, request: Update) -> Result<Done<Updated>, Refusal> {
    let change = |operation: Operation, field_name, json_value: &str| FieldChange {
        field_name,
        operation: operation.into(),
        json_value: json_value.to_owned(),
    };
    let unset = request.unset.into_iter();
    let mut changes = Vec::from_iter(unset.map(|name| change(Operation::Unset, name, "")));
    for (key, operation, object) in [
        ("set", Operation::Set, &request.set),
        ("increment", Operation::Increment, &request.increment),
        ("append", Operation::Append, &request.append),
        ("remove", Operation::Remove, &request.remove),
    ] {
        let Some(object) = object else { continue };
        let read = json::each_member(object.get(), |name, value| {
            changes.push(change(operation, name.into_owned(), value));
            Ok(())
        });
        read.map_err(|refusal| refusal.within(key))?;
    }
    let primary_keys = match &request.id {
        Some(keys) => {
            let schema = schema(&call, &request.db_name, &request.collection_name).await?;
            Some(templates::read_keys(primary(&schema)?, keys.get())?)
        }
        None if request.filter.is_empty() => return Err(Refusal::missing("filter or id")),
        None => None,
    };
    let updated = call.grpc(milvus::UpdateRequest {
        base: Some(MsgBase {
            properties: [(DELETE_IDS.to_owned(), "true".to_owned())].into(),
            ..MsgBase::default()
        }),
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace: request.namespace,
        partition_name: request.partition_name,
        primary_keys,
        filter: request.filter,
        filter_values: templates::templates(&request.expr_params)?,
        changes,
        dry_run: request.dry_run,
        ..Default::default()
    });
    let updated = updated.await?;
    let ids = updated
        .status
        .and_then(|mut it| it.extra_info.remove(DELETE_IDS));
    Ok(Done::with_cost(Updated {
        update_count: updated.changed_cnt,
        undo_id: ids.filter(|ids| !ids.is_empty()),
    }))
}
