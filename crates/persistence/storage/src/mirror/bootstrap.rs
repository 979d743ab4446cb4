//! Bootstraps metadata: definitions from the mirror, and pointers from the names of manifests.
//!
//! What is kept about the channels depends on the logs, so the caller adds that. Once it knows what
//! is left of them, [`Recovered::open_shards`] decides from which state each shard continues.
//!
//! [`Mirror::rehearse`] and [`Recovered::judge_shards`] are the parts of that which write nothing.

mod definitions;
mod losses;
mod outcome;
mod source;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use holdfast_meta::{
    Catalog, CatalogSnapshot, CollectionMeta, FormatLevel, MetaError, MetaStore, Txn, TxnOutcome,
    ids_above,
    keys::{self, TIMELINE},
    origin::Origin,
    store::{MAX_TXN_BYTES, MAX_TXN_OPERATIONS},
};
use holdfast_types::{
    ChannelId, Code, Coded, CollectionId, Epoch, Failure, Lsn, ShardId, Timestamp,
};

use super::{LOG_NODES, Mirror, Mirrored, Position};
use crate::{
    StorageError, Store,
    archive::Archive,
    codec,
    history::{self, Base, History},
    manifests::{
        LoadError,
        found::{self, FoundManifests},
    },
    paths, second_bucket,
    timeline::{LostManifests, Timeline},
};

use definitions::Definitions;

pub use losses::Loss;
pub use outcome::{Completeness, LogRemains, Outcome};

/// Metadata that were recovered from the objects of a store.
pub struct Recovered {
    /// The recovered keys and values, except those of channels. Pointers name the newest manifests.
    pub keys: Vec<(String, Bytes)>,
    /// The registrations of log-nodes in the last complete copy.
    pub log_nodes: Vec<(String, Bytes)>,
    /// The last change of definitions that was found.
    pub mirrored: Position,
    /// The revision from which changes of collections are left out, because an earlier one is missing.
    pub undone_from: Option<u64>,
    /// What the manifests of the shards on each channel cover.
    pub covered: BTreeMap<ChannelId, Covered>,
    /// The highest epoch in the name of any object. Later owners need higher ones.
    pub epoch: Epoch,
    /// Collections that have objects and no definition.
    pub undefined: BTreeSet<CollectionId>,
    /// Names of collections that have a definition, and a proof that they were dropped after it.
    pub dropped: Vec<String>,
    /// Whether the store was the second bucket of a server, and so may be behind its logs.
    was_second: bool,
    /// The channels of which that second bucket had archived records.
    archived: BTreeSet<ChannelId>,
    /// Whether the hashes of files are compared, and not only their sizes.
    verifies: bool,
    /// The timeline that begins with these metadata.
    timeline: u64,
    /// The timeline in which the archive and the history were last written.
    parent: Timeline,
    origin: Origin,
    found: FoundManifests,
    /// The definitions, and a catalog over them.
    meta: Arc<dyn MetaStore>,
    catalog: Arc<Catalog>,
    store: Arc<Store>,
}

/// The highest position of a log that a manifest covers, and its timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Covered {
    /// The position.
    pub lsn: Lsn,
    /// The timestamp.
    pub ts: Timestamp,
}

impl Recovered {
    /// The databases and collections.
    #[must_use]
    pub fn catalog(&self) -> Arc<CatalogSnapshot> {
        self.catalog.snapshot()
    }

    /// The recovered definitions, as a metadata store in memory.
    #[must_use]
    pub fn definitions(&self) -> Arc<dyn MetaStore> {
        Arc::clone(&self.meta)
    }

    /// The channels that have a shard.
    #[must_use]
    pub fn used_channels(&self) -> BTreeSet<ChannelId> {
        used_channels(&self.catalog())
    }

    /// The number of manifests and files from which the collections continue.
    #[must_use]
    pub fn needed_objects(&self) -> u64 {
        let catalog = self.catalog();
        let shards = self.found.shards.iter();
        let used = shards.filter(|(shard, _)| catalog.collection(shard.collection).is_some());
        let states = used.filter_map(|(_, found)| found.state.as_ref());
        states.map(|it| 1 + it.objects().count() as u64).sum()
    }

