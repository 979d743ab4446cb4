//! The state of one collection, of a database, or of everything at a moment of the past.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_backup::{ExportedCollection, LeftOut};
use holdfast_meta::{CatalogSnapshot, CollectionMeta};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::BackupScope;
use holdfast_storage::{gc::Pin, history::Subject};
use holdfast_types::{Code, DatabaseId, Failure, Timestamp};

use super::{Window, moments::Past, names::CatalogAt, replay::Target};
use crate::{
    STORE_WAIT,
    exports::{PinnedState, Selection, select},
    repairs::Repairs,
};

/// A moment that has passed.
struct Moment {
    at: Timestamp,
    today: Arc<CatalogSnapshot>,
    /// The history and the catalog then, or why the moment is outside the history.
    recorded: Result<(Past, CatalogAt), Failure>,
}

/// The rows of some collections.
#[derive(Default)]
struct Gathered {
    collections: Vec<ExportedCollection>,
    pins: Vec<Pin>,
    /// The collections whose moment is gone or damaged.
    refused: Vec<(Arc<CollectionMeta>, Failure)>,
}

impl Gathered {
    /// Notes a failure that concerns only this collection, and returns any other.
    fn refuse(&mut self, meta: Arc<CollectionMeta>, failure: Failure) -> Result<(), Failure> {
        if !concerns_one(&failure) {
            return Err(failure);
        }
        self.refused.push((meta, failure));
        Ok(())
    }
}

impl Window {
    /// The collection that a name [means](CatalogAt::resolve) at `at`, as it was then, and the name
    /// that a restore in place gives it. Its objects are in the server's own store.
    ///
    /// # Errors
    /// `InvalidArgument` for a moment in the future, `SnapshotTooOld` for one outside the window;
    /// `DatabaseNotFound`, `CollectionNotFound`; `Corrupt` for damage, or a gap in the history or
    /// the archive; or a node or a store is unreachable.
    pub(crate) async fn collection_at(
        &self,
        name: &CollectionName,
        at: Timestamp,
        repairs: &dyn Repairs,
    ) -> Result<(PinnedState, String), Failure> {
        let reading = Box::pin(async {
            let moment = self.moment(at).await?;
            let at = moment.at;
            let today = &moment.today;
            // The last minutes need no window.
            let may_be_live = self.recovery.window.is_zero()
                || at >= self.start_of_window(self.dead_rows_retention);
            let (meta, database, name) = match &moment.recorded {
                Ok((past, then)) => {
                    let meant = then.resolve(past, name).map_err(|f| dated(f, at))?;
                    let database = then.database_of(&meant.then)?;
                    (meant.then, database, meant.name)
                }
                Err(outside) if !may_be_live => return Err(outside.clone()),
                // Only the history knows any other collection than today's.
                Err(outside) => {
                    let found = today.resolve(&name.database, &name.collection);
                    let meta = found.map_err(|failure| failure.within(outside))?;
                    let database = today.database(&name.database)?;
                    (Arc::clone(meta), database, meta.name.clone())
                }
            };
            let mut rows = self
                .gather(&moment, vec![meta], may_be_live, repairs)
                .await?;
            if let Some((_, failure)) = rows.refused.pop() {
                return Err(failure);
            }
            let databases = vec![Arc::clone(database)];
            let pinned = self
                .exports
                .pinned_state(at, databases, rows.collections, rows.pins);
            Ok::<_, Failure>((pinned.await?, name))
        });
        self.store.unless_down(STORE_WAIT, reading).await
    }

