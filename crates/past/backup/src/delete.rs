//! Deletes a backup, and then the objects that no other one needs.
//!
//! A backup in progress may rely on existing objects. So a backup announces itself and then checks
//! for deletions, and a deletion announces itself and then checks for backups. At least one of the
//! two notices the other.
//!
//! An announcement expires after half an hour, because its process may have died. So objects are
//! deleted in rounds of at most 20 minutes, each announced separately. A deletion soon yields to a
//! new backup. If it ends early for any reason, the same command resumes it.

use std::{collections::HashSet, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_storage::{Digest, sweep_staged_files};
use holdfast_types::{Code, Failure};
use object_store::path::Path;
use tokio::time::Instant;

use crate::{
    Backup, Location, Progress,
    layout::{DELETIONS, OBJECTS, begun, copy, damage_note, deleted, deletion, document},
    location::REQUESTS,
};

/// Maximum duration of a round.
const ROUND_MAX: Duration = Duration::from_secs(20 * 60);
/// An announcement older than this was left by a dead process.
const ANNOUNCED_MAX: Duration = Duration::from_secs(30 * 60);
/// A temporary file that nobody has written to for this long was left by a dead process.
const STAGED_AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// Number of objects deleted between checks of the clock.
const BATCH: usize = 1_000;
/// How often a deletion checks for new backups.
const GIVE_WAY_EVERY: Duration = Duration::from_secs(5);
/// How long a backup waits for deletions to yield.
const WAIT_MAX: Duration = Duration::from_secs(60);
const WAIT_POLL: Duration = Duration::from_millis(500);

/// What a deletion did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Objects that no backup needed any more.
    pub objects: u64,
    /// Total size of the deleted objects in bytes.
    pub bytes: u64,
    /// Why some possibly unneeded objects remain.
    pub left: Option<String>,
}

/// The set of objects that backups need. Objects of a backup that is deleted meanwhile stay in the
/// set, and so survive until the next deletion.
#[derive(Debug, Default)]
pub(crate) struct Needed {
    pub(crate) objects: HashSet<Digest>,
    /// The manifests whose objects were already added to the set.
    pub(crate) manifests: HashSet<Digest>,
}

/// How a round of deleting unused objects ended.
enum Round {
    /// Nothing unused is left.
    Done,
    /// The round reached its time limit.
    Over,
    /// The round yielded to the named backup, which is in progress.
    GaveWay(String),
}

impl Location {
    /// Deletes a backup, complete or not. If it was already deleted and objects remain, continues
    /// deleting them.
    ///
    /// # Errors
    /// `InvalidArgument` if there is no such backup; or the location is unreachable. The backup may
    /// or may not be gone then, and all others are intact.
    pub async fn delete(&self, name: &str, progress: &Progress) -> Result<Deleted, Failure> {
        progress.enter("deleting");
        let mut folders = Vec::new();
        for (_, folder) in self.folders(Some(name)).await? {
            // The marker of a deleted backup counts too, or a deletion that ended early could not
            // be resumed.
            for file in [document(&folder), begun(&folder), deleted(&folder)] {
                if self.exists(&file).await? {
                    folders.push(folder);
                    break;
                }
            }
        }
        if folders.is_empty() {
            let none = format!("there is no backup {name} in {}", self.name());
            return Err(Failure::invalid(none));
        }
        for folder in &folders {
            self.note_deleted(folder).await?;
            // The second copy goes first, or the backup would be repaired from it.
            if self.is_own() {
                self.remove(&copy(folder)).await?;
            }
            self.remove(&document(folder)).await?;
            self.remove(&begun(folder)).await?;
            for hold in self.holds(folder).await? {
                self.remove(&hold.location).await?;
            }
        }
        let done = self.delete_unused(progress).await?;
        // While objects are left, the markers stay, so that the same command finds the backup
        // again.
        if done.left.is_none() {
            let notes = folders.iter().map(|folder| deleted(folder));
            self.remove_all(notes.collect()).await?;
        }
        Ok(done)
    }

    /// Deletes the parts of objects that crashes have left in a folder.
    ///
    /// # Errors
    /// The folder can't be read, or refuses deletes.
    pub async fn delete_staged_files(&self, now_ms: u64) -> Result<(), Failure> {
        sweep_staged_files(self.name(), [OBJECTS], now_ms, STAGED_AGE_MAX).await?;
        Ok(())
    }

    /// Ends a backup that has failed, so that it does not hold up deletions. What it has copied serves
    /// later backups, until a deletion finds it unused.
    ///
    /// # Errors
    /// The location is unreachable, or refuses deletes.
    pub async fn abandon(&self, name: &str) -> Result<(), Failure> {
        for found in self.find(Some(name)).await? {
            // A complete backup of this name must stay, whichever attempt has failed.
            if !found.is_complete {
                self.remove(&begun(&found.folder)).await?;
                self.note_deleted(&found.folder).await?;
            }
        }
        Ok(())
    }

    /// Writes the marker that lets the deletion of this backup be resumed. A full volume is not an
    /// error, because deleting is what frees it.
    async fn note_deleted(&self, folder: &str) -> Result<(), Failure> {
        match self.put(&deleted(folder), Bytes::new()).await {
            Err(full) if full.code == Code::QuotaExceeded => Ok(()),
            noted => noted,
        }
    }

