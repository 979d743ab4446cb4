//! Restoring collections from a backup, and undoing that.
//!
//! Everything is copied and verified first, as collections that are invisible to clients. Then each
//! one gets its name atomically. If the name was taken, the previous collection is kept under
//! another name, and `undo` swaps the two.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::try_join_all;
use holdfast_backup::Hold;
use holdfast_backup::{BackedUpCollection, Backup, Location, Placement, Progress, RestoreTarget};
use holdfast_jobs::Claim;
use holdfast_meta::{
    AliasChanges, CollectionMeta, LoadSpec, NameOf, RestoredCollection as Unpublished, check_name,
    property,
};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::{
    BackupReport, BackupScope, Restore, RestoredCollection, logins_to_wire,
};
use holdfast_segment::new_features;
use holdfast_storage::space::SpaceReservation;
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, Lsn, Timestamp, backup::Logins, counted,
};

use super::kept_names::previous_name;
use super::{
    databases::databases,
    partial::{all_damaged, check_selected},
    restore_users,
    resume::note_copies,
    users_of,
};
use crate::RestoreService;

/// How long a restore waits until query-nodes serve the collection. After that they keep loading.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(60);
/// Polling interval while waiting for query-nodes to serve a restored collection.
const LOAD_POLL: Duration = Duration::from_millis(20);

/// A collection that is restored.
pub(super) struct Selected<'b> {
    pub(super) collection: &'b BackedUpCollection,
    pub(super) to: CollectionName,
}

/// Where restored collections go, if not back to their own names, and whether their rows expire there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination<'d> {
    pub(super) database: Option<&'d str>,
    pub(super) collection: Option<&'d str>,
    pub(super) drops_ttl: bool,
}

impl<'d> Destination<'d> {
    /// Builds the destination of a restore. Fails if one new name is given for several databases or
    /// collections.
    pub(super) fn of(
        scope: Option<&BackupScope>,
        database: Option<&'d str>,
        collection: Option<&'d str>,
        drops_ttl: bool,
    ) -> Result<Self, Failure> {
        if collection.is_some() && !scope.is_some_and(BackupScope::is_collection) {
            return Err(Failure::invalid("only one collection can get another name"));
        }
        if database.is_some() && scope.is_none() {
            return Err(Failure::invalid(
                "several databases can't be restored into one: restore them one by one",
            ));
        }
        Ok(Self {
            database,
            collection,
            drops_ttl,
        })
    }

    /// The new name of a collection.
    pub(super) fn name_of(self, database: &str, collection: &str) -> CollectionName {
        CollectionName {
            database: self.database.unwrap_or(database).to_owned(),
            collection: self.collection.unwrap_or(collection).to_owned(),
        }
    }
}

/// How a collection gets its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Naming {
    /// An existing collection with that name is kept under another name.
    Replace,
    /// The name must be free.
    New,
}

impl RestoreService {
    pub(super) async fn restore_backup(
        &self,
        restore: &Restore,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let location = self.open_location(&restore.backup().location).await?;
        let mut backup = location.read(&restore.backup().name).await?;
        backup.rename_root_keys(&self.parts.catalog).await?;
        let hold = self.hold_backup(&location, &backup, claim).await;
        let restored =
            Box::pin(self.restore_held(location, backup, restore, progress, claim)).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        restored
    }

    /// Places a hold that keeps all servers from deleting a backup. Returns `None` if it can't, as
    /// on an isolated server, which only reads its source's locations.
    pub(super) async fn hold_backup(
        &self,
        location: &Location,
        backup: &Backup,
        claim: &Claim,
    ) -> Option<Hold> {
        self.parts
            .catalog
            .check_may_write_to(location.name())
            .await
            .ok()?;
        let job = claim.job();
        location
            .hold(&backup.name, &format!("{}-{}", job.created_ms, job.id))
            .await
    }

    /// Reserves disk space for restoring `bytes` of a backup. A backup in the server's own store
    /// needs none, because its files are shared.
    pub(super) async fn reserve_space_for(
        &self,
        location: &Location,
        bytes: u64,
    ) -> Result<SpaceReservation, Failure> {
        let copied = if location.is_own() { 0 } else { bytes };
        self.parts
            .store
            .reserve_space(copied)
            .await
            .map_err(|failure| failure.within("the backup does not fit"))
    }

