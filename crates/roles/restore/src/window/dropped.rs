//! Dropped collections, partitions and databases, as they were when they were dropped.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use holdfast_meta::{CollectionMeta, DatabaseMeta, Definition};
use holdfast_storage::history::Subject;
use holdfast_types::{Code, Coded, DatabaseId, Failure, Timestamp, backup::BackupScope};

use super::{moments::Past, replay::Target};
use crate::{RestoreService, backups::PinnedState};

/// Writes that were under way during a drop may have later timestamps, by less than this.
const LATE_WRITES_MS: u64 = 60_000;

/// A collection when it was dropped.
pub(super) struct Dropped {
    pub(super) meta: CollectionMeta,
    pub(super) ts: Timestamp,
}

impl RestoreService {
    /// The last dropped collection of a name, or those of a database whose names are free.
    ///
    /// # Errors
    /// `CollectionNotFound` or `DatabaseNotFound` if there is none in the window. Otherwise as
    /// [`Self::collection_at`].
    pub(crate) async fn dropped_state(&self, scope: &BackupScope) -> Result<PinnedState, Failure> {
        let past = self.past().await?;
        let (name, only) = match scope {
            BackupScope::Database(database) => (database, None),
            BackupScope::Collection {
                database,
                collection,
            } => (database, Some(collection.as_str())),
        };
        let (database, mut dropped) = self.dropped_from(&past, name, only).await?;
        let in_window = |found: &Dropped| self.check_restorable(&past, found);
        match only {
            Some(collection) => {
                in_window(
                    dropped
                        .first()
                        .ok_or_else(|| not_dropped(name, collection))?,
                )?;
            }
            None => {
                let is_free =
                    |found: &Dropped| past.snapshot.resolve(name, &found.meta.name).is_err();
                dropped.retain(|found| is_free(found) && in_window(found).is_ok());
                if dropped.is_empty() && past.snapshot.database(name).is_ok() {
                    return Err(Failure::invalid(format!(
                        "database {name} exists, and lacks no collection that was dropped within the recovery window"
                    )));
                }
            }
        }
        let targets = dropped.into_iter().map(|Dropped { mut meta, ts }| {
            meta.database = database.id;
            Target {
                meta: Arc::new(meta),
                at: Timestamp::from_unix_ms(ts.unix_ms() + LATE_WRITES_MS).min(past.now),
                base_until: ts,
            }
        });
        let targets: Vec<Target> = targets.collect();
        let (collections, pins) = self.replay(&past.listing, &targets).await?;
        self.pinned_state(past.now, vec![database], collections, pins)
            .await
    }

    /// A collection as it would be now if a partition had not been dropped. So rows of it whose keys
    /// were written or deleted since stay gone.
    ///
    /// # Errors
    /// `PartitionNotFound` if none of this name was dropped in the window. Otherwise as
    /// [`Self::collection_at`].
    pub(crate) async fn state_with_partition(
        &self,
        database: &str,
        collection: &str,
        partition: &str,
    ) -> Result<PinnedState, Failure> {
        let past = self.past().await?;
        let present = past.snapshot.resolve(database, collection)?;
        if present.partition(partition).is_some() {
            return Err(Failure::invalid(format!(
                "collection {collection} has a partition {partition}; for an earlier one of this name, restore the collection --at a time before its drop"
            )));
        }
        let changes = self.changes_of(&past, present.id, Timestamp::ZERO).await?;
        let dropped = changes.iter().rev().find_map(|(ts, before)| {
            let found = before.as_ref()?.partition(partition)?;
            Some((*ts, found.clone()))
        });
        let (ts, dropped) = dropped.ok_or_else(|| {
            let problem = format!("no partition {partition} of collection {collection} was dropped within the recovery window");
            Failure::new(Code::PartitionNotFound, problem)
        })?;
        self.check_in_window(&past, present, &changes, ts)?;
        let alone = Target {
            meta: Arc::new(CollectionMeta {
                partitions: vec![dropped.clone()],
                ..(**present).clone()
            }),
            at: past.now,
            base_until: ts,
        };
        let (replayed, mut pins) = self.replay(&past.listing, &[alone]).await?;
        let (mut whole, kept) = self.export(Arc::clone(present), past.now).await?;
        pins.extend(kept);
        let restored = replayed.into_iter().flat_map(|found| found.manifests);
        for (manifest, more) in whole.manifests.iter_mut().zip(restored) {
            match (manifest, more) {
                (Some(manifest), Some(more)) => manifest.segments.extend(more.segments),
                (empty @ None, more) => *empty = more,
                (Some(_), None) => {}
            }
        }
        let partitions = &mut Arc::make_mut(&mut whole.meta).partitions;
        partitions.push(dropped);
        partitions.sort_by_key(|partition| partition.id);
        let databases = vec![Arc::clone(past.snapshot.database(database)?)];
        self.pinned_state(past.now, databases, vec![whole], pins)
            .await
    }