    /// Whether the objects show that schema changes are missing from the mirror. A second bucket
    /// receives definitions first, so objects without a definition there only mean that a
    /// collection was just dropped.
    #[must_use]
    pub fn lacks_definitions(&self) -> bool {
        self.undone_from.is_some() || !(self.was_second || self.undefined.is_empty())
    }

    /// The position up to which the objects have all rows of a shard.
    #[must_use]
    pub fn flushed(&self, shard: ShardId) -> Lsn {
        let found = self.found.shards.get(&shard);
        let state = found.and_then(|found| found.state.as_ref());
        state.map_or(Lsn(0), crate::Manifest::last_lsn)
    }

    /// Returns a channel's archive as it was before the bootstrap.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn archive(&self, channel: ChannelId) -> Result<Archive, StorageError> {
        Archive::newest(Arc::clone(&self.store), self.parent, channel).await
    }

    /// Makes the records of [`Self::archive`] up to `last` a part of the new timeline, and discards the
    /// later ones. The log must continue after `last`, and have the same records up to there.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn continue_archive(&self, archive: &Archive, last: Lsn) -> Result<(), StorageError> {
        archive.fork(self.timeline, last).await
    }

    /// Returns the history as it was before the bootstrap.
    fn history(&self) -> History {
        let manifests = crate::Manifests::new(Arc::clone(&self.meta), Arc::clone(&self.store));
        History::of_timeline(Arc::new(manifests), self.parent)
    }

    /// Stops expecting a manifest for restored shards whose initial rows were lost in a failover.
    /// Such a shard may have leftover files, but it started again empty, and a salvage writes to
    /// the log.
    async fn forget_lost_restores(&mut self) -> Result<(), Failure> {
        let catalog = self.catalog();
        let Some(topology) = catalog.topology() else {
            return Ok(());
        };
        for shard in self.found.restored.clone() {
            let until = topology.lost_until(shard.collection);
            if until > Timestamp::ZERO
                && !self.found.shards.contains_key(&shard)
                && !self.had_manifest_since(shard, until).await?
            {
                self.found.restored.remove(&shard);
            }
        }
        Ok(())
    }

    /// Whether a second bucket's note, or a base at or after `since`, shows that the shard had a
    /// manifest. A failover may spare some shards of a collection.
    async fn had_manifest_since(&self, shard: ShardId, since: Timestamp) -> Result<bool, Failure> {
        let id = shard.collection;
        let history = self.history();
        if self.store.exists(&paths::ancestor(shard, id)).await? {
            return Ok(true);
        }
        let bases = history.list().await?.bases_of(id, Timestamp::MAX);
        let Some(newest) = bases.first().filter(|base| base.ts >= since) else {
            return Ok(false);
        };
        match history.base(*newest).await {
            Err(error) if error.code() == Code::Corrupt => Ok(true),
            base => Ok(base?.manifests().contains_key(&shard)),
        }
    }

    /// Compares the history with the changes that the definitions have gone through.
    async fn check_history(&self, outcome: &mut Outcome) -> Result<(), LoadError> {
        let history = self.history();
        let damaged_entries = history.check().await?;
        outcome.damaged_entries = damaged_entries
            .into_iter()
            .map(|damaged| damaged.problem)
            .collect();
        let (listing, inventory) = history.list_expected().await?;
        let lost = history.missing_base().await?.map(|base| base.ts);
        let first = inventory.begin().into_iter().chain(lost).min();
        let begin = listing.oldest_base().map_or(Timestamp::MAX, |base| base.ts);
        // The history of a second bucket has a beginning of its own.
        if !self.was_second && first.is_some_and(|first| first < begin) {
            outcome.shorter_window = Some(begin);
        }
        Ok(())
    }

    /// Makes the history of the recovery window a part of the new timeline, so that the moments before
    /// the loss can still be restored.
    async fn continue_history(
        &self,
        logs: &BTreeMap<ChannelId, LogRemains>,
    ) -> Result<(), StorageError> {
        // Below level 2, changes are not recorded, so the history would get gaps.
        if self.catalog().format_level() < FormatLevel::V2 {
            return Ok(());
        }
        // Reject bases beyond the end of a log: those positions go to new records, which a replay
        // from such a base would skip.
        let is_valid = |base: &Base| {
            base.checkpoints().all(|(channel, lsn)| {
                let covered = self.covered.get(&channel).map(|covered| covered.lsn);
                Some(lsn) <= covered.max(logs.get(&channel).map(|log| log.last))
            })
        };
        history::carry_over(&self.store, self.parent, self.timeline, is_valid).await
    }
}

