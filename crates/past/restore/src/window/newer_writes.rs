//! The keys that others have changed since a restore of rows began, from the records of their channels.

use std::collections::{BTreeMap, HashSet};

use holdfast_history::Change;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::stream_node::ChannelPoint;
use holdfast_rewrite::requests::{self, RequestId};
use holdfast_types::{
    ChannelId, CollectionId, Failure, FieldId, Lsn, Namespace, Pk, PkList, Timestamp,
};
use holdfast_wal::Record;

use super::{Window, records::KeyMemory};

/// What a restore of rows has to leave alone.
pub(crate) struct NewerWrites {
    collection: CollectionId,
    primary: FieldId,
    /// Keys of other namespaces are not kept.
    namespace: Option<Namespace>,
    /// When the restore began. Its own writes have that moment in their ids, and don't count.
    began: Timestamp,
    /// Changes after this moment count. If it is before `began`, the restore undoes one that began
    /// then, whose writes don't count either.
    since: Timestamp,
    /// How far each channel has been read.
    read: BTreeMap<ChannelId, ChannelPoint>,
    keys: HashSet<Pk>,
    dropped: HashSet<Namespace>,
    is_truncated: bool,
    memory: KeyMemory,
}

impl NewerWrites {
    /// Whether a key was written or deleted, also with its whole namespace or collection.
    pub(crate) fn has(&self, key: &Pk) -> bool {
        self.is_truncated
            || self.keys.contains(key)
            || !self.dropped.is_empty()
                && Namespace::of_key(key).is_some_and(|it| self.dropped.contains(&it))
    }

    /// The timestamp up to which a channel has been read.
    pub(crate) fn known_until(&self, channel: ChannelId) -> Timestamp {
        self.read[&channel].ts
    }

    /// A new id for a write of the restore itself.
    pub(crate) fn own_request(&self) -> RequestId {
        requests::restore(self.began)
    }

    /// The only namespace that the restore is about, if any.
    pub(crate) fn namespace(&self) -> Option<&Namespace> {
        self.namespace.as_ref()
    }

    /// Counts a key as changed.
    pub(crate) fn add(&mut self, key: Pk) -> Result<(), Failure> {
        let is_wanted = self.namespace.as_ref().is_none_or(|it| it.contains(&key));
        if is_wanted && !self.keys.contains(&key) {
            self.memory.add(&key).map_err(|failure| {
                failure.within("too many keys were written since to leave them alone")
            })?;
            self.keys.insert(key);
        }
        Ok(())
    }

    fn note(&mut self, record: &Record) -> Result<(), Failure> {
        let change = Change::of(record);
        let request = record.request();
        if change.ts <= self.since
            || requests::is_backfill(request)
            || requests::is_of_restore(request, self.began)
            || requests::is_of_restore(request, self.since)
        {
            return Ok(());
        }
        self.is_truncated |= change.truncates;
        if let Some(namespace) = change.dropped_namespace {
            self.dropped.insert(namespace.clone());
            return Ok(());
        }
        for part in &change.parts {
            for key in part
                .changed_keys(self.primary)?
                .iter()
                .flat_map(PkList::iter)
            {
                self.add(key)?;
            }
        }
        Ok(())
    }
}

/// From where on the changes of a collection count as newer.
pub(crate) struct Start {
    /// When the restore began.
    pub(crate) began: Timestamp,
    /// Writes after this timestamp count as newer. It is `began`, or for an undo the beginning of the
    /// undone restore.
    pub(crate) since: Timestamp,
    /// For each channel of the collection, a position before its first change that counts.
    pub(crate) positions: BTreeMap<ChannelId, Lsn>,
}

impl Window {
    /// Begins to follow the writes to a collection, or to one of its namespaces. Nothing is read yet.
    pub(crate) fn newer_writes(
        &self,
        meta: &CollectionMeta,
        namespace: Option<Namespace>,
        start: Start,
    ) -> NewerWrites {
        let ts = Timestamp::ZERO;
        let positions = start.positions.into_iter();
        NewerWrites {
            collection: meta.id,
            primary: meta.schema.primary().id,
            namespace,
            began: start.began,
            since: start.since,
            read: positions
                .map(|(channel, lsn)| (channel, ChannelPoint { lsn, ts }))
                .collect(),
            keys: HashSet::new(),
            dropped: HashSet::new(),
            is_truncated: false,
            memory: KeyMemory::new(&self.budget),
        }
    }

    /// Reads the records that a channel has logged since the last call.
    ///
    /// # Errors
    /// The keys exceed the memory budget, or records can't be read.
    pub(crate) async fn catch_up(
        &self,
        newer: &mut NewerWrites,
        channel: ChannelId,
    ) -> Result<(), Failure> {
        let after = newer.read[&channel].lsn;
        let collection = newer.collection;
        let mut note = |record: &Record| newer.note(record);
        let end = self.read_to_end(collection, channel, after, &mut note);
        let end = end.await?;
        newer.read.insert(channel, end);
        Ok(())
    }
}
