//! Collections: create, describe, list, rename, alter, truncate, drop.

use std::sync::Arc;

use holdfast_access::Privilege;
use holdfast_admission::Target;
use holdfast_meta::{
    CollectionMeta, NameOf, check_name, check_sought_name, collection_not_loaded,
    database_not_found,
    model::CONSISTENCY_MAX,
    property::{DYNAMIC, NAMESPACE_ENABLED, NO_FUNCTION_CHECK, TIMEZONE, WINDOW, parse_window},
};
use holdfast_node_api::coordinator::{CollectionName, CreateCollection, LoadState};
use holdfast_proto::{
    kv::{self, Params},
    milvus::{
        common::{KeyValuePair, Status},
        milvus::{self, ShowType},
    },
    schema, status,
};
use holdfast_text::version;
use holdfast_types::{
    Cause, Code, CollectionSchema, DatabaseId, Failure, Zone,
    limits::{MAX_PARTITIONS, MAX_SHARDS},
};
use humantime_serde::re::humantime::format_duration;

use super::{analyzer_versions, change::change, channel};
use crate::{
    Proxy, past, resolve,
    session::Caller,
    write::{embedding, functions},
};

/// Creates a collection. Creating the same one again succeeds.
pub(crate) async fn create(
    proxy: &Proxy,
    caller: &Caller,
    mut request: milvus::CreateCollectionRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let _space = proxy.reserve_announced(request.base.as_mut()).await?;
    let mut sent = schema::decode(&request.schema)?;
    let properties = Params::new("properties", &request.properties)?;
    sent.enable_namespace |= properties.boolean(NAMESPACE_ENABLED)? == Some(true);
    request.properties.retain(|it| it.key != NAMESPACE_ENABLED);
    let zone = settle_zone(proxy, &name, &mut request.properties)?;
    for field in &mut sent.fields {
        schema::read_default_in(field, &zone).map_err(of_field)?;
    }
    let sent = schema::to_domain(&sent).map_err(of_field)?;
    let mut schema = sent.clone();
    let creating = async {
        for field in &mut schema.fields {
            *field = analyzer_versions::assign(proxy, field.clone()).await?;
        }
        create_with(proxy, name.clone(), schema.clone(), &request).await
    };
    let refused = match creating.await {
        Err(refused) if refused.code == Code::InvalidArgument => refused,
        created => return created,
    };
    // The same definitions may already exist with an earlier version of their analyzers.
    let existing = proxy
        .snapshot()
        .resolve(&name.database, &name.collection)
        .map(|meta| Arc::clone(&meta.schema));
    let Ok(stored) = existing else {
        return Err(refused);
    };
    if !has_fields_of(&stored, &sent) {
        // At format level 1, a definition is stored without the version that it names.
        let first = analyzer_versions::all_at_level_1(proxy, sent.clone()).await;
        if !first.is_ok_and(|first| has_fields_of(&stored, &first)) {
            return Err(refused);
        }
    }
    let mut schema = sent;
    for (field, stored) in schema.fields.iter_mut().zip(&stored.fields) {
        field.type_params.clone_from(&stored.type_params);
    }
    create_with(proxy, name, schema, &request).await
}

/// Marks the refusal of a new collection as one of its fields or functions.
fn of_field(failure: Failure) -> Failure {
    failure.caused_by(Cause::Field)
}

/// Returns the time zone of a new collection. If it names none, the database's zone is copied into
/// its properties, so that a later change of the database does not affect it.
fn settle_zone(
    proxy: &Proxy,
    name: &CollectionName,
    properties: &mut Vec<KeyValuePair>,
) -> Result<Zone, Failure> {
    if let Some(named) = kv::get(properties, TIMEZONE) {
        return Zone::named(named);
    }
    let snapshot = proxy.snapshot();
    // Creating the collection again must succeed, even if the database's zone has changed since.
    let zone = match snapshot.resolve(&name.database, &name.collection) {
        Ok(meta) => meta.properties.contains_key(TIMEZONE).then(|| meta.zone()),
        Err(_) => snapshot
            .database(&name.database)
            .ok()
            .and_then(|database| database.zone()),
    };
    properties.extend(zone.iter().map(|zone| kv::pair(TIMEZONE, zone.name())));
    Ok(zone.unwrap_or_default())
}

/// Whether a schema has analyzers, and was built from the fields that a client sends.
fn has_fields_of(stored: &CollectionSchema, sent: &CollectionSchema) -> bool {
    sent.fields.iter().any(|field| field.enables_analyzer())
        && as_sent(stored).fields.starts_with(&sent.fields)
}

/// A schema as its client sent it: without the versions that its analyzers were given.
fn as_sent(stored: &CollectionSchema) -> CollectionSchema {
    let mut schema = stored.clone();
    for field in &mut schema.fields {
        version::hide(field);
        field.set_filled_at(None);
    }
    schema
}

