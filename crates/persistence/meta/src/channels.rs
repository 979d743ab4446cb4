//! The channels of a server or cluster. They are numbered from 0, and their number only rises.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use holdfast_types::{ChannelId, Failure};
use tokio::sync::watch;

use crate::{MetaError, MetaStore, Txn, TxnOutcome, keys};

/// Maximum number of channels.
pub const CHANNELS_MAX: u32 = 64;
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A live view of the set of channels. Clones see the same set.
#[derive(Clone, Debug)]
pub struct Channels(watch::Receiver<u32>);

impl Channels {
    /// Returns a set of `count` channels that never grows.
    #[must_use]
    pub fn fixed(count: u32) -> Self {
        Self(watch::channel(count).1)
    }

    /// Returns the channels that the store records, but at least `least`. The set follows the store
    /// for as long as a clone exists.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn follow(store: Arc<dyn MetaStore>, least: u32) -> Result<Self, MetaError> {
        let count = recorded(&*store).await?.unwrap_or(0).max(least);
        let (latest, channels) = watch::channel(count);
        drop(tokio::spawn(async move {
            let following = async {
                while let Err(error) = watch_store(&*store, &latest).await {
                    if let MetaError::Closed(_) = error {
                        return;
                    }
                    tracing::debug!(%error, "the number of channels can't be followed; trying again");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            };
            tokio::select! {
                () = latest.closed() => {}
                () = following => {}
            }
        }));
        Ok(Self(channels))
    }

    /// Returns the current number of channels.
    #[must_use]
    pub fn count(&self) -> u32 {
        *self.0.borrow()
    }

    /// Returns the ids of the current channels, in order.
    #[must_use]
    pub fn now(&self) -> Vec<ChannelId> {
        (0..self.count()).map(ChannelId).collect()
    }

    /// Waits until channels were added that this clone has not waited for yet.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns a view in which each channel beyond the first `ready` appears only after `prepare`
    /// has succeeded for it. `prepare` also gets the total number of channels, and is retried if it
    /// fails. The returned future does that work and never ends.
    pub fn after<P, F>(
        mut self,
        ready: u32,
        mut prepare: P,
    ) -> (Self, impl Future<Output = ()> + Send + 'static)
    where
        P: FnMut(ChannelId, u32) -> F + Send + 'static,
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (prepared, channels) = watch::channel(ready);
        let preparing = async move {
            let mut next = ready;
            loop {
                let count = self.count();
                if next >= count {
                    self.changed().await;
                } else if let Err(error) = prepare(ChannelId(next), count).await {
                    tracing::warn!(channel = next, %error, "a new channel can't be opened; trying again");
                    tokio::time::sleep(RETRY_PAUSE).await;
                } else {
                    next += 1;
                    prepared.send_replace(next);
                }
            }
        };
        (Self(channels), preparing)
    }
}

/// Publishes each increase of the channel count to `latest`, until the store is closed.
async fn watch_store(store: &dyn MetaStore, latest: &watch::Sender<u32>) -> Result<(), MetaError> {
    let revision = store.range(keys::CHANNEL_COUNT).await?.revision;
    let mut changes = store.watch(keys::CHANNEL_COUNT, revision).await?;
    loop {
        let count = recorded(store).await?.unwrap_or(0);
        if count > *latest.borrow() {
            tracing::info!(count, "channels were added");
            latest.send_replace(count);
        }
        if changes.next().await.transpose()?.is_none() {
            return Ok(());
        }
    }
}

/// The number of channels that the store records. A standalone server records none until channels
/// are added while it runs.
///
/// # Errors
/// Any error of the store, and [`MetaError::Damaged`].
pub async fn recorded(store: &dyn MetaStore) -> Result<Option<u32>, MetaError> {
    // Use `range`, as a follower does, because `get` may wait until this process's changes are
    // mirrored.
    let found = store.range(keys::CHANNEL_COUNT).await?.items;
    let found = found.iter().find(|item| item.key == keys::CHANNEL_COUNT);
    found.map(|item| decode(&item.value)).transpose()
}

/// Decodes the value of [`keys::CHANNEL_COUNT`].
///
/// # Errors
/// [`MetaError::Damaged`].
pub fn decode(value: &[u8]) -> Result<u32, MetaError> {
    let count = std::str::from_utf8(value).ok();
    let count = count.and_then(|text| text.parse().ok());
    let count = count.filter(|count| (1..=CHANNELS_MAX).contains(count));
    count.ok_or_else(|| MetaError::damaged(keys::CHANNEL_COUNT, "not a number of channels"))
}

/// Adds channels until there are `count`. `least` is the number that the caller knows to be in use.
///
/// # Errors
/// `InvalidArgument` if there are already more than `count` channels, or `count` is above
/// [`CHANNELS_MAX`]; `Unsupported` until an upgrade is finished; any error of the store.
pub async fn grow(store: &dyn MetaStore, least: u32, count: u32) -> Result<(), Failure> {
    if !(1..=CHANNELS_MAX).contains(&count) {
        let problem = format!("channels: {count} is not in 1..={CHANNELS_MAX}");
        return Err(Failure::invalid(problem));
    }
    loop {
        let stored = store.get(keys::CHANNEL_COUNT).await?;
        let known = stored.as_ref().map(|stored| decode(&stored.value));
        let present = known.transpose()?.unwrap_or(0).max(least);
        if count == present {
            return Ok(());
        }
        if count < present {
            return Err(Failure::invalid(format!(
                "there are {present} channels, and none can be removed: give the number that there \
                 should be in all"
            )));
        }

        let txn = Txn::new()
            .expect_unchanged(keys::CHANNEL_COUNT, stored.as_ref())
            .put(keys::CHANNEL_COUNT, count.to_string().into());
        if let TxnOutcome::Done { .. } = store.txn(txn).await? {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::{Code, Timestamp};

    use super::*;
    use crate::{Catalog, MemoryStore};

    async fn new_store() -> Arc<dyn MetaStore> {
        let store: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let opened = Catalog::open(Arc::clone(&store), Timestamp(1)).await;
        drop(opened.unwrap());
        store
    }

    #[tokio::test]
    async fn the_number_only_rises() {
        let store = new_store().await;
        let mut channels = Channels::follow(Arc::clone(&store), 2).await.unwrap();
        assert_eq!(channels.now(), [ChannelId(0), ChannelId(1)]);
        for wrong in [0, 1, CHANNELS_MAX + 1] {
            let refused = grow(&*store, 2, wrong).await.unwrap_err();
            assert_eq!(refused.code, Code::InvalidArgument, "{refused}");
        }
        grow(&*store, 2, 5).await.unwrap();
        grow(&*store, 2, 5).await.unwrap();
        channels.changed().await;
        assert_eq!(channels.count(), 5);
        let refused = grow(&*store, 2, 4).await.unwrap_err();
        assert!(refused.message.contains("there are 5"), "{refused}");
        assert_eq!(Channels::follow(store, 2).await.unwrap().count(), 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_channel_appears_only_once_it_is_prepared() {
        let mut attempts = 0;
        let (mut channels, preparing) = Channels::fixed(3).after(1, move |id, count| {
            attempts += 1;
            assert_eq!(count, 3);
            let fails = id == ChannelId(2) && attempts < 4;
            std::future::ready(if fails {
                Err(Failure::internal("not yet"))
            } else {
                Ok(())
            })
        });
        assert_eq!(channels.count(), 1);
        drop(tokio::spawn(preparing));
        for expected in [2, 3] {
            channels.changed().await;
            assert_eq!(channels.count(), expected);
        }
    }
}
