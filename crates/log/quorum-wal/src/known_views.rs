//! The metadata of all logs as this process last saw it. Writers go on while the metadata store is
//! down, so readers must be able to begin without it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{MetaError, MetaStore};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::meta::{LogView, log_prefix};
use parking_lot::Mutex;
use tokio::task::AbortHandle;

const PREFIX: &str = "wal/";
/// Pause before the metadata watch is restarted.
const RETRY_AFTER: Duration = Duration::from_secs(1);

type Keys = Mutex<BTreeMap<String, Bytes>>;

/// A cache of all logs' metadata, which a watch keeps up to date until the cache is dropped.
pub(crate) struct KnownViews {
    keys: Arc<Keys>,
    follower: AbortHandle,
}

impl KnownViews {
    pub(crate) fn start(store: Arc<dyn MetaStore>) -> Self {
        let keys = Arc::new(Keys::default());
        let followed = Arc::clone(&keys);
        let following = tokio::spawn(async move {
            loop {
                if let Err(error) = follow(&*store, &followed).await {
                    tracing::debug!(%error, "cannot watch the metadata of the logs; retrying");
                }
                tokio::time::sleep(RETRY_AFTER).await;
            }
        });
        let follower = following.abort_handle();
        Self { keys, follower }
    }

    /// Returns the last known metadata of a log. `None` if no segment of the log is known, or a
    /// record is damaged.
    pub(crate) fn get(&self, log: ChannelId) -> Option<LogView> {
        let keys = self.keys.lock();
        let prefix = log_prefix(log);
        let records = keys.iter().filter(|(key, _)| key.starts_with(&prefix));
        let view = LogView::read(log, records.map(|(key, value)| (key.as_str(), value)));
        view.ok().filter(|view| view.last().is_some())
    }
}

impl Drop for KnownViews {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

async fn follow(store: &dyn MetaStore, keys: &Keys) -> Result<(), MetaError> {
    let listed = store.range(PREFIX).await?;
    *keys.lock() = listed
        .items
        .into_iter()
        .map(|it| (it.key, it.value))
        .collect();
    let mut changes = store.watch(PREFIX, listed.revision).await?;
    while let Some(change) = changes.next().await {
        let mut keys = keys.lock();
        for event in change?.events {
            match event.value {
                Some(value) => keys.insert(event.key, value),
                None => keys.remove(&event.key),
            };
        }
    }
    Ok(())
}
