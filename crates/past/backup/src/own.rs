//! Backups in the server's own store, which name its objects instead of copying them.
//!
//! Garbage collection keeps what they reference. A process that makes such a backup pins its
//! objects until the document is written, but a successor would not know about the pins. So before
//! collecting garbage, the collector withdraws the `begun` of every backup that another process is
//! making. Each attempt has its own folder, and its document is valid only next to its `begun`: a
//! document that arrives late is ignored, however long it was in flight.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use holdfast_storage::{
    Digest, Manifest, ObjectPath, Store,
    gc::{Pin, Pins},
    transfer::Content,
};
use holdfast_types::{Failure, ShardId};
use parking_lot::Mutex;

use crate::{
    BackedUpState, Backup, Begun, Location, Progress,
    layout::{begun, copy, document, name_of_folder},
    location::FoundBackup,
};

/// The backups in a store, as seen by the process that collects its garbage.
#[derive(Debug)]
pub struct OwnBackups {
    store: Arc<Store>,
    location: Location,
    /// The folders of the backups that this process is making. The lock is held during a scan for
    /// backups of other processes.
    making: tokio::sync::Mutex<Vec<(String, Weak<()>)>>,
    /// The objects referenced by the manifests that were read last time.
    known: Mutex<HashMap<Digest, Arc<[ObjectPath]>>>,
    pins: Pins,
    /// Pins on the objects that complete backups need.
    kept: Mutex<Vec<Pin>>,
}

/// A backup that this process is making. If this is dropped, the backup is withdrawn.
#[derive(Debug)]
pub struct Making {
    location: Location,
    /// The announced attempt to make the backup.
    pub begun: Begun,
    _alive: Arc<()>,
}

impl OwnBackups {
    /// The backups in this store. Only the process that collects its garbage creates any, and
    /// `pins` must be what its collector respects.
    #[must_use]
    pub fn new(store: Arc<Store>, pins: Pins) -> Self {
        Self {
            location: Location::of_store(Arc::clone(&store)),
            store,
            making: tokio::sync::Mutex::default(),
            known: Mutex::default(),
            pins,
            kept: Mutex::default(),
        }
    }

    /// Returns the backup location in the server's own store, which may have no backups yet.
    ///
    /// # Errors
    /// `Corrupt` if another release wrote backups there; or the store is unreachable.
    pub async fn place(&self) -> Result<Location, Failure> {
        self.location.clone().created().await
    }

    /// Like [`Self::place`], but returns `None` if the store was never used for backups.
    ///
    /// # Errors
    /// As [`Self::place`].
    pub async fn used_place(&self) -> Result<Option<Location>, Failure> {
        let is_used = self.location.is_for_backups().await?;
        Ok(is_used.then(|| self.location.clone()))
    }

    /// Announces a backup.
    ///
    /// # Errors
    /// As [`Location::begin`].
    pub async fn begin(&self, name: &str) -> Result<Making, Failure> {
        let location = self.place().await?;
        let mut begun = location.plan(name)?;
        let alive = Arc::new(());
        let folder = (begun.folder.clone(), Arc::downgrade(&alive));
        let mut making = self.making.lock().await;
        making.retain(|(_, alive)| alive.strong_count() > 0);
        // Refuse a concurrent backup of the same name: each attempt has its own document, so both
        // would complete.
        if making
            .iter()
            .any(|(ours, _)| name_of_folder(ours, true) == Some(name))
        {
            return Err(Failure::invalid(format!(
                "backup {name} is being made in {} already: wait until that is done",
                location.name()
            )));
        }
        making.push(folder);
        drop(making);
        location.announce(&mut begun).await?;
        Ok(Making {
            location,
            begun,
            _alive: alive,
        })
    }

    /// Completes a backup. `exported` keeps its objects until then.
    ///
    /// # Errors
    /// As [`Location::complete`].
    pub async fn complete(
        &self,
        making: Making,
        state: &BackedUpState,
        exported: Vec<Pin>,
        progress: &Progress,
    ) -> Result<Backup, Failure> {
        let Making {
            location, begun, ..
        } = &making;
        let made = location.complete(begun, state, &self.store, progress);
        let made = made.await?;
        self.kept.lock().extend(exported);
        Ok(made)
    }

