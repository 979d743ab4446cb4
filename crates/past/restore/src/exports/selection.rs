//! Which collections the scopes of a task mean.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_meta::{CatalogSnapshot, CollectionMeta, DatabaseMeta};
use holdfast_proto::backup::BackupScope;
use holdfast_types::{CollectionId, Failure};

use crate::test_database::is_test_database;

/// The databases and collections that a state has to contain.
pub(crate) struct Selection {
    pub(crate) databases: Vec<Arc<DatabaseMeta>>,
    pub(crate) collections: Vec<Arc<CollectionMeta>>,
}

/// Finds the collections of some scopes. Without scopes, those are all but the test restores.
pub(crate) fn select(
    snapshot: &CatalogSnapshot,
    scopes: &[BackupScope],
) -> Result<Selection, Failure> {
    if scopes.is_empty() {
        let databases = snapshot
            .databases()
            .filter(|database| !is_test_database(database));
        let databases: Vec<_> = databases.cloned().collect();
        let mut collections: Vec<_> = snapshot.collections().cloned().collect();
        collections.retain(|meta| databases.iter().any(|found| found.id == meta.database));
        collections.sort_by_key(|meta| meta.id);
        return Ok(Selection {
            databases,
            collections,
        });
    }
    let mut databases: BTreeSet<&str> = BTreeSet::new();
    let mut ids: BTreeSet<CollectionId> = BTreeSet::new();
    for scope in scopes {
        let (database, only) = scope.names();
        databases.insert(database);
        match only {
            None => {
                let all = snapshot.collections_of(database)?;
                ids.extend(all.iter().map(|meta| meta.id));
            }
            Some(collection) => {
                ids.insert(snapshot.resolve(database, collection)?.id);
            }
        }
    }
    let databases = databases
        .into_iter()
        .map(|name| snapshot.database(name).cloned());
    let collections = ids
        .into_iter()
        .map(|id| snapshot.require_collection(id).cloned());
    Ok(Selection {
        databases: databases.collect::<Result<_, _>>()?,
        collections: collections.collect::<Result<_, _>>()?,
    })
}
