//! A hold is a file beside a backup, which tells all servers that the backup is being
//! restored. Its holder writes it again and again, so the hold of a dead process expires.

use std::time::Duration;

use bytes::Bytes;
use holdfast_types::Failure;
use object_store::{ObjectMeta, path::Path};
use tokio::{sync::oneshot, task::JoinHandle, time::timeout};

use crate::{Location, layout::HOLD};

const RENEW_EVERY: Duration = Duration::from_secs(5 * 60);
const LIFETIME_MS: i64 = 30 * 60_000;

/// Keeps a backup from expiring. Dropping the hold removes its file in the background.
#[derive(Debug)]
#[must_use]
pub struct Hold {
    stop: oneshot::Sender<()>,
    renewing: JoinHandle<()>,
}

impl Hold {
    /// Ends the hold, and waits until its file is removed.
    pub async fn release(self) {
        drop(self.stop);
        drop(self.renewing.await);
    }
}

impl Location {
    /// Keeps an existing backup from expiring, and replaces an earlier hold of the same `holder`.
    /// Returns `None` for the server's own store, where pins do this, and for a location that can't
    /// be written.
    pub async fn hold(&self, backup: &str, holder: &str) -> Option<Hold> {
        if self.is_own() {
            return None;
        }
        let file = Path::from_iter([backup, &format!("{HOLD}{holder}")]);
        if let Err(error) = self.put(&file, Bytes::new()).await {
            tracing::info!(backup, %error, "the location can't be written, so the schedule of another server may delete the backup while it is restored");
            return None;
        }
        let (stop, mut stopped) = oneshot::channel();
        let location = self.clone();
        let renewing = tokio::spawn(async move {
            while timeout(RENEW_EVERY, &mut stopped).await.is_err() {
                if let Err(error) = location.put(&file, Bytes::new()).await {
                    tracing::warn!(%error, "the hold on a backup could not be renewed; it is tried again");
                }
            }
            // Credentials for backups often may write but not delete. Only an empty file is a hold.
            if location.remove(&file).await.is_err()
                && let Err(error) = location.put(&file, Bytes::from_static(b"released")).await
            {
                tracing::debug!(%error, "the hold on a backup stays until it expires");
            }
        });
        Some(Hold { stop, renewing })
    }

    /// Whether a server is restoring this backup.
    ///
    /// # Errors
    /// The location is unreachable.
    pub async fn is_held(&self, backup: &str, now_ms: u64) -> Result<bool, Failure> {
        let holds = self.holds(backup).await?;
        Ok(holds.iter().any(|hold| is_in_force(hold, now_ms)))
    }

    /// The holds on the backup in a folder, whether they have expired or not.
    pub(crate) async fn holds(&self, folder: &str) -> Result<Vec<ObjectMeta>, Failure> {
        if self.is_own() {
            return Ok(Vec::new());
        }
        let mut files = self.list(&Path::from(folder)).await?;
        files.retain(|file| {
            file.location
                .filename()
                .is_some_and(|name| name.starts_with(HOLD))
        });
        Ok(files)
    }
}

/// Whether the file of a hold still keeps its backup from expiring.
fn is_in_force(hold: &ObjectMeta, now_ms: u64) -> bool {
    // A holder that may not delete its file releases the hold by writing into it.
    let is_released = hold.size != 0;
    // The hold of a dead process would otherwise keep the backup forever.
    let is_recent = hold.last_modified.timestamp_millis() + LIFETIME_MS > now_ms.cast_signed();
    !is_released && is_recent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_counts_until_it_is_released_or_expires() {
        let lifetime = LIFETIME_MS.cast_unsigned();
        // The case, the size of the file, its age in milliseconds, and whether it holds.
        let rows = [
            ("just renewed", 0, 0, true),
            ("about to expire", 0, lifetime - 1, true),
            ("expired", 0, lifetime, false),
            ("released", 8, 0, false),
        ];
        for (name, size, age_ms, expected) in rows {
            let hold = ObjectMeta {
                location: Path::from("hold"),
                last_modified: std::time::UNIX_EPOCH.into(),
                size,
                e_tag: None,
                version: None,
            };
            assert_eq!(is_in_force(&hold, age_ms), expected, "{name}");
        }
    }
}
