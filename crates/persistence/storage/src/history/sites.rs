//! The history at a standby site: since when it is complete, and how it adopts the primary's
//! history.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{
    MetaError, Txn, TxnOutcome, envelope, keys,
    topology::{Group, Phase, Topology, group_of_key},
};
use holdfast_types::{Code, Coded, CollectionId, Timestamp};

use super::{Base, Entry, FOLDER, History, Kind, StoredKey, Subject};
use crate::{
    ObjectPath,
    manifests::{self, LoadError},
};

/// Key of the timestamp from which the history has every change that other sites have made.
pub(crate) const COMPLETE: &str = "coordinator/history-complete";
/// Prefix of the keys that list objects which the history needs and no other site has sent.
pub(crate) const UNRECEIVED: &str = "coordinator/history-unreceived/";
/// Objects that are written concurrently.
const REQUESTS: usize = 16;

/// Objects of a history, with their keys.
type Objects = BTreeMap<Entry, Vec<StoredKey>>;

impl Entry {
    /// Returns the replication group of the entry's database or collection. `None` for a gap or a
    /// base of all collections.
    #[must_use]
    pub fn group(self, topology: &Topology) -> Option<&Group> {
        match self.kind {
            Kind::Base(Some(id)) | Kind::Purge(id) | Kind::Change(Subject::Collection(id)) => {
                Some(topology.group_of_id(id.0))
            }
            Kind::Change(Subject::Database(id)) => Some(topology.group_of_id(id.0)),
            Kind::Base(None) | Kind::Gap(_) => None,
        }
    }

    /// Returns the key that this entry has in the inventory if it is a committed change.
    #[must_use]
    pub fn inventory_key(self) -> String {
        let name = self.name(0);
        format!(
            "{}{}",
            keys::HISTORY,
            name.rsplit('/').next().unwrap_or_default()
        )
    }
}

impl Base {
    /// Adds the `pointers` of those shards for which the base has no manifest yet.
    ///
    /// # Errors
    /// A pointer is damaged.
    pub fn with_pointers(
        mut self,
        pointers: impl IntoIterator<Item = (String, Bytes)>,
    ) -> Result<Self, LoadError> {
        for (key, value) in pointers {
            let (shard, _) = manifests::parse(&key, &value)?;
            if !self.manifests.contains_key(&shard) {
                self.keys.push((key, Some(value)));
            }
        }
        Self::from_keys(self.keys)
    }

    /// Returns a base for the collection `id` in which the manifests that this base lacks are taken
    /// from `earlier`. `None` if it lacks none.
    ///
    /// # Errors
    /// A pointer is damaged.
    pub fn completed(&self, id: CollectionId, earlier: &Self) -> Result<Option<Self>, LoadError> {
        let mut shards = earlier.manifests.keys();
        if shards.all(|shard| self.manifests.contains_key(shard)) {
            return Ok(None);
        }
        let prefix = keys::manifests(id);
        let mut own = self.keys.clone();
        own.retain(|(key, _)| key.starts_with(&prefix) || !key.starts_with(keys::MANIFESTS));
        let pointers = (earlier.keys.iter()).filter(|(key, _)| key.starts_with(&prefix));
        let pointers = pointers.filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        Self::from_keys(own)?.with_pointers(pointers).map(Some)
    }
}

