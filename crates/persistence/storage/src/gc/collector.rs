//! Lists the objects, calls [`plan`] and deletes.

mod expedited;
mod usage;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::TryStreamExt;
use holdfast_types::{Code, Coded, CollectionId, Lsn};

pub use self::expedited::Reclaimed;
use super::{AgedObject, Condemned, Evidence, Pins, Plan, plan};
use crate::{
    Manifests, ObjectInfo, ObjectPath, StorageError,
    imported::{self, Replays},
    manifests::LoadError,
    paths::{self, FOLDERS, ObjectName},
};

/// How long objects and manifest versions are kept.
#[derive(Clone, Debug)]
pub struct Policy {
    /// How old an object must be before it is condemned, and how long it then waits. Must be longer
    /// than the longest time between an object's put and the commit that names it, and longer than
    /// the clock difference between the store and this process.
    pub grace: Duration,
    /// Maximum number of manifest versions kept before the newest one.
    pub versions_max: usize,
    /// How long a manifest version is kept after it was replaced.
    pub version_age_max: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            grace: Duration::from_secs(3_600),
            versions_max: 64,
            version_age_max: Duration::from_secs(3_600),
        }
    }
}

/// The time of a pass, by both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Unix time in milliseconds, for the age of objects.
    pub unix_ms: u64,
    /// Monotonic time, for how long objects have been listed or condemned: a jump of the wall clock
    /// can't change that.
    pub monotonic: Duration,
}

/// What one pass found and did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Objects in the store.
    pub objects: usize,
    /// Total size of the objects in the store, in bytes.
    pub bytes: u64,
    /// Objects deleted.
    pub deleted: usize,
    /// Objects waiting to be deleted.
    pub condemned: usize,
    /// Objects not touched because nothing is known about their shard.
    pub unproven: usize,
    /// Shards not touched because their pointer went back.
    pub suspect: usize,
    /// Shards not touched because one of their manifests can't be read.
    pub damaged: usize,
    /// Temporary files deleted: left by puts that a crash interrupted.
    pub staged: usize,
}

/// Garbage collection of objects. Nothing else deletes committed ones. Only one may run per cluster.
#[derive(Debug)]
pub struct Collector {
    pub(super) manifests: Arc<Manifests>,
    pins: Pins,
    policy: Policy,
    condemned: Condemned,
    /// The objects that were within the grace time in the last listing, by path and modification
    /// time. From an object's second listing on, the value is a monotonic time at which it already
    /// existed.
    young: HashMap<(ObjectPath, u64), Option<Duration>>,
    window: Replays,
    /// Objects that were pinned and have been released, such as those of exports. No pending commit
    /// will name them.
    released: HashSet<ObjectPath>,
    /// The sizes of the objects that remained after the last pass, so that measuring a bucket needs
    /// no listing.
    sizes: Option<HashMap<ObjectPath, u64>>,
}

impl Collector {
    /// A collector that has not condemned anything yet.
    #[must_use]
    pub fn new(manifests: Arc<Manifests>, pins: Pins, policy: Policy) -> Self {
        Self {
            manifests,
            pins,
            policy,
            condemned: Condemned::new(),
            young: HashMap::new(),
            window: Replays::default(),
            sizes: None,
            released: HashSet::new(),
        }
    }

    /// Keeps the imported files that the replays of the recovery window need, from now on.
    pub fn keep_for(&mut self, window: Replays) {
        self.window = window;
    }

    /// Runs one pass.
    ///
    /// # Errors
    /// If the objects can't be listed or the manifests can't be read, nothing was deleted. If a
    /// delete failed, those before it are done. Either way the next pass continues.
    ///
    /// # Cancel safety
    /// Cancel safe: a later pass deletes the rest.
    pub async fn run_once(&mut self, now: Now) -> Result<Report, LoadError> {
        let grace = self.policy.grace;
        self.released.extend(self.pins.begin_pass());
        // List before gathering the evidence: a commit between the two is either in the evidence,
        // or its objects are young.
        let objects = self.list(now).await?;
        let (evidence, damaged) = self
            .evidence(&objects, now, self.policy.version_age_max)
            .await?;
        let Plan {
            mut delete,
            condemned,
            suspect,
            unproven,
        } = plan(&objects, &evidence, &self.condemned, now.monotonic, grace);
        for shard in &suspect {
            tracing::error!(%shard, "the shard's manifests are newer than its pointer, so the metadata store has lost commits; none of the shard's objects are deleted");
        }
        self.condemned = condemned;
        self.delete(&objects, &mut delete).await?;
        let staged = self
            .manifests
            .store()
            .sweep_staged(now.unix_ms, grace)
            .await?;
        let report = Report {
            objects: objects.len(),
            bytes: objects.iter().map(|o| o.size).sum(),
            deleted: delete.len(),
            condemned: self.condemned.len(),
            unproven,
            suspect: suspect.len(),
            damaged,
            staged,
        };
        if report.deleted > 0 || report.staged > 0 {
            tracing::info!(?report, "unreachable objects deleted");
        }
        Ok(report)
    }

