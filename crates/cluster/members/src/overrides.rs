//! Operator overrides: drained nodes and chosen channel owners. An override stays until the
//! operator removes it, even when nodes restart.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use holdfast_meta::{MetaError, MetaStore, Range};
use holdfast_runtime::Shutdown;
use holdfast_types::ChannelId;
use tokio::sync::watch;

use crate::follow::{changed, follow};

/// Key prefix of all operator overrides.
const PREFIX: &str = "wish/";
/// Key prefix of the overrides that drain nodes.
const DRAIN: &str = "wish/drain/";
/// Key prefix of the overrides that choose channel owners.
const OWNER: &str = "wish/owner/";

/// Key of the override that drains a node: it gets no new work, and its existing work moves to
/// other nodes. The value is empty.
#[must_use]
pub fn drain_key(node: &str) -> String {
    format!("{DRAIN}{node}")
}

/// Key of the override that makes a node the owner of a channel. The value is the node's name.
#[must_use]
pub fn owner_key(channel: ChannelId) -> String {
    format!("{OWNER}{}", channel.0)
}

/// All operator overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OperatorOverrides {
    /// Nodes that get no new work, and whose work moves elsewhere.
    pub drained: BTreeSet<Arc<str>>,
    /// The preferred owner of each channel, used whenever that node is available.
    pub owners: BTreeMap<ChannelId, Arc<str>>,
}

impl OperatorOverrides {
    /// Reads the overrides from the metadata store once.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn read(store: &dyn MetaStore) -> Result<Self, MetaError> {
        Ok(Self::of(&store.range(PREFIX).await?))
    }

    fn of(range: &Range) -> Self {
        let mut overrides = Self::default();
        for item in &range.items {
            let owner = || {
                let channel = item.key.strip_prefix(OWNER)?.parse().ok()?;
                let node = std::str::from_utf8(&item.value).ok()?;
                Some((ChannelId(channel), node.into()))
            };
            if let Some(node) = item.key.strip_prefix(DRAIN) {
                overrides.drained.insert(node.into());
            } else if let Some((channel, node)) = owner() {
                overrides.owners.insert(channel, node);
            } else {
                tracing::error!(
                    key = item.key,
                    "an operator override can't be read by this version, and is ignored"
                );
            }
        }
        overrides
    }
}

/// Follows the operator overrides. While the store is unreachable, the last known ones stay.
#[derive(Clone, Debug)]
pub struct OverridesWatch(watch::Receiver<Arc<OperatorOverrides>>);

impl OverridesWatch {
    /// Reads the overrides, and follows them until shutdown.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn follow(store: Arc<dyn MetaStore>, shutdown: &Shutdown) -> Result<Self, MetaError> {
        let read = |range: &Range| Arc::new(OperatorOverrides::of(range));
        Ok(Self(follow(store, PREFIX, read, shutdown).await?))
    }

    /// Creates a watch that gets overrides from a channel instead of the metadata store.
    #[must_use]
    pub fn from_watch(overrides: watch::Receiver<Arc<OperatorOverrides>>) -> Self {
        Self(overrides)
    }

    /// The current overrides.
    #[must_use]
    pub fn now(&self) -> Arc<OperatorOverrides> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits for the next change since the last call. Never returns once no more changes can come.
    pub async fn changed(&mut self) {
        changed(&mut self.0).await;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_meta::{MemoryStore, Txn};

    use super::*;

    #[tokio::test]
    async fn overrides_are_read_and_unreadable_ones_ignored() {
        let store = MemoryStore::new();
        let txn = Txn::new()
            .put(drain_key("a/b"), Bytes::new())
            .put(owner_key(ChannelId(12)), Bytes::from_static(b"c"))
            .put(owner_key(ChannelId(13)), Bytes::from_static(&[0xff]))
            .put("wish/owner/x", Bytes::from_static(b"c"))
            .put("wish/of-a-later-version", Bytes::new());
        store.txn(txn).await.map(drop).unwrap();
        let expected = OperatorOverrides {
            drained: ["a/b".into()].into(),
            owners: [(ChannelId(12), "c".into())].into(),
        };
        assert_eq!(OperatorOverrides::read(&store).await.unwrap(), expected);
    }
}
