//! Keeps generated keys from colliding with keys that clients supply to a collection with
//! `auto_id`. A colliding key would replace the existing row.

use std::borrow::Cow;

use holdfast_meta::{
    CollectionMeta, collection_not_found, floor_above_keys, high_keys_among, property::KEY_FLOOR,
};
use holdfast_node_api::{
    changes,
    coordinator::{AlterCollectionRequest, AlterParams, Change, CollectionName, Pair},
};
use holdfast_types::{Failure, PkList};

use crate::Proxy;

/// Reserves `keys` in the collection's properties, unless they are reserved already. Reservations
/// grow in large steps, so few writes call the coordinator.
pub(super) async fn reserve(
    proxy: &Proxy,
    meta: &CollectionMeta,
    keys: &PkList,
) -> Result<(), Failure> {
    let numbers: Cow<'_, [i64]> = match keys {
        PkList::Int(keys) => Cow::Borrowed(&keys[..]),
        PkList::Str(keys) => keys
            .iter()
            .filter_map(|key| key.parse::<i64>().ok())
            .collect(),
    };
    let snapshot = proxy.snapshot();
    let floor = floor_above_keys(numbers.iter().copied());

    let high = high_keys_among(numbers.iter().copied());
    let set = meta.reserving(floor, high);
    if set.is_empty() {
        return Ok(());
    }
    let database = snapshot.database_by_id(meta.database);
    let database = database.ok_or_else(|| collection_not_found(meta.id))?;
    let name = CollectionName {
        database: database.name.clone(),
        collection: meta.name.clone(),
    };
    let change = AlterParams {
        set: Pair::list(set),
        remove: Vec::new(),
    };
    let wanted = AlterCollectionRequest { name, change };
    let raised = changes::by_id(
        &*proxy.coordinator,
        meta.id.0,
        Change::AlterCollection(wanted),
    )
    .await;
    raised.map_err(|failure| failure.within(KEY_FLOOR))
}
