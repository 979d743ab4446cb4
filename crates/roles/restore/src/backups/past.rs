//! The state of collections at a moment of the past, and restoring them to it.

use holdfast_backup::{BackedUpState, Progress};
use holdfast_jobs::Claim;
use holdfast_meta::{CatalogSnapshot, FormatLevel, NameOf, check_name};
use holdfast_types::{
    Code, Failure, Timestamp,
    backup::{BackupReport, BackupScope, RestoreAt},
};

use super::{
    restore::{Destination, Naming, settle_ttl},
    resume::{Published, note_branch},
    state::{PinnedState, select},
};
use crate::{RestoreService, STORE_WAIT};

impl RestoreService {
    /// Collections as they were at `at`: all that existed then in these scopes, or anywhere if there
    /// is no scope. Its objects are in the server's own store.
    ///
    /// # Errors
    /// `InvalidArgument` for a moment in the future; otherwise as [`Self::state_in_window`].
    pub(super) async fn state_at(
        &self,
        scopes: &[BackupScope],
        at: Timestamp,
    ) -> Result<PinnedState, Failure> {
        let snapshot = self.parts.catalog.snapshot();
        snapshot.require_level(FormatLevel::V2, "going back to a moment")?;
        let exporting = Box::pin(self.try_state_at(scopes, at));
        self.parts.store.unless_down(STORE_WAIT, exporting).await
    }

    async fn try_state_at(
        &self,
        scopes: &[BackupScope],
        at: Timestamp,
    ) -> Result<PinnedState, Failure> {
        let (snapshot, now) = self.present().await?;
        if at.unix_ms() > now.unix_ms() {
            return Err(Failure::invalid(format!(
                "{} is in the future: the server's time is {}",
                at.to_utc(),
                now.to_utc()
            )));
        }
        let at = at.min(now);
        let outside = match Box::pin(self.state_in_window(scopes, at)).await {
            Err(failure) if failure.code == Code::SnapshotTooOld => failure,
            state => return state,
        };
        // The last minutes need no window, but only a window knows what was dropped.
        let retained = self
            .parts
            .clock
            .unix_ms_ago(self.options.dead_rows_retention);
        let is_one = matches!(scopes, [BackupScope::Collection { .. }]);
        let is_recent = is_one && at.unix_ms() >= retained;
        if !is_recent && !self.parts.recovery.window.is_zero() {
            return Err(outside);
        }
        let live = self.live_state_at(&snapshot, scopes, at).await;
        live.map_err(|failure| failure.within(outside))
    }

    /// Serves a moment from what the collections consist of at present: their definitions, if those
    /// held then, and the changed and deleted rows that merges have not dropped yet.
    async fn live_state_at(
        &self,
        snapshot: &CatalogSnapshot,
        scopes: &[BackupScope],
        at: Timestamp,
    ) -> Result<PinnedState, Failure> {
        let mut selection = select(snapshot, scopes)?;
        if !scopes
            .iter()
            .any(|scope| matches!(scope, BackupScope::Collection { .. }))
        {
            selection.collections.retain(|meta| meta.created <= at);
        }
        for meta in &selection.collections {
            meta.check_moment(at)?;
        }
        let exported = self.export_all(selection, at).await;
        exported.map_err(|failure| match failure.code {
            Code::Conflict | Code::SnapshotTooOld => Failure::invalid(format!(
                "rows of {} are gone ({failure}): choose a time within coordinator.dead_rows_retention, or restore a backup",
                at.to_utc()
            )),
            _ => failure,
        })
    }

    pub(super) async fn restore_at(
        &self,
        restore: &RestoreAt,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let RestoreAt {
            at,
            scope,
            to_database,
            to_collection,
            drops_ttl,
        } = restore;
        let to = Destination::of(
            scope.as_ref(),
            to_database.as_deref(),
            to_collection.as_deref(),
            *drops_ttl,
        )?;
        let before = self.published_before(claim).await?;
        if before.is_all {
            return Ok(before.report);
        }
        progress.enter("reading the state");
        let pinned = self.state_at(scope.as_slice(), *at).await?;
        let notes = self.about_others(scope.as_ref(), &pinned.state);
        let mut report = self
            .restore_state(&pinned, to, before, progress, claim)
            .await?;
        report.notes.extend(notes);
        Ok(report)
    }

