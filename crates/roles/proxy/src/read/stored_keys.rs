//! Translates between the keys of a namespace and the stored keys that nodes know.
//!
//! A [`View`] of a namespace takes and returns the client's keys. To all code above it, the
//! namespace looks like a collection of its own.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use holdfast_expr::Predicate;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::HitLists;
use holdfast_segment::{QuerySpec, Rows};
use holdfast_types::{CollectionSchema, Failure, Namespace, Pk, PkList, columns};

use super::{memory::ReadMemory, nearest::HIT_BYTES, view::View};
use crate::Proxy;

/// The memory of a stored key besides its text.
const KEY_OVERHEAD_BYTES: usize = 48;

impl View {
    /// A query as the nodes take it.
    pub(super) fn with_stored_keys(&self, mut spec: QuerySpec) -> QuerySpec {
        if let Some(namespace) = &self.read.namespace {
            spec.keys = spec.keys.map(|keys| namespace.stored_keys(&keys));
            spec.after = spec.after.map(|key| namespace.stored_key(&key));
            // Each row comes with its stored key, which contains the client's key.
            let key = self.meta.schema.client_primary().id;
            spec.fields.retain(|field| *field != key);
        }
        spec
    }

    /// Gives the hits of the nodes the client's keys.
    pub(super) async fn hits_for_client(
        &self,
        proxy: &Proxy,
        mut found: HitLists,
    ) -> Result<HitLists, Failure> {
        let Some(namespace) = self.read.namespace.clone() else {
            return Ok(found);
        };
        let schema = Arc::clone(&self.meta.schema);
        let hits: usize = found.iter().map(Vec::len).sum();
        let translate = move || {
            for hit in found.iter_mut().flatten() {
                check_within(&namespace, &hit.pk)?;
                hit.pk = schema.client_key(&hit.pk)?;
            }
            Ok::<_, Failure>(found)
        };
        proxy
            .pool
            .run_sized(HIT_BYTES * hits as u64, translate)
            .await?
    }

    /// Gives the rows of the nodes the client's keys.
    pub(super) async fn rows_for_client(&self, proxy: &Proxy, rows: Rows) -> Result<Rows, Failure> {
        let Some(namespace) = self.read.namespace.clone() else {
            return Ok(rows);
        };
        let schema = Arc::clone(&self.meta.schema);
        let bytes = HIT_BYTES * rows.len() as u64;
        let translate = move || {
            let batch = replace_keys(&schema, &namespace, &rows.batch)?;
            Ok::<_, Failure>(Rows {
                batch,
                is_cut: rows.is_cut,
            })
        };
        proxy.pool.run_sized(bytes, translate).await?
    }
}

/// Replaces the first column, which has the stored keys, by that of the client's keys.
fn replace_keys(
    schema: &CollectionSchema,
    namespace: &Namespace,
    rows: &RecordBatch,
) -> Result<RecordBatch, Failure> {
    let stored = keys_of_nodes(rows)?;
    stored
        .iter()
        .try_for_each(|key| check_within(namespace, &key))?;
    let mut fields = rows.schema_ref().fields().to_vec();
    let mut values = rows.columns().to_vec();
    fields[0] = Arc::new(columns::arrow_field(schema.client_primary()));
    values[0] = schema.client_keys(stored)?.to_array();
    RecordBatch::try_new(Arc::new(Schema::new(fields)), values)
        .map_err(|e| Failure::internal(format!("the keys of a namespace don't fit its rows: {e}")))
}

/// The keys of rows as the nodes have returned them.
pub(crate) fn keys_of_nodes(rows: &RecordBatch) -> Result<PkList, Failure> {
    let keys = rows
        .columns()
        .first()
        .and_then(|column| PkList::from_array(column));
    keys.ok_or_else(|| Failure::internal("rows without their primary key"))
}

/// Fails a read rather than show it the row of another tenant.
fn check_within(namespace: &Namespace, stored: &Pk) -> Result<(), Failure> {
    if namespace.contains(stored) {
        return Ok(());
    }
    Err(Failure::internal(
        "a node has returned a row of another namespace",
    ))
}

/// Reserves memory for the stored keys of the keys that a filter lists.
pub(crate) fn reserve(
    meta: &CollectionMeta,
    namespace: Option<&Namespace>,
    filter: Option<&Predicate>,
    memory: &mut ReadMemory,
) -> Result<(), Failure> {
    let Some((namespace, filter)) = namespace.zip(filter) else {
        return Ok(());
    };
    let Some(keys) = filter.required_keys(meta.schema.client_primary().id) else {
        return Ok(());
    };
    let added = keys.len() * (namespace.prefix().len() + KEY_OVERHEAD_BYTES);
    memory.reserve(
        keys.bytes() + added as u64,
        "filter: list fewer keys at a time, or raise memory_budget",
    )
}
