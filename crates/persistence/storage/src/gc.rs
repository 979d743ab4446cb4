//! Finds unreachable objects, and deletes them in two steps.
//!
//! An object is deleted only after **two** passes, at least a grace time apart, have found it
//! unreachable. The first pass condemns it, the second deletes it. An object younger than the grace
//! time is never condemned: it may belong to a commit that has not finished.
//!
//! A branch names files of its ancestors, and so keeps them, also when those are dropped. While it is
//! unknown what a shard of a branch names, all files of its ancestors stay.
//!
//! [`plan`] decides, without I/O. [`Collector`] lists the objects, calls it and deletes. Condemned
//! objects are remembered in memory only: after a restart, they wait a full grace time again.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use holdfast_types::{CollectionId, ManifestVersion, ShardId};

use crate::{ObjectPath, paths::ObjectName};

mod collector;
mod pins;
mod row_files;

pub use collector::{Collector, Now, Policy, Reclaimed, Report};
pub use pins::{Pin, Pins};

/// An object as one pass found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgedObject {
    /// The object's name.
    pub path: ObjectPath,
    /// The object's size in bytes.
    pub size: u64,
    /// Time since the object was written.
    pub age: Duration,
}

/// What is known to be in use, and what is known to be dropped. Objects of shards that are neither
/// are not touched: a lost metadata store must not look like an empty cluster.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// Newest manifest version of every shard that has one.
    pub shards: HashMap<ShardId, ManifestVersion>,
    /// Collections that were dropped, according to the proof that each drop writes.
    pub dropped: HashSet<CollectionId>,
    /// Objects that a retained manifest version or a pin needs, including the manifests themselves.
    pub reachable: HashSet<ObjectPath>,
}

/// When each condemned object was condemned, in monotonic time.
pub type Condemned = HashMap<ObjectPath, Duration>;

/// The result of one pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Objects to delete: unreachable twice, a grace time apart.
    pub delete: Vec<ObjectPath>,
    /// Unreachable objects whose grace time has not passed yet.
    pub condemned: Condemned,
    /// Shards with manifests newer than their pointer allows: the metadata store has lost commits.
    /// None of their objects is touched.
    pub suspect: Vec<ShardId>,
    /// Objects that are not touched, because it is unknown whether their shard is in use.
    pub unproven: usize,
}

/// Decides what to delete. `objects` must have been listed before `evidence` was gathered: then
/// whatever was committed in between is either reachable or young.
#[must_use]
pub fn plan(
    objects: &[AgedObject],
    evidence: &Evidence,
    condemned: &Condemned,
    now: Duration,
    grace: Duration,
) -> Plan {
    let suspect = suspect_shards(objects, evidence);
    let spared = spared_ancestors(objects, evidence, &suspect);
    let mut plan = Plan::default();
    let mut left: HashSet<CollectionId> = HashSet::new();
    let mut proofs = Vec::new();
    for AgedObject { path, age, size: _ } in objects {
        let name = path.name();
        let collection = name.collection();
        if let ObjectName::Dropped { .. } = name {
            proofs.push((path, *age));
            continue;
        }
        let dropped = evidence.dropped.contains(&collection);
        let has_manifest = name
            .shard()
            .is_some_and(|s| evidence.shards.contains_key(&s));
        // After a pointer went back, the files of the lost commits look unreachable, and may be the
        // only copy of their rows.
        let suspected = name.shard().is_some_and(|s| suspect.contains(&s));
        // Without a readable manifest or the proof of a drop, nothing shows what a shard needs.
        // After the loss of the metadata store, all its objects would look unreachable.
        let is_proven = dropped || has_manifest;
        if !is_proven {
            plan.unproven += 1;
        }
        // A branch whose needs are unknown may name any segment file or index of its ancestor. It
        // can name no other kind of object.
        let may_be_shared = matches!(name,
            ObjectName::SegmentFile { shard, .. } | ObjectName::Index { shard, .. }
                if spared.contains(&shard));
        let needed = may_be_shared || evidence.reachable.contains(path);
        // A young object may belong to a commit that has not finished.
        let is_old = *age > grace;
        if is_proven && !suspected && !needed && is_old {
            plan.condemn_or_delete(path, condemned, now, grace);
        }
        left.insert(collection);
    }
    // The proof is deleted when nothing else of the collection is left: without it, the rest could
    // never be deleted.
    for (path, age) in proofs {
        // The recovery window pins the proof while a replay may still write objects of the
        // collection. An expedited pass keeps every proof by giving it no age.
        let is_needed = evidence.reachable.contains(path);
        if !left.contains(&path.name().collection()) && !is_needed && age > grace {
            plan.condemn_or_delete(path, condemned, now, grace);
        }
    }
    plan.suspect = suspect.into_iter().collect();
    plan.suspect.sort_unstable();
    plan
}

impl Plan {
    /// Condemns the object, or deletes it if it has waited long enough.
    fn condemn_or_delete(
        &mut self,
        path: &ObjectPath,
        condemned: &Condemned,
        now: Duration,
        grace: Duration,
    ) {
        match condemned.get(path) {
            // A reader may still use an object that has just become unreachable, however old the
            // object is.
            Some(since) if now.saturating_sub(*since) >= grace => self.delete.push(path.clone()),
            since => {
                let since = since.copied().unwrap_or(now);
                self.condemned.insert(path.clone(), since);
            }
        }
    }
}

/// Finds shards whose pointer went back. A commit writes the next manifest before it moves the
/// pointer, so manifests are at most one version ahead of their pointer otherwise.
fn suspect_shards(objects: &[AgedObject], evidence: &Evidence) -> HashSet<ShardId> {
    let mut suspect = HashSet::new();
    for seen in objects {
        // A dropped collection has no commits worth saving, and would never be deleted if it were
        // suspect.
        if let ObjectName::Manifest { shard, version, .. } = seen.path.name()
            && let Some(newest) = evidence.shards.get(&shard)
            && version.0 > newest.0.saturating_add(1)
            && !evidence.dropped.contains(&shard.collection)
        {
            suspect.insert(shard);
        }
    }
    suspect
}

/// Finds the shards whose files must be kept because it is unknown what one of their branches
/// needs: the branch's manifest can't be read or is not committed yet, or its pointer is lost or
/// went back.
fn spared_ancestors(
    objects: &[AgedObject],
    evidence: &Evidence,
    suspect: &HashSet<ShardId>,
) -> HashSet<ShardId> {
    let mut spared = HashSet::new();
    for seen in objects {
        // A dropped branch has no pointer either, but needs nothing. It would keep its ancestor's
        // files for as long as its note exists.
        if let ObjectName::Ancestor { shard, ancestor } = seen.path.name()
            && !evidence.dropped.contains(&shard.collection)
            && (!evidence.shards.contains_key(&shard) || suspect.contains(&shard))
        {
            spared.insert(ShardId {
                collection: ancestor,
                ..shard
            });
        }
    }
    spared
}

#[cfg(test)]
mod tests;