/// The channels on which a catalog has a shard.
#[must_use]
pub fn used_channels(catalog: &CatalogSnapshot) -> BTreeSet<ChannelId> {
    let collections = catalog.collections();
    collections.flat_map(|it| it.shards.clone()).collect()
}

/// The name of a collection's database.
fn database_of<'c>(catalog: &'c CatalogSnapshot, collection: &CollectionMeta) -> &'c str {
    let database = catalog.database_by_id(collection.database);
    database.map_or("", |database| database.name.as_str())
}

/// Drops the collections that were dropped after the definitions were copied: their objects are about
/// to be deleted, and no manifest can be committed for them. Returns their names. Hidden branches
/// are dropped in any case, because nothing checks whether their objects are complete.
async fn repeat_drops(catalog: &Catalog, found: &FoundManifests) -> Result<Vec<String>, Failure> {
    let hidden: Vec<_> = catalog.snapshot().hidden().map(|meta| meta.id).collect();
    for id in hidden {
        catalog.begin_drop_hidden(id).await?;
    }
    let snapshot = catalog.snapshot();
    let mut names = Vec::new();
    for id in &found.dropped {
        let Some(collection) = snapshot.collection(*id) else {
            continue;
        };
        let database = database_of(&snapshot, collection);
        let name = &collection.name;
        for alias in &collection.aliases {
            catalog.drop_alias(database, alias).await?;
        }
        let dropping = catalog.begin_drop_collection(database, name, collection.updated);
        dropping.await?;
        names.push(format!("{database}.{name}"));
    }
    Ok(names)
}

/// Why metadata can't be bootstrapped.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The object store is unreachable, or what it has is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A mirrored value is damaged, or the format level is unknown.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The mirrored definitions can't be changed as the objects demand.
    #[error(transparent)]
    Catalog(#[from] Failure),
}

impl BootstrapError {
    /// Converts the error for a caller that acts on its code.
    #[must_use]
    pub fn into_failure(self) -> Failure {
        match self {
            Self::Storage(error) => error.into(),
            Self::Meta(error) => error.into(),
            Self::Catalog(failure) => failure,
        }
    }
}

impl Mirror {
    /// Recovers metadata from the objects. That begins a timeline, so from then on nobody who uses the
    /// old metadata can acknowledge a change of definitions. `None` if the mirror is not complete.
    ///
    /// # Errors
    /// [`BootstrapError`].
    pub async fn bootstrap(&self) -> Result<Option<Recovered>, BootstrapError> {
        let Some(before) = self.read_checked().await? else {
            return Ok(None);
        };
        let was_second = second_bucket::promote(&self.store).await?;
        let timeline = self
            .begin_timeline(Timeline::from_keys(&before.keys)?.number)
            .await?;
        let Some(mirrored) = self.read().await? else {
            return Ok(None);
        };
        let recovering = Box::pin(self.recover(mirrored, timeline, was_second));
        recovering.await.map(Some)
    }

    /// Finds what [`Self::bootstrap`] would recover, and writes nothing. No timeline begins, so the
    /// result must not become the metadata of a server.
    ///
    /// # Errors
    /// [`BootstrapError`].
    pub async fn rehearse(&self) -> Result<Option<Recovered>, BootstrapError> {
        let Some(mirrored) = self.read_checked().await? else {
            return Ok(None);
        };
        let was_second = second_bucket::is_second(&self.store).await?;
        let timeline = Timeline::from_keys(&mirrored.keys)?.number + 1;
        let recovering = Box::pin(self.recover(mirrored, timeline, was_second));
        recovering.await.map(Some)
    }

    /// Reads the mirror, and refuses that of a later release or of several servers.
    async fn read_checked(&self) -> Result<Option<Mirrored>, BootstrapError> {
        let Some(mirrored) = self.read().await? else {
            return Ok(None);
        };
        FormatLevel::decode(mirrored.keys.get(keys::FORMAT_LEVEL))?;
        self.check_one_server(mirrored.position.timeline).await?;
        Ok(Some(mirrored))
    }

