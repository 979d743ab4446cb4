//! Keeps restored collections from being read until this site has their rows.

use std::{collections::BTreeSet, time::Duration};

use holdfast_meta::{
    keys,
    topology::{Topology, defines_restored},
};
use holdfast_node_api::stream_node::FollowedRecords;
use holdfast_types::{CollectionId, Failure, ManifestVersion, Timestamp};
use tokio::time::sleep;

use super::Follower;
use crate::copy::Keys;

/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);

impl Follower {
    /// The restored collections that these changes add. The log has all rows of any other new
    /// collection, whether it has manifests or not.
    pub(super) fn newly_restored(&self, changes: &Keys) -> Result<Vec<CollectionId>, Failure> {
        let snapshot = self.region.catalog.snapshot();
        let mut restored = Vec::new();
        for (key, value) in changes {
            if let Some((id, value)) = keys::collection_id(key).zip(value.as_ref())
                && snapshot.collection_in_any_state(id).is_none()
                && defines_restored(key, value)?
            {
                restored.push(id);
            }
        }
        Ok(restored)
    }

    /// Marks the `restored` collections whose files have not arrived as incomplete. Call it before
    /// their definitions are stored.
    pub(super) async fn mark_incomplete(&self, restored: &[CollectionId]) -> Result<(), Failure> {
        let mut lacking = Vec::new();
        for id in restored {
            if self.lacks_first_manifest(*id).await? {
                lacking.push(*id);
            }
        }
        if lacking.is_empty() {
            return Ok(());
        }
        let marking = self.update(|topology| {
            topology.incomplete.retain(|id| !lacking.contains(id));
            topology.incomplete.extend(&lacking);
        });
        marking.await
    }

    /// If `theirs` is the current primary's topology, adopts its record of the collections that
    /// lost rows.
    pub(super) async fn inherit_losses(&self, theirs: &Topology) -> Result<(), Failure> {
        let name = &self.copier.group;
        match theirs.group(name) {
            Some(group) if theirs.is_home(group) && group.term == self.term => {
                self.update(|ours| ours.inherit_losses(theirs, name)).await
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn lacks_first_manifest(&self, id: CollectionId) -> Result<bool, Failure> {
        for shard in self.pending.shards_of(id) {
            if self.copier.manifests.version(shard).await? == ManifestVersion(0) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Opens each incomplete collection for reads once its rows have arrived. Never returns.
    pub(super) async fn complete_collections(&self) -> ! {
        let mut progress = self.progress.subscribe();
        loop {
            // Before the base it is unknown which manifests there are.
            drop(progress.changed().await);
            let has_base = progress.borrow_and_update().has_base();
            if has_base && let Err(error) = self.complete_some().await {
                tracing::warn!(%error, "a restored collection can't be opened here yet; trying again");
                sleep(PAUSE).await;
            }
        }
    }

    async fn complete_some(&self) -> Result<(), Failure> {
        let topology = self.region.topology()?;
        for id in topology.arriving_in(&self.copier.group) {
            // A collection is marked before it is defined.
            let _in_turn = self.pending.storing.lock().await;
            if !self.lacks_first_manifest(id).await? {
                self.complete(id, topology.lost.get(&id).copied()).await?;
            }
        }
        Ok(())
    }

    /// Opens a collection that has its manifests, once the records up to its salvage are applied.
    async fn complete(&self, id: CollectionId, salvaged: Option<Timestamp>) -> Result<(), Failure> {
        let streams = &self.region.streams;
        let meta = self.region.catalog.snapshot().collection(id).cloned();
        let channels: BTreeSet<_> = meta.iter().flat_map(|it| &it.shards).copied().collect();
        for channel in channels {
            if let Some(salvaged) = salvaged
                && streams.point_of_channel(channel, Timestamp::ZERO).await?.ts < salvaged
            {
                return Ok(());
            }
            let completed = FollowedRecords {
                channel: channel.0,
                term: self.term,
                completed: vec![id.0],
                ..FollowedRecords::default()
            };
            streams.append_followed(&completed).await?;
        }
        if let Some(salvaged) = salvaged.filter(|_| meta.is_some()) {
            let base = self.region.history().present_base(Some(id)).await?;
            Box::pin(self.region.begin_window(id, salvaged, &base)).await?;
        }
        let opening = self.update(|topology| {
            if !topology.is_lost(id) {
                topology.incomplete.retain(|other| *other != id);
            }
        });
        opening.await
    }
}
