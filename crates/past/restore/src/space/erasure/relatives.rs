//! Finds what in the object store still has the rows or fields that were erased from a collection.
//!
//! Restores and branches copy rows to **relatives**: collections with other ids that go back to the
//! same creation. A row keeps its key and its timestamp there. So the segments, the history and the
//! backups of all relatives are compared with the rows that the collection has left. Nothing here
//! deletes anything.
//!
//! A replacement was filled anew, so the rows of the collection that it replaced have other timestamps
//! and perhaps other keys. That collection and its relatives are **strangers**: they can't be compared,
//! so whatever is left of them counts as having the rows.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
};

use futures::TryStreamExt;
use holdfast_backup::snapshots::snapshot_of;
use holdfast_history::{Change, Decoder, ShardChange};
use holdfast_meta::{CollectionMeta, Definition, collection_from_bytes};
use holdfast_storage::{
    ObjectPath,
    history::Subject,
    salvage::{Salvages, decode_summary},
};
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, Pk, PkList, ShardId, Timestamp, counted, shell::operand,
};

use super::remaining::Remaining;
use crate::{
    Space,
    window::{Retention, are_related},
};

/// A collection, one of its relatives, or a stranger.
struct Relative {
    meta: Arc<CollectionMeta>,
    /// The last name, as `DATABASE.COLLECTION`.
    name: String,
    is_dropped: bool,
}

/// The collections that may have the rows of one, including hidden ones, and dropped ones in the history.
struct Family {
    /// The collection and its relatives.
    relatives: Vec<Relative>,
    strangers: Vec<Relative>,
    /// The ids of the collections that have stood in its place.
    former: BTreeSet<CollectionId>,
}

impl Family {
    fn members(&self) -> impl Iterator<Item = &Relative> {
        self.relatives.iter().chain(&self.strangers)
    }
}

/// The result of the search for erased values.
pub(super) struct Findings {
    /// The collection, and then its relatives and strangers.
    pub(super) family: Vec<CollectionId>,
    /// What has erased values, each with the remedy.
    pub(super) holders: Vec<String>,
    /// Whether the archive is among those, with records of the collection itself.
    pub(super) has_own_records: bool,
}

impl Space {
    /// The files that may have rows of a collection: its own, and those of relatives and strangers.
    ///
    /// # Errors
    /// A store is unreachable, or the definition of a dropped collection is damaged.
    pub async fn related_files(
        &self,
        meta: &CollectionMeta,
    ) -> Result<HashSet<ObjectPath>, Failure> {
        let kept = Box::pin(self.window.restorable_retention()).await?;
        let mut files = HashSet::new();
        let family = Box::pin(self.family(meta, &kept)).await?;
        for member in family.members() {
            files.extend(self.store.row_files(member.meta.id).await?);
        }
        Ok(files)
    }

    /// The dropped collections that are only the history of this one: those that it was restored from
    /// under its name, and those that it has replaced. One with snapshots of its own is left out.
    ///
    /// # Errors
    /// A store is unreachable, or the history is damaged.
    pub(super) async fn dropped_states(
        &self,
        meta: &CollectionMeta,
    ) -> Result<Vec<CollectionId>, Failure> {
        let mut dropped = Box::pin(self.window.dropped_predecessors(meta.id)).await?;
        let kept = Box::pin(self.window.retention()).await?;
        let family = Box::pin(self.family(meta, &kept)).await?;
        let catalog = &self.catalog;
        for stranger in &family.strangers {
            let id = stranger.meta.id;
            if stranger.is_dropped
                && family.former.contains(&id)
                && catalog.collection_snapshots(Some(id)).await?.is_empty()
            {
                dropped.push(id);
            }
        }
        Ok(dropped)
    }