    /// Returns the collections that `database`, or every database, had at `at`, under their names
    /// at that time. Collections whose history is gone or damaged are left out.
    ///
    /// # Errors
    /// As [`Self::collection_at`], if no collection remains.
    pub(crate) async fn collections_at(
        &self,
        database: Option<&str>,
        at: Timestamp,
        repairs: &dyn Repairs,
    ) -> Result<PinnedState, Failure> {
        let reading = Box::pin(async {
            let moment = self.moment(at).await?;
            let at = moment.at;
            let may_be_live = self.recovery.window.is_zero();
            let (catalog, mut left_out) = match &moment.recorded {
                Ok((_, then)) => {
                    let unreadable = unreadable_in(then, database).map_err(|f| dated(f, at))?;
                    (&then.known, unreadable)
                }
                Err(_) if may_be_live => (&*moment.today, Vec::new()),
                Err(outside) => return Err(outside.clone()),
            };
            let scope = database.map(BackupScope::of_database);
            let Selection {
                databases,
                mut collections,
            } = select(catalog, scope.as_slice())?;
            if moment.recorded.is_err() {
                collections.retain(|meta| meta.created <= at);
            }
            let rows = self
                .gather(&moment, collections, may_be_live, repairs)
                .await?;
            for (meta, failure) in rows.refused {
                left_out.push(leave_out(catalog, meta.database, &meta.name, failure));
            }
            let lines: Vec<String> = left_out.iter().map(|it| it.message.clone()).collect();
            if let Some(first) = left_out.first().filter(|_| rows.collections.is_empty()) {
                let all = lines.len();
                return Err(first
                    .clone()
                    .within(format!("none of {all} can be restored")));
            }
            let pinned = self
                .exports
                .pinned_state(at, databases, rows.collections, rows.pins);
            let mut pinned = pinned.await?;
            pinned.left_out = lines;
            Ok::<_, Failure>(pinned)
        });
        self.store.unless_down(STORE_WAIT, reading).await
    }

    /// The database from which [`Self::collection_at`] or [`Self::collections_at`] takes its rows.
    pub(crate) async fn database_at(
        &self,
        database: &str,
        collection: Option<&str>,
        at: Timestamp,
    ) -> Result<DatabaseId, Failure> {
        let Moment {
            at,
            today,
            recorded,
        } = self.moment(at).await?;
        let found = match (recorded, collection) {
            (Ok((past, then)), Some(collection)) => {
                let name = CollectionName {
                    database: database.to_owned(),
                    collection: collection.to_owned(),
                };
                then.resolve(&past, &name).map(|meant| meant.then.database)
            }
            (Ok((_, then)), None) => then.database(database).map(|it| it.id),
            (Err(outside), _) => {
                let id = today.database(database)?.id;
                let may_have_moved = |it: &Arc<CollectionMeta>| {
                    it.database == id && it.created <= at && it.updated > at
                };
                let is_unknown = match collection {
                    Some(name) => may_have_moved(today.resolve(database, name)?),
                    None => today.collections().any(may_have_moved),
                };
                if is_unknown { Err(outside) } else { Ok(id) }
            }
        };
        found.map_err(|failure| dated(failure, at))
    }

    async fn moment(&self, at: Timestamp) -> Result<Moment, Failure> {
        self.wait_for_changes_until(None, at).await?;
        let (today, now) = self.exports.present().await?;
        if at.unix_ms() > now.unix_ms() {
            return Err(Failure::invalid(format!(
                "{} is in the future: the server's time is {}",
                at.to_utc(),
                now.to_utc()
            )));
        }
        let at = at.min(now);
        let recorded = match self.past_of(Arc::clone(&today), now).await {
            Ok(past) => self.catalog_at(&past, at).await.map(|then| (past, then)),
            Err(failure) => Err(failure),
        };
        match recorded {
            Err(failure) if failure.code != Code::SnapshotTooOld => Err(failure),
            recorded => Ok(Moment {
                at,
                today,
                recorded,
            }),
        }
    }

