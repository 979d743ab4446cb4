//! Upserts rows: they replace those with the same keys.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use holdfast_meta::{CollectionMeta, limits::Limit};
use holdfast_proto::{
    kv::UPDATE_ONLY,
    milvus::{
        milvus,
        schema::{FieldData, FieldPartialUpdateOp, field_partial_update_op::OpType},
    },
};
use holdfast_segment::CancelOnDrop;
use holdfast_types::{Failure, FieldId, PkList};

use super::condition::Condition;
use crate::{
    Proxy,
    read::plan::unsupported,
    resolve,
    session::Caller,
    write::{
        arrays::{self, ArrayOp},
        embedding::{self, Extent},
        functions,
        idempotency::Writer,
        insert::{Effort, mutation_result, read_columns},
        merge::FieldOps,
        partial::{self, OnMissing, PartialUpsert},
        request::{check_no_principal, check_schema},
        row_router::{RowRouter, channels},
        rows::{field_of, part_of_struct},
        stored_rows::Selection,
        visibility::check_stays_visible,
    },
};

/// Stores rows, which replace those with the same keys.
///
/// If the server generates keys, a row keeps its key, and a given key without a row gets a generated one.
pub(crate) async fn upsert(
    proxy: &Proxy,
    caller: &Caller,
    mut request: milvus::UpsertRequest,
    meta: Arc<CollectionMeta>,
) -> Result<milvus::MutationResult, Failure> {
    check_schema(&meta, request.schema_timestamp)?;
    check_no_principal(&request.rls_principal)?;
    let namespace = resolve::namespace(&meta, &request.namespace, [&request.partition_name])?;
    // An idempotency receipt can't record which rows passed the condition.
    if request.write_condition.is_some() && caller.idempotency_key()?.is_some() {
        return Err(unsupported(
            "an idempotency key beside write_condition, which is safe to repeat without one",
        ));
    }
    let _space = proxy.reserve_announced(request.base.as_mut()).await?;
    let (writer, request) = Writer::of(proxy, &meta, caller, request).await?;
    let writer = writer.by_name(&request.collection_name);
    let verdict = proxy.admission.limiter.admit_write(
        &meta,
        Limit::Upsert,
        &request.partition_name,
        &request,
    );
    writer.admit(verdict.await)?;
    let router = RowRouter::of(&meta, &request.partition_name)?;
    let array_ops = array_ops(&meta, &request.field_ops, &request.fields_data)?;
    let mut only_updates = request
        .base
        .as_ref()
        .is_some_and(|it| it.properties.contains_key(UPDATE_ONLY));
    let is_partial = request.partial_update
        || only_updates
        || request.write_condition.is_some()
        || !array_ops.is_empty();
    let auto_id = meta.schema.client_primary().auto_id;
    // A generated key may belong to another channel than the given one, and no write is atomic across two.
    only_updates |= auto_id && channels(&meta) > 1 && !meta.shards_by_namespace();
    let rows = request.num_rows;

    let given = read_columns(
        proxy,
        &meta,
        namespace.clone(),
        request.fields_data,
        rows,
        false,
    )
    .await?;
    let _memory = functions::reserve(proxy, &meta.schema, &given)?;
    let keys = given.keys(&meta.schema)?;
    check_unique(&keys)?;
    let condition = request
        .write_condition
        .map(|it| Condition::of(&it, &meta.schema, &given, !array_ops.is_empty()))
        .transpose()?;
    let extent = if is_partial {
        Extent::Fields
    } else {
        Extent::Rows
    };
    let (given, _vectors, _) =
        embedding::add_vectors(proxy, &meta.schema, given, extent, Effort::Whole).await?;
    let new_keys = if auto_id && !only_updates {
        Some(writer.new_keys(given.rows).await?)
    } else {
        None
    };
    if !is_partial {
        check_stays_visible(proxy, &meta, &router, &keys).await?;
    }
    if is_partial || auto_id {
        let names_partition = !is_partial || !request.partition_name.is_empty();
        let partial = PartialUpsert {
            given,
            keys,
            new_keys,
            ops: Arc::new(FieldOps {
                arrays: array_ops,
                ..FieldOps::default()
            }),
            router,
            namespace,
            names_partition,
            on_missing: if only_updates {
                OnMissing::Refuse
            } else {
                OnMissing::Insert
            },
            selection: Selection::default(),
            has_whole_rows: !is_partial,
            condition,
            request_rows: (0..rows).collect(),
        };
        return partial::upsert(proxy, &meta, &writer, partial).await;
    }
    let bytes = given.batch_bytes(&meta.schema);
    let owned_meta = Arc::clone(&meta);
    let waiting = CancelOnDrop::new();
    let cancel = waiting.flag();
    // A new row supersedes the older one with the same key, so nothing needs to be deleted.
    let work = move || router.parts(&owned_meta, given.into_batch(&owned_meta.schema, &cancel)?);
    let parts = proxy.pool.run_sized(bytes, work).await??;
    let (ts, _) = writer.send(parts, None, 0).await?;
    let count = i64::from(rows);
    Ok(milvus::MutationResult {
        insert_cnt: count,
        upsert_cnt: count,
        delete_cnt: count,
        ..mutation_result(keys, rows, ts)
    })
}

