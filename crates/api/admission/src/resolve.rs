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

/// Refuses names that no collection can have, so that later messages never echo a name of unlimited
/// length.
///
/// # Errors
/// A name is invalid.
pub fn check_names(caller: &Caller, database: &str, collection: &str) -> Result<(), Failure> {
    check_name(NameOf::Database, caller.database(database))?;
    past::refuse(collection)?;
    check_name(NameOf::Collection, collection)
}

/// The full name of a collection in a request, whether the collection exists or not.
///
/// # Errors
/// A name is invalid.
pub fn target(
    caller: &Caller,
    database: &str,
    collection: &str,
) -> Result<CollectionName, Failure> {
    check_names(caller, database, collection)?;
    Ok(CollectionName {
        database: caller.database(database).to_owned(),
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
    check_names(caller, database, name)?;
    let database = caller.database(database);
    if !caller.sees_database(database) {
        return Err(database_not_found(database));
    }
    let found = snapshot.resolve(database, name)?;
    if caller.sees(database, found) {
        Ok(Arc::clone(found))
    } else {
        Err(collection_name_not_found(database, name))
    }
}
