//! The keys of one delete, and what became of them, from the records of a channel. An update is undone
//! in the same way: its keys get their earlier rows back.

use std::collections::{BTreeMap, HashSet, btree_map::Entry};

use holdfast_history::{Change, Rows};
use holdfast_meta::CollectionMeta;
use holdfast_proto::backup::UndoDelete;
use holdfast_storage::history::Subject;
use holdfast_types::{
    ChannelId, DatabaseId, Failure, FieldId, Lsn, Pk, PkList, Timestamp, backup::DeleteId,
};
use holdfast_wal::Record;

use super::{Window, records::KeyMemory};

/// Requests with at least this many keys are counted separately, so that a steady stream of small
/// deletes does not hide them.
pub(super) const LARGE_KEYS: u64 = 100;

/// The keys that a delete has named on one channel.
pub(crate) struct DeletedKeys {
    id: DeleteId,
    keys: BTreeMap<Pk, Deleted>,
    /// A moment that has the rows of the next record of the delete, except those in `changed`.
    moment: Timestamp,
    /// The keys that other requests have changed since `moment`, while the delete went on.
    changed: HashSet<Pk>,
    /// The position up to which the channel has been read.
    pub(crate) position: Lsn,
    memory: KeyMemory,
}

struct Deleted {
    /// A timestamp at which the row was as the delete found it.
    moment: Timestamp,
    /// Whether a later request has written or deleted the key, or dropped its namespace.
    is_superseded: bool,
}

impl DeletedKeys {
    /// The keys in ascending order, by the moment that has their rows and by shard.
    pub(crate) fn grouped(&self, meta: &CollectionMeta) -> BTreeMap<(Timestamp, u32), Vec<Pk>> {
        let mut groups: BTreeMap<_, Vec<Pk>> = BTreeMap::new();
        for (key, deleted) in &self.keys {
            groups
                .entry((deleted.moment, meta.shard_of(key)))
                .or_default()
                .push(key.clone());
        }
        groups
    }

    /// The keys that a later request has written or deleted.
    pub(crate) fn superseded(&self) -> impl Iterator<Item = &Pk> {
        let superseded = self.keys.iter().filter(|(_, it)| it.is_superseded);
        superseded.map(|(key, _)| key)
    }

    fn note(&mut self, change: &Change<'_>, primary: FieldId) -> Result<(), Failure> {
        if change.ts < self.id.first {
            return Ok(());
        }
        if change.truncates {
            return Err(Failure::invalid(format!(
                "the collection was truncated at {}: restore it to a time before the delete",
                change.ts.to_utc()
            )));
        }
        let count = match self.id {
            DeleteId {
                is_update: false, ..
            } => deleted_keys(change),
            // An update that is named exactly may have written whole rows.
            DeleteId { is_large: None, .. } => updated_keys(change) + written_rows(change),
            DeleteId { .. } => updated_keys(change),
        };
        let is_during = change.ts <= self.id.last;
        let is_large = count >= LARGE_KEYS;
        let is_part = is_during && count > 0 && self.id.is_large.is_none_or(|it| it == is_large);
        if let Some(namespace) = change.dropped_namespace.filter(|_| !is_part) {
            // The record does not name the keys that were deleted already.
            let keys = Pk::Str(namespace.prefix().into())..namespace.end();
            for (_, deleted) in self.keys.range_mut(keys) {
                deleted.is_superseded = true;
            }
        }
        for part in &change.parts {
            for key in part.changed_keys(primary)?.iter().flat_map(PkList::iter) {
                if is_during {
                    self.memory.add(&key).map_err(|failure| {
                        failure.within("too many keys: restore the rows with --filter and --at")
                    })?;
                }
                if is_part {
                    self.note_deleted(key, change.ts);
                    continue;
                }
                if let Some(deleted) = self.keys.get_mut(&key) {
                    deleted.is_superseded = true;
                }
                if is_during {
                    self.changed.insert(key);
                }
            }
        }
        Ok(())
    }

    fn note_deleted(&mut self, key: Pk, ts: Timestamp) {
        if self.changed.contains(&key) {
            self.changed.clear();
            self.moment = just_before(ts);
        }
        let deleted = Deleted {
            moment: self.moment,
            is_superseded: false,
        };
        match self.keys.entry(key) {
            // The delete names this key twice, and found no row the second time.
            Entry::Occupied(known) if !known.get().is_superseded => {}
            Entry::Occupied(known) => *known.into_mut() = deleted,
            Entry::Vacant(new) => {
                new.insert(deleted);
            }
        }
    }
}

impl Window {
    /// Reads a channel from a delete to the present.
    ///
    /// # Errors
    /// `SnapshotTooOld` if the delete has left the window. The collection was truncated, the keys
    /// exceed the memory budget, or records can't be read.
    pub(crate) async fn keys_of_delete(
        &self,
        meta: &CollectionMeta,
        channel: ChannelId,
        id: DeleteId,
    ) -> Result<DeletedKeys, Failure> {
        let moment = just_before(id.first);
        let after = self.position_before(meta, channel, moment).await?;
        let mut keys = DeletedKeys {
            id,
            keys: BTreeMap::new(),
            moment,
            changed: HashSet::new(),
            position: after,
            memory: KeyMemory::new(&self.budget),
        };
        let primary = meta.schema.primary().id;
        let mut note = |record: &Record| keys.note(&Change::of(record), primary);
        let end = self.read_to_end(meta.id, channel, after, &mut note).await?;
        keys.position = end.lsn;
        Ok(keys)
    }

    /// The databases that a collection was in during a delete.
    pub(crate) async fn databases_during(
        &self,
        undo: &UndoDelete,
    ) -> Result<Vec<DatabaseId>, Failure> {
        let id = undo.delete_id()?;
        let past = self.past().await?;
        let today = past.snapshot.resolve(&undo.database, &undo.collection)?;
        let changes: Vec<_> = past
            .listing
            .changes(Subject::Collection(today.id), just_before(id.first))
            .collect();
        let mut databases = vec![today.database];
        for ts in changes {
            databases.extend(self.before(today.id, ts).await?.1.map(|then| then.database));
            if ts > id.last {
                break;
            }
        }
        Ok(databases)
    }
}

/// How many keys the record of a delete names; 0 for any other, such as that of an upsert.
pub(super) fn deleted_keys(change: &Change<'_>) -> u64 {
    if change.parts.iter().any(|part| part.rows.is_some()) {
        return 0;
    }
    let keys = change.parts.iter().filter_map(|part| part.deletes);
    keys.map(PkList::len).sum::<usize>() as u64
}

/// How many rows a record updates.
pub(super) fn updated_keys(change: &Change<'_>) -> u64 {
    let updates = change.parts.iter().filter_map(|part| part.updates);
    updates.map(|it| it.num_rows() as u64).sum()
}

fn written_rows(change: &Change<'_>) -> u64 {
    let rows = change.parts.iter().map(|part| match part.rows {
        Some(Rows::Logged(rows)) => rows.num_rows() as u64,
        Some(Rows::Imported(_)) | None => 0,
    });
    rows.sum()
}

fn just_before(ts: Timestamp) -> Timestamp {
    Timestamp(ts.0.saturating_sub(1))
}
