//! Undoes one delete or update: restores its rows as they were just before it, and changes nothing else.
//!
//! The log shows which keys it named, and which of them were written or deleted since.
//! Those are left alone, so a second run writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup::Progress;
use holdfast_jobs::Claim;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::{BackupReport, UndoDelete};
use holdfast_types::{ChannelId, Failure, Pk, Timestamp, namespace::name_of_key};

use super::{Comparison, Manner, RowRestore, Wanted, name_has_moved, without_rows};
use crate::{backups::Backups, window::Start};

/// Maximum number of states that are read. There is more than one only if rows were written between
/// the requests of the delete, and then deleted by it.
const MOMENTS_MAX: usize = 64;
/// Maximum number of namespaces that a note names.
const NAMES_MAX: usize = 10;

impl Backups {
    pub(crate) async fn undo_delete(
        &self,
        task: &UndoDelete,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let name = CollectionName {
            database: task.database.clone(),
            collection: task.collection.clone(),
        };
        let today = self.resolve(&name)?;
        let namespace = self.namespace_in(&today, task.namespace.as_deref()).await?;
        let id = task.delete_id()?;
        let event = if id.is_update { "update" } else { "delete" };
        if today.created > id.first {
            return Err(Failure::invalid(format!(
                "collection {} was created or restored after this {event}: restore the rows with --filter and --at",
                today.name
            )));
        }
        progress.enter("reading the history");
        let mut deleted = BTreeMap::new();
        let mut moments: BTreeMap<Timestamp, BTreeMap<u32, Vec<Pk>>> = BTreeMap::new();
        let channels: BTreeSet<ChannelId> = today.shards.iter().copied().collect();
        for channel in channels {
            let keys = Box::pin(self.window.keys_of_delete(&today, channel, id)).await?;
            for ((moment, shard), mut keys) in keys.grouped(&today) {
                keys.retain(|key| namespace.as_ref().is_none_or(|it| it.contains(key)));
                if !keys.is_empty() {
                    moments.entry(moment).or_default().insert(shard, keys);
                }
            }
            deleted.insert(channel, keys);
        }
        if moments.is_empty() {
            let within = namespace.map_or("", |_| " in this namespace");
            return Err(Failure::invalid(format!(
                "collection {} has no {event} {id}{within}: `holdfast history COLLECTION` shows its {event}s",
                today.name
            )));
        }
        if moments.len() > MOMENTS_MAX {
            return Err(Failure::invalid(format!(
                "{id} stands for more than {MOMENTS_MAX} {event}s with writes of the same keys between them: restore the rows with --filter and --at"
            )));
        }
        let start = Start {
            began: self.hlc.next(),
            since: id.first,
            positions: deleted.iter().map(|(on, it)| (*on, it.position)).collect(),
        };
        let mut newer = self.window.newer_writes(&today, namespace, start);
        for keys in deleted.values() {
            keys.superseded()
                .try_for_each(|key| newer.add(key.clone()))?;
        }
        let manner = Manner {
            claim,
            is_dry_run: task.is_dry_run,
            bytes_per_second: task.bytes_per_second,
        };
        let mut restore = RowRestore::new(self, newer, manner)?;
        let keys = moments.values().flat_map(BTreeMap::values).flatten();
        restore.notes.extend(self.about_namespaces(&today, keys));
        progress.enter("restoring rows");
        let now = without_rows(&today);
        for (at, keys) in moments {
            let (past, _) = Box::pin(self.window.collection_at(&name, at, &*self.scrub)).await?;
            let then = past.only()?;
            if then.meta.id != today.id {
                return Err(name_has_moved(&name.collection));
            }
            let comparison = Comparison::new(then, &now, Wanted::Keys(keys))?;
            restore.run(&comparison).await?;
        }
        // The report of an undo counts the rows that come back as deleted, and those that it leaves alone
        // as changed.
        restore.tally.rows.deleted += restore.tally.rows.changed;
        restore.tally.rows.changed = std::mem::take(&mut restore.tally.left_alone);
        Ok(restore.report().await)
    }

    /// Warns if these keys belong to several namespaces, whose deletes share a line of the history.
    fn about_namespaces<'k>(
        &self,
        meta: &CollectionMeta,
        keys: impl Iterator<Item = &'k Pk>,
    ) -> Option<String> {
        if !meta.schema.has_namespaces() {
            return None;
        }
        let names = BTreeSet::from_iter(keys.filter_map(|key| match key {
            Pk::Str(stored) => name_of_key(stored),
            Pk::Int(_) => None,
        }));
        if names.len() < 2 {
            return None;
        }
        // The report of a job is stored without encryption.
        let snapshot = self.catalog.snapshot();
        let first = if snapshot.keyrings().of(meta.database).is_some() {
            String::new()
        } else {
            let first = Vec::from_iter(names.iter().take(NAMES_MAX));
            format!(", such as {first:?}")
        };
        Some(format!(
            "this undoes deletes in {} namespaces{first}; --namespace limits it to one",
            names.len()
        ))
    }
}
