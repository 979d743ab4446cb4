//! The keys of one delete, and what became of them, from the records of a channel.

use std::collections::{BTreeMap, HashSet, btree_map::Entry};

use holdfast_history::{Change, Decoder};
use holdfast_meta::CollectionMeta;
use holdfast_proto::backup::UndoDelete;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_storage::history::Subject;
use holdfast_types::{
    ChannelId, Code, Coded, DatabaseId, Failure, FieldId, Lsn, Pk, PkList, Timestamp,
    backup::DeleteId,
};

use super::{Window, records::gap_as_damage};

/// Requests with at least this many keys are counted separately, so that a steady stream of small
/// deletes does not hide them.
pub(super) const LARGE_KEYS: u64 = 100;
/// About the memory of a key in a map and in a list, without its text.
const KEY_BYTES: u64 = 96;

/// The keys that a delete has named on one channel.
pub(crate) struct DeletedKeys {
    id: DeleteId,
    channel: ChannelId,
    keys: BTreeMap<Pk, Deleted>,
    /// A moment that has the rows of the next record of the delete, except those in `changed`.
    moment: Timestamp,
    /// The keys that other requests have changed since `moment`, while the delete went on.
    changed: HashSet<Pk>,
    position: Lsn,
    /// All records up to here have been read.
    pub(crate) read_until: Timestamp,
    bytes: u64,
    memory: Reservation,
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

    /// Whether the delete is the last thing that happened to a key.
    pub(crate) fn is_last(&self, key: &Pk) -> bool {
        self.keys.get(key).is_some_and(|it| !it.is_superseded)
    }

    fn note(&mut self, change: &Change<'_>, primary: FieldId) -> Result<(), Failure> {
        if change.truncates {
            return Err(Failure::invalid(format!(
                "the collection was truncated at {}: restore it to a time before the delete",
                change.ts.to_utc()
            )));
        }
        let count = deleted_keys(change);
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
            for key in part.keys(primary)?.iter().flat_map(PkList::iter) {
                if is_during {
                    self.bytes += key_bytes(&key);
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
    /// `SnapshotTooOld` if the delete has left the window; or as [`Self::catch_up`].
    pub(crate) async fn keys_of_delete(
        &self,
        meta: &CollectionMeta,
        channel: ChannelId,
        id: DeleteId,
    ) -> Result<DeletedKeys, Failure> {
        let past = self.past().await?;
        let moment = just_before(id.first);
        let changes = self.readable_changes_of(&past, meta.id, moment).await?;
        self.check_in_window(&past, meta, &changes, moment)?;
        for entry in past.listing.bases_of(meta.id, moment) {
            let base = self.history.base(entry).await?;
            if base.checkpoint_ts(channel) > moment {
                continue;
            }
            let mut keys = DeletedKeys {
                id,
                channel,
                keys: BTreeMap::new(),
                moment,
                changed: HashSet::new(),
                position: base.checkpoint(channel),
                read_until: moment,
                bytes: 0,
                memory: self.budget.charge(MemoryKind::Query, 0),
            };
            self.catch_up(meta, &mut keys).await?;
            return Ok(keys);
        }
        Err(Failure::new(
            Code::SnapshotTooOld,
            "the delete is older than the history: restore a backup",
        ))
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

    /// Reads the records that were logged since the last call.
    ///
    /// # Errors
    /// The collection was truncated, the keys exceed the memory budget, or records can't be read.
    pub(crate) async fn catch_up(
        &self,
        meta: &CollectionMeta,
        keys: &mut DeletedKeys,
    ) -> Result<(), Failure> {
        let channel = keys.channel;
        let primary = meta.schema.primary().id;
        let end = self
            .streams
            .point_of_channel(channel, self.hlc.next())
            .await?;
        let mut records = self
            .records(channel, vec![(meta.id, keys.position)], end.ts)
            .await?;
        while let Some(batch) = records.next_batch().await.map_err(gap_as_damage)? {
            let decoder = Decoder::for_collections(self.store.keys(), &batch, &[meta.id]).await;
            for entry in &batch {
                let record = decoder.decode(channel, entry)?;
                let change = Change::of(&record);
                if change.collection == meta.id && change.ts >= keys.id.first {
                    keys.note(&change, primary)?;
                }
                keys.position = entry.lsn;
            }
            let more = self
                .budget
                .try_reserve(MemoryKind::Query, keys.bytes - keys.memory.bytes());
            keys.memory.merge(more.map_err(|over| {
                over.to_failure()
                    .within("too many keys: restore the rows with --filter and --at")
            })?);
            tokio::task::yield_now().await;
        }
        keys.read_until = end.ts;
        Ok(())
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

fn key_bytes(key: &Pk) -> u64 {
    match key {
        Pk::Int(_) => KEY_BYTES,
        Pk::Str(text) => KEY_BYTES + 2 * text.len() as u64,
    }
}

fn just_before(ts: Timestamp) -> Timestamp {
    Timestamp(ts.0.saturating_sub(1))
}
