//! Finds the restored collections whose first rows only a fenced site has. No record has those rows,
//! and seeding would discard their files.

use std::collections::BTreeSet;

use holdfast_meta::{
    CollectionMeta, keys,
    topology::{Fork, Group, Topology, UNKNOWN_REVISION},
};
use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use crate::{Region, copy::Copier, seed::Base};

impl Region {
    /// The collections that must be saved with all their rows. It asks the new primary.
    pub(super) async fn restored_only_here(
        &self,
        ours: &Topology,
        group: &Group,
        diverged: &Fork,
    ) -> Result<BTreeSet<CollectionId>, Failure> {
        let link = (&self.options, &self.link);
        let copier = Copier::new(&group.name, link, &self.meta, &self.catalog, &self.store)?;
        let (theirs, _) = Base::read(&copier).await?;
        let collections: Vec<_> = self.catalog.snapshot().collections().cloned().collect();
        let mut found = BTreeSet::new();
        for meta in collections {
            let id = meta.id;
            if ours.group_of_id(id.0).name != group.name || ours.incomplete.contains(&id) {
                continue;
            }
            // An operator may have accepted the loss meanwhile.
            let was_lost = theirs.topology.incomplete.contains(&id)
                || theirs.topology.lost.get(&id) > ours.lost.get(&id);
            let is_absent = meta.is_restored() && !theirs.keys.contains_key(&keys::collection(id));
            if was_lost || (is_absent && self.may_be_newer(&meta, diverged).await?) {
                self.check_applied(&meta).await?;
                found.insert(id);
            }
        }
        Ok(found)
    }

    /// Whether a collection may have been created after the fork. If not, a primary that lacks it
    /// has dropped it.
    async fn may_be_newer(&self, meta: &CollectionMeta, fork: &Fork) -> Result<bool, Failure> {
        let named = self
            .meta
            .get(&keys::name(meta.database, &meta.name))
            .await?;
        Ok(fork.revision == UNKNOWN_REVISION
            || named.is_none_or(|it| it.mod_revision > fork.revision))
    }

    /// Fails while an export of a collection would lack records of the log.
    async fn check_applied(&self, meta: &CollectionMeta) -> Result<(), Failure> {
        for channel in &meta.shards {
            let end = self.log_end(*channel).await?;
            let applied = self.streams.point_of_channel(*channel, Timestamp::ZERO);
            if applied.await?.lsn < end {
                let problem = format!("the log of channel {channel} is not applied yet");
                return Err(Failure::new(Code::Unavailable, problem));
            }
        }
        Ok(())
    }
}
