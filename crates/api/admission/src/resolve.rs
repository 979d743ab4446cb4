//! Finds the collection that a request names.

use std::sync::Arc;

use holdfast_meta::{
    CatalogSnapshot, CollectionMeta, NameOf, check_name, collection_name_not_found,
    database_not_found,
};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_types::Failure;
pub use holdfast_types::namespace::DEFAULT_PARTITION;

use crate::{Caller, past};

/// The full name of a collection in a request, whether the collection exists or not. Refuses names
/// that no collection can have, so that later messages never echo a name of unlimited length.
///
/// # Errors
/// A name is invalid.
pub fn target(
    caller: &Caller,
    database: &str,
    collection: &str,
) -> Result<CollectionName, Failure> {
    let database = caller.database(database);
    check_name(NameOf::Database, database)?;
    past::refuse(collection)?;
    check_name(NameOf::Collection, collection)?;
    Ok(CollectionName {
        database: database.to_owned(),
        collection: collection.to_owned(),
    })
}

/// The collection of this name or alias. One that the caller may not know is not found.
///
/// # Errors
/// A name is invalid, or not found.
pub fn collection(
    snapshot: &CatalogSnapshot,
    caller: &Caller,
    database: &str,
    name: &str,
) -> Result<Arc<CollectionMeta>, Failure> {
    let CollectionName {
        database,
        collection,
    } = target(caller, database, name)?;
    if !caller.sees_database(&database) {
        return Err(database_not_found(&database));
    }
    let found = snapshot.resolve(&database, &collection)?;
    if caller.sees(&database, found) {
        Ok(Arc::clone(found))
    } else {
        Err(collection_name_not_found(&database, &collection))
    }
}