impl History {
    /// The timestamp from which the history has every change that other sites have made. If that is
    /// unknown, as after an upgrade, only the time in which this site was the primary is trusted.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn complete_since(
        &self,
        topology: &Topology,
        now: Timestamp,
    ) -> Result<Timestamp, LoadError> {
        let trusted = |group: &Group| {
            if topology.is_home(group) {
                group.since
            } else {
                now
            }
        };
        let first = topology.groups.iter().map(trusted).max();
        let known = self.change_complete(|known| known.or(first)).await?;
        Ok(known.unwrap_or(now))
    }

    /// Records that the history may lack changes before `before`, or up to the present if that is
    /// `None`.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn note_missed(&self, before: Option<Timestamp>) -> Result<(), LoadError> {
        let raised = |known: Option<Timestamp>| Some(known?.max(before?));
        self.change_complete(raised).await.map(drop)
    }

    async fn change_complete(
        &self,
        change: impl Fn(Option<Timestamp>) -> Option<Timestamp> + Send,
    ) -> Result<Option<Timestamp>, LoadError> {
        let meta = self.manifests.meta();
        loop {
            let stored = meta.get(COMPLETE).await?;
            let known = stored.as_ref().map(|it| decode(&it.value)).transpose()?;
            let new = change(known);
            let txn = Txn::new();
            let txn = match new {
                _ if new == known => return Ok(new),
                Some(ts) => txn.put(COMPLETE, encode(ts)),
                None => txn.delete(COMPLETE),
            };
            let txn = txn.expect_unchanged(COMPLETE, stored.as_ref());
            if meta.txn(txn).await? != TxnOutcome::Failed {
                return Ok(new);
            }
        }
    }

    /// Returns the objects that the history needs and no other site has sent. They may never
    /// arrive.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn unreceived(&self) -> Result<BTreeSet<ObjectPath>, LoadError> {
        let items = self.manifests.meta().range(UNRECEIVED).await?.items;
        let paths = items
            .iter()
            .filter_map(|it| it.key.strip_prefix(UNRECEIVED));
        Ok(paths.filter_map(|it| ObjectPath::parse(it).ok()).collect())
    }

    /// Whether an object is among [`Self::unreceived`].
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn is_unreceived(&self, path: &ObjectPath) -> Result<bool, LoadError> {
        let key = unreceived_key(path);
        Ok(self.manifests.meta().get(&key).await?.is_some())
    }

    /// Adds objects to [`Self::unreceived`], and removes others.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn change_unreceived(
        &self,
        added: &[ObjectPath],
        removed: &[ObjectPath],
    ) -> Result<(), LoadError> {
        let mut txn = Txn::new();
        for path in added {
            txn = txn.put(unreceived_key(path), Bytes::new());
        }
        for path in removed {
            txn = txn.delete(unreceived_key(path));
        }
        self.commit(txn).await
    }

    /// Stores objects of another site's history, and the keys of the inventory that come with them.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn write_all(&self, objects: &Objects) -> Result<(), LoadError> {
        let mut bases = Vec::new();
        let mut others = Vec::new();
        let mut inventory = Txn::new();
        for (entry, all) in objects {
            let mut content = all.clone();
            for (key, value) in content.extract_if(.., |(key, _)| key.starts_with(keys::HISTORY)) {
                inventory = inventory.put(key, value.unwrap_or_default());
            }
            let put = async move { self.write(*entry, &content).await };
            if matches!(entry.kind, Kind::Base(_)) {
                bases.push(put);
            } else {
                others.push(put);
            }
        }
        // Write the changes last: after an interruption, only missing changes are copied again.
        self.commit(inventory).await?;
        for puts in [bases, others] {
            let puts = stream::iter(puts).buffer_unordered(REQUESTS);
            puts.try_collect::<()>().await?;
        }
        Ok(())
    }

    pub(super) async fn commit(&self, txn: Txn) -> Result<(), LoadError> {
        if !txn.puts.is_empty() || !txn.deletes.is_empty() {
            for batch in txn.into_batches() {
                self.manifests.meta().txn(batch).await.map(drop)?;
            }
        }
        Ok(())
    }

    /// Replaces a replication group's history by its primary's `objects`, which have every change
    /// from `since` on. No role may be running. The call can be repeated.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn replace_group(
        &self,
        topology: &Topology,
        group: &str,
        mut objects: Objects,
        since: Timestamp,
    ) -> Result<(), LoadError> {
        let is_kept = |it: &Group| it.name != group && it.phase != Phase::Seeding;
        let has_others = topology.groups.iter().any(is_kept);
        let mut kept = Vec::new();
        if has_others {
            let mut ours = Objects::new();
            let entries: Vec<Entry> = self.list_expected().await?.0.entries().collect();
            for entry in entries {
                if entry.kind == Kind::Base(None) {
                    match self.read(entry).await {
                        Err(error) if error.code() == Code::Corrupt => {}
                        keys => drop(ours.insert(entry, keys?)),
                    }
                } else if entry.group(topology).is_none_or(is_kept) {
                    kept.push(entry);
                }
            }
            let theirs: Objects;
            (theirs, objects) = (objects.into_iter()).partition(|it| it.0.kind == Kind::Base(None));
            objects.extend(merged(&ours, &theirs, |key| {
                let of_channel = keys::checkpoint_channel(key).map(|it| topology.group_of(it));
                let owner = of_channel.or_else(|| group_of_key(topology, key));
                owner.is_some_and(|it| it.name == group)
            }));
        }
        self.delete_copies_except(None).await?;
        self.write_all(&objects).await?;
        kept.extend(objects.keys());
        self.delete_except(&kept).await?;
        if has_others {
            self.note_missed(Some(since)).await
        } else {
            self.change_complete(|_| Some(since)).await.map(drop)
        }
    }

    async fn delete_except(&self, kept: &[Entry]) -> Result<(), LoadError> {
        let listed: BTreeSet<String> = kept.iter().map(|entry| entry.inventory_key()).collect();
        let mut inventory = self.manifests.meta().range(keys::HISTORY).await?.items;
        inventory.retain(|item| !listed.contains(&item.key));
        let forgetting = inventory
            .into_iter()
            .fold(Txn::new(), |txn, item| txn.delete(item.key));
        self.commit(forgetting).await?;
        let timeline = self.timeline().await?;
        let store = self.manifests.store();
        let kept: BTreeSet<String> = kept
            .iter()
            .map(|entry| entry.name(timeline.number))
            .collect();
        Ok(store.delete_folder_except(FOLDER, &kept).await?)
    }
}