    /// Brings back a dropped database or collection, or a partition of one that exists.
    pub(super) async fn restore_dropped(
        &self,
        scope: &BackupScope,
        partition: Option<&str>,
        to: Destination<'_>,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let before = self.published_before(claim).await?;
        if before.is_all {
            return Ok(before.report);
        }
        progress.enter("reading the state");
        let reading = Box::pin(async {
            match (scope, partition) {
                (
                    BackupScope::Collection {
                        database,
                        collection,
                    },
                    Some(partition),
                ) => {
                    self.state_with_partition(database, collection, partition)
                        .await
                }
                (
                    BackupScope::Collection {
                        database,
                        collection,
                    },
                    None,
                ) => {
                    let name = to.name_of(database, collection);
                    if self.resolve(&name).is_ok() {
                        return Err(Failure::invalid(format!(
                            "the name {} is taken in database {}: restore the dropped collection --as another name",
                            name.collection, name.database
                        )));
                    }
                    self.dropped_state(scope).await
                }
                (BackupScope::Database(_), None) => self.dropped_state(scope).await,
                (BackupScope::Database(_), Some(_)) => Err(Failure::invalid(
                    "a partition belongs to a collection: name that",
                )),
            }
        });
        let pinned = self.parts.store.unless_down(STORE_WAIT, reading).await?;
        self.restore_state(&pinned, to, before, progress, claim)
            .await
    }

    /// Says what a restore of several collections leaves out.
    fn about_others(&self, scope: Option<&BackupScope>, state: &BackedUpState) -> Vec<String> {
        if matches!(scope, Some(BackupScope::Collection { .. })) {
            return Vec::new();
        }
        let snapshot = self.parts.catalog.snapshot();
        let mut notes = Vec::new();
        if self.parts.recovery.window.is_zero() {
            notes.push("without a recovery window, collections that were dropped since then are not restored".to_owned());
        }
        for meta in snapshot
            .collections()
            .filter(|meta| meta.created > state.ts)
        {
            if let Some(database) = snapshot.database_by_id(meta.database)
                && scope.is_none_or(|scope| scope.contains(&database.name, &meta.name))
            {
                notes.push(format!(
                    "collection {}.{} was created or restored since then",
                    database.name, meta.name
                ));
            }
        }
        notes
    }

    /// Publishes the collections of a state as branches, each replacing the collection of the same
    /// name. Creates the databases that do not exist, and leaves out what was published `before`.
    pub(super) async fn restore_state(
        &self,
        pinned: &PinnedState,
        to: Destination<'_>,
        before: Published,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let (state, since) = (&pinned.state, self.parts.clock.monotonic());
        let mut named = Vec::with_capacity(state.collections.len());
        for collection in &state.collections {
            let meta = &collection.meta;
            if before.parents.contains(&meta.id) {
                continue;
            }
            let database = state
                .databases
                .iter()
                .find(|found| found.id == meta.database);
            let database = database.ok_or_else(|| {
                Failure::internal(format!("collection {} has no database", meta.id))
            })?;
            let name = to.name_of(&database.name, &meta.name);
            check_name(NameOf::Database, &name.database)?;
            check_name(NameOf::Collection, &name.collection)?;
            self.check_no_alias(&name)?;
            named.push((collection, name));
        }
        let _not_given_up = self.branch_lock.read().await;
        progress.enter("publishing");
        let points = self.points_after(state.ts).await?;
        let (mut report, mut noted) = (before.report, Vec::new());
        let mut ready = Vec::with_capacity(named.len());
        for (collection, name) in named {
            let mut meta = self
                .branch_of(state, collection, &name, &points, &mut report)
                .await?;
            self.check_shared_files(&meta, since).await?;
            report.notes.extend(settle_ttl(&mut meta, to.drops_ttl));
            noted.extend(note_branch(collection.meta.id, meta.id, collection.rows()));
            ready.push((name, meta, collection.rows()));
        }
        claim.add_to_checkpoint(&noted).await?;
        for database in &state.databases {
            let name = to.database.unwrap_or(&database.name);
            self.restore_database(database, name, false).await?;
        }
        for (name, meta, rows) in ready {
            let published = self.publish_as(&name, Naming::Replace, meta, rows, &mut report);
            published
                .await
                .map_err(|failure| match report.restored.len() {
                    0 => failure,
                    done => failure.within(format_args!("after {done} collections were restored")),
                })?;
        }
        Ok(report)
    }
}
