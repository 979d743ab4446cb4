//! An expedited pass, which frees space without waiting for the grace time.
//!
//! The grace time protects files whose commit is still to come, and readers of replaced files. This
//! pass deletes only files that are known to be past their commit, and gives readers a few seconds.

use std::{collections::HashSet, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_types::{Code, Coded, CollectionId};

use super::{Collector, Now, listing::Scope};
use crate::{
    ObjectInfo, ObjectPath, StorageError,
    gc::{Condemned, plan},
    history::Fingerprint,
    manifests::{BULK_READS, LoadError},
    paths::ObjectName,
};

/// The result of an expedited garbage collection pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Bytes deleted.
    pub freed: u64,
    /// Bytes of files that were replaced too recently to be deleted.
    pub waiting: u64,
}

impl Collector {
    /// The collections whose drop is proven.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn proven_drops(&self) -> Result<HashSet<CollectionId>, LoadError> {
        let mut dropped = HashSet::new();
        let mut listed = std::pin::pin!(self.manifests.store().list("man"));
        while let Some(object) = listed.try_next().await? {
            if let ObjectName::Dropped { collection } = object.path.name() {
                dropped.insert(collection);
            }
        }
        Ok(dropped)
    }

    /// Deletes the unreachable files that were replaced more than `read_grace` ago. While this
    /// runs, no task may be between reading a manifest and pinning it.
    ///
    /// Get `now` and `dropped` before reading the history for [`Self::keep_for`]: a base that was
    /// not read may name files that were replaced or dropped since.
    ///
    /// # Errors
    /// As [`Self::run_once`].
    pub async fn run_expedited(
        &mut self,
        now: Now,
        dropped: &HashSet<CollectionId>,
        read_grace: Duration,
    ) -> Result<Reclaimed, LoadError> {
        self.begin_pass().await?;
        // Do this before gathering the evidence, so that the evidence includes every later commit.
        let mut replaced = self.replaced_files().await?;
        let marks = self.mark(now, read_grace).await?;
        let mut objects = self
            .list(now, &marks, Scope::AllAnd(&replaced))
            .await?
            .objects;
        objects.retain(|object| match object.path.name() {
            ObjectName::Dropped { collection } => dropped.contains(&collection),
            _ => true,
        });
        let (evidence, _) = self.evidence(&objects, marks).await?;
        replaced.retain(|path| !self.pins.held_during_pass(path) && !self.window.keeps(path));
        let mut waiting = 0;
        for object in &mut objects {
            let name = object.path.name();
            let is_replaced = replaced.contains(&object.path);
            if is_replaced && evidence.reachable.contains(&object.path) {
                waiting += object.size;
            }
            let is_dropped = evidence.dropped.contains(&name.collection());
            object.age = match name {
                // These are small, and later passes rely on them.
                ObjectName::Dropped { .. } | ObjectName::Ancestor { .. } => Duration::ZERO,
                ObjectName::Manifest { .. } if !is_dropped => Duration::ZERO,
                _ if is_dropped || is_replaced || self.released.contains(&object.path) => {
                    Duration::MAX
                }
                _ => object.age,
            };
        }
        let found = plan(
            &objects,
            &evidence,
            &Condemned::new(),
            now.monotonic,
            self.policy.grace,
        );
        let mut delete = found.condemned.into_keys().collect();
        let freed = self.delete(&objects, &mut delete).await?;
        Ok(Reclaimed { freed, waiting })
    }

    /// Returns the files that an earlier manifest version names, but no shard's newest manifest
    /// does.
    async fn replaced_files(&self) -> Result<HashSet<ObjectPath>, LoadError> {
        let mut replaced: HashSet<ObjectPath> = HashSet::new();
        let mut live: HashSet<Fingerprint> = HashSet::new();
        let pointers = self.manifests.pointers().await?;
        let reads = stream::iter(pointers).map(move |(_, newest)| self.files_of_versions(newest));
        let mut reads = reads.buffer_unordered(BULK_READS).boxed();
        while let Some((newest, earlier)) = reads.try_next().await? {
            live.extend(newest);
            replaced.extend(earlier);
        }
        replaced.retain(|path| !live.contains(&Fingerprint::of(path)));
        Ok(replaced)
    }

    /// Returns the files of a shard's newest manifest, and those that only earlier versions name.
    async fn files_of_versions(
        &self,
        newest: ObjectInfo,
    ) -> Result<(HashSet<Fingerprint>, HashSet<ObjectPath>), LoadError> {
        let mut live = HashSet::new();
        let mut replaced = HashSet::new();
        let mut next = Some(newest.clone());
        while let Some(object) = next {
            let manifest = match self.manifests.manifest_in_bulk(&object).await {
                Err(LoadError::Storage(StorageError::NotFound { .. })) => break,
                Err(error) if error.code() == Code::Corrupt => break,
                read => read?,
            };
            if object == newest {
                live.extend(manifest.paths().map(Fingerprint::of));
            } else {
                replaced.extend(
                    manifest
                        .paths()
                        .filter(|path| !live.contains(&Fingerprint::of(path)))
                        .cloned(),
                );
            }
            next = manifest.previous.as_ref().map(|it| it.object.clone());
        }
        Ok((live, replaced))
    }
}
