//! Finds collections, partitions and fields by name; checks that calls share.

use std::{sync::Arc, time::Duration};

pub(crate) use holdfast_admission::resolve::{DEFAULT_PARTITION, target};
use holdfast_meta::{CollectionMeta, NameOf, check_name, database_not_found};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_types::{
    Code, CollectionId, CollectionSchema, Failure, FieldSchema, Namespace, PartitionId, Timestamp,
    TtlCutoff, limits::MAX_NAME_LENGTH,
};

use crate::{Proxy, session::Caller};

/// The collection of this name or alias. One that the caller may not know is not found.
pub(crate) fn collection(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    name: &str,
) -> Result<Arc<CollectionMeta>, Failure> {
    holdfast_admission::resolve::collection(&proxy.snapshot(), caller, database, name)
}

/// The collection of this name or alias, or of this id when the request names none.
pub(crate) fn collection_or_id(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    name: &str,
    id: i64,
) -> Result<Arc<CollectionMeta>, Failure> {
    if !name.is_empty() || id == 0 {
        return collection(proxy, caller, database, name);
    }
    let database = caller.database(database);
    check_name(NameOf::Database, database)?;
    if !caller.sees_database(database) {
        return Err(database_not_found(database));
    }
    let snapshot = proxy.snapshot();
    let database_id = snapshot.database(database)?.id;
    snapshot
        .collection(CollectionId(id))
        .filter(|c| c.moment.is_none() && c.database == database_id && caller.sees(database, c))
        .cloned()
        .ok_or_else(|| {
            Failure::new(
                Code::CollectionNotFound,
                format!("collection not found[database={database}][collection={id}]"),
            )
        })
}

/// Like [`collection_or_id`], but returns the name, which is what the coordinator takes.
pub(crate) fn target_or_id(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
    name: &str,
    id: i64,
) -> Result<CollectionName, Failure> {
    if !name.is_empty() || id == 0 {
        return target(caller, database, name);
    }
    let meta = collection_or_id(proxy, caller, database, name, id)?;
    target(caller, database, &meta.name)
}

/// The ids of partitions by name; `None`, which means all of them, when no name is given.
/// In a collection with namespaces, the names are for [`namespace`].
pub(crate) fn partitions(
    meta: &CollectionMeta,
    names: &[String],
) -> Result<Option<Arc<[PartitionId]>>, Failure> {
    if names.is_empty() || meta.schema.has_namespaces() {
        return Ok(None);
    }
    if meta.schema.partition_key().is_some() {
        return Err(Failure::invalid(
            "partition_names: not support manually specifying the partition names if partition key mode is used",
        ));
    }
    names
        .iter()
        .map(|name| partition(meta, name))
        .collect::<Result<Vec<_>, _>>()
        .map(|ids| Some(ids.into()))
}

/// The namespace to which a read or a write is confined. `None` only if the collection has no
/// namespaces.
pub(crate) fn namespace<'n>(
    meta: &CollectionMeta,
    namespaces: impl IntoIterator<Item = &'n String>,
    partitions: impl IntoIterator<Item = &'n String>,
) -> Result<Option<Namespace>, Failure> {
    let named = named_namespace(meta, namespaces, partitions)?;
    if named.is_none() && meta.schema.has_namespaces() {
        return Err(Failure::invalid(format!(
            "collection {} has namespaces, but the request names none: pass namespace, or the same name as partition_name where the client does not send it, as in pymilvus's upsert and delete",
            meta.name
        )));
    }
    Ok(named)
}

