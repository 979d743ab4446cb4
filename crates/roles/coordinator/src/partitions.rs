//! DDL of partitions.

use holdfast_meta::{CollectionMeta, NameOf, PartitionMeta, check_name};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_types::{Code, Failure, PartitionId, limits::MAX_PARTITIONS};

use crate::{
    CoordinatorService,
    collections::{DEFAULT_PARTITION, with_client_name},
};

impl CoordinatorService {
    pub(crate) async fn create_partition(
        &self,
        name: &CollectionName,
        partition: &str,
    ) -> Result<(), Failure> {
        check_name(NameOf::Partition, partition)?;
        let meta = self.resolve(name)?;
        check_manual_partitions(&meta, "create partition")?;
        if meta.partition(partition).is_some() {
            return self.parts.catalog.confirm(meta.id).await;
        }
        let id = PartitionId(self.parts.catalog.allocate_ids(1).await?);
        let created = self.hlc.next();
        let changed = self.parts.catalog.update_collection(meta.id, None, |old| {
            let mut new = old.clone();
            if old.partition(partition).is_some() {
                return Ok(new);
            }
            let count = old.partitions.len();
            if count >= MAX_PARTITIONS {
                return Err(Failure::invalid(format!(
                    "partition number ({count}) exceeds max configuration ({MAX_PARTITIONS}), collection: {}",
                    old.name
                )));
            }
            new.partitions.push(PartitionMeta {
                id,
                name: partition.to_owned(),
                created,
            });
            if let Some(load) = new.load.as_mut().filter(|load| load.new_partitions) {
                load.partitions.push(id);
                load.partitions.sort_unstable();
            }
            Ok(new)
        });
        changed
            .await
            .map(drop)
            .map_err(|e| with_client_name(e, name))
    }

    pub(crate) async fn drop_partition(
        &self,
        name: &CollectionName,
        partition: &str,
    ) -> Result<(), Failure> {
        check_name(NameOf::Partition, partition)?;
        let meta = self.resolve(name)?;
        check_manual_partitions(&meta, "drop partition")?;
        if partition == DEFAULT_PARTITION {
            return Err(Failure::invalid("default partition cannot be deleted"));
        }
        let Some(found) = meta.partition(partition) else {
            return self.parts.catalog.confirm(meta.id).await;
        };
        let collection = meta.id;
        let id = found.id;

        let changed = self
            .parts
            .catalog
            .update_collection(collection, None, |old| {
                let is_loaded = old.load.as_ref().is_some_and(|load| load.serves(id));
                if is_loaded && old.partition_by_id(id).is_some() {
                    return Err(Failure::invalid(
                        "partition cannot be dropped, partition is loaded, please release it first",
                    ));
                }
                let mut new = old.clone();
                new.partitions.retain(|p| p.id != id);
                // The drop must be dated after the creation, which another clock may have dated.
                // Salvages rely on that order.
                if let Some(dropped) = old.partition_by_id(id) {
                    self.hlc.observe(dropped.created);
                }
                new.redefined = old.redefined.next().max(self.hlc.next());
                if let Some(load) = &mut new.load {
                    load.make_whole(&new.partitions);
                }
                Ok(new)
            });
        changed.await.map_err(|e| with_client_name(e, name))?;
        if let Err(failure) = self
            .parts
            .streams
            .drop_partition(collection.into(), id)
            .await
        {
            // The partition has lost its name. Its rows are removed when a later attempt succeeds.
            tracing::warn!(
                %collection,
                partition = %id,
                error = %failure,
                "the rows of a dropped partition could not be removed yet; it is tried again"
            );
            self.reconcile_work.announce(collection);
        }
        Ok(())
    }
}

/// Refuses an operation that makes no sense if a partition key or namespaces place the rows.
pub(crate) fn check_manual_partitions(meta: &CollectionMeta, what: &str) -> Result<(), Failure> {
    if meta.schema.has_namespaces() {
        return Err(Failure::invalid(format!(
            "cannot {what} in collection {}: it has namespaces in place of partitions, and is loaded and released as a whole",
            meta.name
        )));
    }
    if meta.schema.partition_key().is_none() {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "disable {what} if partition key mode is used"
    )))
}

/// The ids of the partitions with these names, without duplicates.
pub(crate) fn ids_of(meta: &CollectionMeta, names: &[String]) -> Result<Vec<PartitionId>, Failure> {
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        let found = meta
            .partition(name)
            .ok_or_else(|| partition_not_found(name))?;
        ids.push(found.id);
    }
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

pub(crate) fn partition_not_found(name: &str) -> Failure {
    Failure::new(
        Code::PartitionNotFound,
        format!("partition not found[partition={name}]"),
    )
}
