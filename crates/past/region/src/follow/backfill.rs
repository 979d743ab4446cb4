//! Copies what only the past needs: the files of snapshots and of older bases, and the records from
//! before this site was seeded. Nothing of the present waits for it.

use std::{
    collections::{BTreeSet, HashSet},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use holdfast_backup::{Backup, snapshots::SnapshotBackups};
use holdfast_meta::keys;
use holdfast_proto::admin as pb;
use holdfast_runtime::Backoff;
use holdfast_storage::{
    Manifest, ObjectInfo,
    archive::{Archive, ArchivedRecord},
    decode_manifest,
    history::{Entry, Kind, Listing, Subject},
    imported,
    paths::ObjectName,
};
use holdfast_types::{ChannelId, Code, CollectionId, Epoch, Failure, Lsn, ShardId, Timestamp};
use holdfast_wal::WalError;
use tokio::sync::watch;

use super::{Follower, progress::Progress};
use crate::copy::{Fetched, client};

/// The first and the longest pause after a failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// What is left to copy.
#[derive(Default)]
pub(super) struct Backfill {
    pub(super) window: Work,
    pub(super) snapshots: Work,
    /// Bytes of the objects that are known to be missing.
    missing: AtomicU64,
}

/// Counts the backfill requests that no finished pass has covered yet.
#[derive(Default)]
pub(super) struct Work(watch::Sender<u64>);

impl Work {
    pub(super) fn request(&self) {
        self.0.send_modify(|requests| *requests += 1);
    }

    pub(super) fn is_pending(&self) -> bool {
        *self.0.borrow() > 0
    }

    async fn requested(&self) -> u64 {
        // This can't fail: `self` holds the sender.
        drop(self.0.subscribe().wait_for(|requests| *requests > 0).await);
        *self.0.borrow()
    }
}

impl Backfill {
    /// Returns the number of bytes known to be missing. It is at least 1 until the backfill is
    /// complete.
    pub(super) fn missing_bytes(&self) -> u64 {
        let is_pending = self.window.is_pending() || self.snapshots.is_pending();
        (self.missing.load(Ordering::Relaxed)).max(is_pending.into())
    }
}

/// What earlier passes have copied.
#[derive(Default)]
struct Copied {
    bases: BTreeSet<Entry>,
    has_archive: bool,
}

impl Follower {
    pub(super) async fn backfill_window(&self) -> ! {
        let work = &self.backfill.window;
        let mut copied = Copied::default();
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let requests = work.requested().await;
            let result = self.copy_window(&mut copied).await;
            self.end_pass(work, requests, result, &mut backoff).await;
        }
    }

    pub(super) async fn backfill_snapshots(&self) -> ! {
        let work = &self.backfill.snapshots;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let requests = work.requested().await;
            let result = self.copy_snapshots().await;
            self.end_pass(work, requests, result, &mut backoff).await;
        }
    }

    /// Copies all that this site lacks and the other has.
    pub(super) async fn backfill_once(&self) -> Result<(), Failure> {
        self.copy_snapshots().await?;
        self.copy_window(&mut Copied::default()).await
    }

    async fn end_pass(
        &self,
        work: &Work,
        requests: u64,
        result: Result<(), Failure>,
        backoff: &mut Backoff,
    ) {
        if let Err(error) = result {
            tracing::warn!(%error, "files of snapshots or of the recovery window can't be copied; trying again");
            return backoff.wait().await;
        }
        backoff.reset();
        work.0.send_modify(|open| *open -= requests);
        self.progress.send_modify(Progress::installed);
    }

    async fn copy_snapshots(&self) -> Result<(), Failure> {
        let mut wanted = self.region.catalog.collection_snapshots(None).await?;
        wanted.retain(|snapshot| self.is_of_group(snapshot.collection));
        if wanted.is_empty() {
            return Ok(());
        }
        let backups = SnapshotBackups::new(Arc::clone(&self.region.store));
        let here: HashSet<i64> = backups.ids().await?.into_iter().collect();
        wanted.retain(|snapshot| !here.contains(&snapshot.id));
        for snapshot in wanted {
            let copied = self.copy_snapshot(&backups, snapshot.id).await;
            unless_lost(copied.map_err(|it| it.within(format!("snapshot {}", snapshot.name))))?;
        }
        Ok(())
    }

    async fn copy_snapshot(&self, backups: &SnapshotBackups, id: i64) -> Result<(), Failure> {
        let mut client = client(self.copier.connection_for_objects()?);
        let reply = client.read_snapshot(pb::ReadSnapshotRequest { id }).await;
        let reply = self.copier.answer(reply)?;
        let damaged = |problem: String| Failure::new(Code::Corrupt, problem);
        let backup = Backup::decode(&reply.document).map_err(damaged)?;
        let manifests: Result<Vec<_>, _> = reply.manifests.iter().map(decode_manifest).collect();
        let manifests = manifests.map_err(damaged)?;
        for manifest in &manifests {
            self.copy_files(manifest).await?;
        }
        // Until the backup exists, garbage collection may take its files.
        let again = Box::pin(async {
            for manifest in &manifests {
                self.copier
                    .copy_objects(manifest, &self.backfill.missing)
                    .await?;
            }
            Ok::<_, Failure>(())
        });
        backups.write_after(again, &backup, reply.manifests).await
    }

    async fn copy_window(&self, copied: &mut Copied) -> Result<(), Failure> {
        let history = self.copier.history();
        // A base is written before the definition that goes with it.
        let listing = {
            let _in_turn = self.pending.storing.lock().await;
            history.list().await?
        };
        let bases: BTreeSet<Entry> = listing.bases().collect();
        let mut seen = HashSet::new();
        let mut lacking = Vec::new();
        // The newest first: recent moments are the most likely to be wanted.
        for entry in bases.iter().rev() {
            if copied.bases.contains(entry) {
                continue;
            }
            // The collection's manifest versions from before its loss were reused, so a bootstrap
            // might take the wrong manifest.
            if let Kind::Base(Some(id)) = entry.kind
                && entry.ts < self.region.topology()?.lost_until(id)
            {
                continue;
            }
            let base = unless_lost(history.base(*entry).await.map_err(Failure::from))?;
            for (shard, object) in base.manifests() {
                if self.has_past(&listing, shard.collection)
                    && entry.ts >= listing.purged(shard.collection)
                    && seen.insert(object.path.clone())
                    && self.lacks(object).await?
                {
                    lacking.push((*shard, object.clone()));
                }
            }
        }
        // Record the missing manifests first, because the primary may be lost before it sends them.
        self.note_lacking(&listing, &lacking, copied.bases.is_empty())
            .await?;
        for (shard, object) in &lacking {
            unless_lost(self.copy_manifest(*shard, object).await)?;
            if !self.lacks(object).await? {
                let arrived = std::slice::from_ref(&object.path);
                history.change_unreceived(&[], arrived).await?;
            }
        }
        copied.bases = bases;
        if let Some(oldest) = listing.oldest_base()
            && self.region.has_archive
            && !copied.has_archive
        {
            let base = unless_lost(history.base(oldest).await.map_err(Failure::from))?;
            let topology = self.region.topology()?;
            let group = topology.group(&self.copier.group);
            for channel in group
                .map(|it| self.region.channels_of(it))
                .unwrap_or_default()
            {
                unless_lost(self.copy_archive(channel, base.checkpoint(channel)).await)?;
            }
            copied.has_archive = true;
        }
        Ok(())
    }

    async fn lacks(&self, object: &ObjectInfo) -> Result<bool, Failure> {
        Ok(self.region.store.size(&object.path).await?.is_none())
    }

    /// Records that the `lacking` manifests have not arrived, so that the scrub does not report
    /// them as damage. `is_all` means that the list is complete for the group; obsolete entries are
    /// then deleted.
    async fn note_lacking(
        &self,
        listing: &Listing,
        lacking: &[(ShardId, ObjectInfo)],
        is_all: bool,
    ) -> Result<(), Failure> {
        let history = self.copier.history();
        let mut noted = history.unreceived().await?;
        let mut added = Vec::new();
        for (_, object) in lacking {
            if !noted.remove(&object.path) {
                added.push(object.path.clone());
            }
        }
        let mut obsolete = Vec::from_iter(noted);
        obsolete.retain(|path| {
            let id = path.name().collection();
            let is_manifest = matches!(path.name(), ObjectName::Manifest { .. });
            is_all && self.is_of_group(id) && (is_manifest || !self.has_past(listing, id))
        });
        Ok(history.change_unreceived(&added, &obsolete).await?)
    }

    fn is_of_group(&self, id: CollectionId) -> bool {
        (self.region.topology()).is_ok_and(|it| it.group_of_id(id.0).name == self.copier.group)
    }

    /// Whether a collection belongs to this group and has history to copy. False for hidden
    /// branches and abandoned restores, which bases also list.
    fn has_past(&self, listing: &Listing, id: CollectionId) -> bool {
        let snapshot = self.region.catalog.snapshot();
        let mut changes = listing.changes(Subject::Collection(id), Timestamp::ZERO);
        let is_seen = (snapshot.collection(id)).is_some_and(|meta| meta.moment.is_none());
        self.is_of_group(id) && (is_seen || changes.next().is_some())
    }

    /// Copies a manifest of a base, after its files.
    async fn copy_manifest(&self, shard: ShardId, object: &ObjectInfo) -> Result<(), Failure> {
        let store = &self.region.store;
        if store.size(&object.path).await?.is_some() {
            return Ok(());
        }
        let Fetched {
            manifest, bytes, ..
        } = self.copier.fetch_manifest(object).await?;
        // Wait for the pointer: a manifest ahead of it would look like a commit that the metadata
        // store has lost.
        let mut backoff = Backoff::new(PAUSE_MIN / 10, PAUSE_MIN * 10);
        loop {
            let is_coming = self.pending.has(shard.collection);
            if self.copier.manifests.version(shard).await? >= manifest.version
                || self.note_if_dropped(shard.collection).await?
            {
                break;
            }
            if !is_coming {
                return Ok(());
            }
            backoff.wait().await;
        }
        self.copy_files(&manifest).await?;
        Ok(store.receive_manifest(object, &manifest, bytes).await?)
    }

    async fn copy_files(&self, manifest: &Manifest) -> Result<(), Failure> {
        for owner in manifest
            .ancestors()
            .into_iter()
            .chain([manifest.shard.collection])
        {
            self.note_if_dropped(owner).await?;
        }
        self.copier
            .copy_objects(manifest, &self.backfill.missing)
            .await
    }

    /// Writes the proof of a drop that this site has not seen. Without it, garbage collection would
    /// never delete the files of that collection. Returns whether it was dropped.
    async fn note_if_dropped(&self, id: CollectionId) -> Result<bool, Failure> {
        let _in_turn = self.pending.storing.lock().await;
        if !self.has_all_keys.load(Ordering::Relaxed) {
            let problem = "the primary's schemas have not all arrived";
            return Err(Failure::new(Code::Unavailable, problem));
        }
        let meta = &self.region.meta;
        let is_dropped = self.is_of_group(id)
            && meta.get(&keys::restoring(id)).await?.is_none()
            && meta.get(&keys::collection(id)).await?.is_none();
        if is_dropped {
            self.copier.manifests.delete_all(id).await?;
        }
        Ok(is_dropped)
    }

    /// Copies the records after `after` that neither the log nor the archive has here.
    async fn copy_archive(&self, channel: ChannelId, after: Lsn) -> Result<(), Failure> {
        let last = match self.region.wal.tail(channel, after.next()).await.map(drop) {
            Err(WalError::Trimmed { first }) => Lsn(first.0 - 1),
            logged => return Ok(logged?),
        };
        let archive = self.copier.history().archive(channel).await?;
        for range in archive.list_from(after).await?.missing(after, last) {
            self.copy_records(&archive, channel, range).await?;
        }
        Ok(())
    }

    /// Copies the files that a record names, and notes those that the primary can't give.
    async fn copy_import(&self, payload: &Bytes) -> Result<(), Failure> {
        let files = imported::objects(payload)?;
        let Some(first) = files.first() else {
            return Ok(());
        };
        self.note_if_dropped(first.path.name().collection()).await?;
        let copying = self.copier.copy_imported(payload, &self.backfill.missing);
        unless_lost(copying.await)?;
        let history = self.copier.history();
        let mut lacking = Vec::new();
        for file in &files {
            if self.lacks(file).await? {
                lacking.push(file.path.clone());
            }
        }
        Ok(history.change_unreceived(&lacking, &[]).await?)
    }

    async fn copy_records(
        &self,
        archive: &Archive,
        channel: ChannelId,
        range: RangeInclusive<Lsn>,
    ) -> Result<(), Failure> {
        let (mut next, last) = range.into_inner();
        while next <= last {
            let read = self.copier.read_archive(channel, next..=last).await?;
            if read.payloads.is_empty() {
                break;
            }
            let mut records = Vec::new();
            for (lsn, payload) in (read.first..).map(Lsn).zip(read.payloads) {
                self.copy_import(&payload).await?;
                let epoch = Epoch(0);
                records.push(ArchivedRecord {
                    lsn,
                    epoch,
                    payload,
                });
                next = lsn.next();
            }
            archive.backfill(records).await?;
        }
        Ok(())
    }
}

/// Turns the error for history that the primary can't provide into a default value, so that the
/// backfill continues. A restore that needs the missing part is refused with its name.
fn unless_lost<T: Default>(result: Result<T, Failure>) -> Result<T, Failure> {
    result.or_else(|error| {
        if matches!(error.code, Code::SnapshotTooOld | Code::Unsupported) {
            tracing::debug!(%error, "the primary does not keep this part of the past");
        } else if matches!(error.code, Code::Corrupt | Code::InvalidArgument) {
            tracing::warn!(%error, "a part of the past can't be copied from the primary");
        } else {
            return Err(error);
        }
        Ok(T::default())
    })
}
