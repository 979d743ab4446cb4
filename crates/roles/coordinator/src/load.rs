//! Load and release. The catalog says what is loaded, and the query-nodes are notified.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, DatabaseMeta, LoadSpec, collection_not_loaded};
use holdfast_node_api::{
    coordinator::{CollectionName, LoadRequest, LoadState},
    query_node::LoadProgress,
};
use holdfast_types::{Code, Failure, FieldId};

use crate::{
    CoordinatorService,
    collections::with_client_name,
    groups::check_groups,
    partitions::{check_manual_partitions, ids_of},
    properties,
};

impl CoordinatorService {
    pub(crate) async fn load(&self, load: &LoadRequest) -> Result<(), Failure> {
        let name = &load.name;
        let meta = self.resolve(name)?;
        if !load.partitions.is_empty() {
            check_manual_partitions(&meta, "load partitions")?;
        }
        let _loads = self.parts.catalog.take_turn(&self.load_lock).await?;
        let snapshot = self.parts.catalog.snapshot();
        let database = snapshot.database_by_id(meta.database);
        let change = || {
            self.parts.catalog.update_collection(meta.id, None, |old| {
                let spec = new_spec(
                    old,
                    &with_default_replicas(
                        old,
                        database,
                        load,
                        self.options.default_replicas.get(),
                    ),
                )?;
                // Replicas that exist go on with fewer nodes, so they can take more partitions too.
                let is_same =
                    |it: &LoadSpec| it.replicas == spec.replicas && it.groups == spec.groups;
                if !old.load.as_ref().is_some_and(is_same) {
                    self.check_group_sizes(&spec)?;
                }
                check_indexes(old, &spec.fields, &name.collection)?;
                let mut new = old.clone();
                new.load = Some(spec);
                Ok(new)
            })
        };
        let changed = self.with_new_nodes(change);
        changed.await.map_err(|e| with_client_name(e, name))?;
        self.parts.queries.load(meta.id).await?;
        tracing::info!(collection = %meta.id, name = meta.name, "collection loaded");
        Ok(())
    }

    /// Gives a loaded collection the replicas and groups that its properties name. The caller holds
    /// the lock of loads.
    pub(crate) fn apply_replica_properties(
        &self,
        meta: &mut CollectionMeta,
        name: &CollectionName,
    ) -> Result<(), Failure> {
        let (replicas, resource_groups) = properties::default_replicas(meta, None);
        let Some(spec) = &mut meta.load else {
            return Ok(());
        };
        let wanted = LoadRequest {
            name: name.clone(),
            replicas,
            resource_groups,
            ..LoadRequest::default()
        };
        let (replicas, groups) = replicas_and_groups(&wanted, spec.replicas, &spec.groups)?;
        if replicas == spec.replicas && groups == spec.groups {
            return Ok(());
        }
        spec.replicas = replicas;
        spec.groups = groups;
        spec.placed = Arc::default();
        self.check_group_sizes(spec)
    }

    pub(crate) async fn release(&self, name: &CollectionName) -> Result<(), Failure> {
        let meta = self.resolve(name)?;
        let _loads = self.parts.catalog.take_turn(&self.load_lock).await?;
        let changed = self.parts.catalog.update_collection(meta.id, None, |old| {
            let mut new = old.clone();
            new.load = None;
            Ok(new)
        });
        changed.await.map_err(|e| with_client_name(e, name))?;
        self.parts.queries.release(meta.id).await?;
        tracing::info!(collection = %meta.id, name = meta.name, "collection released");
        Ok(())
    }

    pub(crate) async fn release_partitions(
        &self,
        name: &CollectionName,
        partitions: &[String],
    ) -> Result<(), Failure> {
        let meta = self.resolve(name)?;
        check_manual_partitions(&meta, "release partitions")?;
        let _loads = self.parts.catalog.take_turn(&self.load_lock).await?;
        let changed = self.parts.catalog.update_collection(meta.id, None, |old| {
            let released = ids_of(old, partitions)?;
            let mut new = old.clone();
            let Some(load) = &mut new.load else {
                return Ok(new);
            };
            if load.partitions.is_empty() {
                load.partitions = old.partitions.iter().map(|p| p.id).collect();
                // The whole collection was loaded, so partitions created later are loaded too.
                load.new_partitions = true;
            }
            load.partitions.retain(|p| !released.contains(p));
            // An empty list would mean all partitions.
            if load.partitions.is_empty() {
                new.load = None;
            }
            Ok(new)
        });
        let changed = changed.await.map_err(|e| with_client_name(e, name))?;
        if changed.load.is_none() {
            self.parts.queries.release(meta.id).await?;
        }
        Ok(())
    }

    pub(crate) async fn load_state(
        &self,
        name: &CollectionName,
        partitions: &[String],
    ) -> Result<LoadState, Failure> {
        let meta = match self.resolve(name) {
            Ok(meta) => meta,
            Err(e) if e.code == Code::CollectionNotFound => return Ok(LoadState::NotExist),
            Err(e) => return Err(e),
        };
        let Ok(requested) = ids_of(&meta, partitions) else {
            return Ok(LoadState::NotExist);
        };
        let Some(load) = &meta.load else {
            return Ok(LoadState::NotLoaded);
        };
        if !requested.iter().all(|p| load.serves(*p)) {
            return Ok(LoadState::NotLoaded);
        }
        match self.parts.queries.progress(meta.id).await {
            Ok(LoadProgress { loaded, total }) if loaded >= total => Ok(LoadState::Loaded),
            Ok(LoadProgress { loaded, total }) => {
                let percent = u8::try_from(loaded.saturating_mul(100) / total).unwrap_or(99);
                Ok(LoadState::Loading(percent.min(99)))
            }
            // The collection should be loaded, but the query-nodes do not know that yet.
            Err(e) if e.code == Code::CollectionNotLoaded => {
                self.reconcile_work.announce(meta.id);
                Ok(LoadState::Loading(0))
            }
            Err(e) => Err(e),
        }
    }
}