    async fn restore_held(
        &self,
        location: Location,
        backup: Backup,
        restore: &Restore,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        // While this lock is held, any unfinished restore is an orphan.
        let _one_at_a_time = claim.lock(&self.restore_lock).await;
        self.give_up_unfinished().await?;
        let mut report = BackupReport {
            source_logins: logins_to_wire(backup.logins),
            ..BackupReport::default()
        };
        let selected = select(&backup, restore)?;
        let selected = self.skip_published(selected, &mut report, claim).await?;
        // Checked before hours of copying, not only afterwards.
        for Selected { to, .. } in &selected {
            check_name(NameOf::Database, &to.database)?;
            check_name(NameOf::Collection, &to.collection)?;
            self.check_no_alias(to)?;
        }
        let users = if restore.with_users {
            users_of(&backup)?
        } else {
            None
        };
        progress.enter("checking");
        report.damage = backup.lacks(restore.scope.as_ref());
        let (mut selected, objects) =
            check_selected(&location, &backup, selected, &mut report).await?;
        // Pin the objects until the restore ends, even if somebody deletes the backup meanwhile.
        let _pin = self.pins.objects(objects);
        let pinned = self.parts.clock.monotonic();
        let bytes = selected.iter().map(|it| it.collection.bytes).sum();
        let _space = self.reserve_space_for(&location, bytes).await?;
        Box::pin(self.restore_encrypted_databases(
            &location,
            &backup,
            restore,
            &mut selected,
            &mut report,
        ))
        .await?;
        self.note_jump_to(backup.ts).await?;
        let points = self.points_after(backup.ts).await?;
        let mut ready: Vec<(Selected<'_>, CollectionMeta)> = Vec::with_capacity(selected.len());
        for selected in selected {
            let restored = self.copy_collection(&location, &backup, &selected, &points, progress);
            let (mut meta, note) = match Box::pin(restored).await {
                Err(failure) if failure.code == Code::Corrupt => {
                    report.damage.push(
                        backup
                            .leave_out(selected.collection, failure.message)
                            .to_string(),
                    );
                    continue;
                }
                restored => restored?,
            };
            report
                .notes
                .extend(settle_ttl(&mut meta, restore.drops_ttl));
            self.check_shared_files(&meta, pinned).await?;
            report.notes.extend(note);
            ready.push((selected, meta));
        }
        if ready.is_empty() && report.restored.is_empty() && !report.damage.is_empty() {
            return Err(all_damaged(&report.damage));
        }
        progress.enter("publishing");
        note_copies(&ready, claim).await?;
        let access = &self.parts.access;
        if restore.scope.is_none() && backup.logins == Logins::On {
            access.note_logins().await?;
        }
        self.restore_plain_databases(&backup, restore, &mut report)
            .await?;
        for (selected, meta) in ready {
            let source = selected.collection.meta.id;
            let id = meta.id;
            let published = self.publish(selected, meta, &mut report).await;
            published.map_err(|failure| match report.restored.len() {
                0 => failure,
                done => failure.within(format_args!(
                    "after restoring {}",
                    counted(done, "collection")
                )),
            })?;
            self.inherit_snapshots(source, id, claim, &mut report)
                .await?;
        }
        if restore.with_users {
            let notes = restore_users(access, users.as_ref()).await;
            let notes =
                notes.map_err(|f| f.within("all collections were restored, but not all users"))?;
            report.notes.extend(notes);
        }
        Ok(report)
    }

    /// Fails if an alias already has this name.
    pub(super) fn check_no_alias(&self, name: &CollectionName) -> Result<(), Failure> {
        let CollectionName {
            database,
            collection,
        } = name;
        match self.parts.catalog.snapshot().alias(database, collection) {
            Err(_) => Ok(()),
            Ok(alias) => Err(Failure::invalid(format!(
                "the name {collection} is taken in database {database}, by an alias of collection {}: drop the alias, or restore this collection --as another name",
                alias.collection_name
            ))),
        }
    }

    /// Undoes the restore of a collection, which is then called `kept`.
    pub(super) async fn undo_restore(
        &self,
        database: &str,
        collection: &str,
        kept: &str,
    ) -> Result<BackupReport, Failure> {
        let catalog = &self.parts.catalog;
        let now = self.hlc.next();
        let undone = catalog
            .undo_restore(database, collection, kept, now)
            .await?;
        let name = CollectionName {
            database: database.to_owned(),
            collection: collection.to_owned(),
        };
        let notes = about_aliases(&name, &undone.aliases);
        Ok(self.report_undone(name, kept.to_owned(), notes).await)
    }

    /// Builds the report of an undone restore. It can't fail, because an operator who retried would
    /// also undo the previous restore.
    pub(super) async fn report_undone(
        &self,
        name: CollectionName,
        kept: String,
        mut notes: Vec<String>,
    ) -> BackupReport {
        let snapshot = self.parts.catalog.snapshot();
        if let Ok(undone) = snapshot.resolve(&name.database, &kept) {
            self.wait_until_name_is_lost(undone.id).await;
            // A replacement has released the collection that it kept.
            if let Ok(back) = snapshot.resolve(&name.database, &name.collection)
                && back.load.is_some()
                && !crate::window::are_related(back, undone)
                && !self.serve(back.id, Naming::Replace).await
            {
                notes.push(format!("collection {} is still being loaded", back.name));
            }
        }
        let counting = async { self.coordinator()?.row_count(&name).await };
        let rows = match counting.await {
            Ok(rows) => rows,
            Err(failure) => {
                notes.push(format!("its rows could not be counted: {failure}"));
                0
            }
        };
        BackupReport {
            restored: vec![RestoredCollection {
                database: name.database,
                name: name.collection,
                rows,
                previous: Some(kept),
            }],
            notes,
            ..BackupReport::default()
        }
    }

    /// Cleans up after failed or interrupted restores, including test restores.
    pub async fn remove_remains(&self) {
        let _one_at_a_time = self.restore_lock.lock().await;
        let unfinished = self.give_up_unfinished().await;
        let test_restores = if self.maintains_first_group() {
            self.drop_test_database().await
        } else {
            Ok(())
        };
        if let Err(error) = unfinished.and(test_restores) {
            tracing::warn!(%error, "the data of an unfinished restore could not be removed yet; the next restore tries again");
        }
    }

    /// Cleans up after a failed branch. If a restore is running, the clean-up is left to the next
    /// restore.
    pub(super) async fn remove_remains_of_branch(&self) {
        if let Ok(_one_at_a_time) = self.restore_lock.try_lock()
            && let Err(error) = self.give_up_unfinished().await
        {
            tracing::warn!(%error, "an unfinished branch could not be removed yet; the next restore tries again");
        }
    }

    pub(super) async fn give_up_unfinished(&self) -> Result<(), Failure> {
        let _no_branches = self.branch_lock.write().await;
        let catalog = &self.parts.catalog;
        let target = self.restore_target();
        if self.maintains_first_group() {
            catalog.finish_renaming().await?;
        }
        for id in catalog.unfinished_restores().await? {
            if catalog.snapshot().maintains_id(id) && target.give_up(id).await? {
                tracing::info!(collection = %id, "the data of an unfinished restore was removed");
            }
        }
        Ok(())
    }

    pub(super) fn restore_target(&self) -> RestoreTarget {
        RestoreTarget {
            catalog: self.parts.catalog.clone(),
            manifests: self.parts.manifests.clone(),
        }
    }

    /// Returns the last position of each channel, and ensures that its later timestamps are above
    /// `ts`, so that reads see all restored rows.
    pub(super) async fn points_after(
        &self,
        ts: Timestamp,
    ) -> Result<HashMap<ChannelId, Lsn>, Failure> {
        let channels = self.parts.channels.now().into_iter();
        let streams = &self.parts.streams;
        let asked = channels.clone().map(|id| streams.point_of_channel(id, ts));
        let asked: Vec<_> = asked.collect();
        let points = try_join_all(asked).await?;
        self.hlc.observe(ts);
        Ok(channels.zip(points.iter().map(|point| point.lsn)).collect())
    }

    pub(super) async fn copy_collection(
        &self,
        location: &Location,
        backup: &Backup,
        selected: &Selected<'_>,
        points: &HashMap<ChannelId, Lsn>,
        progress: &Progress,
    ) -> Result<(CollectionMeta, Option<String>), Failure> {
        let collection = selected.collection;
        let level = self.parts.catalog.snapshot().format_level();
        for feature in collection.meta.schema.fields.iter().flat_map(new_features) {
            level.check(feature)?;
        }
        let placement = self.place(&collection.meta, &selected.to, points)?;
        let target = self.restore_target();
        let verifier = self.verifier();
        let mut lost = Vec::new();
        // Only shared files need this check: copying verifies the files of other backups.
        if location.is_own() {
            let files = location.files(collection).await?;
            lost = Box::pin(verifier.verify_files(files.iter().collect())).await?;
        }

        let restored = location.restore(backup, collection, &target, &placement, progress);
        let meta = restored.await?;
        verifier.remove_indexes(&meta, &lost).await?;
        Ok(self.fit_load(meta))
    }

    /// Chooses the channels of a new collection with the shards of `meta`.
    pub(super) fn place(
        &self,
        meta: &CollectionMeta,
        to: &CollectionName,
        points: &HashMap<ChannelId, Lsn>,
    ) -> Result<Placement, Failure> {
        let count = u32::try_from(meta.shards.len())
            .map_err(|_| Failure::invalid("the collection has too many shards"))?;
        // A channel that was added since may still give out timestamps below those of the rows.
        let among = points.keys().copied().collect();
        let channels = self
            .coordinator()?
            .choose_channels(&to.database, count, among)?
            .into_iter();
        Ok(Placement {
            database: to.database.clone(),
            name: to.collection.clone(),
            shards: channels
                .map(|id| (id, points.get(&id).copied().unwrap_or_default()))
                .collect(),
            now: self.hlc.next(),
        })
    }

    /// Adjusts a new collection's load settings to what the query-nodes can serve. Returns a note
    /// if they changed.
    pub(super) fn fit_load(&self, mut meta: CollectionMeta) -> (CollectionMeta, Option<String>) {
        let note = match &meta.load {
            Some(load) => match self.coordinator().and_then(|it| it.check_group_sizes(load)) {
                Ok(()) => None,
                Err(why) => {
                    let note = format!(
                        "collection {} is loaded with one replica in the default resource group: {why}",
                        meta.name
                    );
                    meta.load = Some(LoadSpec {
                        replicas: 1,
                        groups: Vec::new(),
                        ..load.clone()
                    });
                    Some(note)
                }
            },
            None => None,
        };
        (meta, note)
    }

    /// Gives a collection from a backup its name, and starts serving it.
    pub(super) async fn publish(
        &self,
        selected: Selected<'_>,
        meta: CollectionMeta,
        report: &mut BackupReport,
    ) -> Result<(), Failure> {
        let Selected { collection, to } = selected;
        let published = self.publish_as(&to, Naming::Replace, meta, collection.rows, report);
        published.await
    }

    /// Gives a restored collection with this many rows a name, and starts serving it.
    pub(super) async fn publish_as(
        &self,
        to: &CollectionName,
        naming: Naming,
        mut meta: CollectionMeta,
        rows: u64,
        report: &mut BackupReport,
    ) -> Result<(), Failure> {
        let catalog = &self.parts.catalog;
        Arc::make_mut(&mut meta.schema).pause_shadows();
        let about_models = self.about_models(to, &meta);

        let now = self.hlc.next();
        let CollectionName {
            database,
            collection,
        } = to.clone();
        let previous_name = match naming {
            Naming::Replace => Some(previous_name(&collection, now)),
            Naming::New => None,
        };
        let unpublished = Unpublished {
            previous_name,
            database: database.clone(),
            meta: meta.published_at(now),
        };
        let published = catalog.publish_restored(&unpublished, now).await?;
        let id = published.meta.id;
        tracing::info!(collection = %id, name = collection, database, rows, "collection restored");
        if let Some(previous) = &published.previous {
            self.wait_until_name_is_lost(previous.id).await;
        }
        report.notes.extend(about_aliases(to, &published.aliases));
        report.notes.extend(about_models);
        report.restored.push(RestoredCollection {
            database,
            name: collection.clone(),
            rows,
            previous: published.previous.map(|previous| previous.name.clone()),
        });
        self.coordinator()?.announce_segments(id);
        if published.meta.load.is_some() && !self.serve(id, naming).await {
            report
                .notes
                .push(format!("collection {collection} is still being loaded"));
        }
        Ok(())
    }

    /// Loads a restored collection on the query-nodes, and returns whether that succeeded. For a
    /// branch it only starts the load: nobody is waiting for it, and early reads wait for the load.
    async fn serve(&self, id: CollectionId, naming: Naming) -> bool {
        let loading = async {
            match naming {
                Naming::Replace => self.load_fully(id).await,
                Naming::New => self.coordinator()?.begin_load(id).await,
            }
        };
        match tokio::time::timeout(LOAD_WAIT_MAX, loading).await {
            Ok(Ok(())) => return true,
            Ok(Err(failure)) => {
                tracing::warn!(collection = %id, error = %failure, "a restored collection could not be loaded yet; it is tried again");
            }
            // After a timeout, the load may not have begun.
            Err(_) => {}
        }
        if let Ok(coordinator) = self.coordinator() {
            coordinator.retry_load(id);
        }
        false
    }

    /// Loads a collection, and waits until all of its segments answer.
    pub(super) async fn load_fully(&self, id: CollectionId) -> Result<(), Failure> {
        self.coordinator()?.begin_load(id).await?;
        loop {
            let progress = self.parts.queries.progress(id).await?;
            if progress.loaded >= progress.total {
                return Ok(());
            }
            tokio::time::sleep(LOAD_POLL).await;
        }
    }
}

/// Removes the time to live of a new collection if that was asked for, or else says that it has one.
/// Call it before the collection is published, because from then on merges drop expired rows.
pub(super) fn settle_ttl(meta: &mut CollectionMeta, drops_ttl: bool) -> Option<String> {
    let (when, which) = match meta.ttl_field() {
        Some(field) => (
            format!("at the time in their field {}", field.name),
            format!("in field {}", field.name),
        ),
        None => {
            let seconds = meta.ttl()?.as_secs();
            (
                format!("{seconds} s after they were first written"),
                format!("of {seconds} s"),
            )
        }
    };
    let name = &meta.name;
    if !drops_ttl {
        return Some(format!(
            "rows of collection {name} expire {when}: repeat the command with --drop-ttl to keep them"
        ));
    }
    meta.properties.remove(property::TTL);
    meta.properties.remove(property::TTL_FIELD);
    Some(format!(
        "collection {name} has lost its time to live {which}"
    ))
}

/// Says what happened to the aliases of a collection.
fn about_aliases(of: &CollectionName, changes: &AliasChanges) -> Vec<String> {
    let AliasChanges {
        kept,
        revived,
        taken,
        dropped,
    } = changes;
    let of = format!("{}.{}", of.database, of.collection);
    let lists = [
        ("keeps the aliases that it has got since", kept),
        ("has these aliases back", revived),
        (
            "loses the aliases that only the restore had brought",
            dropped,
        ),
    ];
    let lists = lists.into_iter().filter(|(_, aliases)| !aliases.is_empty());
    let lists = lists.map(|(what, aliases)| format!("{of} {what}: {}", aliases.join(", ")));
    let taken = taken.iter().map(|alias| {
        format!(
            "alias {alias} was left out, because another collection has it now; it was one of {of}"
        )
    });
    lists.chain(taken).collect()
}

/// The collections selected for a restore, with their new names.
fn select<'b>(backup: &'b Backup, restore: &Restore) -> Result<Vec<Selected<'b>>, Failure> {
    let Restore {
        scope,
        to_database,
        to_collection,
        ..
    } = restore;
    let destination = Destination::of(
        scope.as_ref(),
        to_database.as_deref(),
        to_collection.as_deref(),
        restore.drops_ttl,
    )?;
    let mut selected = Vec::new();
    for collection in &backup.collections {
        let database = backup.database_of(collection);
        let name = &collection.meta.name;
        if scope
            .as_ref()
            .is_none_or(|scope| scope.contains(database, name))
        {
            selected.push(Selected {
                collection,
                to: destination.name_of(database, name),
            });
        }
    }
    let lacking = backup.lacks(scope.as_ref());
    if selected.is_empty() && !lacking.is_empty() {
        return Err(all_damaged(&lacking).within("restore an older backup"));
    }
    let what = match scope.as_ref().map(BackupScope::names) {
        Some((database, Some(collection))) if selected.is_empty() => {
            format!("collection {collection} of database {database}")
        }
        Some((database, None)) if databases(backup, restore).next().is_none() => {
            format!("database {database}")
        }
        _ => return Ok(selected),
    };
    let refused = format!("backup {} has no {what}", backup.name);
    Err(Failure::invalid(refused))
}