    /// Searches the store for the rows that a collection had lost at `until`, and for its dropped
    /// fields. Its segments must be rewritten, and its history purged. Each of `old_files` must be
    /// gone, or in use by something that was compared.
    pub(super) async fn find_erased(
        &self,
        meta: &CollectionMeta,
        until: Timestamp,
        old_files: &HashSet<ObjectPath>,
    ) -> Result<Findings, Failure> {
        let kept = Box::pin(self.window.retention()).await?;
        let family = Box::pin(self.family(meta, &kept)).await?;
        let mut remaining = Remaining::read(self, meta, until).await?;
        let relatives = &family.relatives;
        let in_archive = Box::pin(self.holding_records(&mut remaining, relatives, &kept)).await?;
        let mut holders =
            Box::pin(self.holding_relatives(&mut remaining, relatives, &in_archive, &kept)).await?;
        holders.extend(
            family
                .strangers
                .iter()
                .filter_map(|it| describe_stranger(it, &kept)),
        );
        holders.extend(Box::pin(self.holding_backups(&mut remaining, meta, &family)).await?);
        holders.extend(self.holding_salvages(&family).await?);
        holders.extend(self.copying_restore().await?);
        if holders.is_empty() {
            let mut unknown = old_files.clone();
            // The record of an import has its keys, and was compared in place of its files.
            unknown.retain(|path| !remaining.has_seen(path) && !kept.needs.replays(path));
            holders.extend(self.leftover_files(&unknown).await?);
        }
        let others = family.members().map(|it| it.meta.id);
        let others = others.filter(|id| *id != meta.id);
        Ok(Findings {
            family: [meta.id].into_iter().chain(others).collect(),
            holders,
            has_own_records: in_archive.contains(&meta.id),
        })
    }

    async fn family(&self, of: &CollectionMeta, kept: &Retention) -> Result<Family, Failure> {
        let snapshot = self.catalog.snapshot();
        let mut members = BTreeMap::new();
        for (id, it) in &kept.collections {
            let Some(dropped) = it.dropped else {
                continue;
            };
            let history = &self.window.history;
            let last = history.definition_before(Subject::Collection(*id), dropped);
            let last = last.await.map_err(|error| {
                Failure::from(error).within(
                    "it is unknown whether a dropped collection has the rows; if its history is damaged, run `holdfast store scrub --repair`",
                )
            })?;
            if let Some(Definition::Collection(meta)) = last {
                members.insert(*id, (Arc::new(*meta), Some(dropped)));
            }
        }
        for meta in snapshot.collections_with_hidden() {
            members.insert(meta.id, (Arc::clone(meta), None));
        }
        let former = Box::pin(self.window.former_holders(of)).await?;
        let replaced = former.iter().filter_map(|id| members.get(id));
        let replaced: Vec<_> = replaced.map(|(meta, _)| Arc::clone(meta)).collect();
        let mut family = Family {
            relatives: Vec::new(),
            strangers: Vec::new(),
            former,
        };
        for (meta, dropped) in members.into_values() {
            let kind = if are_related(&meta, of) {
                &mut family.relatives
            } else if replaced.iter().any(|it| are_related(&meta, it)) {
                &mut family.strangers
            } else {
                continue;
            };
            let since = dropped.unwrap_or_default();
            let database = self.last_name_of(meta.database, since, kept).await?;
            kind.push(Relative {
                name: format!("{}.{}", database.unwrap_or_default(), meta.name),
                meta,
                is_dropped: dropped.is_some(),
            });
        }
        Ok(family)
    }

    /// Describes the members of a family whose segments or histories have erased rows.
    async fn holding_relatives(
        &self,
        remaining: &mut Remaining<'_>,
        family: &[Relative],
        in_archive: &BTreeSet<CollectionId>,
        kept: &Retention,
    ) -> Result<Vec<String>, Failure> {
        let mut holders = Vec::new();
        for relative in family {
            let meta = &relative.meta;
            let name = operand(&relative.name);
            if !relative.is_dropped && remaining.lacks_rows_of_present(meta).await? {
                holders.push(match meta.moment {
                    Some(_) => format!("a read of a past moment of {name} has them: wait until it has ended"),
                    None => format!(
                        "collection {name} has them, through a restore or a branch: delete the rows or drop the field there too and run `holdfast store erase {name}`, \
                         or run `holdfast drop {name}` and `holdfast store purge {name} --dropped`"
                    ),
                });
            } else if in_archive.contains(&meta.id)
                || self.has_in_window(remaining, meta, kept).await?
            {
                holders.push(if relative.is_dropped {
                    format!("the dropped collection {name} has them: run `holdfast store purge {name} --dropped`")
                } else {
                    format!("the history of {name} has them: run `holdfast store purge {name}`")
                });
            }
        }
        Ok(holders)
    }

