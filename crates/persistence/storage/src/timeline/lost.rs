//! Recognizes the manifests that cover records which a failover has lost.
//!
//! All sites share their manifests byte for byte, so a manifest can't name the timeline of one site. Its
//! epoch names its term instead. An owner of a term before a failover that has flushed past the fork
//! belongs to the lost history.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use holdfast_meta::{
    MetaError, MetaStore,
    catalog::recording::Definition,
    keys,
    topology::{Topology, term_of},
};
use holdfast_proto::persisted::mirror::LostRecords;
use holdfast_types::{ChannelId, Epoch, ShardId};

use super::{Seeding, list, of_last_seeding};
use crate::Manifest;

/// The manifests that a search of the object store must skip, because they cover records that a
/// failover lost.
#[derive(Debug, Default)]
pub(crate) struct LostManifests(HashMap<ShardId, LostRecords>);

impl LostManifests {
    pub(crate) async fn of(meta: &dyn MetaStore) -> Result<Self, MetaError> {
        Self::from_keys(&list(meta, &[keys::SEEDED_TIMELINE, keys::CATALOG]).await?)
    }

    pub(crate) fn from_keys(all: &BTreeMap<String, Bytes>) -> Result<Self, MetaError> {
        let mut lost = of_last_seeding(all)?.lost;
        // A server that has left its sites counts terms from the beginning.
        let topology = all
            .get(keys::TOPOLOGY)
            .and_then(|it| Topology::from_bytes(it).ok());
        lost.retain(|lost| {
            let channel = ChannelId(lost.channel);
            let mut forks = topology.iter().flat_map(|it| &it.group_of(channel).forks);
            forks.any(|fork| {
                fork.term == lost.term
                    && fork
                        .positions
                        .get(&channel)
                        .is_some_and(|lsn| lsn.0 <= lost.after)
            })
        });
        if lost.is_empty() {
            return Ok(Self::default());
        }
        let channels = channels_of_shards(all.iter().map(|(key, value)| (key, Some(value))))?;
        let of_channel = |id: ChannelId| lost.iter().find(|it| it.channel == id.0).copied();
        Ok(Self(
            channels
                .into_iter()
                .filter_map(|(shard, channel)| Some((shard, of_channel(channel)?)))
                .collect(),
        ))
    }

    pub(crate) fn contains(&self, manifest: &Manifest) -> bool {
        self.0.get(&manifest.shard).is_some_and(|lost| {
            is_before(manifest, lost.term) && manifest.last_lsn().0 > lost.after
        })
    }
}

impl Seeding<'_> {
    /// What the last failover of each seeded channel has lost.
    pub(super) fn lost_records(&self) -> Result<Vec<LostRecords>, MetaError> {
        let channels =
            channels_of_shards(self.keys.iter().map(|(key, value)| (key, value.as_ref())))?;
        let lost = self.shared.keys().filter_map(|channel| {
            let fork = self
                .topology
                .group_of(*channel)
                .forks
                .iter()
                .rfind(|it| !it.is_planned)?;
            // A site that takes over while it has diverged names an earlier fork than its last record.
            let kept = self
                .manifests
                .iter()
                .filter(|it| channels.get(&it.shard) == Some(channel) && is_before(it, fork.term));
            let after = kept
                .map(|it| it.last_lsn())
                .fold(*fork.positions.get(channel)?, Ord::max);
            Some(LostRecords {
                channel: channel.0,
                term: fork.term,
                after: after.0,
            })
        });
        Ok(lost.collect())
    }
}

/// Whether the manifest was last flushed by an owner of a term before `term`. A restore writes the
/// epoch 0 in any term.
fn is_before(manifest: &Manifest, term: u64) -> bool {
    manifest.epoch > Epoch(0) && term_of(manifest.epoch) < term
}

fn channels_of_shards<'a>(
    all: impl Iterator<Item = (&'a String, Option<&'a Bytes>)>,
) -> Result<HashMap<ShardId, ChannelId>, MetaError> {
    let mut channels = HashMap::new();
    for (key, value) in all.filter(|(key, _)| key.starts_with(keys::COLLECTIONS)) {
        if let Some(Definition::Collection(meta)) = Definition::decode(key, value)? {
            channels.extend(meta.shard_ids().zip(meta.shards.iter().copied()));
        }
    }
    Ok(channels)
}
