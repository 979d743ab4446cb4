//! Refuses writes that would hide rows. A row lives in one partition, and some partitions may not
//! be loaded.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::Guarantee;
use holdfast_segment::QuerySpec;
use holdfast_types::{Code, Failure, Pk, PkList};

use crate::{
    Proxy,
    read::view::{Scope, View, with_view},
    resolve,
    write::{row_router::RowRouter, rows::keys_in},
};

/// Refuses to move readable rows to a partition that is not loaded. `keys` are the keys of the rows
/// that the write replaces, whether they exist or not.
///
/// Costs a read, but only if the collection is loaded and the partition is not.
pub(crate) async fn check_stays_visible(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    router: &RowRouter,
    keys: &PkList,
) -> Result<(), Failure> {
    // With a partition key, either all partitions are loaded or none.
    let (Some(load), RowRouter::One(target)) = (&meta.load, router) else {
        return Ok(());
    };
    if load.serves(*target) {
        return Ok(());
    }
    let visible = with_view!(proxy, meta, Scope::Loaded, Guarantee::Strong, |view| first(
        proxy, view, keys
    ))?;
    let Some(key) = visible else {
        return Ok(());
    };
    let name = meta.partition_by_id(*target).map_or("?", |p| &*p.name);
    Err(Failure::new(
        Code::PartitionNotLoaded,
        format!(
            "partition not loaded[partition={name}]: the row with key {key} is in a loaded partition, and no read would \
             find it after the move: load partition {name} first"
        ),
    ))
}

/// The first of these keys that has a row.
async fn first(proxy: &Proxy, view: &View, keys: &PkList) -> Result<Option<Pk>, Failure> {
    let primary = view.meta.schema.client_primary();
    let spec = QuerySpec {
        filter: None,
        keys: Some(keys.clone()),
        fields: vec![primary.id],
        limit: Some(1),
        after: None,
        at: view.ts,
        ttl_before: resolve::expired_before(proxy, &view.meta),
        one_per_namespace: false,
    };
    let rows = view.query(proxy, spec, false).await?.batch;
    Ok(keys_in(&rows, &view.meta.schema)?.iter().next())
}
