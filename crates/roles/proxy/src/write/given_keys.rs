//! Keeps generated keys away from those that rows bring to a collection with `auto_id`. A generated
//! key that a row already has would replace that row.

use holdfast_meta::{CollectionMeta, collection_not_found, floor_above_keys, property::KEY_FLOOR};
use holdfast_node_api::coordinator::{AlterParams, CollectionName, Pair};
use holdfast_types::{Failure, PkList};

use crate::Proxy;

/// Raises the collection's floor of generated keys above `keys`, unless it is there. It rises in
/// large steps, so few writes call the coordinator.
pub(super) async fn reserve(
    proxy: &Proxy,
    meta: &CollectionMeta,
    keys: &PkList,
) -> Result<(), Failure> {
    let floor = match keys {
        PkList::Int(keys) => floor_above_keys(keys.iter().copied()),
        PkList::Str(keys) => floor_above_keys(keys.iter().filter_map(|key| key.parse().ok())),
    };
    if floor <= meta.key_floor() {
        return Ok(());
    }
    let snapshot = proxy.snapshot();
    let database = snapshot.database_by_id(meta.database);
    let database = database.ok_or_else(|| collection_not_found(meta.id))?;
    let name = CollectionName {
        database: database.name.clone(),
        collection: meta.name.clone(),
    };
    let change = AlterParams {
        set: Pair::list(vec![(KEY_FLOOR.to_owned(), floor.to_string())]),
        remove: Vec::new(),
    };
    let raised = proxy.coordinator.alter_collection(&name, &change).await;
    raised.map_err(|failure| failure.within(KEY_FLOOR))
}
