//! After a site has lost a failover, switches its second bucket to the new primary's history.
//!
//! The site has salvaged what only it had, and was seeded. So it now uses positions and versions
//! under which the second bucket has different records and manifests. The bucket's old records stay
//! in the former timeline, and its old manifests are deleted. The definitions are written last, so
//! an interrupted attempt is repeated.

mod level_3;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_meta::{
    FormatLevel, Range, keys,
    origin::Origin,
    topology::{Group, Phase, SiteId, Topology},
};
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn, ShardId, Timestamp};

use super::{Session, pending::first_manifests, state::State};
use crate::{
    ObjectPath,
    archive::Archive,
    manifests,
    paths::{self, ObjectName},
    timeline::Timeline,
};

/// For each channel whose history was replaced, a record that both histories have.
type Forks = BTreeMap<ChannelId, Lsn>;

/// Finds where each channel's history was replaced by a seeding, by comparing the second bucket's
/// definitions, `before`, with the `present` ones of the same timeline.
pub(super) fn forks(
    before: &BTreeMap<String, Bytes>,
    present: &Range,
    channels: &[ChannelId],
) -> Result<Forks, Failure> {
    let value = |key: &str| {
        present
            .items
            .iter()
            .find(|it| it.key == key)
            .map(|it| &it.value)
    };
    // From level 4 on, each seeding begins a timeline. Without a new one, the site has followed any
    // failover with all its records, and the bucket must keep them.
    let has_kept_timeline = FormatLevel::decode(before.get(keys::FORMAT_LEVEL))? >= FormatLevel::V4
        && before.get(keys::SEEDED_TIMELINE) == value(keys::SEEDED_TIMELINE);
    let mut forks = Forks::new();
    let Some((before, now)) = before.get(keys::TOPOLOGY).zip(value(keys::TOPOLOGY)) else {
        return Ok(forks);
    };
    let before = Topology::from_bytes(before)?;
    let now = Topology::from_bytes(now)?;
    let origin = Origin::decode(value(keys::ORIGIN))?;
    for channel in channels {
        let was = before.group_of(*channel);
        let is = now.group_of(*channel);
        let has_followed = has_kept_timeline && was.phase != Phase::Seeding;
        if was.name != is.name || has_followed || !was_seeded(now.me, was, is) {
            continue;
        }
        // A position that is too early only costs some of the past.
        let own = was.forks.iter().rfind(|fork| fork.primary == now.me);
        let mut later = is
            .forks
            .iter()
            .filter(|it| it.term >= own.map_or(0, |own| own.term));
        let lost = later.find(|fork| !fork.is_planned && fork.primary != now.me);
        let known = lost.into_iter().chain(&was.failover.diverged);
        let known = known.map(|fork| fork.positions.get(channel).copied().unwrap_or_default());
        let alone = origin
            .positions
            .get(channel)
            .copied()
            .filter(|_| origin.has_run);
        forks.extend(known.chain(alone).min().map(|lsn| (*channel, lsn)));
    }
    Ok(forks)
}

/// Whether the site was seeded between two states of a group. The second bucket may have been
/// unreachable while it was fenced.
fn was_seeded(me: SiteId, was: &Group, is: &Group) -> bool {
    let is_due = |group: &Group| group.phase == Phase::Seeding || group.failover.diverged.is_some();
    let mut new = is.forks.iter().filter(|fork| !was.forks.contains(fork));
    let has_lost = new.any(|fork| !fork.is_planned && fork.primary != me);
    let has_rejoined = was.term == is.term && was.primary != is.primary;
    !is_due(is) && (is_due(was) || has_lost || has_rejoined)
}