fn unreceived_key(path: &ObjectPath) -> String {
    format!("{UNRECEIVED}{path}")
}

fn encode(ts: Timestamp) -> Bytes {
    envelope::seal(COMPLETE, &ts.0.to_le_bytes())
}

fn decode(value: &Bytes) -> Result<Timestamp, MetaError> {
    let payload = envelope::open(COMPLETE, value)?;
    let bytes = payload[..].try_into().map_err(|_| MetaError::Damaged {
        what: COMPLETE.to_owned(),
        problem: "it is not a timestamp".to_owned(),
    })?;
    Ok(Timestamp(u64::from_le_bytes(bytes)))
}

/// Merges two sites' bases of all collections. Each result combines both sites' newest bases at its
/// timestamp, taking the keys that match `is_theirs` from `theirs`. A part that is older than its
/// base only makes a replay longer.
fn merged(ours: &Objects, theirs: &Objects, is_theirs: impl Fn(&str) -> bool) -> Objects {
    let merge = |entry: &Entry| {
        let (_, our) = ours.range(..=*entry).next_back()?;
        let (_, their) = theirs.range(..=*entry).next_back()?;
        let our = our.iter().filter(|(key, _)| !is_theirs(key));
        let their = their.iter().filter(|(key, _)| is_theirs(key));
        Some((*entry, our.chain(their).cloned().collect()))
    };
    ours.keys().chain(theirs.keys()).filter_map(merge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bases(all: &[(u64, [&str; 2])]) -> Objects {
        let base = |(ts, keys): &(u64, [&str; 2])| {
            let ts = Timestamp(*ts);
            let kind = Kind::Base(None);
            let keys = keys.map(|key| (key.to_owned(), None));
            (Entry { ts, kind }, keys.to_vec())
        };
        all.iter().map(base).collect()
    }

    #[test]
    fn the_beginning_of_the_complete_history_keeps_its_bytes() {
        let golden = envelope::seal("coordinator/history-complete", b"\x02\x01\0\0\0\0\0\0");
        assert_eq!(encode(Timestamp(258)), golden);
        assert_eq!(decode(&golden).unwrap(), Timestamp(258));
    }

    #[test]
    fn merged_bases_have_nothing_of_ours_about_their_group() {
        let ours = bases(&[(1, ["a1", "b-lost"]), (5, ["a5", "b-lost"])]);
        let theirs = bases(&[(3, ["a-late", "b3"]), (7, ["a-late", "b7"])]);
        let expected = bases(&[(3, ["a1", "b3"]), (5, ["a5", "b3"]), (7, ["a5", "b7"])]);
        for ours in [&ours, &expected] {
            assert_eq!(merged(ours, &theirs, |key| key.starts_with('b')), expected);
        }
    }
}