async fn create_with(
    proxy: &Proxy,
    name: CollectionName,
    schema: CollectionSchema,
    request: &milvus::CreateCollectionRequest,
) -> Result<Status, Failure> {
    let checked = schema.clone();
    // This may load dictionaries.
    let checking = proxy.pool.run(move || functions::check(&checked));
    checking.await?.map_err(of_field)?;
    let consistency = request.consistency_level;
    if !(0..=CONSISTENCY_MAX).contains(&consistency) {
        return Err(Failure::invalid(format!(
            "consistency_level: {consistency} is not in 0..={CONSISTENCY_MAX}"
        )));
    }
    let properties = Params::new("properties", &request.properties)?;
    let calls = !properties.boolean(NO_FUNCTION_CHECK)?.unwrap_or(false);
    let mut create = CreateCollection {
        name,
        shards: shards(request.shards_num)?,
        consistency,
        properties: kv::to_domain(&request.properties),
        key_partitions: key_partitions(request.num_partitions, schema.partition_key().is_some())?,
        must_be_new: (request.base.as_ref())
            .is_some_and(|it| it.properties.contains_key(kv::MUST_BE_NEW)),
        schema,
    };
    // An existing collection was already checked, so creating it again does not depend on a model
    // server.
    let CollectionName {
        database,
        collection,
    } = &create.name;
    let existing = proxy
        .snapshot()
        .resolve(database, collection)
        .ok()
        .map(|it| Arc::clone(&it.schema));
    let calls = calls && existing.is_none();
    embedding::check(proxy, &mut create.schema, existing.as_deref(), calls).await?;
    proxy.coordinator.create_collection(create).await?;
    Ok(status::ok())
}

/// The number of shards that a request asks for. Clients without a preference send 0 or less.
fn shards(asked: i32) -> Result<u32, Failure> {
    match u32::try_from(asked) {
        Ok(0) | Err(_) => Ok(1),
        Ok(shards) if shards <= MAX_SHARDS => Ok(shards),
        Ok(_) => Err(Failure::invalid(format!(
            "shards_num: {asked} is not in 0..={MAX_SHARDS}: maximum shards's number should be limited to {MAX_SHARDS}"
        ))),
    }
}

/// The number of partitions over which the partition key spreads rows. Clients without a preference
/// send 0.
fn key_partitions(asked: i64, has_key: bool) -> Result<Option<u32>, Failure> {
    if asked == 0 {
        return Ok(None);
    }
    let in_range = u32::try_from(asked)
        .ok()
        .filter(|&n| n as usize <= MAX_PARTITIONS);
    let Some(partitions) = in_range else {
        return Err(Failure::invalid(if asked > 0 {
            format!(
                "num_partitions: {asked} is too many: partition number ({asked}) exceeds max configuration ({MAX_PARTITIONS})"
            )
        } else {
            format!(
                "num_partitions: {asked} is too few: the specified partitions should be greater than 0 if partition key is used"
            )
        }));
    };
    if !has_key {
        return Err(Failure::invalid(
            "num_partitions should only be specified with partition key field enabled",
        ));
    }
    Ok(Some(partitions))
}

/// Drops a collection. Dropping a missing one succeeds.
pub(crate) async fn drop(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DropCollectionRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    proxy.coordinator.drop_collection(&name).await?;
    Ok(status::ok())
}

/// Whether there is a collection of this name or alias.
pub(crate) async fn has(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::HasCollectionRequest,
) -> Result<milvus::BoolResponse, Failure> {
    let database = &request.db_name;
    let name = &request.collection_name;
    let value = match past::collection(proxy, caller, database, name, 0).await {
        Ok(_) => true,
        Err(failure) if failure.code == Code::CollectionNotFound => false,
        Err(failure) => return Err(failure),
    };
    Ok(milvus::BoolResponse {
        status: Some(status::ok()),
        value,
    })
}

/// Answers `DescribeCollection`.
pub(crate) async fn describe(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DescribeCollectionRequest,
) -> Result<milvus::DescribeCollectionResponse, Failure> {
    let database = caller.database(&request.db_name);
    let name = &request.collection_name;
    let id = request.collection_id;
    let found = match past::split(name) {
        (_, None) => resolve::collection_or_id(proxy, caller, database, name, id),
        (_, Some(_)) => {
            let found = past::collection(proxy, caller, database, name, 0).await;
            found.map(|(meta, _)| meta)
        }
    };
    let meta = found.map_err(|failure| {
        if failure.code != Code::CollectionNotFound {
            return failure;
        }
        // Clients look for exactly this text to tell a missing collection from other failures.
        let asked = if name.is_empty() {
            id.to_string()
        } else {
            name.clone()
        };
        Failure::new(
            failure.code,
            format!("can't find collection[database={database}][collection={asked}]"),
        )
    })?;
    let snapshot = proxy.snapshot();
    let id = match snapshot.database(database) {
        Ok(found) => found.id,
        // The database was dropped since that moment.
        Err(_) if meta.moment.is_some() => meta.database,
        Err(failure) => return Err(failure),
    };
    Ok(description(database, id, &meta))
}