impl Session<'_> {
    /// Continues the archive and the history of `parent` in the timeline that a seeding has begun.
    pub(super) async fn follow_seeding(
        &self,
        parent: Timeline,
        forks: &Forks,
    ) -> Result<(), Failure> {
        for channel in self.parts.channels.now() {
            let archive = Archive::new(Arc::clone(&self.second), parent, channel);
            let last = archive.resume().await?.last();
            archive
                .fork(
                    self.timeline.number,
                    forks.get(&channel).map_or(last, |fork| last.min(*fork)),
                )
                .await?;
        }
        Ok(
            crate::history::carry_over(&self.second, parent, self.timeline.number, |_| true)
                .await?,
        )
    }

    /// Deletes the manifests and bases that the second bucket has after these forks.
    pub(super) async fn rewind(&self, forks: &Forks, present: &Range) -> Result<(), Failure> {
        let mut state = State::new(None);
        state.jump(present.clone(), Timestamp::ZERO, Timestamp::ZERO);
        let shards = state.shards();
        let fork_of = |shard: ShardId| {
            let channel = shards
                .channels
                .get(&shard.collection)?
                .get(shard.index as usize)?;
            forks.get(channel).copied()
        };
        // Copy the current manifests first, so that the bucket lacks a shard's rows only briefly.
        let mut pointers = BTreeMap::new();
        for item in &present.items {
            if item.key.starts_with(keys::MANIFESTS)
                && let Ok((shard, pointer)) = manifests::parse(&item.key, &item.value)
                && fork_of(shard).is_some()
            {
                match self.copy_manifest(&pointer.manifest, None).await {
                    // The task that copies files reports the damage, and the other shards go on.
                    Err(failure) if failure.code == Code::Corrupt => {}
                    copied => drop(copied?),
                }
                pointers.insert(shard, pointer);
            }
        }
        let listed: Vec<_> = self.second.list("man").try_collect().await?;
        let mut candidates: BTreeSet<_> = listed.into_iter().map(|it| it.path).collect();
        // The base of a restored collection is put before its manifests, which may never have come.
        let named = first_manifests(self, &self.history.list().await?).await?;
        candidates.extend(named.into_iter().map(|(_, it)| it.path));
        let mut diverged = HashSet::new();
        for path in candidates {
            let is_diverged = match path.name() {
                ObjectName::Dropped { collection } => fork_of(ShardId {
                    collection,
                    index: 0,
                })
                .is_some(),
                ObjectName::Manifest { shard, version, .. } => {
                    match (fork_of(shard), pointers.get(&shard)) {
                        (None, _) => false,
                        (Some(_), Some(now)) if now.manifest.path == path => false,
                        (Some(fork), Some(now)) if version < now.version => {
                            let manifest = self.read_manifest(&path).await?;
                            manifest.is_none_or(|it| it.last_lsn() > fork)
                        }
                        (Some(_), _) => true,
                    }
                }
                _ => false,
            };
            diverged.extend(is_diverged.then_some(path));
        }
        self.delete_bases(forks, &diverged).await?;

        tracing::warn!(
            ?forks,
            manifests = diverged.len(),
            "this site was seeded: the second bucket continues from where the histories have parted"
        );
        self.delete_all(diverged.into_iter().collect()).await?;
        // Delete the notes of shards without a manifest, or a bootstrap would refuse them until
        // their first flush in the new history.
        let mut notes = Vec::new();
        for (&collection, channels) in &shards.channels {
            for (index, channel) in (0..).zip(channels) {
                let shard = ShardId { collection, index };
                if forks.contains_key(channel) && !pointers.contains_key(&shard) {
                    notes.push(paths::ancestor(shard, collection));
                }
            }
        }
        self.delete_all(notes).await
    }

    /// Deletes the bases from which a replay would skip records of the present history.
    async fn delete_bases(
        &self,
        forks: &Forks,
        diverged: &HashSet<ObjectPath>,
    ) -> Result<(), Failure> {
        let bases: BTreeSet<_> = self.history.list().await?.bases().collect();
        for entry in bases {
            let base = match self.history.base(entry).await {
                Err(error) if error.code() == Code::Corrupt => continue,
                base => base?,
            };
            if forks
                .iter()
                .any(|(channel, fork)| base.checkpoint(*channel) > *fork)
                || base
                    .manifests()
                    .values()
                    .any(|it| diverged.contains(&it.path))
            {
                self.second
                    .delete_named(&entry.name(self.timeline.number))
                    .await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::{
        MemoryStore, MetaStore, Txn,
        topology::{Fork, Site},
    };

    use super::*;

    #[tokio::test]
    async fn a_failover_rewinds_only_the_bucket_of_a_site_that_was_seeded() {
        let meta = MemoryStore::new();
        let commit = async |txn: Txn| {
            meta.txn(txn).await.map(drop).unwrap();
            meta.range("").await.unwrap()
        };
        let mut topology = Topology::alone(Site::default());
        let before =
            commit(FormatLevel::for_new_store().put(keys::TOPOLOGY, topology.to_bytes())).await;
        let before: BTreeMap<_, _> = before
            .items
            .into_iter()
            .map(|it| (it.key, it.value))
            .collect();
        let positions = Forks::from([(ChannelId(0), Lsn(5))]);
        topology.groups[0].term = 2;
        topology.groups[0].forks.push(Fork {
            term: 2,
            positions: positions.clone(),
            primary: SiteId(1),
            ..Fork::default()
        });

        let followed = commit(Txn::new().put(keys::TOPOLOGY, topology.to_bytes())).await;
        assert!(
            forks(&before, &followed, &[ChannelId(0)])
                .unwrap()
                .is_empty()
        );
        let seeded =
            commit(Txn::new().put(keys::SEEDED_TIMELINE, Bytes::from_static(b"new"))).await;
        assert_eq!(forks(&before, &seeded, &[ChannelId(0)]).unwrap(), positions);
    }
}
