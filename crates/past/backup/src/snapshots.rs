//! The backups of snapshots: their names, and how they get to another site.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_meta::CollectionSnapshot;
use holdfast_storage::{Digest, Store};
use holdfast_types::Failure;

use crate::{Backup, Location};

/// Name prefix of a snapshot's backup. The snapshot's id follows.
const PREFIX: &str = "_snapshot.";

/// The name of the backup that has the rows of a snapshot.
#[must_use]
pub fn backup_of(id: i64) -> String {
    format!("{PREFIX}{id}")
}

/// The snapshot that a backup belongs to, if any.
#[must_use]
pub fn snapshot_of(backup: &str) -> Option<i64> {
    let id = backup.strip_prefix(PREFIX)?.parse().ok()?;
    (backup_of(id) == backup).then_some(id)
}

/// The name of the backup that remains of a snapshot which a failover has lost.
#[must_use]
pub fn salvaged_name(snapshot: &CollectionSnapshot) -> String {
    let name = (snapshot.name).replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    format!("snapshot-{name:.90}-{}", snapshot.id)
}

/// The backups of the snapshots in a server's own store.
#[derive(Debug)]
pub struct SnapshotBackups {
    location: Location,
    store: Arc<Store>,
}

impl SnapshotBackups {
    /// Opens the snapshot backups in `store`.
    #[must_use]
    pub fn new(store: Arc<Store>) -> Self {
        Self {
            location: Location::of_store(Arc::clone(&store)),
            store,
        }
    }

    /// The snapshots whose backups are complete.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn ids(&self) -> Result<Vec<i64>, Failure> {
        let names = self.names().await?;
        Ok(names.iter().filter_map(|it| snapshot_of(it)).collect())
    }

    /// The document of a snapshot's backup, and its encoded manifests.
    ///
    /// # Errors
    /// As [`Location::read`].
    pub async fn read(&self, id: i64) -> Result<(Backup, Vec<Bytes>), Failure> {
        let backup = self.location.read(&backup_of(id)).await?;
        let contents: Vec<_> = backup.manifests().collect();
        let mut manifests = Vec::new();
        for (content, _) in contents {
            manifests.push(self.location.read_object(content).await?);
        }
        Ok((backup, manifests))
    }

    /// Stores what [`Self::read`] returned. The objects that the manifests name must be here.
    ///
    /// # Errors
    /// `Conflict` if another process has withdrawn the attempt; or the store is unreachable.
    pub async fn write(&self, backup: &Backup, manifests: Vec<Bytes>) -> Result<(), Failure> {
        self.write_after(std::future::ready(Ok(())), backup, manifests)
            .await
    }

    /// Like [`Self::write`], but first runs `fetch` to get the objects. No garbage collection
    /// without a grace period can run between the two steps.
    ///
    /// # Errors
    /// As [`Self::write`], or the error of `fetch`.
    pub async fn write_after(
        &self,
        fetch: impl Future<Output = Result<(), Failure>>,
        backup: &Backup,
        manifests: Vec<Bytes>,
    ) -> Result<(), Failure> {
        let location = self.location.clone().created().await?;
        let _not_withdrawn = self.store.lock_backups().await;
        fetch.await?;
        let begun = location.begin(&backup.name).await?;
        for bytes in manifests {
            location
                .put(&location.object(Digest::of(&bytes)), bytes)
                .await?;
        }
        location.publish(&begun, backup).await?;
        location.add_copy(&backup.name).await;
        Ok(())
    }

    /// Keeps the rows of a snapshot as an ordinary backup, and returns its name. `None` if they are
    /// not in this store. It can be repeated.
    ///
    /// # Errors
    /// As [`Self::read`] and [`Self::write`].
    pub async fn salvage(&self, snapshot: &CollectionSnapshot) -> Result<Option<String>, Failure> {
        let names = self.names().await?;
        let name = salvaged_name(snapshot);
        if names.contains(&name) {
            return Ok(Some(name));
        }
        if !names.contains(&backup_of(snapshot.id)) {
            return Ok(None);
        }
        let (mut backup, manifests) = self.read(snapshot.id).await?;
        backup.name = name;
        self.write(&backup, manifests).await?;
        Ok(Some(backup.name))
    }

    async fn names(&self) -> Result<Vec<String>, Failure> {
        Ok(if self.location.is_for_backups().await? {
            self.location.names().await?.0
        } else {
            Vec::new()
        })
    }
}
