//! The snapshots of this site that are not among the keys of its primary.
//!
//! Usually the primary has dropped them. But older releases don't copy snapshots, so it may never
//! have had them: those stay, and are listed again when this site is the primary. And a failover may
//! have lost them: those become ordinary backups, because they can contain lost writes.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_backup::snapshots::SnapshotBackups;
use holdfast_meta::{CollectionSnapshot, MetaStore, Txn, envelope, keys, topology::Topology};
use holdfast_storage::Store;
use holdfast_types::{Code, Failure};

use crate::copy::Keys;

/// The snapshots of one group at this site.
pub(crate) struct OwnSnapshots<'s> {
    pub(crate) meta: &'s dyn MetaStore,
    pub(crate) topology: &'s Topology,
    pub(crate) group: &'s str,
    /// Whether the primary sends the keys of its snapshots.
    pub(crate) are_sent: bool,
}

impl OwnSnapshots<'_> {
    /// Adds the snapshots that stay to a base of the primary's keys. `is_seeding` if that base does
    /// not continue what this site has.
    pub(crate) async fn keep(
        &self,
        base: &mut Keys,
        store: &Arc<Store>,
        is_seeding: bool,
    ) -> Result<(), Failure> {
        let mut theirs = BTreeSet::new();
        for (key, value) in base.iter() {
            if let Some(value) = value.as_ref().filter(|_| key.starts_with(keys::SNAPSHOTS)) {
                theirs.insert(CollectionSnapshot::decode(key, value)?.id);
            }
        }
        let known = self.unshared().await?;
        let mut unshared = BTreeSet::new();
        for item in self.meta.range(keys::SNAPSHOTS).await?.items {
            let snapshot = CollectionSnapshot::decode(&item.key, &item.value)?;
            let group = self.topology.group_of_id(snapshot.collection.0);
            if group.name != self.group || theirs.contains(&snapshot.id) {
                continue;
            }
            let was_never_sent = match &known {
                _ if !self.are_sent => true,
                Some(known) => known.contains(&snapshot.id),
                None => !is_seeding,
            };
            let has_place = !base.contains_key(&item.key)
                && base.contains_key(&keys::collection(snapshot.collection));
            if was_never_sent && has_place {
                unshared.insert(snapshot.id);
                base.insert(item.key, Some(item.value));
            } else if was_never_sent || is_seeding {
                salvage(store, &snapshot).await?;
            }
        }
        if known.as_ref() != Some(&unshared) {
            let txn = listing(self.group, &unshared);
            self.meta.txn(txn).await.map(drop)?;
        }
        Ok(())
    }

    /// The snapshots that no other site has had; `None` before the first comparison with one.
    async fn unshared(&self) -> Result<Option<BTreeSet<i64>>, Failure> {
        let Some(stored) = self.meta.get(&key_of(self.group)).await? else {
            return Ok(None);
        };
        let payload = envelope::open(&stored.key, &stored.value)?;
        let ids = payload.as_chunks().0.iter().copied();
        Ok(Some(ids.map(i64::from_le_bytes).collect()))
    }
}

fn key_of(group: &str) -> String {
    format!("coordinator/unshared-snapshots/{group}")
}

fn listing(group: &str, unshared: &BTreeSet<i64>) -> Txn {
    let ids: Vec<u8> = unshared.iter().flat_map(|id| id.to_le_bytes()).collect();
    Txn::new().put(key_of(group), envelope::seal(&key_of(group), &ids))
}

async fn salvage(store: &Arc<Store>, snapshot: &CollectionSnapshot) -> Result<(), Failure> {
    let collection = snapshot.collection;
    let name = &snapshot.name;
    match SnapshotBackups::new(Arc::clone(store))
        .salvage(snapshot)
        .await
    {
        Ok(Some(backup)) => {
            tracing::warn!(%collection, snapshot = name, backup, "the primary does not have this snapshot; it is kept as a backup in the own store of this site");
        }
        Ok(None) => {}
        Err(error) if error.code == Code::Corrupt => {
            tracing::error!(%collection, snapshot = name, %error, "the primary does not have this snapshot, and it is damaged here; it is dropped");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unshared_snapshots_keep_their_bytes() {
        let golden = envelope::seal(
            "coordinator/unshared-snapshots/shop",
            b"\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0",
        );
        assert_eq!(listing("shop", &[258, 7].into()).puts[0].1, golden);
    }
}