    /// Exports the rows of `collections` at a moment. With `may_be_live`, a collection whose window
    /// lacks that moment is read from its current segments.
    async fn gather(
        &self,
        moment: &Moment,
        collections: Vec<Arc<CollectionMeta>>,
        may_be_live: bool,
        repairs: &dyn Repairs,
    ) -> Result<Gathered, Failure> {
        let mut rows = match &moment.recorded {
            Ok((past, _)) => Box::pin(self.gather_in_window(past, collections, moment.at)).await?,
            Err(outside) => Gathered {
                refused: (collections.into_iter().map(|it| (it, outside.clone()))).collect(),
                ..Gathered::default()
            },
        };
        for (meta, outside) in std::mem::take(&mut rows.refused) {
            let may_be_live = may_be_live
                && outside.code == Code::SnapshotTooOld
                && moment.at >= self.trimmed().before(meta.id);
            let Some(today) = moment.today.collection(meta.id).filter(|_| may_be_live) else {
                rows.refused.push((meta, outside));
                continue;
            };
            match Box::pin(self.live_state(today, Arc::clone(&meta), moment.at, repairs)).await {
                Ok(live) => {
                    let collections = live.state.collections.into_iter();
                    rows.collections
                        .extend(collections.map(|it| without_later_partitions(it, moment.at)));
                    rows.pins.extend(live.pins);
                }
                Err(failure) => rows.refuse(meta, failure.within(outside))?,
            }
        }
        Ok(rows)
    }

    /// The rows of a collection at a moment of its window, at which it had this definition.
    pub(super) async fn rows_in_window(
        &self,
        meta: &Arc<CollectionMeta>,
        at: Timestamp,
    ) -> Result<(ExportedCollection, Vec<Pin>), Failure> {
        let past = self.past().await?;
        let mut rows = self
            .gather_in_window(&past, vec![Arc::clone(meta)], at)
            .await?;
        match (rows.collections.pop(), rows.refused.pop()) {
            (Some(collection), _) => Ok((collection, rows.pins)),
            (None, Some((_, failure))) => Err(failure),
            (None, None) => Err(Failure::internal(
                "a collection was neither exported nor refused",
            )),
        }
    }

    async fn gather_in_window(
        &self,
        past: &Past,
        collections: Vec<Arc<CollectionMeta>>,
        at: Timestamp,
    ) -> Result<Gathered, Failure> {
        let mut rows = Gathered::default();
        let mut targets = Vec::new();
        for meta in collections {
            let changes = self.readable_changes_of(past, meta.id, at).await?;
            if let Err(failure) = self.check_in_window(past, &meta, &changes, at) {
                rows.refuse(meta, failure)?;
                continue;
            }
            // The shards' owners have the newest segments and indexes, and need no replay. But they
            // can't tell whether merges have dropped rows that expired since.
            if changes.is_empty() && !meta.has_ttl() {
                match self.exports.export(Arc::clone(&meta), at).await {
                    Ok((collection, pins)) => {
                        rows.collections.push(collection);
                        rows.pins.extend(pins);
                        continue;
                    }
                    Err(failure) => {
                        tracing::debug!(collection = %meta.id, error = %failure, "the moment is replayed");
                    }
                }
            }
            targets.push(Target {
                meta,
                at,
                base_until: at,
                first_rows: None,
            });
        }
        // A replay reads the archive once for all its collections. If it fails, bisect to find the
        // collections at fault.
        let mut groups = vec![&targets[..]];
        while let Some(group) = groups.pop() {
            match (self.replay(&past.listing, group).await, group) {
                (Ok((collections, pins)), _) => {
                    rows.collections.extend(collections);
                    rows.pins.extend(pins);
                }
                (Err(failure), [one]) => rows.refuse(Arc::clone(&one.meta), failure)?,
                (Err(failure), [_, _, ..]) if concerns_one(&failure) => {
                    let (first, second) = group.split_at(group.len() / 2);
                    groups.extend([second, first]);
                }
                (Err(failure), _) => return Err(failure),
            }
        }
        Ok(rows)
    }

