//! Branches: writable copies of collections, which share files with them.
//!
//! A branch is a restore whose source is a state in the server's own store. It costs an export of the
//! rows that are in memory, and one manifest for each shard.

use std::{collections::HashMap, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_backup::{BackedUpState, ExportedCollection, Progress};
use holdfast_jobs::Claim;
use holdfast_meta::{CollectionMeta, NameOf, check_name};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::{BackupReport, BackupScope, Branch};
use holdfast_storage::ObjectPath;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};

use super::{
    Backups,
    publish::{Naming, settle_ttl},
    resume::note_branch,
};
use crate::scrub::is_index;

/// Number of concurrent object lookups.
const LOOKS: usize = 16;

impl Backups {
    pub(super) async fn make_branch(
        &self,
        branch: &Branch,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let before = self.published_before(claim).await?;
        if before.is_all {
            return Ok(before.report);
        }
        let to = CollectionName {
            database: branch.to_database.clone(),
            collection: branch.to_collection.clone(),
        };
        self.check_free(&to)?;
        let database = branch.database.clone();
        let collection = branch.collection.clone();
        progress.enter("reading the state");
        let pinned = match branch.at.map(Timestamp) {
            Some(at) => {
                let name = CollectionName {
                    database,
                    collection,
                };
                self.window.collection_at(&name, at, &*self.scrub).await?.0
            }
            None => {
                let scope = BackupScope::of_collection(&database, &collection);
                self.present_state(&[scope]).await?
            }
        };
        let since = self.clock.monotonic();
        let state = &pinned.state;
        let parent = pinned.only()?;
        progress.enter("publishing");
        let _not_given_up = self.branch_lock.read().await;
        let points = self.points_after(state.ts).await?;
        let mut report = BackupReport::default();
        let mut meta = self
            .branch_of(state, parent, &to, &points, &mut report)
            .await?;
        self.check_shared_files(&meta, since).await?;
        // Aliases keep pointing to the parent.
        meta.aliases.clear();
        report.notes.extend(settle_ttl(&mut meta, branch.drops_ttl));
        let noted = note_branch(parent.meta.id, meta.id, parent.rows());
        claim.add_to_checkpoint(&noted).await?;
        let published = self.publish_as(&to, Naming::New, meta, parent.rows(), &mut report);
        published.await?;
        Ok(report)
    }

    /// Rejects a name that is not allowed for a new collection.
    pub(super) fn check_free(&self, name: &CollectionName) -> Result<(), Failure> {
        let CollectionName {
            database,
            collection,
        } = name;
        check_name(NameOf::Database, database)?;
        check_name(NameOf::Collection, collection)?;
        let snapshot = self.catalog.snapshot();
        snapshot.database(database)?;
        match snapshot.resolve(database, collection) {
            Err(_) => Ok(()),
            Ok(_) => Err(Failure::invalid(format!(
                "collection or alias {collection} already exists in database {database}: choose another name, or drop it first"
            ))),
        }
    }

    /// Makes a branch that clients do not see yet. Fails with `Corrupt` if a file is lost.
    pub(super) async fn branch_of(
        &self,
        state: &BackedUpState,
        parent: &ExportedCollection,
        to: &CollectionName,
        points: &HashMap<ChannelId, Lsn>,
        report: &mut BackupReport,
    ) -> Result<CollectionMeta, Failure> {
        // A hidden branch shows the past of its own collection.
        if parent.meta.moment.is_none() {
            self.check_stays_encrypted(state, parent, &to.database)?;
        }
        let target = self.restore_target();
        let placement = self.place(&parent.meta, to, points)?;
        let mut verifier = self.scrub.verifier();
        let mut files = Vec::from_iter(
            parent
                .manifests
                .iter()
                .flatten()
                .flat_map(|it| it.objects()),
        );
        // A read of the past verifies the files that it opens. Only a lost index must be detected
        // in advance.
        if parent.meta.moment.is_some() {
            files.retain(|file| is_index(&file.path));
            verifier = verifier.rereading(0);
        }
        // Run both concurrently, so that verifying adds no round trip.
        let (meta, lost) = tokio::join!(
            Box::pin(target.branch(state, parent, &placement)),
            Box::pin(verifier.verify_files(files))
        );
        let meta = meta?;
        if lost.is_err() {
            target.give_up(meta.id).await?;
        }
        verifier.remove_indexes(&meta, &lost?).await?;
        let (meta, note) = self.fit_load(meta);
        report
            .notes
            .extend(note.into_iter().chain(verifier.unread()));
        Ok(meta)
    }

    /// Fails if a branch's shared files were deleted before its manifests were committed. They were
    /// pinned at the monotonic time `pinned`.
    ///
    /// Only a coordinator that replaced this one ignores the pins, and it deletes nothing within
    /// the grace period. So a quickly made branch needs no request to the store.
    pub(super) async fn check_shared_files(
        &self,
        meta: &CollectionMeta,
        pinned: Duration,
    ) -> Result<(), Failure> {
        if self.clock.monotonic().saturating_sub(pinned) < self.options.gc_grace / 2 {
            return Ok(());
        }
        let manifests = self.coordinator.get()?.manifests_of(meta).await?;
        let paths = manifests.iter().flat_map(|manifest| manifest.paths());
        let shared = paths.filter(|path| path.name().collection() != meta.id);
        let looks: Vec<_> = shared.map(|path| self.check_exists(path)).collect();
        stream::iter(looks)
            .buffer_unordered(LOOKS)
            .try_collect()
            .await
    }

    async fn check_exists(&self, path: &ObjectPath) -> Result<(), Failure> {
        match self.store.size(path).await? {
            Some(_) => Ok(()),
            None => Err(Failure::new(
                Code::Conflict,
                format!("object {path} was deleted meanwhile: try again"),
            )),
        }
    }
}
