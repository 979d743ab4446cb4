//! Stores the keys of the primary in the metadata store of this site.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use bytes::Bytes;
use holdfast_meta::{
    Definition, DefinitionChange, Expect, Txn, TxnOutcome,
    catalog::recording::decode_timestamp,
    channels, keyring, keys,
    topology::{Group, Phase, Topology, for_this_site, group_of_key, is_followed},
};
use holdfast_proto::admin as pb;
use holdfast_storage::{
    history::{Entry, Kind, Subject},
    replica,
};
use holdfast_types::{Code, CollectionId, Failure, ShardId, Timestamp};

use super::{Copier, Fetched, topology};

/// Metadata keys with their new values. `None` deletes a key.
pub(crate) type Keys = BTreeMap<String, Option<Bytes>>;

/// Whether a metadata key is a replicated definition, whose changes clients wait for. Manifest
/// pointers are not, because they only repeat what the log has.
pub(crate) fn is_definition(key: &str) -> bool {
    is_followed(key) && !key.starts_with(keys::MANIFESTS)
}

impl Copier {
    /// Adds those of the primary's keys that belong to the group.
    pub(crate) fn select(
        &self,
        theirs: Vec<pb::ReplicatedKey>,
        to: &mut Keys,
    ) -> Result<(), Failure> {
        let topology = topology(&self.catalog)?;
        for pb::ReplicatedKey { key, value } in theirs {
            let group = group_of_key(&topology, &key);
            if key == keys::LAST_CHANGE || group.is_some_and(|group| group.name == self.group) {
                to.insert(key, value);
            }
        }
        Ok(())
    }

    /// Returns the changes that make the group's local keys equal to `base`, the full set of the
    /// primary's keys.
    pub(crate) async fn difference(&self, mut base: Keys) -> Result<Keys, Failure> {
        let ours = self.meta.range("").await?.items;
        let topology = topology(&self.catalog)?;
        for item in ours {
            let group = group_of_key(&topology, &item.key);
            match base.get(&item.key) {
                Some(theirs) if theirs.as_ref() == Some(&item.value) => {
                    base.remove(&item.key);
                }
                None if group.is_some_and(|group| group.name == self.group) => {
                    base.insert(item.key, None);
                }
                Some(_) | None => {}
            }
        }
        Ok(base)
    }

    /// Stores keys while `allows` holds for the group, and returns once the catalog of this process
    /// has them. The manifests of new pointers must be here.
    pub(crate) async fn store_keys(
        &self,
        changes: Keys,
        allows: &(dyn Fn(&Topology, &Group) -> bool + Sync),
    ) -> Result<(), Failure> {
        let changed_at = changes
            .get(keys::LAST_CHANGE)
            .map(|ts| decode_timestamp(ts.as_ref()));
        let changed_at = changed_at.transpose()?;
        if changed_at.is_some() {
            // The history is written ahead of the keys, so a replaced process has to fail here.
            self.meta.txn(Txn::new()).await.map(drop)?;
        }
        let history = self.history();
        let copied = Timestamp(self.history_copied.load(Ordering::Relaxed));
        let is_seeding = (topology(&self.catalog)?.group(&self.group))
            .is_some_and(|it| it.phase == Phase::Seeding);
        let mut txn = Txn::new();
        let mut dropped = BTreeSet::new();
        for (key, theirs) in changes {
            let is_read = key.starts_with(keys::CATALOG) || key == keys::CHANNEL_COUNT;
            let ours = if is_read || theirs.is_none() {
                self.meta.get(&key).await?.map(|found| found.value)
            } else {
                None
            };
            let new = theirs.map(|value| for_this_site(&key, value, ours.as_ref()));
            let new = new.transpose()?;
            if new == ours || !may_replace(&key, ours.as_ref(), new.as_ref())? {
                continue;
            }
            if let Some((kept, value)) = keyring::keep_diverged(&key, ours.as_ref(), new.as_ref())?
            {
                self.commit(Txn::new().put(kept, value), allows).await?;
            }
            let ts = changed_at.unwrap_or_default();
            let change = DefinitionChange::between(&key, ours.as_ref(), new.as_ref())?;
            match change.filter(|it| !only_skips_ids(it)).map(|it| it.at(ts)) {
                Some(mut change) if ts > copied => {
                    // The base of a restored collection is stored before its definition.
                    if change.is_creation && change.collection.is_some() {
                        let kind = Kind::Base(change.collection);
                        change.has_base = history.base(Entry { ts, kind }).await.is_ok();
                    }
                    history
                        .write_change(ts, Subject::from(&change), &(key.clone(), ours.clone()))
                        .await?;
                    txn = change.add_to(txn);
                }
                // A primary without a recovery window does not date its changes.
                Some(_) if changed_at.is_none() && !is_seeding => history.note_missed(None).await?,
                Some(_) | None => {}
            }
            txn = match new {
                Some(value) => txn.put(key, value),
                None => {
                    dropped.extend(collection_of(&key, ours.as_ref()));
                    txn.delete(key)
                }
            };
        }
        for batch in in_batches(txn) {
            self.commit(batch, allows).await?;
        }
        // Garbage collection needs proof that these collections were dropped.
        for collection in dropped {
            // A collection that stays loses a pointer if only a former primary had flushed the shard.
            if self
                .meta
                .get(&keys::collection(collection))
                .await?
                .is_none()
            {
                self.manifests.delete_all(collection).await?;
            }
        }
        Ok(())
    }

