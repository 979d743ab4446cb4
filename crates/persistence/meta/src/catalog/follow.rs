//! Keeps a snapshot up to date: lists the catalog, then watches from the revision of the listing,
//! without a gap.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use futures::StreamExt;
use holdfast_types::{Code, Coded, Failure};
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use super::CatalogSnapshot;
use crate::{MetaError, MetaStore, keys};

/// Pause before another attempt to list an unreachable store.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The newest snapshot, and the revision that it has reached.
pub(super) struct NewestSnapshot {
    snapshot: ArcSwap<CatalogSnapshot>,
    progress: watch::Sender<Progress>,
    /// Revision of the newest known change of the catalog. The snapshot's own revision may be
    /// higher: a listing has the revision of the whole store, which other catalogs reach only with
    /// their next change.
    changed: AtomicU64,
}

/// A snapshot, and the revision of the newest known change in it.
struct Listed {
    snapshot: CatalogSnapshot,
    changed: u64,
}

#[derive(Clone, Debug)]
enum Progress {
    At(u64),
    /// The follower has ended. The snapshot does not change any more.
    Stopped(Failure),
}

/// The task that updates a [`NewestSnapshot`]. It ends when this is dropped.
pub(super) struct Follower(JoinHandle<()>);

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl NewestSnapshot {
    pub(super) fn snapshot(&self) -> Arc<CatalogSnapshot> {
        self.snapshot.load_full()
    }

    /// Waits until the snapshot contains everything up to this revision.
    pub(super) async fn wait_for(&self, revision: u64) -> Result<(), Failure> {
        let mut progress = self.progress.subscribe();
        let seen = progress
            .wait_for(|p| match p {
                Progress::At(at) => *at >= revision,
                Progress::Stopped(_) => true,
            })
            .await;
        match seen.as_deref() {
            Ok(Progress::At(_)) => Ok(()),
            Ok(Progress::Stopped(why)) => Err(why.clone()),
            // The sender is a field of `self`.
            Err(_) => Err(Failure::internal("the catalog has no follower any more")),
        }
    }

    /// See [`super::Catalog::last_change_revision`].
    pub(super) fn last_change_revision(&self) -> u64 {
        self.changed.load(Ordering::Acquire)
    }

    /// Records that the catalog was changed at this revision.
    pub(super) fn note_change(&self, changed: u64) {
        self.changed.fetch_max(changed, Ordering::AcqRel);
    }

    fn publish(&self, Listed { snapshot, changed }: Listed) {
        let revision = snapshot.revision();
        // Before the snapshot, so that a process which acts on the snapshot can report this
        // revision.
        self.note_change(changed);
        self.snapshot.store(Arc::new(snapshot));
        self.progress.send_replace(Progress::At(revision));
    }
}

/// Lists the catalog, and follows it from there.
pub(super) async fn start(
    store: Arc<dyn MetaStore>,
) -> Result<(Arc<NewestSnapshot>, Follower), MetaError> {
    let Listed { snapshot, changed } = list(store.as_ref()).await?;
    let newest = Arc::new(NewestSnapshot {
        progress: watch::Sender::new(Progress::At(snapshot.revision())),
        snapshot: ArcSwap::from_pointee(snapshot),
        changed: AtomicU64::new(changed),
    });
    let task = tokio::spawn({
        let newest = Arc::clone(&newest);
        async move {
            let error = follow(store.as_ref(), &newest).await;
            let failure = Failure::new(
                error.code(),
                format!(
                    "the catalog has stopped following the metadata store: {}",
                    error.to_failure()
                ),
            );
            if failure.code == Code::Unavailable {
                tracing::info!(reason = %failure, "the catalog has stopped");
            } else {
                tracing::error!(
                    error = %failure,
                    "the catalog has stopped: this process sees no more schema changes"
                );
            }
            newest.progress.send_replace(Progress::Stopped(failure));
        }
    });
    Ok((newest, Follower(task)))
}

/// Applies changes until that fails permanently. Returns the reason.
async fn follow(store: &dyn MetaStore, newest: &NewestSnapshot) -> MetaError {
    loop {
        let ended = match watch_until_compacted(store, newest).await {
            Err(MetaError::Compacted { .. }) => list_again(store).await,
            Err(other) => Err(other),
            Ok(()) => Err(MetaError::Closed("its watch has ended".to_owned())),
        };
        match ended {
            Ok(listed) => {
                let revision = listed.snapshot.revision();
                tracing::info!(revision, "the catalog was listed again");
                newest.publish(listed);
            }
            Err(error) => return error,
        }
    }
}

async fn watch_until_compacted(
    store: &dyn MetaStore,
    newest: &NewestSnapshot,
) -> Result<(), MetaError> {
    let mut snapshot = newest.snapshot();
    let mut changes = store.watch(keys::CATALOG, snapshot.revision()).await?;
    while let Some(changes) = changes.next().await {
        let changes = changes?;
        newest.publish(Listed {
            snapshot: snapshot.with_changes(&changes)?,
            changed: changes.revision,
        });
        snapshot = newest.snapshot();
    }
    Ok(())
}

/// Lists the catalog, and retries while the store is unreachable. Meanwhile the snapshot stays as
/// it is, as it does while a watch reconnects.
async fn list_again(store: &dyn MetaStore) -> Result<Listed, MetaError> {
    loop {
        match list(store).await {
            Err(error @ (MetaError::Unreachable { .. } | MetaError::NotMirrored { .. })) => {
                tracing::warn!(
                    %error,
                    "the catalog can't be listed; it is tried again, and the last known \
                     definitions stay in use"
                );
                sleep(RETRY_PAUSE).await;
            }
            listed => return listed,
        }
    }
}

async fn list(store: &dyn MetaStore) -> Result<Listed, MetaError> {
    let range = store.range(keys::CATALOG).await?;
    let puts = range.items.iter().map(|item| item.mod_revision);
    Ok(Listed {
        snapshot: CatalogSnapshot::from_listing(&range)?,
        changed: puts.max().unwrap_or(0),
    })
}