    async fn delete_unused(&self, progress: &Progress) -> Result<Deleted, Failure> {
        let mut needed = Needed::default();
        let mut done = Deleted::default();
        loop {
            let until = Instant::now() + ROUND_MAX;
            let announcement = deletion(&uuid::Uuid::new_v4().simple().to_string());
            self.put(&announcement, Bytes::new()).await?;
            let round = self.delete_until(until, &mut needed, &mut done, progress);
            let round = round.await;
            self.remove(&announcement).await?;
            match round? {
                Round::Done => return Ok(done),
                Round::Over => {}
                Round::GaveWay(other) => {
                    done.left = Some(format!(
                        "objects that no backup needs stay while backup {other} is unfinished: complete or delete it, then delete this one again"
                    ));
                    return Ok(done);
                }
            }
        }
    }

    async fn delete_until(
        &self,
        until: Instant,
        needed: &mut Needed,
        done: &mut Deleted,
        progress: &Progress,
    ) -> Result<Round, Failure> {
        let found = self.find(None).await?;
        // An unfinished backup has no document yet, so any object may be one that it relies on.
        if let Some(other) = found.iter().find(|found| !found.is_complete) {
            return Ok(Round::GaveWay(other.name.clone()));
        }
        for found in &found {
            // A backup that can't be read ends the deletion: skipping it would delete the objects
            // that only it needs.
            let marking = async {
                self.mark_needed(&self.read_found(found).await?, needed)
                    .await
            };
            marking.await.map_err(|failure| match failure.code {
Code::Corrupt => failure.within(format_args!("the backup is deleted, but its space is not freed until the damaged backup {} is deleted too", found.name)),
_ => failure })?;
            if Instant::now() > until {
                return Ok(Round::Over);
            }
        }
        let contents = self.contents().await?;
        let unused = contents.objects();
        let unused: Vec<(Digest, u64)> = unused
            .filter(|(digest, _)| !needed.objects.contains(digest))
            .collect();
        if done.objects == 0 {
            let bytes = unused.iter().map(|(_, size)| size).sum();
            progress.expect(unused.len() as u64, bytes);
        }
        let mut looked = Instant::now();
        for batch in unused.chunks(BATCH) {
            // A backup that has begun meanwhile is waiting for this deletion, and fails after
            // `WAIT_MAX`.
            if looked.elapsed() > GIVE_WAY_EVERY {
                looked = Instant::now();
                let mut found = self.find(None).await?.into_iter();
                if let Some(other) = found.find(|found| !found.is_complete) {
                    return Ok(Round::GaveWay(other.name));
                }
            }
            // Once the announcement has expired, a new backup may ignore it and rely on objects that
            // this round is about to delete.
            if Instant::now() > until {
                return Ok(Round::Over);
            }
            // Older copies go first, because one of them may be damaged.
            let older = batch
                .iter()
                .flat_map(|(digest, _)| contents.older_copies(*digest));
            self.remove_all(older.collect()).await?;
            let paths = batch.iter().map(|(digest, _)| self.object(*digest));
            self.remove_all(paths.collect()).await?;
            for (_, size) in batch {
                progress.done(*size);
                done.objects += 1;
                done.bytes += size;
            }
        }
        let notes = self.contents().await?;
        let notes = notes.outdated_notes().map(damage_note).collect();
        self.remove_all(notes).await?;
        Ok(Round::Done)
    }

    /// Adds the objects that a backup has at this location to `needed`.
    pub(crate) async fn mark_needed(
        &self,
        backup: &Backup,
        needed: &mut Needed,
    ) -> Result<(), Failure> {
        needed
            .objects
            .extend(backup.models.iter().map(|it| it.blake3));
        let mut unread = Vec::new();
        for (content, shard) in backup.manifests() {
            // Backups share manifests, and each round marks all backups. Without this check, a
            // round might spend all its time on reading them again.
            if needed.manifests.insert(content.blake3) {
                needed.objects.insert(content.blake3);
                unread.push(self.manifest(content, shard));
            }
        }
        // A backup in the server's own store has only its manifests at this location. Its files are
        // kept by the pins of `OwnBackups`.
        if self.kept_in.is_some() {
            return Ok(());
        }
        let mut read = stream::iter(unread).buffer_unordered(REQUESTS);
        while let Some(manifest) = read.try_next().await? {
            let objects = manifest.objects().map(|object| object.blake3);
            needed.objects.extend(objects);
        }
        Ok(())
    }

    /// Waits until no deletion is running, after the backup in this folder was announced.
    ///
    /// # Errors
    /// `Unavailable` if that takes too long; or the location is unreachable.
    pub(crate) async fn wait_for_deletions(&self, folder: &str) -> Result<(), Failure> {
        let waiting = Instant::now();
        // All times are by the location's clock.
        let announced = self.written_ms(&begun(folder)).await?.unwrap_or(0);
        loop {
            let deletions = self.list(&Path::from(DELETIONS)).await?;
            if deletions.is_empty() {
                return Ok(());
            }
            if waiting.elapsed() > WAIT_MAX {
                // The date alone proves nothing, because that clock may have jumped. But a deletion
                // that is under way would have yielded by now.
                let mut written = deletions
                    .iter()
                    .map(|file| file.last_modified.timestamp_millis());
                if written.any(|at| u128::from(at.abs_diff(announced)) <= ANNOUNCED_MAX.as_millis())
                {
                    break;
                }
                let left = deletions.into_iter().map(|file| file.location).collect();
                // Ignore a failure: if the stale announcements stay, the next backup only waits
                // again.
                drop(self.remove_all(left).await);
                return Ok(());
            }
            tokio::time::sleep(WAIT_POLL).await;
        }
        Err(Failure::new(
            Code::Unavailable,
            format!(
                "objects of a deleted backup are being removed from {}: try again when that is done, after half an hour at the latest",
                self.name()
            ),
        ))
    }
}
