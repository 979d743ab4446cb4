//! Which stream-node owns which channel.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_meta::{MetaError, MetaStore, Range, epoch, keys};
use holdfast_runtime::Shutdown;
use holdfast_types::{ChannelId, Epoch};
use tokio::sync::watch;

use crate::follow::{changed, follow};

/// The node that claimed a channel last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The epoch that the owner claimed.
    pub epoch: Epoch,
    /// The owner's member name.
    pub node: Arc<str>,
}

/// Watches the last known owner of each channel. The result is only a hint: an owner may not be
/// ready yet, or may have failed.
#[derive(Clone, Debug)]
pub struct Owners(watch::Receiver<Arc<BTreeMap<ChannelId, Owner>>>);

impl Owners {
    /// Lists the owners, and follows the list until shutdown.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn follow(store: Arc<dyn MetaStore>, shutdown: &Shutdown) -> Result<Self, MetaError> {
        Ok(Self(follow(store, keys::CHANNELS, parse, shutdown).await?))
    }

    /// Reads the owners of all channels once.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn read(store: &dyn MetaStore) -> Result<Arc<BTreeMap<ChannelId, Owner>>, MetaError> {
        Ok(parse(&store.range(keys::CHANNELS).await?))
    }

    /// Creates an owner list that is fed by a `watch` channel instead of the metadata store.
    #[must_use]
    pub fn from_watch(list: watch::Receiver<Arc<BTreeMap<ChannelId, Owner>>>) -> Self {
        Self(list)
    }

    /// The owners of all channels.
    #[must_use]
    pub fn now(&self) -> Arc<BTreeMap<ChannelId, Owner>> {
        Arc::clone(&self.0.borrow())
    }

    /// Marks the current list as seen, so that [`Self::changed`] waits for the next one.
    pub fn mark_seen(&mut self) {
        self.0.mark_unchanged();
    }

    /// Waits for the next change since the last call, or since [`Self::mark_seen`]. Never returns once no
    /// more changes can come.
    pub async fn changed(&mut self) {
        changed(&mut self.0).await;
    }
}

fn parse(range: &Range) -> Arc<BTreeMap<ChannelId, Owner>> {
    let owners = range.items.iter().filter_map(|item| {
        let channel = keys::epoch_channel(&item.key)?;
        let claim = epoch::read(&item.key, &item.value);
        let claim =
            claim.inspect_err(|error| tracing::error!(%error, "a channel's owner can't be read"));
        let claim = claim.ok()?;
        let owner = Owner {
            epoch: claim.epoch,
            node: claim.owner.into(),
        };
        Some((channel, owner))
    });
    Arc::new(owners.collect())
}