    /// Whether the bases of a relative's window lead to erased rows.
    async fn has_in_window(
        &self,
        remaining: &mut Remaining<'_>,
        relative: &CollectionMeta,
        kept: &Retention,
    ) -> Result<bool, Failure> {
        let mut objects: Vec<_> = kept.needs.manifests().collect();
        objects.retain(|object| object.path.name().collection() == relative.id);
        for object in objects {
            let manifest = self.window.history.manifest(object).await?;
            if remaining.lacks_rows_of(relative, &manifest).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The members of a family whose records in the archive have erased rows.
    async fn holding_records(
        &self,
        remaining: &mut Remaining<'_>,
        family: &[Relative],
        kept: &Retention,
    ) -> Result<BTreeSet<CollectionId>, Failure> {
        let mut channels: BTreeMap<ChannelId, Vec<&CollectionMeta>> = BTreeMap::new();
        for Relative { meta, .. } in family {
            // The records of a later relative have only rows of its own.
            if meta.moment.is_none() && meta.created < remaining.shared_until(meta) {
                for channel in BTreeSet::from_iter(meta.shards.clone()) {
                    channels.entry(channel).or_default().push(meta);
                }
            }
        }
        let primary = remaining.primary();
        let mut holders = BTreeSet::new();
        for (channel, members) in channels {
            let ids: Vec<CollectionId> = members.iter().map(|it| it.id).collect();
            let wanted: BTreeMap<_, _> = members
                .iter()
                .map(|it| (it.id, remaining.shared_until(it)))
                .collect();
            let first = members.iter().map(|it| it.created).min();
            let after = kept.replayed_after(None, first.unwrap_or_default(), channel);
            let archive = self.archive_of(channel).await?;
            let mut files = archive.remaining_records(after, &wanted).await?;
            while let Some(records) = files.try_next().await? {
                let mut shards: BTreeMap<ShardId, Vec<(Pk, Timestamp)>> = BTreeMap::new();
                for record in records {
                    let keys = self.store.keys();
                    let record = Decoder::decode_one(keys, &record.payload, &ids).await?;
                    let change = Change::of(&record);
                    for part in &change.parts {
                        if remaining.has_erased_values(part)? {
                            holders.insert(change.collection);
                        }
                        let without_deletes = ShardChange {
                            deletes: None,
                            ..*part
                        };
                        let keys = without_deletes.changed_keys(primary)?;
                        let rows = keys
                            .iter()
                            .flat_map(PkList::iter)
                            .map(|key| (key, change.ts));
                        shards.entry(part.shard).or_default().extend(rows);
                    }
                }
                for (shard, rows) in shards {
                    if !holders.contains(&shard.collection)
                        && remaining.lacks_any(shard.index, &rows).await?
                    {
                        holders.insert(shard.collection);
                    }
                }
            }
        }
        Ok(holders)
    }

    /// Describes the snapshots, and the backups in the server's own store, that have erased rows.
    async fn holding_backups(
        &self,
        remaining: &mut Remaining<'_>,
        meta: &CollectionMeta,
        family: &Family,
    ) -> Result<Vec<String>, Failure> {
        let mut holders = Vec::new();
        let Some(location) = self.own_backups.used_place().await? else {
            return Ok(holders);
        };
        let (names, _) = location.names().await?;
        let snapshots = self.catalog.collection_snapshots(Some(meta.id)).await?;
        for name in names {
            let backup = match location.read(&name).await {
                Err(deleted) if deleted.code == Code::InvalidArgument => continue,
                read => read?,
            };
            // A snapshot passes from one replacement to the next, and outlasts its collection.
            let is_own = snapshots.iter().any(|it| Some(it.id) == snapshot_of(&name));
            let mut has_rows = false;
            for collection in &backup.collections {
                if has_rows {
                    break;
                }
                let saved = &collection.meta;
                if !are_related(saved, meta) {
                    has_rows = is_own
                        || family.former.contains(&saved.id)
                        || family
                            .strangers
                            .iter()
                            .any(|it| are_related(saved, &it.meta));
                    continue;
                }
                let part = location.part(&backup, collection, None, &self.store);
                let part = part.await?;
                for manifest in part.manifests() {
                    has_rows =
                        has_rows || remaining.lacks_rows_of(&collection.meta, manifest).await?;
                }
            }
            if has_rows {
                holders.push(self.describe_backup(&name).await?);
            }
        }
        Ok(holders)
    }

    async fn describe_backup(&self, name: &str) -> Result<String, Failure> {
        let catalog = &self.catalog;
        let snapshots = catalog.collection_snapshots(None).await?;
        let Some(snapshot) = snapshots.iter().find(|it| Some(it.id) == snapshot_of(name)) else {
            return Ok(format!(
                "backup {name} has them: run `holdfast backup delete {}`",
                operand(name)
            ));
        };
        let name = &snapshot.name;
        Ok(match catalog.snapshot().collection(snapshot.collection) {
            Some(meta) => format!(
                "{name}, one of the snapshots of collection {}, has them: remove it with drop_snapshot",
                meta.name
            ),
            None => format!(
                "{name}, one of the snapshots of a dropped collection, has them: purge that collection"
            ),
        })
    }

    /// Describes the salvages that have writes to a member of the family.
    async fn holding_salvages(&self, family: &Family) -> Result<Vec<String>, Failure> {
        let salvages = Salvages(&self.store);
        let mut holders = Vec::new();
        for id in salvages.ids().await? {
            let damaged = |problem| Failure::new(Code::Corrupt, format!("salvage {id}: {problem}"));
            let summary = decode_summary(&salvages.get(&id, None).await?).map_err(damaged)?;
            let mut has_writes = false;
            for collection in &summary.collections {
                let saved = collection_from_bytes(&collection.definition).map_err(damaged)?;
                has_writes |= collection.rows + collection.deletes > 0
                    && family.members().any(|it| are_related(&saved, &it.meta));
            }
            if has_writes {
                holders.push(format!(
                    "salvage {id} may have them: apply it if you need its writes, and run `holdfast region salvage discard {}`",
                    operand(&id)
                ));
            }
        }
        Ok(holders)
    }

    /// Describes an unfinished restore that has copied files. What it restores is stored nowhere.
    async fn copying_restore(&self) -> Result<Option<String>, Failure> {
        for id in self.catalog.unfinished_restores().await? {
            if !self.store.row_files(id).await?.is_empty() {
                let holder = "a restore may be copying them from a backup: wait until `holdfast jobs list` shows that it has ended";
                return Ok(Some(holder.to_owned()));
            }
        }
        Ok(None)
    }

    /// Describes those of these files that still exist.
    async fn leftover_files(&self, files: &HashSet<ObjectPath>) -> Result<Option<String>, Failure> {
        let owners: BTreeSet<_> = files.iter().map(|it| it.name().collection()).collect();
        let mut left = BTreeSet::new();
        for owner in owners {
            let stored = self.store.row_files(owner).await?;
            left.extend(stored.into_iter().filter(|path| files.contains(path)));
        }
        Ok(left.first().map(|example| {
            format!(
                "{} may have them, such as {example}: wait until running backups, restores and merges have ended, \
                 or for coordinator.gc_grace after one was interrupted",
                counted(left.len(), "old file")
            )
        }))
    }
}

/// Describes a stranger, unless it is dropped and purged.
fn describe_stranger(stranger: &Relative, kept: &Retention) -> Option<String> {
    let meta = &stranger.meta;
    let name = operand(&stranger.name);
    if stranger.is_dropped {
        let dropped = kept.collections.get(&meta.id)?.dropped?;
        return (kept.listing.purged(meta.id) < dropped).then(|| {
            format!("the dropped collection {name} may have them: run `holdfast store purge {name} --dropped`")
        });
    }
    Some(match meta.moment {
        Some(_) => {
            format!("a read of a past moment of {name} may have them: wait until it has ended")
        }
        None => format!(
            "collection {name} may have them, because it goes back to one that was replaced, and its rows can't be compared: run `holdfast drop {name}`"
        ),
    })
}
