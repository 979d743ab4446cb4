//! Moves the objects that only old backups need to a cheaper storage class.
//!
//! Backups share objects, so a backup has no class of its own. Objects can be read at once in any
//! class that is offered: nothing else needs to know where they are, and a transition may stop
//! anywhere.

use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use holdfast_storage::Digest;
use holdfast_types::Failure;
use object_store::path::Path;

use crate::{Location, Progress, delete::Needed, location::REQUESTS};

/// Minimum size of an object that is moved. Cheaper storage classes bill smaller objects as this
/// size.
const BYTES_MIN: u64 = 128 << 10;

/// A cheaper storage class of a location.
pub trait StorageClass: Send + Sync {
    /// Moves an object to this class, if it exists and is in a more expensive one. Returns whether
    /// it was moved. Moving may change the object's modification time.
    fn move_object<'s>(
        &'s self,
        path: &'s Path,
        bytes: u64,
    ) -> BoxFuture<'s, Result<bool, Failure>>;
}

impl Location {
    /// Moves the objects that only backups from before this time need. Those of the newest backup
    /// stay, and so do manifests, which each deletion reads. Returns how many were moved.
    ///
    /// # Errors
    /// A backup can't be read, or an object can't be moved. Some may have been moved.
    pub async fn transition(
        &self,
        class: &dyn StorageClass,
        before_ms: u64,
        progress: &Progress,
    ) -> Result<u64, Failure> {
        let objects = self.only_needed_before(before_ms).await?;
        let bytes = objects.iter().map(|(_, bytes)| bytes).sum();
        progress.expect(objects.len() as u64, bytes);
        let moves = objects.into_iter().map(|(digest, bytes)| async move {
            let is_moved = class.move_object(&self.object(digest), bytes).await?;
            // A verification may have found damage meanwhile, and the new date would pass for a repair.
            if is_moved && self.has_damage_note(digest).await? {
                self.note_damage(digest).await?;
            }
            progress.done(bytes);
            Ok::<_, Failure>(u64::from(is_moved))
        });
        let moves: Vec<_> = moves.collect();
        let moved = stream::iter(moves).buffer_unordered(REQUESTS);
        let moved: Vec<u64> = moved.try_collect().await?;
        Ok(moved.into_iter().sum())
    }

    /// The objects that are worth moving, with their sizes.
    async fn only_needed_before(&self, before_ms: u64) -> Result<Vec<(Digest, u64)>, Failure> {
        let mut backups = Vec::new();
        for found in self.find(None).await? {
            if found.is_complete {
                backups.push(self.read_found(&found).await?);
            }
        }
        let newest = backups.iter().map(|backup| backup.ts).max();
        let mut old = Needed::default();
        let mut recent = Needed::default();
        for backup in &backups {
            let needed = if backup.ts.unix_ms() < before_ms && Some(backup.ts) != newest {
                &mut old
            } else {
                &mut recent
            };
            self.mark_needed(backup, needed).await?;
        }
        let contents = self.contents().await?;
        let worthwhile = contents.objects().filter(|(digest, bytes)| {
            *bytes >= BYTES_MIN
                && old.objects.contains(digest)
                && !old.manifests.contains(digest)
                && !recent.objects.contains(digest)
                && !contents.has_note(*digest)
        });
        Ok(worthwhile.collect())
    }
}
