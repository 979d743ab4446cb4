//! Changes the topology of this site, and tells what it allows.

use std::sync::Arc;

use holdfast_types::{ChannelId, Failure};

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{
    CatalogSnapshot, CollectionMeta, FormatLevel, Txn, TxnOutcome, keys,
    topology::{Freshness, Phase, Topology},
};

impl CatalogSnapshot {
    /// Whether this site is the primary of a channel.
    #[must_use]
    pub fn is_home(&self, channel: ChannelId) -> bool {
        self.topology()
            .is_none_or(|topology| topology.is_home(topology.group_of(channel)))
    }

    /// Whether this site flushes, merges and builds for the shards on a channel.
    #[must_use]
    pub fn is_maintained(&self, channel: ChannelId) -> bool {
        self.topology()
            .is_none_or(|topology| topology.is_maintained(topology.group_of(channel)))
    }

    /// [`Self::is_home`] for the channels of a collection, which are all in one group.
    #[must_use]
    pub fn is_home_of(&self, meta: &CollectionMeta) -> bool {
        meta.shards.first().is_none_or(|id| self.is_home(*id))
    }

    /// [`Self::is_maintained`] for the channels of a collection.
    #[must_use]
    pub fn maintains(&self, meta: &CollectionMeta) -> bool {
        meta.shards.first().is_none_or(|id| self.is_maintained(*id))
    }

    /// Whether this site follows a channel, and has lost its primary.
    #[must_use]
    pub fn is_stale(&self, channel: ChannelId) -> bool {
        self.topology().is_some_and(|topology| {
            let group = topology.group_of(channel);
            let is_cut_off = group.freshness == Freshness::Stale || group.phase == Phase::Fenced;
            is_cut_off && !topology.is_home(group)
        })
    }

    /// Checks that this site may write to a channel.
    ///
    /// # Errors
    /// `NotPrimary`.
    pub fn check_writable(&self, channel: ChannelId) -> Result<(), Failure> {
        match self.topology() {
            Some(topology) => topology.check_writable(topology.group_of(channel)),
            None => Ok(()),
        }
    }
}

impl Catalog {
    /// Replaces the topology by the result of `change`, which may be called several times. The
    /// snapshot has it when this returns. It does not wait for other changes of definitions.
    ///
    /// # Errors
    /// The format level is too low; any error of `change` or of the store.
    pub async fn update_topology(
        &self,
        change: impl Fn(Option<&Topology>) -> Result<Topology, Failure> + Send + Sync,
    ) -> Result<Arc<Topology>, Failure> {
        self.snapshot()
            .require_level(FormatLevel::V2, "a second region")?;
        for _ in 0..ATTEMPTS_MAX {
            let read = self.read::<Topology>(keys::TOPOLOGY).await?;
            let new = change(read.as_ref().map(|(old, _)| old))?;
            let revision = match &read {
                Some((old, version)) if *old == new => version.mod_revision,
                _ => {
                    let version = read.as_ref().map(|(_, version)| version);
                    let txn = Txn::new().expect_unchanged(keys::TOPOLOGY, version);
                    match self.store.txn(put(txn, keys::TOPOLOGY, &new)?).await? {
                        TxnOutcome::Done { revision } => revision,
                        TxnOutcome::Failed => continue,
                    }
                }
            };
            self.newest.wait_for(revision).await?;
            return Ok(Arc::new(new));
        }
        Err(changed_too_often("the topology"))
    }

    /// Waits until the topology satisfies `is_reached`.
    ///
    /// # Errors
    /// The catalog has stopped following the store.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_topology(
        &self,
        is_reached: impl Fn(Option<&Topology>) -> bool + Send + Sync,
    ) -> Result<(), Failure> {
        loop {
            let revision = {
                let snapshot = self.snapshot();
                if is_reached(snapshot.topology().map(|topology| &**topology)) {
                    return Ok(());
                }
                snapshot.revision()
            };
            self.newest.wait_for(revision.saturating_add(1)).await?;
        }
    }
}
