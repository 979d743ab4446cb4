//! Deletes from the second bucket what is older than its retention.
//!
//! The second bucket's own bases and manifests decide what is kept, never the first store. The base
//! at which the retention period begins is always kept, so the bucket is not emptied when a server
//! stops writing.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_types::{Code, Coded, CollectionId, Failure, Lsn, ShardId, Timestamp};

use super::{Files, Session};
use crate::{
    ObjectPath,
    history::{Base, Listing},
    imported,
    paths::{self, FOLDERS, ObjectName},
    store::ListedObject,
};

/// Objects younger than this are kept: a coordinator that was just replaced may be about to put
/// their manifest.
const GRACE: Duration = Duration::from_secs(3_600);
/// Objects that are read or deleted concurrently.
const REQUESTS: usize = 16;

impl Session<'_> {
    /// Runs one garbage collection pass over the second bucket. Also finds manifests that have lost
    /// objects, which are then copied again.
    pub(super) async fn delete_garbage(&self, files: &mut Files) -> Result<(), Failure> {
        let clock = &self.parts.clock;
        let retention = self.parts.retention;
        let horizon = if clock.is_proven(retention) {
            Timestamp::from_unix_ms(clock.unix_ms_ago(retention))
        } else {
            Timestamp::ZERO
        };
        let listing = self.history.list().await?;
        let listing = self.history.prune(listing, Some(horizon), self.parts.now());
        let listing = listing.await?;
        Box::pin(self.history.copy_oldest_base()).await;
        self.mirror.delete_old(self.mirror_timeline).await?;
        // Until the first base, nothing is known to be complete.
        let Some(oldest) = listing.oldest_base() else {
            return Ok(());
        };
        let began = oldest.ts;
        let oldest = self.history.base(oldest).await?;
        self.delete_files(files, &listing, (began, &oldest)).await?;
        for (channel, records) in &self.record_copiers() {
            records.second.clean_up(oldest.checkpoint(*channel)).await?;
        }
        Ok(())
    }

    async fn delete_files(
        &self,
        files: &mut Files,
        listing: &Listing,
        oldest: (Timestamp, &Base),
    ) -> Result<(), Failure> {
        let mut objects: Vec<ListedObject> = Vec::new();
        for folder in FOLDERS {
            let listed: Vec<ListedObject> = self.second.list(folder).try_collect().await?;
            objects.extend(listed);
        }
        let owners = objects.iter().map(|object| object.path.name().collection());
        let mut gone: BTreeSet<CollectionId> = owners.collect();
        let state = self.state.lock().await;
        gone.retain(|id| !state.knows(*id));
        drop(state);
        for id in &gone - &files.dropped {
            self.prove_drop(id).await?;
            files.dropped.insert(id);
        }
        files.newest.retain(|id, _| !gone.contains(&id.collection));
        files.covers.retain(|id, _| !gone.contains(&id.collection));

        let mut needed = self.needed(files, listing, &objects).await?;
        needed.extend(self.replayed(oldest, &objects, &gone).await?);
        let old_ms = self
            .parts
            .clock
            .unix_ms_ago(GRACE.min(self.parts.retention));
        let mut garbage = Vec::new();
        let mut left = HashSet::new();
        for ListedObject {
            path, modified_ms, ..
        } in &objects
        {
            let name = path.name();
            let is_needed = match name {
                ObjectName::Dropped { .. } => continue,
                // Until its manifest has arrived, the note is all that a shard has.
                ObjectName::Ancestor { shard, .. } => {
                    !gone.contains(&shard.collection) && !files.newest.contains_key(&shard)
                }
                _ => false,
            };
            if !is_needed && !needed.contains(path) && *modified_ms < old_ms {
                garbage.push(path.clone());
            } else {
                left.insert(name.collection());
            }
        }
        // Manifests first, so that none is left without its objects.
        let is_manifest = |path: &ObjectPath| matches!(path.name(), ObjectName::Manifest { .. });
        let (manifests, others) = garbage.into_iter().partition(is_manifest);
        gone.retain(|id| !left.contains(id));
        let proofs = gone.iter().map(|id| paths::dropped(*id)).collect();
        for paths in [manifests, others, proofs] {
            self.delete_all(paths).await?;
        }
        files.dropped = &files.dropped - &gone;
        Ok(())
    }

    /// Returns the objects to keep: the newest manifests, the manifests of the bases, and
    /// everything that they name.
    async fn needed(
        &self,
        files: &mut Files,
        listing: &Listing,
        objects: &[ListedObject],
    ) -> Result<HashSet<ObjectPath>, Failure> {
        let newest = files.newest.values().map(|(_, path)| path.clone());
        let mut needed: HashSet<ObjectPath> = newest.collect();
        let bases: Vec<_> = listing.bases().collect();
        for entry in bases {
            match self.history.base(entry).await {
                Ok(base) => needed.extend(base.manifests().values().map(|m| m.path.clone())),
                // A damaged base can't be restored from, so it keeps no objects.
                Err(error) if error.code() == Code::Corrupt => {
                    tracing::error!(%error, "a base in the second bucket is damaged");
                }
                Err(error) => return Err(error.into()),
            }
        }
        let sizes: HashMap<&ObjectPath, u64> = objects.iter().map(|o| (&o.path, o.size)).collect();
        let mut reads = Vec::new();
        for path in needed.iter().cloned() {
            reads.push(async move { (self.read_manifest(&path).await, path) });
        }
        let mut reads = stream::iter(reads).buffer_unordered(REQUESTS);
        while let Some((manifest, path)) = reads.next().await {
            let (manifest, Some(shard)) = (manifest?, path.name().shard()) else {
                continue;
            };
            let is_whole = manifest.as_ref().is_some_and(|manifest| {
                let mut objects = manifest.objects();
                objects.all(|object| sizes.get(&object.path) == Some(&object.size))
            });
            if !is_whole && (files.newest.get(&shard)).is_some_and(|(_, newest)| *newest == path) {
                tracing::error!(%shard, "objects are missing or damaged in the second bucket; they are copied again");
                files.newest.remove(&shard);
                if manifest.is_none() {
                    self.second.delete_named(path.as_str()).await?;
                }
            }
            let Some(manifest) = manifest else { continue };
            needed.extend(manifest.paths().cloned());
            let ancestors = manifest.ancestors().into_iter();
            needed.extend(ancestors.map(|id| paths::ancestor(shard, id)));
        }
        Ok(needed)
    }

    /// The imported files whose records come after the oldest base, which was written at `began`.
    async fn replayed(
        &self,
        (began, base): (Timestamp, &Base),
        objects: &[ListedObject],
        gone: &BTreeSet<CollectionId>,
    ) -> Result<Vec<ObjectPath>, Failure> {
        let mut covered: HashMap<ShardId, Option<Lsn>> = HashMap::new();
        let mut needed = Vec::new();
        for object in objects {
            let Some((shard, after)) = imported::written_after(&object.path) else {
                continue;
            };
            let covers = match (covered.get(&shard).copied(), base.manifests().get(&shard)) {
                (Some(known), _) => known,
                (None, None) => None,
                (None, Some(manifest)) => {
                    let manifest = self.read_manifest(&manifest.path).await?;
                    manifest.map(|manifest| manifest.covers_lsn)
                }
            };
            covered.insert(shard, covers);
            // A base also lacks the collections that were dropped before it.
            let age = Duration::from_millis(began.unix_ms().saturating_sub(object.modified_ms));
            let was_dropped =
                gone.contains(&shard.collection) && age > GRACE.min(self.parts.retention);
            if covers.map_or(!was_dropped, |covers| covers <= after) {
                needed.push(object.path.clone());
            }
        }
        Ok(needed)
    }

    pub(super) async fn delete_all(&self, paths: Vec<ObjectPath>) -> Result<(), Failure> {
        let deletes = stream::iter(paths)
            .map(|path| async move { self.second.delete_named(path.as_str()).await });
        Ok(deletes.buffer_unordered(REQUESTS).try_collect().await?)
    }
}