    /// Refuses a collection whose drop has left its window.
    pub(super) fn check_restorable(&self, past: &Past, dropped: &Dropped) -> Result<(), Failure> {
        self.check_in_window(past, &dropped.meta, &[], dropped.ts)
    }

    /// The last database of this name, and for each name, or `only` for one, the last collection that
    /// was dropped from a database of this name.
    pub(super) async fn dropped_from(
        &self,
        past: &Past,
        database: &str,
        only: Option<&str>,
    ) -> Result<(Arc<DatabaseMeta>, Vec<Dropped>), Failure> {
        let mut changed: Vec<(Subject, Timestamp)> = past.listing.changed().collect();
        // Databases first; the last drop first.
        changed.sort_by_key(|(of, ts)| (matches!(of, Subject::Collection(_)), Reverse(*ts)));
        let mut last = past.snapshot.database(database).ok().cloned();
        let mut ids: Vec<DatabaseId> = last.iter().map(|found| found.id).collect();
        let mut dropped: BTreeMap<String, Dropped> = BTreeMap::new();
        for (subject, ts) in changed {
            let exists = match subject {
                Subject::Database(id) => past.snapshot.database_by_id(id).is_some(),
                Subject::Collection(id) => past.snapshot.collection(id).is_some(),
            };
            if exists || ts > past.now {
                continue;
            }
            let definition = match self.window.history.definition_before(subject, ts).await {
                Err(error) if error.code() == Code::Corrupt => {
                    let found = past.unreadable(subject, ts, error);
                    // An earlier one of the same name must not be taken for the last.
                    let is_wanted = match subject {
                        Subject::Database(_) => found.may_be_called(database),
                        Subject::Collection(_) => {
                            ids.iter().any(|id| found.may_be_in(*id))
                                && only.is_some_and(|name| found.may_be_called(name))
                        }
                    };
                    match is_wanted {
                        true => return Err(found.failure),
                        false => continue,
                    }
                }
                read => read?,
            };
            match definition {
                Some(Definition::Database(found)) if found.name == database => {
                    ids.push(found.id);
                    last.get_or_insert_with(|| Arc::new(found));
                }
                Some(Definition::Collection(meta))
                    if ids.contains(&meta.database)
                        && only.is_none_or(|only| only == meta.name) =>
                {
                    let entry = dropped.entry(meta.name.clone());
                    entry.or_insert(Dropped { meta: *meta, ts });
                    if only.is_some() {
                        break;
                    }
                }
                Some(Definition::Database(_) | Definition::Collection(_)) | None => {}
            }
        }
        let last = last.ok_or_else(|| {
            let problem = format!(
                "there is no database {database}, and none was dropped within the recovery window"
            );
            Failure::new(Code::DatabaseNotFound, problem)
        })?;
        Ok((last, dropped.into_values().collect()))
    }
}

pub(super) fn not_dropped(database: &str, collection: &str) -> Failure {
    Failure::new(
        Code::CollectionNotFound,
        format!(
            "no collection {collection} of database {database} was dropped within the recovery window"
        ),
    )
}
