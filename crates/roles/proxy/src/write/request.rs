//! Checks that the write calls share.

use holdfast_meta::{CollectionMeta, collection_not_loaded};
use holdfast_types::{Code, Failure, PkList};

use crate::{Proxy, read::plan::unsupported};

/// Refuses columns that were built for another version of the schema. 0 skips the check.
pub(crate) fn check_schema(meta: &CollectionMeta, timestamp: u64) -> Result<(), Failure> {
    if timestamp == 0 || timestamp == meta.updated.0 {
        return Ok(());
    }
    Err(Failure::new(
        Code::SchemaMismatch,
        format!(
            "collection schema mismatch[collection={}][expected={}][actual={timestamp}]: describe the collection again",
            meta.name, meta.updated
        ),
    ))
}

/// Refuses a principal of row-level security, which is not built and would confine the request to
/// some rows.
pub(crate) fn check_no_principal(rls_principal: &str) -> Result<(), Failure> {
    if !rls_principal.is_empty() {
        return Err(unsupported("rls_principal: row-level security"));
    }
    Ok(())
}

/// Refuses a collection with a partition that can't be read, for calls that would overlook its
/// rows.
pub(crate) fn check_all_loaded(meta: &CollectionMeta) -> Result<(), Failure> {
    let Some(load) = &meta.load else {
        return Err(collection_not_loaded(&meta.name));
    };
    if load.partitions.is_empty() {
        return Ok(());
    }
    match meta
        .partitions
        .iter()
        .find(|p| !load.partitions.contains(&p.id))
    {
        None => Ok(()),
        Some(missing) => Err(Failure::new(
            Code::PartitionNotLoaded,
            format!(
                "partition not loaded[partition={}]: it may have rows that this request concerns, load it first",
                missing.name
            ),
        )),
    }
}

/// Reserves consecutive keys for this many new rows, and returns the first.
pub(super) async fn first_new_key(
    proxy: &Proxy,
    meta: &CollectionMeta,
    rows: usize,
) -> Result<i64, Failure> {
    let count = u32::try_from(rows)
        .map_err(|_| Failure::invalid(format!("num_rows: {rows} rows are too many at once")))?;
    proxy
        .catalog
        .allocate_keys(meta, count)
        .await
        .map_err(|f| f.within("num_rows"))
}

/// Generated keys of the type of the collection's primary key.
pub(crate) fn generated_keys(meta: &CollectionMeta, ids: impl Iterator<Item = i64>) -> PkList {
    if meta.schema.client_primary().data_type.is_text() {
        PkList::Str(ids.map(|id| id.to_string().into()).collect())
    } else {
        PkList::Int(ids.collect())
    }
}
