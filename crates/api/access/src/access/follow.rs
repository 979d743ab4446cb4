//! Keeps the directory up to date: lists it, and lists it again after every change. There are few
//! changes, and a listing can't miss one.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use holdfast_meta::{MetaError, MetaStore};
use tokio::{sync::watch, task::JoinHandle};

use crate::{Directory, codec::PREFIX};

/// Pause before another attempt after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The task that updates the directory. It ends when this is dropped.
pub(super) struct Follower(JoinHandle<()>);

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) async fn start(
    store: Arc<dyn MetaStore>,
) -> Result<(watch::Receiver<Arc<Directory>>, Follower), MetaError> {
    let first = list(&*store).await?;
    let revision = first.revision();
    let (latest, directory) = watch::channel(first);
    let task = tokio::spawn(async move { follow(&*store, &latest, revision).await });
    Ok((directory, Follower(task)))
}

async fn list(store: &dyn MetaStore) -> Result<Arc<Directory>, MetaError> {
    Ok(Arc::new(Directory::of(&store.range(PREFIX).await?)))
}

/// Returns when the store is closed. While it is unreachable, the last known directory stays in
/// use.
async fn follow(store: &dyn MetaStore, latest: &watch::Sender<Arc<Directory>>, mut revision: u64) {
    loop {
        let ended = async {
            let mut changes = store.watch(PREFIX, revision).await?;
            while let Some(change) = changes.next().await {
                if change?.revision > revision {
                    let directory = list(store).await?;
                    revision = directory.revision();
                    latest.send_replace(directory);
                }
            }
            Ok::<_, MetaError>(())
        };
        match ended.await {
            Ok(()) => return,
            Err(error) => tracing::warn!(
                %error,
                "users and roles can't be followed: the last known ones stay in use until they can"
            ),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        if let Ok(directory) = list(store).await {
            revision = directory.revision();
            latest.send_replace(directory);
        }
    }
}