/// Fills in the replicas and groups from properties, or else the `configured` number of replicas, if
/// this is the first load and the client did not choose any.
fn with_default_replicas(
    meta: &CollectionMeta,
    database: Option<&Arc<DatabaseMeta>>,
    load: &LoadRequest,
    configured: u32,
) -> LoadRequest {
    let mut load = load.clone();
    if meta.load.is_none() && load.replicas == 0 && load.resource_groups.is_empty() {
        (load.replicas, load.resource_groups) =
            properties::default_replicas(meta, database.map(|d| &**d));
        if load.replicas == 0 && load.resource_groups.is_empty() {
            load.replicas = configured;
        }
    }
    load
}

/// Computes the collection's load specification after this request.
fn new_spec(meta: &CollectionMeta, load: &LoadRequest) -> Result<LoadSpec, Failure> {
    // A refresh's lists may predate a release, and applying them would undo it.
    let loaded = || {
        meta.load
            .as_ref()
            .ok_or_else(|| collection_not_loaded(&meta.name))
    };
    let requested = if load.keeps_partitions {
        loaded()?.partitions.clone()
    } else {
        ids_of(meta, &load.partitions)?
    };
    let fields = if load.keeps_fields {
        loaded()?.fields.clone()
    } else {
        fields(meta, &load.fields)?
    };
    let Some(old) = &meta.load else {
        let (replicas, groups) = replicas_and_groups(load, 1, &[])?;
        return Ok(LoadSpec {
            fields,
            partitions: requested,
            groups,
            ..LoadSpec::whole(replicas)
        });
    };
    let mut partitions = Vec::new();
    // If all partitions are or become loaded, the list stays empty. Otherwise the new partitions
    // are added.
    if !old.partitions.is_empty() && !requested.is_empty() {
        partitions.extend(old.partitions.iter().chain(&requested));
        partitions.sort_unstable();
        partitions.dedup();
    }
    let new_partitions = old.new_partitions && !partitions.is_empty();
    let (replicas, groups) = replicas_and_groups(load, old.replicas, &old.groups)?;
    let placed = if replicas == old.replicas && groups == old.groups {
        Arc::clone(&old.placed)
    } else {
        Arc::default()
    };
    let mut spec = LoadSpec {
        fields,
        partitions,
        new_partitions,
        replicas,
        groups,
        placed,
    };
    spec.make_whole(&meta.partitions);
    Ok(spec)
}

/// The number of replicas, and their resource groups. Keeps the previous ones if the client did not
/// choose any.
fn replicas_and_groups(
    load: &LoadRequest,
    before: u32,
    groups: &[String],
) -> Result<(u32, Vec<String>), Failure> {
    let replicas = match (load.replicas, load.resource_groups.len()) {
        (0, 0 | 1) => before,
        (0, groups) => u32::try_from(groups).unwrap_or(u32::MAX),
        (chosen, _) => chosen,
    };
    let groups = match &*load.resource_groups {
        [] => groups,
        chosen => chosen,
    };
    Ok((replicas, check_groups(groups, replicas)?))
}

/// The ids of the fields to load; empty if those are all fields.
fn fields(meta: &CollectionMeta, names: &[String]) -> Result<Vec<FieldId>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let schema = &meta.schema;
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        let named = schema.fields_named(name);
        if named.is_empty() {
            return Err(Failure::invalid(format!(
                "failed to get field schema by name: fieldName({name}) not found in collection {}",
                meta.name
            )));
        }
        // The dynamic field is loaded whether it is listed or not.
        ids.extend(named.iter().filter(|f| !f.is_dynamic).map(|f| f.id));
    }
    let shadows = schema.fields.iter().filter(|f| f.is_shadow());
    ids.extend(shadows.map(|f| f.id));
    ids.extend(schema.has_namespaces().then(|| schema.primary().id));
    ids.sort_unstable();
    ids.dedup();
    let shown = names.join(" ");
    let lacks = |what: &str| {
        Err(Failure::invalid(format!(
            "load field list [{shown}] does not contain {what}"
        )))
    };
    let primary = schema.client_primary();
    if !ids.contains(&primary.id) {
        return lacks(&format!("primary key field {}", primary.name));
    }
    if let Some(key) = schema.partition_key().filter(|f| !ids.contains(&f.id)) {
        return lacks(&format!("partition key field {}", key.name));
    }
    if !schema.visible_vectors().any(|f| ids.contains(&f.id)) {
        return lacks("vector field");
    }
    let all = schema.fields.iter().filter(|f| !f.is_dynamic);
    if all.clone().count() == ids.len() && all.clone().all(|f| ids.contains(&f.id)) {
        return Ok(Vec::new());
    }
    Ok(ids)
}

/// Refuses to load a vector field without an index.
fn check_indexes(
    meta: &CollectionMeta,
    fields: &[FieldId],
    collection: &str,
) -> Result<(), Failure> {
    if meta.indexes.is_empty() {
        return Err(Failure::new(
            Code::IndexNotFound,
            format!("index not found[collection={collection}]"),
        ));
    }
    let without_index: Vec<&str> = meta
        .schema
        .vectors()
        .filter(|f| fields.is_empty() || fields.contains(&f.id))
        .filter(|f| meta.indexes_on(f.id).next().is_none())
        .map(|f| f.name.as_str())
        .collect();
    if without_index.is_empty() {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "there is no vector index on field: [{}], please create index firstly",
        without_index.join(" ")
    )))
}
