//! The newest state of the definitions that is consistent.
//!
//! Replication may deliver the objects of the mirror in any order, so a copy can have a change
//! without one that came before it. Revisions have gaps anyway, so they do not show that. But every
//! change leaves the collections, their names and their databases in agreement. If they disagree,
//! the last changes are rolled back until they agree.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use holdfast_meta::{Catalog, MemoryStore, MetaError, MetaStore, keys};
use holdfast_types::Timestamp;

use super::{BootstrapError, write};
use crate::mirror::Mirror;

/// Prefixes of keys that do not depend on collections. Their changes are never rolled back.
const INDEPENDENT: [&str; 8] = [
    keys::KEYRINGS,
    keys::DIVERGED_KEYRINGS,
    "access/",
    "worker/",
    keys::FORMAT_LEVEL,
    keys::CLUSTER_ID,
    keys::TIMELINE,
    keys::SEEDED_TIMELINE,
];

/// Definitions in memory, and a catalog over them. The catalog has checked every value.
pub(super) struct Definitions {
    pub(super) meta: Arc<dyn MetaStore>,
    pub(super) catalog: Arc<Catalog>,
    /// The first revision whose changes were rolled back.
    pub(super) undone_from: Option<u64>,
}

impl Definitions {
    async fn open(all: &BTreeMap<String, Bytes>) -> Result<Self, MetaError> {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        write(&*meta, all.clone()).await?;
        let catalog = Catalog::open(Arc::clone(&meta), Timestamp::ZERO).await?;
        Ok(Self {
            meta,
            catalog,
            undone_from: None,
        })
    }

    /// Whether every name belongs to one collection in a database that exists, and has its key.
    fn agree(&self, all: &BTreeMap<String, Bytes>) -> bool {
        let catalog = self.catalog.snapshot();
        let mut names = Vec::new();
        for collection in catalog.collections() {
            if catalog.database_by_id(collection.database).is_none() {
                return false;
            }
            let own = collection.aliases.iter().chain([&collection.name]);
            names.extend(own.map(|name| keys::name(collection.database, name)));
        }
        names.sort_unstable();
        let stored = all.keys().filter(|key| key.starts_with("names/"));
        // While names move in several transactions, they need not agree.
        all.contains_key(keys::RENAMING) || stored.eq(&names)
    }
}

impl Mirror {
    /// Returns the newest consistent state of the definitions. `all` has the keys with every
    /// mirrored change applied.
    pub(super) async fn whole_definitions(
        &self,
        mut all: BTreeMap<String, Bytes>,
    ) -> Result<Definitions, BootstrapError> {
        let newest = Definitions::open(&all).await?;
        if newest.agree(&all) {
            return Ok(newest);
        }
        let Some((base, mut changes)) = self.read_objects().await? else {
            return Ok(newest);
        };
        changes.retain(|change| !INDEPENDENT.iter().any(|p| change.key.starts_with(p)));
        changes.sort_by_key(|change| change.revision);
        let revisions: BTreeSet<u64> = changes.iter().map(|change| change.revision).collect();
        for revision in revisions.into_iter().rev() {
            let undone = changes.split_off(changes.partition_point(|c| c.revision < revision));
            for change in undone {
                let mut earlier = base.keys.iter().chain(&changes);
                let earlier = earlier.rfind(|earlier| earlier.key == change.key);
                match earlier.and_then(|earlier| earlier.value.clone()) {
                    Some(value) => all.insert(change.key, value),
                    None => all.remove(&change.key),
                };
            }
            let earlier = Definitions::open(&all).await?;
            if earlier.agree(&all) {
                return Ok(Definitions {
                    undone_from: Some(revision),
                    ..earlier
                });
            }
        }
        // The complete copy disagrees too, so no object is missing.
        Ok(newest)
    }
}