    /// Serves a moment from the changed and deleted rows that merges have not dropped yet, if the
    /// definition has not changed since.
    async fn live_state(
        &self,
        today: &CollectionMeta,
        then: Arc<CollectionMeta>,
        at: Timestamp,
        repairs: &dyn Repairs,
    ) -> Result<PinnedState, Failure> {
        today.check_moment(at)?;
        let selection = Selection {
            databases: Vec::new(),
            collections: vec![then],
        };
        let exported = self.exports.export_all(selection, at, repairs).await;
        exported.map_err(|failure| match failure.code {
            Code::Conflict | Code::SnapshotTooOld => Failure::invalid(format!(
                "rows of {} are gone ({failure}): choose a time within coordinator.dead_rows_retention, or restore a backup",
                at.to_utc()
            )),
            _ => failure,
        })
    }
}

/// Takes the partitions that were created after `at` out of a definition of today.
fn without_later_partitions(
    mut collection: ExportedCollection,
    at: Timestamp,
) -> ExportedCollection {
    let manifests = collection.manifests.iter().flatten();
    let segments = manifests.flat_map(|manifest| &manifest.segments);
    let with_rows: BTreeSet<_> = segments.map(|segment| segment.partition).collect();
    let meta = Arc::make_mut(&mut collection.meta);
    // The creation times come from another clock, which may have been ahead. So always keep the
    // initial partitions and those with rows.
    let until = meta.partitions.first().map_or(at, |it| it.created.max(at));
    meta.partitions
        .retain(|it| it.created <= until || with_rows.contains(&it.id));
    if let Some(load) = meta.load.as_mut().filter(|it| !it.partitions.is_empty()) {
        let existing = &meta.partitions;
        load.partitions
            .retain(|id| existing.iter().any(|it| it.id == *id));
        if load.partitions.is_empty() {
            meta.load = None;
        } else {
            load.make_whole(existing);
        }
    }
    collection
}

/// Whether a failure says something about a collection, and not about a node or a store.
pub(crate) fn concerns_one(failure: &Failure) -> bool {
    matches!(
        failure.code,
        Code::SnapshotTooOld | Code::Corrupt | Code::InvalidArgument | Code::Locked
    )
}

/// Returns a failure for each unreadable definition that may have been in `database`, or in any
/// database if that is `None`.
fn unreadable_in(then: &CatalogAt, database: Option<&str>) -> Result<Vec<Failure>, Failure> {
    let only = database.map(|name| then.database(name)).transpose()?;
    let mut found = Vec::new();
    for (subject, unreadable) in &then.unreadable {
        if only.is_none_or(|only| unreadable.may_be_in(only.id)) {
            let failure = unreadable.failure.clone();
            found.push(match (subject, &unreadable.name) {
                (Subject::Collection(_), Some((database, name))) => {
                    leave_out(&then.known, *database, name, failure)
                }
                _ => failure,
            });
        }
    }
    for meta in then.known.collections().filter(|_| only.is_none()) {
        if let Err(failure) = then.database_of(meta) {
            found.push(leave_out(&then.known, meta.database, &meta.name, failure));
        }
    }
    Ok(found)
}

fn leave_out(catalog: &CatalogSnapshot, database: DatabaseId, name: &str, why: Failure) -> Failure {
    let found = catalog.database_by_id(database);
    let database = found.map_or_else(|| database.to_string(), |found| found.name.clone());
    left_out_because(&database, name, why)
}

/// Adds to `why` that a task has left out the named collection.
pub(crate) fn left_out_because(database: &str, name: &str, why: Failure) -> Failure {
    let left_out = LeftOut {
        database: database.to_owned(),
        collection: name.to_owned(),
        reason: why.message,
    };
    Failure::new(why.code, left_out.to_string())
}

fn dated(failure: Failure, at: Timestamp) -> Failure {
    failure.within(format_args!("at {}", at.to_utc()))
}