/// The namespace that a request names, if any. In a collection with namespaces, the name of a
/// partition is a synonym. All names must agree.
pub(crate) fn named_namespace<'n>(
    meta: &CollectionMeta,
    namespaces: impl IntoIterator<Item = &'n String>,
    partitions: impl IntoIterator<Item = &'n String>,
) -> Result<Option<Namespace>, Failure> {
    // Some clients name the default partition when their user names none.
    let synonyms = partitions
        .into_iter()
        .filter(|name| meta.schema.has_namespaces() && *name != DEFAULT_PARTITION);
    let mut names = namespaces
        .into_iter()
        .chain(synonyms)
        .filter(|name| !name.is_empty());
    let Some(first) = names.next() else {
        return Ok(None);
    };
    check_has_namespaces(meta)?;
    let namespace = Namespace::new(first)?;
    match names.find(|name| *name != first) {
        None => Ok(Some(namespace)),
        Some(other) => Err(Failure::invalid(format!(
            "the request names two namespaces, {namespace} and {other:.255}: send one request for each"
        ))),
    }
}

/// Refuses a collection without namespaces.
pub(crate) fn check_has_namespaces(meta: &CollectionMeta) -> Result<(), Failure> {
    if meta.schema.has_namespaces() {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "collection {} has no namespaces: name none, or create a collection with enable_namespace or the property namespace.enabled",
        meta.name
    )))
}

/// The id of a partition by name.
pub(crate) fn partition(meta: &CollectionMeta, name: &str) -> Result<PartitionId, Failure> {
    let found = meta.partition(name).map(|p| p.id);
    found.ok_or_else(|| no_partition(name))
}

/// The failure for a missing partition, worded in both ways that Milvus uses.
pub(crate) fn no_partition(name: &str) -> Failure {
    let shown: String = name.chars().take(MAX_NAME_LENGTH).collect();
    let broken = check_name(NameOf::Partition, name).err();
    let rule = broken.map_or_else(String::new, |f| format!(": {}", f.message));
    Failure::new(
        Code::PartitionNotFound,
        format!("partition name {shown} not found: partition not found[partition={shown}]{rule}"),
    )
}

/// Changes an `InvalidArgument` failure to `SchemaForbids` if `is_why` returns true for the
/// collection's schema.
pub(crate) fn as_schema_failure(
    proxy: &Proxy,
    name: &CollectionName,
    failure: Failure,
    is_why: impl FnOnce(&CollectionSchema) -> bool,
) -> Failure {
    let snapshot = proxy.snapshot();
    let meta = snapshot.resolve(&name.database, &name.collection);
    if failure.code == Code::InvalidArgument && meta.is_ok_and(|meta| is_why(&meta.schema)) {
        return Failure::new(Code::SchemaForbids, failure.message);
    }
    failure
}

/// A declared field by name.
pub(crate) fn field<'a>(meta: &'a CollectionMeta, name: &str) -> Result<&'a FieldSchema, Failure> {
    meta.schema
        .field(name)
        .ok_or_else(|| Failure::invalid(format!("field {name} not exist")))
}

/// The cutoff for rows that have outlived their time to live. In a hidden branch, time stands
/// still.
pub(crate) fn expired_before(proxy: &Proxy, meta: &CollectionMeta) -> Option<TtlCutoff> {
    match meta.moment {
        Some(moment) => expired_at(proxy, moment.at, meta),
        None => meta.expired(|age| proxy.clock.unix_ms_ago(age)),
    }
}

/// Like [`expired_before`], at the timestamp of a view, so that all reads of the view agree. Also
/// `None` if the timestamp is ahead of the clock, because live rows would count as expired.
pub(crate) fn expired_at(proxy: &Proxy, ts: Timestamp, meta: &CollectionMeta) -> Option<TtlCutoff> {
    /// Timestamps can be this far ahead even when all clocks are correct.
    const LEAD_MS: u64 = 10_000;
    let before = |age: Duration| {
        let age_ms = age.as_secs().saturating_mul(1_000);
        ts.unix_ms().saturating_sub(age_ms)
    };
    let age = meta.ttl().unwrap_or_default();
    let expired = meta.expired(before)?;
    (before(age) <= proxy.clock.unix_ms_ago(age) + LEAD_MS).then_some(expired)
}