/// The schema as clients know it.
pub(crate) fn wire_schema(
    meta: &CollectionMeta,
) -> holdfast_proto::milvus::schema::CollectionSchema {
    schema::to_wire(&as_sent(&meta.schema), &meta.name)
}

fn description(
    database: &str,
    database_id: DatabaseId,
    meta: &CollectionMeta,
) -> milvus::DescribeCollectionResponse {
    let mut shown = wire_schema(meta);
    let zone = meta.zone();
    for field in &mut shown.fields {
        schema::show_default_in(field, &zone);
    }
    milvus::DescribeCollectionResponse {
        status: Some(status::ok()),
        schema: Some(shown),
        collection_id: meta.public_id().0,
        virtual_channel_names: channel::virtual_names(meta),
        physical_channel_names: channel::physical_names(meta),
        created_timestamp: meta.created.0,
        created_utc_timestamp: meta.created.unix_ms(),
        shards_num: shards_num(meta),
        aliases: meta.aliases.clone(),
        start_positions: Vec::new(),
        consistency_level: meta.consistency,
        collection_name: meta.name.clone(),
        properties: properties(meta),
        db_name: database.to_owned(),
        num_partitions: i64::try_from(meta.partitions.len()).unwrap_or(i64::MAX),
        db_id: database_id.0,
        request_time: 0,
        update_timestamp: meta.updated.0,
        update_timestamp_str: meta.updated.to_string(),
    }
}

fn shards_num(meta: &CollectionMeta) -> i32 {
    i32::try_from(meta.shards.len()).unwrap_or(i32::MAX)
}

fn properties(meta: &CollectionMeta) -> Vec<KeyValuePair> {
    // The schema says whether there is a dynamic field. A value that is stored here may contradict
    // it.
    let stored = meta.properties.iter().filter(|(key, _)| *key != DYNAMIC);
    let mut shown = kv::to_wire(stored.map(|(k, v)| (k.as_str(), v.as_str())));
    if !meta.properties.contains_key(TIMEZONE) {
        shown.push(kv::pair(TIMEZONE, Zone::UTC.name()));
    }
    shown
}

