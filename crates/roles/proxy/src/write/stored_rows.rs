//! Reads the rows that a partial upsert or an update changes.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use arrow_array::RecordBatch;
use holdfast_expr::Predicate;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{read::Guarantee, write::rows_bytes};
use holdfast_segment::QuerySpec;
use holdfast_types::{Code, Failure, FieldId, PartitionId, Pk, PkList, Timestamp};

use super::{
    partial::{Form, PartialUpsert},
    request::check_all_loaded,
    row_router::RowRouter,
    rows::{ROWS_BYTES_MAX, keys_in},
};
use crate::{
    Proxy,
    read::view::{View, with_view},
    resolve,
};

/// The rows that a request may change. Other rows count as missing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    /// Only rows in these partitions.
    pub(crate) partitions: Option<Arc<[PartitionId]>>,
    /// Only rows that pass this filter.
    pub(crate) filter: Option<Arc<Predicate>>,
}

/// Rows as they were stored at one point in time.
pub(super) struct StoredRows {
    pub(super) at: Timestamp,
    pub(super) keys: PkList,
    /// The fields of the rows. `None` if whole rows replace them.
    pub(super) rows: Option<RecordBatch>,
    /// The partition of each row, if rows stay where they are and may be in different ones.
    pub(super) partitions: Option<Vec<PartitionId>>,
}

impl StoredRows {
    pub(super) fn bytes(&self) -> u64 {
        self.rows.as_ref().map_or(0, rows_bytes)
    }
}

/// The latest rows with the keys of a request, with the fields that it needs to write them in this form.
pub(super) async fn latest(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    partial: &PartialUpsert,
    form: Form,
) -> Result<StoredRows, Failure> {
    if partial.has_whole_rows && check_all_loaded(meta).is_err() {
        return ask_owners(proxy, meta, partial).await;
    }
    let fields = &partial.stored_fields(meta, form);
    with_view!(
        proxy,
        meta,
        partial.scope(),
        Guarantee::Strong,
        |view| read(proxy, view, partial, fields, form)
    )
}

async fn read(
    proxy: &Proxy,
    view: &View,
    partial: &PartialUpsert,
    fields: &[FieldId],
    form: Form,
) -> Result<StoredRows, Failure> {
    let spec = QuerySpec {
        filter: partial.selection.filter.clone(),
        ..by_keys(proxy, view, partial.keys.clone(), fields)
    };
    let rows = view.query(proxy, spec, false).await?.batch;
    if rows_bytes(&rows) > ROWS_BYTES_MAX as u64 {
        return Err(Failure::invalid(format!(
            "the stored rows of the keys take more than {ROWS_BYTES_MAX} bytes, send fewer rows at a time"
        )));
    }
    let stay = form == Form::Rows
        && !partial.names_partition
        && matches!(partial.router, RowRouter::One(_))
        && view.meta.partitions.len() > 1;
    let keys = keys_in(&rows, &view.meta.schema)?;
    let partitions = if stay {
        Some(partitions_of(proxy, view, &keys).await?)
    } else {
        None
    };
    Ok(StoredRows {
        at: view.ts,
        keys,
        rows: (!partial.has_whole_rows).then_some(rows),
        partitions,
    })
}

/// Asks the owners of the shards which keys have a row, because no query reaches all partitions.
async fn ask_owners(
    proxy: &Proxy,
    meta: &CollectionMeta,
    partial: &PartialUpsert,
) -> Result<StoredRows, Failure> {
    // Take the timestamp first, so that a row that changes meanwhile is a conflict.
    let streams = &proxy.streams;
    let point = streams
        .read_point(meta.id.into(), Guarantee::Strong)
        .await?;
    let live = streams.find_live_keys(meta.id.into(), partial.stored_keys());
    let live = live.await.map_err(|mut failure| {
        // The router does not wait for an owner that may lack this call.
        if failure.code == Code::Unsupported {
            failure.code = Code::Unavailable;
        }
        failure.within("the upsert must find out which of its keys have a row")
    })?;
    Ok(StoredRows {
        at: point.ts,
        keys: meta.schema.client_keys(live.keys.into_iter().collect())?,
        rows: None,
        partitions: None,
    })
}

/// Builds a query for `fields` of the rows with these keys.
fn by_keys(proxy: &Proxy, view: &View, keys: PkList, fields: &[FieldId]) -> QuerySpec {
    QuerySpec {
        filter: None,
        keys: Some(keys),
        fields: fields.to_vec(),
        limit: None,
        after: None,
        at: view.ts,
        ttl_before: resolve::expired_before(proxy, &view.meta),
        one_per_namespace: false,
    }
}

/// The partition of each of these keys, which all have a row.
///
/// Rows do not say which partition they are in. So the partitions that have any of them are halved
/// until one is left.
async fn partitions_of(
    proxy: &Proxy,
    view: &View,
    keys: &PkList,
) -> Result<Vec<PartitionId>, Failure> {
    let primary = view.meta.schema.client_primary();
    let mut all = Vec::from_iter(view.meta.partitions.iter().map(|it| it.id));
    all.retain(|id| {
        view.read
            .partitions
            .as_ref()
            .is_none_or(|read| read.contains(id))
    });
    all.sort_unstable();
    let mut found_in: HashMap<Pk, PartitionId> = HashMap::new();
    let mut groups = vec![(&all[..], keys.clone())];
    while let Some((partitions, mut wanted)) = groups.pop() {
        for half in partitions.chunks(partitions.len().div_ceil(2).max(1)) {
            if wanted.is_empty() {
                break;
            }
            let mut narrowed = view.clone();
            narrowed.read.partitions = Some(half.into());
            let spec = by_keys(proxy, view, wanted.clone(), &[primary.id]);
            let found = narrowed.query(proxy, spec, false).await?;
            let found = keys_in(&found.batch, &view.meta.schema)?;
            let here: HashSet<Pk> = found.iter().collect();
            wanted = wanted.iter().filter(|key| !here.contains(key)).collect();
            match half {
                [only] => found_in.extend(here.into_iter().map(|key| (key, *only))),
                _ => groups.push((half, found)),
            }
        }
    }
    let partitions = keys.iter().map(|key| found_in.get(&key).copied());
    // The partition was created or dropped after this call had read the catalog.
    partitions.collect::<Option<_>>().ok_or_else(|| {
        Failure::new(
            Code::Conflict,
            "a row is in a partition that was created or dropped in between",
        )
    })
}