    /// Deletes the objects in `delete`, and returns their total size. If a bootstrap has superseded
    /// the metadata, clears `delete` and deletes nothing.
    async fn delete(
        &mut self,
        listed: &[AgedObject],
        delete: &mut Vec<ObjectPath>,
    ) -> Result<u64, LoadError> {
        if !delete.is_empty() && self.manifests.are_superseded().await? {
            tracing::error!(
                "`holdfast bootstrap` has replaced the metadata of this object store, so these are out of date: nothing is deleted by them"
            );
            delete.clear();
        }
        let sizes = self
            .sizes
            .insert(listed.iter().map(|it| (it.path.clone(), it.size)).collect());
        self.released.retain(|path| sizes.contains_key(path));
        let mut bytes = 0;
        for path in &*delete {
            self.manifests.evict(path);
            self.manifests.store().delete(path).await?;
            bytes += sizes.remove(path).unwrap_or(0);
            tracing::debug!(%path, "unreachable object deleted");
        }
        Ok(bytes)
    }

    /// Lists all objects with their ages. An object that is dated in the future still ages from
    /// when it appeared in listings.
    async fn list(&mut self, now: Now) -> Result<Vec<AgedObject>, LoadError> {
        let mut objects = Vec::new();
        let mut young = HashMap::new();
        for folder in FOLDERS {
            let mut listed = std::pin::pin!(self.manifests.store().list(folder));
            while let Some(object) = listed.try_next().await? {
                let mut age = Duration::from_millis(now.unix_ms.saturating_sub(object.modified_ms));
                if age <= self.policy.grace {
                    let key = (object.path.clone(), object.modified_ms);
                    // What is listed for the first time may have been written after `now`.
                    let since = self.young.get(&key).map(|it| it.unwrap_or(now.monotonic));
                    if let Some(since) = since {
                        age = age.max(now.monotonic.saturating_sub(since));
                    }
                    young.insert(key, since);
                }
                objects.push(AgedObject {
                    path: object.path,
                    size: object.size,
                    age,
                });
            }
        }
        self.young = young;
        Ok(objects)
    }

    /// Gathers which objects are in use. Also returns the number of shards with an unreadable
    /// manifest.
    async fn evidence(
        &self,
        objects: &[AgedObject],
        now: Now,
        version_age_max: Duration,
    ) -> Result<(Evidence, usize), LoadError> {
        let mut damaged = 0;
        let mut evidence = Evidence::default();
        for seen in objects {
            if let ObjectName::Dropped { collection } = seen.path.name() {
                evidence.dropped.insert(collection);
            }
        }
        let mut revived: HashSet<CollectionId> = HashSet::new();
        let mut covered = HashMap::new();
        for (shard, newest) in self.manifests.pointers().await? {
            if evidence.dropped.contains(&shard.collection) {
                revived.insert(shard.collection);
                continue;
            }
            match self
                .mark_reachable(newest, now, version_age_max, &mut evidence)
                .await
            {
                // Without evidence, nothing of this shard is deleted. The other shards need not
                // wait.
                Err(error) if error.code() == Code::Corrupt => {
                    tracing::error!(%shard, error = %error.to_failure(), "a manifest can't be read; nothing of its shard is collected, nor files that it may share");
                    damaged += 1;
                }
                covers => {
                    covered.insert(shard, covers?);
                }
            }
        }
        // A commit that raced with the drop has written its pointer again.
        for collection in revived {
            self.manifests.delete_pointers(collection).await?;
        }
        evidence.reachable.extend(self.pins.during_pass());
        for AgedObject { path, .. } in objects {
            let is_unflushed = imported::written_after(path)
                .is_some_and(|(shard, after)| covered.get(&shard).is_some_and(|lsn| *lsn <= after));
            if is_unflushed || self.window.need(path) {
                evidence.reachable.insert(path.clone());
            }
        }
        Ok((evidence, damaged))
    }

    /// Adds what the retained versions of a shard need, starting at the newest. Returns the position
    /// that the newest covers.
    async fn mark_reachable(
        &self,
        newest: ObjectInfo,
        now: Now,
        version_age_max: Duration,
        evidence: &mut Evidence,
    ) -> Result<Lsn, LoadError> {
        let manifest = self.manifests.manifest(&newest).await?;
        let shard = manifest.shard;
        let version = manifest.version;
        let covers = manifest.covers_lsn;
        let mut reachable: Vec<ObjectPath> = vec![newest.path];
        let mut manifest = manifest;
        for kept in 0.. {
            reachable.extend(manifest.paths().cloned());
            let ancestors = manifest.ancestors().into_iter();
            reachable.extend(ancestors.map(|id| paths::ancestor(shard, id)));
            let Some(previous) = &manifest.previous else {
                break;
            };
            let replaced =
                Duration::from_millis(now.unix_ms.saturating_sub(manifest.created.unix_ms()));
            if kept >= self.policy.versions_max || replaced > version_age_max {
                break;
            }
            let object = previous.object.clone();
            manifest = match self.manifests.manifest(&object).await {
                Ok(manifest) => manifest,
                // Deleted earlier, under a stricter policy.
                Err(LoadError::Storage(StorageError::NotFound { .. })) => break,
                Err(e) => return Err(e),
            };
            reachable.push(object.path);
        }
        // Record a shard's evidence only when it is complete, or objects in use would be deleted.
        evidence.shards.insert(shard, version);
        evidence.reachable.extend(reachable);
        Ok(covers)
    }
}