    /// Makes the metadata of `timeline` in memory. Only reads the store.
    async fn recover(
        &self,
        mirrored: Mirrored,
        timeline: u64,
        was_second: bool,
    ) -> Result<Recovered, BootstrapError> {
        let parent = Timeline::from_keys(&mirrored.keys)?;
        let lost = LostManifests::from_keys(&mirrored.keys)?;
        let found = found::find_some(&self.store, None, self.verifies, lost).await?;
        let mut all = mirrored.keys;
        let log_nodes = all.extract_if(.., |key, _| key.starts_with(LOG_NODES));
        let log_nodes = log_nodes.collect();
        let (next_id, ids) = ids_above(all.get(keys::NEXT_ID), found.id)?;
        all.insert(next_id, ids);
        all.insert(TIMELINE.to_owned(), timeline.to_string().into());

        let Definitions {
            meta,
            catalog,
            undone_from,
        } = self.whole_definitions(all).await?;
        let dropped = repeat_drops(&catalog, &found).await?;
        let all = meta.range("").await?.items.into_iter();
        let mut all: BTreeMap<String, Bytes> = all.map(|item| (item.key, item.value)).collect();
        let snapshot = catalog.snapshot();
        let mut covered: BTreeMap<ChannelId, Covered> = BTreeMap::new();
        let mut undefined = BTreeSet::new();
        for (shard, found) in &found.shards {
            let known = snapshot.collection_in_any_state(shard.collection);
            if known.is_none() && !all.contains_key(&keys::restoring(shard.collection)) {
                undefined.insert(shard.collection);
                continue;
            }
            let index = usize::try_from(shard.index).unwrap_or(usize::MAX);
            if let Some(channel) = known.and_then(|known| known.shards.get(index)) {
                let covered = covered.entry(*channel).or_default();
                covered.lsn = covered.lsn.max(found.covers_lsn.unwrap_or(Lsn(0)));
                if let Some(state) = &found.state {
                    covered.lsn = covered.lsn.max(state.last_lsn());
                    covered.ts = covered.ts.max(state.covers_ts);
                }
            }
            all.insert(keys::manifest(*shard), codec::encode_pointer(&found.newest));
        }
        // A copy of a standby site writes objects of its own, under names that its primary never uses.
        let lowest = snapshot.topology().and_then(|topology| {
            let groups = topology.groups.iter();
            groups.map(|group| topology.first_epoch(group)).min()
        });
        let mut archived = BTreeSet::new();
        for channel in used_channels(&snapshot) {
            if was_second && second_bucket::had_archive(&self.store, channel).await? {
                archived.insert(channel);
            }
        }
        let mut recovered = Recovered {
            origin: Origin::decode(all.get(keys::ORIGIN))?,
            keys: all.into_iter().collect(),
            log_nodes,
            mirrored: mirrored.position,
            undone_from,
            covered,
            epoch: found.epoch.max(lowest.unwrap_or_default()),
            undefined,
            dropped,
            was_second,
            archived,
            verifies: self.verifies,
            timeline,
            parent,
            found,
            meta,
            catalog,
            store: Arc::clone(&self.store),
        };
        Box::pin(recovered.forget_lost_restores()).await?;
        Ok(recovered)
    }
}

/// Puts many keys, with as many transactions as that takes.
///
/// # Errors
/// Any error of the store. Some keys may have been written.
pub async fn write(
    meta: &dyn MetaStore,
    keys: impl IntoIterator<Item = (String, Bytes)>,
) -> Result<(), MetaError> {
    let mut txn = Txn::new();
    let mut bytes = 0;
    for (key, value) in keys {
        let size = key.len() + value.len();
        if txn.puts.len() == MAX_TXN_OPERATIONS || bytes + size > MAX_TXN_BYTES {
            put(meta, std::mem::take(&mut txn)).await?;
            bytes = 0;
        }
        bytes += size;
        txn = txn.put(key, value);
    }
    put(meta, txn).await
}

async fn put(meta: &dyn MetaStore, txn: Txn) -> Result<(), MetaError> {
    match meta.txn(txn).await? {
        // `Failed` can't happen: the transaction has no compares.
        TxnOutcome::Done { .. } | TxnOutcome::Failed => Ok(()),
    }
}
