//! Deletes the history that no window needs, and keeps what the rest reaches from being collected.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use holdfast_meta::{CatalogSnapshot, Definition, FormatLevel};
use holdfast_storage::{
    ObjectPath, StorageError,
    history::{Listing, Subject},
    imported::Replays,
    manifests::LoadError,
    paths::ObjectName,
};
use holdfast_types::{Code, Coded, CollectionId, Failure, Lsn, Timestamp};

use super::recording::Written;
use crate::RestoreService;

/// Where the window begins, for each collection that can be restored.
type Horizons = HashMap<CollectionId, Timestamp>;

impl RestoreService {
    /// Prunes the history, and keeps what its bases need until this is called again. Call it before
    /// each search for garbage. Returns from where the window replays the archive.
    ///
    /// # Errors
    /// A store is unreachable. Then it is unknown what is needed, and nothing may be deleted.
    pub(crate) async fn keep_window(&self) -> Result<Replays, Failure> {
        let (catalog, history) = (&self.parts.catalog, &self.window.history);
        if catalog.snapshot().format_level() < FormatLevel::V2 {
            return Ok(Replays::default());
        }
        let listing = history.list().await?;
        // After the listing and at rest, so that it has the outcome of every change in there.
        let (snapshot, ()) = catalog.at_rest(|| ()).await;
        let horizons = self.horizons(&listing, &snapshot).await?;
        let default = self.horizon(self.parts.recovery.window);
        let horizon = horizons.values().copied().chain(default).min();
        let had_base = listing.oldest_base().is_some();
        let pruned = history.prune(listing, horizon, self.wall_clock()).await;
        // On a full disk this may fail, and garbage has to be collected all the more.
        if let Err(error) = history.prune_inventory().await {
            tracing::warn!(%error, "the inventory of the history could not be pruned yet; it is tried again");
        }
        if horizon.is_none() && had_base {
            *self.window.written.lock().await = Written::default();
        }
        let (mut needed, replays) = self.reached_by_bases(&pruned?, &horizons).await?;
        // A replay writes objects under the id of its collection. Without the proof, those of a
        // dropped one would stay for ever.
        let dropped = horizons.into_keys();
        let dropped = dropped.filter(|id| snapshot.collection(*id).is_none());
        needed
            .extend(dropped.map(|collection| ObjectPath::from(ObjectName::Dropped { collection })));
        *self.window.roots.lock() = Some(self.pins.objects(needed.into_iter().collect()));
        Ok(replays)
    }

    /// The earliest time for which a window needs history; `None` if it keeps nothing.
    fn horizon(&self, window: Duration) -> Option<Timestamp> {
        (!window.is_zero()).then(|| match self.parts.clock.is_proven(window) {
            true => self.start_of_window(window),
            false => Timestamp::ZERO,
        })
    }

    async fn horizons(
        &self,
        listing: &Listing,
        snapshot: &CatalogSnapshot,
    ) -> Result<Horizons, Failure> {
        let mut horizons = Horizons::new();
        for meta in snapshot.collections() {
            horizons.extend(self.horizon(self.window_of(meta)).map(|ts| (meta.id, ts)));
        }
        let mut dropped = HashMap::new();
        for (subject, at) in listing.changed() {
            let Subject::Collection(id) = subject else {
                continue;
            };
            if snapshot.collection(id).is_some() {
                continue;
            }
            let known = self.window.dropped.lock().get(&id).copied();
            let window = match known {
                Some(window) => window,
                None => match self.window.history.definition_before(subject, at).await {
                    Ok(Some(Definition::Collection(meta))) => self.window_of(&meta),
                    // It was never created.
                    Ok(_) => continue,
                    Err(error) if error.code() == Code::Corrupt => self.parts.recovery.window,
                    Err(error) => return Err(error.into()),
                },
            };
            dropped.insert(id, window);
            let horizon = self.horizon(window).filter(|horizon| at >= *horizon);
            horizons.extend(horizon.map(|ts| (id, ts)));
        }
        *self.window.dropped.lock() = dropped;
        Ok(horizons)
    }

    /// The manifests of the bases that each collection needs, and all that they name; and where
    /// the earliest replay of each begins.
    async fn reached_by_bases(
        &self,
        listing: &Listing,
        horizons: &Horizons,
    ) -> Result<(HashSet<ObjectPath>, Replays), Failure> {
        let history = &self.window.history;
        // For each collection, the base from which the start of its window is replayed.
        let firsts = horizons.iter().map(|(id, horizon)| {
            let first = listing.bases_of(*id, *horizon).first().map(|base| base.ts);
            (*id, first.unwrap_or_default())
        });
        let firsts: HashMap<CollectionId, Timestamp> = firsts.collect();
        let mut needed = HashSet::new();
        // What each manifest covers, and what those of the first bases do.
        let mut covers: HashMap<ObjectPath, Lsn> = HashMap::new();
        let mut starts: HashMap<CollectionId, HashMap<u32, Lsn>> = HashMap::new();
        let bases: Vec<_> = listing.bases().collect();
        for entry in bases {
            let Some(base) = readable(history.base(entry).await)? else {
                continue;
            };
            for (shard, object) in base.manifests() {
                let first = firsts.get(&shard.collection).copied();
                if first.is_none_or(|first| entry.ts < first) {
                    continue;
                }
                if needed.insert(object.path.clone())
                    && let Some(manifest) = readable(history.manifest(object).await)?
                {
                    needed.extend(manifest.paths().cloned());
                    covers.insert(object.path.clone(), manifest.covers_lsn);
                }
                if let Some(covers) = covers.get(&object.path).filter(|_| first == Some(entry.ts)) {
                    let start = starts.entry(shard.collection).or_default();
                    start.insert(shard.index, *covers);
                }
            }
        }
        let mut replays = Replays::default();
        for id in firsts.into_keys() {
            replays.add(id, starts.remove(&id).unwrap_or_default());
        }
        Ok((needed, replays))
    }
}

/// `None` for an object that no restore can use, so that nothing has to be kept for it.
fn readable<T>(read: Result<T, LoadError>) -> Result<Option<T>, Failure> {
    match read {
        Ok(found) => Ok(Some(found)),
        // Deleted while the window was shorter.
        Err(LoadError::Storage(StorageError::NotFound { .. })) => Ok(None),
        Err(error) if error.code() == Code::Corrupt => {
            tracing::error!(error = %error.to_failure(), "a base of the recovery window is damaged; moments that need it can't be restored");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