fn check_unique(keys: &PkList) -> Result<(), Failure> {
    let mut seen = HashSet::with_capacity(keys.len());
    match keys.iter().find(|key| !seen.insert(key.clone())) {
        None => Ok(()),
        Some(key) => Err(Failure::invalid(format!(
            "duplicate primary keys are not allowed in the same batch[key={key}]"
        ))),
    }
}

/// The fields whose given values change the stored arrays instead of replacing them.
fn array_ops(
    meta: &CollectionMeta,
    ops: &[FieldPartialUpdateOp],
    data: &[FieldData],
) -> Result<HashMap<FieldId, ArrayOp>, Failure> {
    let mut found = HashMap::new();
    let mut named = HashSet::new();
    for op in ops {
        let name = &op.field_name;
        let bad = |problem: &str| Failure::invalid(format!("field_ops: field {name}: {problem}"));
        let fields = meta.schema.fields_named(name);
        let field = *fields.first().ok_or_else(|| {
            Failure::invalid(format!(
                "field_ops: field \"{name}\" not found in collection schema"
            ))
        })?;
        if !named.insert(field.id) {
            return Err(Failure::invalid(format!(
                "field_ops: duplicate partial-update op for field \"{name}\": it is listed twice"
            )));
        }
        let (op, op_name) = match OpType::try_from(op.op) {
            Ok(OpType::PathReplace) => return Err(unsupported("field_ops: PATH_REPLACE")),
            _ if !op.path.is_empty() => return Err(bad("only PATH_REPLACE takes a path")),
            Ok(OpType::Replace) if field.top_name() == name => continue,
            Ok(OpType::Replace) => return Err(Failure::invalid(part_of_struct(field))),
            Ok(op) if field.parent.is_some() => {
                return Err(Failure::invalid(format!(
                    "op {} is not supported for struct field {name:?}: replace the whole struct",
                    op.as_str_name()
                )));
            }
            Ok(OpType::ArrayAppend) => (ArrayOp::Append, "ARRAY_APPEND"),
            Ok(OpType::ArrayRemove) => (ArrayOp::Remove, "ARRAY_REMOVE"),
            Err(_) => return Err(bad(&format!("{} is no operation", op.op))),
        };
        if field.id == meta.schema.client_primary().id {
            return Err(Failure::invalid(format!(
                "field_ops: field \"{name}\" is the primary key and cannot carry a partial-update op"
            )));
        }
        if !field.data_type.is_array() {
            return Err(Failure::invalid(format!(
                "field_ops: op {op_name} requires Array field, but field \"{name}\" is {}",
                field.data_type
            )));
        }
        let mut given = None;
        for data in data {
            if field_of(data, &meta.schema)?.id == field.id {
                given = Some(data);
            }
        }
        let Some(given) = given else {
            return Err(Failure::invalid(format!(
                "field_ops: partial-update op targets field \"{name}\" not present in fields_data: the request has no data for it"
            )));
        };
        if op == ArrayOp::Append {
            arrays::check_appended(field, given)?;
        }
        found.insert(field.id, op);
    }
    Ok(found)
}