    /// Stores a manifest whose objects are here, and then its pointer while `allows` holds.
    pub(crate) async fn store_manifest(
        &self,
        shard: ShardId,
        fetched: &Fetched,
        pointer: Bytes,
        allows: &(dyn Fn(&Topology, &Group) -> bool + Sync),
    ) -> Result<(), Failure> {
        let store = self.store();
        let object = &fetched.object;
        let manifest = &fetched.manifest;
        self.manifests.announce(&object.path).await?;
        store
            .receive_manifest(object, manifest, fetched.bytes.clone())
            .await?;
        let pointer = Keys::from([(keys::manifest(shard), Some(pointer))]);
        // The manifest stays if its pointer is refused: the follower of a later term may have
        // installed the same one.
        self.store_keys(pointer, allows).await
    }

    /// Commits a transaction, if the topology still allows it.
    async fn commit(
        &self,
        txn: Txn,
        allows: &(dyn Fn(&Topology, &Group) -> bool + Sync),
    ) -> Result<(), Failure> {
        let is_in_catalog = txn
            .puts
            .iter()
            .any(|(key, _)| key.starts_with(keys::CATALOG))
            || txn.deletes.iter().any(|key| key.starts_with(keys::CATALOG));
        loop {
            let stored = self.meta.get(keys::TOPOLOGY).await?;
            let topology = stored
                .as_ref()
                .map(|found| Topology::from_bytes(&found.value));
            let is_allowed = topology.transpose()?.is_some_and(|topology| {
                let group = topology.group(&self.group);
                group.is_some_and(|group| allows(&topology, group))
            });
            if !is_allowed {
                let problem = format!("this site no longer follows {}", self.address);
                return Err(Failure::new(Code::Conflict, problem));
            }
            let guarded = txn
                .clone()
                .expect_unchanged(keys::TOPOLOGY, stored.as_ref());
            match self.meta.txn(guarded).await? {
                TxnOutcome::Done { revision } if is_in_catalog => {
                    return self.catalog.wait_for_revision(revision).await;
                }
                TxnOutcome::Done { .. } => return Ok(()),
                TxnOutcome::Failed => {}
            }
        }
    }
}

/// Splits a transaction so that each part has room for the conditions on the topology and the election.
fn in_batches(txn: Txn) -> Vec<Txn> {
    let txn = txn.expect("election", Expect::Value(Bytes::from_static(&[0; 1_024])));
    let mut batches = txn.expect_unchanged(keys::TOPOLOGY, None).into_batches();
    for batch in &mut batches {
        batch.compares.clear();
    }
    batches
}

/// Whether `new` may replace our value of `key`. The channel count and the last change's timestamp
/// may only increase.
fn may_replace(key: &str, ours: Option<&Bytes>, new: Option<&Bytes>) -> Result<bool, Failure> {
    let count = |value: Option<&Bytes>| value.map(|it| channels::decode(it)).transpose();
    Ok(match key {
        keys::CHANNEL_COUNT => count(new)? > count(ours)?,
        keys::LAST_CHANGE => decode_timestamp(new)? > decode_timestamp(ours)?,
        _ => true,
    })
}

/// Whether a change only skips field ids. A bootstrap does that at one site, and no history records it.
fn only_skips_ids(change: &DefinitionChange) -> bool {
    let (Some(Definition::Collection(mut before)), Some(Definition::Collection(after))) =
        (change.before.clone(), &change.after)
    else {
        return false;
    };
    before.next_field_id = after.next_field_id;
    before == *after
}

/// Returns the collection that a key belongs to, if the key is a collection's definition or a
/// manifest pointer.
fn collection_of(key: &str, value: Option<&Bytes>) -> Option<CollectionId> {
    let pointer = || Some(replica::pointer(key, value?).ok()?.0.collection);
    keys::collection_id(key).or_else(pointer)
}

#[cfg(test)]
mod tests;