/// The collections of a database that the caller may know, or those of them that are loaded or
/// being loaded.
pub(crate) async fn show(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ShowCollectionsRequest,
) -> Result<milvus::ShowCollectionsResponse, Failure> {
    let only_loaded = only_loaded(request.r#type)?;
    let database = caller.database(&request.db_name);
    check_name(NameOf::Database, database)?;
    let found = if request.collection_names.is_empty() {
        known_collections(proxy, caller, database)?
    } else {
        let named = request.collection_names.iter();
        named
            .map(|name| resolve::collection(proxy, caller, database, name))
            .collect::<Result<_, _>>()?
    };
    let mut answer = milvus::ShowCollectionsResponse {
        status: Some(status::ok()),
        ..Default::default()
    };
    for meta in found {
        if only_loaded {
            let name = CollectionName {
                database: database.to_owned(),
                collection: meta.name.clone(),
            };
            let percent = match proxy.coordinator.load_state(&name, &[]).await? {
                LoadState::Loaded => 100,
                LoadState::Loading(percent) => i64::from(percent.min(99)),
                // A collection that the request names must be loaded. Without names, only loaded
                // ones are listed.
                LoadState::NotLoaded | LoadState::NotExist
                    if request.collection_names.is_empty() =>
                {
                    continue;
                }
                LoadState::NotLoaded | LoadState::NotExist => {
                    return Err(collection_not_loaded(&meta.name));
                }
            };
            answer.in_memory_percentages.push(percent);
            answer.query_service_available.push(percent == 100);
        }
        answer.collection_ids.push(meta.id.0);
        answer.created_timestamps.push(meta.created.0);
        answer.created_utc_timestamps.push(meta.created.unix_ms());
        answer.shards_num.push(shards_num(&meta));
        answer.collection_names.push(meta.name.clone());
    }
    Ok(answer)
}

/// The collections of a database that the caller may know, sorted by name.
pub(crate) fn known_collections(
    proxy: &Proxy,
    caller: &Caller,
    database: &str,
) -> Result<Vec<Arc<CollectionMeta>>, Failure> {
    if !caller.sees_database(database) {
        return Err(database_not_found(database));
    }
    let mut found = proxy.snapshot().collections_of(database)?;
    found.retain(|meta| caller.sees(database, meta));
    Ok(found)
}

/// Whether a listing shows only what is loaded.
pub(super) fn only_loaded(show_type: i32) -> Result<bool, Failure> {
    match ShowType::try_from(show_type) {
        Ok(ShowType::All) => Ok(false),
        Ok(ShowType::InMemory) => Ok(true),
        Err(_) => Err(Failure::invalid(format!(
            "type: {show_type} is neither 0 (all) nor 1 (loaded)"
        ))),
    }
}

/// Changes a collection's properties.
pub(crate) async fn alter(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::AlterCollectionRequest,
) -> Result<Status, Failure> {
    let change = change("properties", &request.properties, request.delete_keys)?;
    let name = resolve::target_or_id(
        proxy,
        caller,
        &request.db_name,
        &request.collection_name,
        request.collection_id,
    )?;
    for window in change.set.iter().filter(|pair| pair.key == WINDOW) {
        check_window(proxy, caller, &name, &window.value)?;
    }
    proxy.coordinator.alter_collection(&name, &change).await?;
    Ok(status::ok())
}

/// Lets only an administrator shorten a recovery window below the configured minimum. A shorter
/// window deletes history, as a purge does, and would defeat the operator's recovery.
fn check_window(
    proxy: &Proxy,
    caller: &Caller,
    name: &CollectionName,
    value: &str,
) -> Result<(), Failure> {
    if caller.is_admin() {
        return Ok(());
    }
    let meta = resolve::collection(proxy, caller, &name.database, &name.collection)?;
    let own = meta
        .properties
        .get(WINDOW)
        .and_then(|own| parse_window(own).ok());
    let least = own.map_or(proxy.window_min, |own| own.min(proxy.window_min));
    // The coordinator rejects values that are not durations.
    if parse_window(value).is_ok_and(|window| window < least) {
        return Err(Failure::invalid(format!(
            "{WINDOW}: only the role admin may shorten it to less than {}; the setting recovery.window_min allows others to",
            format_duration(least)
        )));
    }
    Ok(())
}

/// Removes all rows of a collection.
pub(crate) async fn truncate(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::TruncateCollectionRequest,
) -> Result<milvus::TruncateCollectionResponse, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    proxy.coordinator.truncate_collection(&name).await?;
    Ok(milvus::TruncateCollectionResponse {
        status: Some(status::ok()),
    })
}

/// Renames a collection, into another database if one is named. With [`kv::REPLACES`] or
/// [`kv::REPLACES_AND_KEEPS`], it takes the place of the collection that has the new name.
pub(crate) async fn rename(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::RenameCollectionRequest,
) -> Result<Status, Failure> {
    past::refuse(&request.old_name)?;
    check_sought_name(NameOf::Collection, &request.old_name)?;
    let from = resolve::target(caller, &request.db_name, &request.old_name)?;
    let database = if request.new_db_name.is_empty() {
        &from.database
    } else {
        &request.new_db_name
    };
    let to = resolve::target(caller, database, &request.new_name)?;
    let base = request.base.as_ref();
    let has = |key| base.is_some_and(|it| it.properties.contains_key(key));
    let keeps = has(kv::REPLACES_AND_KEEPS);
    if keeps || has(kv::REPLACES) {
        let replaced = Target::collection(&to.database, &to.collection);
        let needed = Privilege::DropCollection;
        if !proxy.admission.allows(caller, needed, &replaced) {
            return Err(Failure::invalid(replaced.denied(caller, needed).message()));
        }
        if keeps {
            return replace_and_keep(proxy, &from, &to).await;
        }
        proxy.coordinator.replace_collection(&from, &to).await?;
        return Ok(status::ok());
    }
    let snapshot = proxy.snapshot();
    if to.database != from.database
        && let Ok(database) = snapshot.database(&to.database)
    {
        proxy.admission.limiter.admit_collection(database).await?;
    }
    proxy.coordinator.rename_collection(&from, &to).await?;
    Ok(status::ok())
}

/// Puts a collection in the place of `to`, and says under which name that one is kept.
async fn replace_and_keep(
    proxy: &Proxy,
    from: &CollectionName,
    to: &CollectionName,
) -> Result<Status, Failure> {
    proxy
        .coordinator
        .replace_and_keep_collection(from, to)
        .await?;
    let id = proxy.snapshot().resolve(&to.database, &to.collection)?.id;
    let mut status = status::ok();
    if let Some(kept) = proxy.catalog.replaced_by(id).await? {
        let key = kv::REPLACES_AND_KEEPS.to_owned();
        status.extra_info.insert(key, kept.name.clone());
    }
    Ok(status)
}

#[cfg(test)]
mod tests;