    /// Keeps what the backups need from being deleted, until this is called again. Call it before
    /// each search for garbage.
    ///
    /// # Errors
    /// `Corrupt` if a document or a manifest is damaged; or the store is unreachable. Then it is
    /// unknown what is needed, and nothing may be deleted.
    pub async fn keep(&self) -> Result<(), Failure> {
        // A backup that is completed while the documents are read may not be among them. Its objects
        // are kept until the next time.
        let before = std::mem::take(&mut *self.kept.lock());
        match self.reachable().await {
            Ok(reachable) => {
                let pin = self.pins.objects(reachable);
                self.kept.lock().push(pin);
                drop(before);
                Ok(())
            }
            Err(failure) => {
                self.kept.lock().extend(before);
                Err(failure)
            }
        }
    }

    /// Also pins the objects of backups that arrived from other sites since [`Self::keep`], and
    /// blocks further arrivals while the guard lives. Garbage collection without a grace period
    /// needs this.
    ///
    /// # Errors
    /// As [`Self::keep`].
    pub async fn keep_arrived(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Failure> {
        let none_arrives = self.store.lock_backups().await;
        if self.location.is_for_backups().await? {
            let needed = self.needed_by_complete().await?;
            let pin = self.pins.objects(needed);
            self.kept.lock().push(pin);
        }
        Ok(none_arrives)
    }

    /// The objects that are kept for backups at present.
    #[must_use]
    pub fn kept_objects(&self) -> Vec<ObjectPath> {
        self.kept
            .lock()
            .iter()
            .flat_map(Pin::paths)
            .cloned()
            .collect()
    }

    /// The objects that the backups need. Backups that another process is making, or that failed, are
    /// withdrawn first: they can't be completed any more.
    async fn reachable(&self) -> Result<Vec<ObjectPath>, Failure> {
        if !self.location.is_for_backups().await? {
            return Ok(Vec::new());
        }
        self.withdraw_others().await?;
        self.needed_by_complete().await
    }

    async fn needed_by_complete(&self) -> Result<Vec<ObjectPath>, Failure> {
        let mut reachable = Vec::new();
        let mut known = HashMap::new();
        let found = self.location.find(None).await?.into_iter();
        for found in found.filter(|found| found.is_complete) {
            let Some(backup) = self.read(&found).await? else {
                continue;
            };
            for (content, shard) in backup.manifests() {
                let objects = self.objects_of(content, shard).await?;
                reachable.extend(objects.iter().cloned());
                known.insert(content.blake3, objects);
            }
        }
        *self.known.lock() = known;
        Ok(reachable)
    }

    /// Withdraws the unfinished backups that this process is not making.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn withdraw_others(&self) -> Result<(), Failure> {
        let _none_arrives = self.store.lock_backups().await;
        let mut making = self.making.lock().await;
        making.retain(|(_, alive)| alive.strong_count() > 0);
        let is_ours = |folder: &str| making.iter().any(|(ours, _)| ours == folder);
        let folders = self.location.folders(None).await?;
        let found = self.location.find_in(folders.clone()).await?;
        // The objects of this process's own attempts are pinned. Those of any other attempt are
        // not, so it must not complete after they were collected.
        for (name, folder) in folders.iter().filter(|(_, folder)| !is_ours(folder)) {
            match found.iter().find(|found| found.folder == *folder) {
                Some(found) if found.is_complete => {}
                Some(_) => {
                    // Only a backup that was complete has a copy.
                    if let Some(problems) = self.location.compare_with_copy(folder, true).await? {
                        tracing::warn!(
                            backup = name,
                            ?problems,
                            "a backup was repaired from its second copy"
                        );
                        continue;
                    }
                    tracing::info!(backup = name, "an unfinished backup is withdrawn");
                    self.location.remove(&begun(folder)).await?;
                }
                // The attempt was withdrawn, so any document of it arrived too late.
                None => {
                    self.location
                        .remove_all(vec![copy(folder), document(folder)])
                        .await?;
                }
            }
        }
        Ok(())
    }

    /// Reads a backup's document. Returns `None` if the backup was deleted meanwhile.
    async fn read(&self, found: &FoundBackup) -> Result<Option<Backup>, Failure> {
        match self.location.read_found(found).await {
            Ok(backup) => Ok(Some(backup)),
            // A backup that still exists but can't be read is an error: skipping it would let its
            // objects be collected.
            Err(_) if !self.location.exists(&begun(&found.folder)).await? => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn objects_of(
        &self,
        content: Content,
        shard: ShardId,
    ) -> Result<Arc<[ObjectPath]>, Failure> {
        if let Some(known) = self.known.lock().get(&content.blake3) {
            return Ok(Arc::clone(known));
        }
        let manifest = self.location.manifest(content, shard).await?;
        Ok(Manifest::paths(&manifest).cloned().collect())
    }
}
