//! Puts the records of a collection's channels and its definitions into the order of their timestamps.
//!
//! The channels are closed at a timestamp first, so no record up to it can still appear.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use holdfast_history as history;
use holdfast_meta::{CollectionMeta, collection_from_bytes};
use holdfast_node_api::coordinator::DefinitionsReply;
use holdfast_proto::admin::{Change, ChangeBatch};
use holdfast_region::Region;
use holdfast_types::{ChannelId, CollectionId, Failure, Namespace, Timestamp};
use prost::Message;

use crate::{
    cursor::{Cursor, fingerprint, not_a_cursor},
    events::{self, Run},
    log::Log,
    updates::RecordPlace,
};

/// A batch ends after this many bytes of records, even if all were about other collections.
const SCAN_BYTES_MAX: usize = 64 << 20;
/// What a change takes in memory beside its encoded size.
const CHANGE_BYTES: usize = size_of::<Change>();

/// A collection's definition at a cursor, and its later changes.
pub(crate) struct Definitions {
    /// The definition at the cursor. `None` before the collection's creation and after its drop.
    pub(crate) current: Option<Arc<CollectionMeta>>,
    later: VecDeque<Redefinition>,
    has_more: bool,
    /// The start of the collection's recovery window.
    begin: Timestamp,
}

struct Redefinition {
    ts: Timestamp,
    meta: Option<Arc<CollectionMeta>>,
    differences: Vec<String>,
}

impl Definitions {
    pub(crate) fn decode(reply: DefinitionsReply) -> Result<Self, Failure> {
        let decode = |bytes: &[u8]| {
            let meta = (!bytes.is_empty()).then(|| collection_from_bytes(bytes).map(Arc::new));
            meta.transpose().map_err(Failure::internal)
        };
        let later = reply.changes.into_iter().map(|change| {
            Ok(Redefinition {
                ts: Timestamp(change.ts),
                meta: decode(&change.definition)?,
                differences: change.differences,
            })
        });
        Ok(Self {
            current: decode(&reply.definition)?,
            later: later.collect::<Result<_, Failure>>()?,
            has_more: reply.has_more,
            begin: Timestamp(reply.begin),
        })
    }

    /// Skips the definition changes that the reader already received from another site. This site
    /// gives them later timestamps if they arrived together after an interruption.
    pub(crate) fn skip_delivered(&mut self, cursor: &mut Cursor) {
        let is_known = |meta: Option<&CollectionMeta>| fingerprint(meta) == cursor.fingerprint;
        if is_known(self.current.as_deref()) {
            return;
        }
        let mut later = self.later.iter();
        if let Some(last) = later.position(|it| it.meta.is_some() && is_known(it.meta.as_deref())) {
            for change in self.later.drain(..=last) {
                cursor.defined = change.ts.0;
                self.current = change.meta;
            }
        }
    }

    /// Returns every definition that the collection had, from the cursor on.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<CollectionMeta>> {
        self.current
            .iter()
            .chain(self.later.iter().flat_map(|change| &change.meta))
    }

    /// Returns the collection's latest definition, even if the collection was dropped afterwards.
    pub(crate) fn newest(&self) -> Option<&Arc<CollectionMeta>> {
        let mut later = self.later.iter().rev();
        let found = later.find_map(|change| change.meta.as_ref());
        found.or(self.current.as_ref())
    }
}

/// A batch that is being filled.
pub(crate) struct Merge<'r> {
    pub(crate) region: &'r Region,
    pub(crate) cursor: Cursor,
    /// The only namespace whose inserts and deletes the reader wants.
    pub(crate) namespace: Option<Namespace>,
    pub(crate) definitions: Definitions,
    pub(crate) changes: Vec<Change>,
    /// Number of bytes that still fit into the batch.
    pub(crate) room: usize,
}

impl Merge<'_> {
    /// Adds the changes up to `until`, as far as there is room.
    pub(crate) async fn run(
        mut self,
        mut logs: Vec<Log>,
        mut until: Timestamp,
    ) -> Result<ChangeBatch, Failure> {
        let is_cut = self.definitions.has_more;
        if let Some(last) = self.definitions.later.back().filter(|_| is_cut) {
            until = until.min(last.ts);
        }
        let mut scanned = 0;
        let is_at_end = loop {
            let heads = logs.iter_mut().filter_map(|log| {
                let ts = log.next.as_ref()?.record.ts();
                (ts <= until).then_some((ts, log))
            });
            let Some((ts, log)) = heads.min_by_key(|(ts, _)| *ts) else {
                self.reach(until);
                self.define_until(until);
                break true;
            };
            self.reach(Timestamp(ts.0.saturating_sub(1)));
            if self.room == 0 || scanned >= SCAN_BYTES_MAX {
                break false;
            }
            self.define_until(ts);
            let Some(next) = log.next.take().filter(|_| !self.is_dropped()) else {
                break true;
            };
            let lsn = next.lsn;
            scanned += next.bytes;
            let change = history::Change::of(&next.record);
            let mut delivered = None;
            if change.collection == CollectionId(self.cursor.collection) && !change.is_empty() {
                let channel = ChannelId(log.position.channel);
                let place = RecordPlace {
                    term: log.position.term,
                    lsn,
                    ts,
                };
                delivered = self
                    .deliver(channel, place, &change, next.delivered)
                    .await?;
                log.position.changed = lsn.0;
            }
            log.position.lsn = lsn.0;
            log.position.ts = ts.0;
            log.position.delivered = delivered.unwrap_or(0);
            if delivered.is_some() {
                break false;
            }
            log.advance(self.region).await?;
        };
        self.cursor.positions = logs.iter().map(|log| log.position).collect();
        Ok(ChangeBatch {
            is_caught_up: (is_at_end && !is_cut) || self.is_dropped(),
            cursor: self.cursor.to_text(),
            timestamp: self.cursor.ts,
            changes: self.changes,
        })
    }

    fn is_dropped(&self) -> bool {
        self.definitions.newest().is_none()
    }

    /// Notes that every record up to `ts` was delivered or skipped.
    fn reach(&mut self, ts: Timestamp) {
        self.cursor.ts = self.cursor.ts.max(ts.0);
        if ts.0 >= self.cursor.since {
            self.cursor.since = 0;
        }
    }

    fn define_until(&mut self, ts: Timestamp) {
        while let Some(change) = self.definitions.later.pop_front_if(|it| it.ts <= ts) {
            let meta = change.meta.as_deref();
            if !change.differences.is_empty() {
                self.push(events::definition(change.ts, meta, &change.differences));
            }
            self.cursor.defined = change.ts.0;
            self.cursor.fingerprint = fingerprint(meta);
            self.definitions.current = change.meta;
        }
    }

    /// Returns the definition with which to decode a record's rows. Rows can be older than their
    /// definition if clocks differ, or if a standby site received several changes as one. The
    /// definition is then delivered early, before the rows.
    fn definition_for(&mut self, change: &history::Change<'_>) -> Option<Arc<CollectionMeta>> {
        let knows = |meta: &Option<Arc<CollectionMeta>>| {
            meta.as_ref().is_some_and(|it| change.is_known_to(it))
        };
        if !knows(&self.definitions.current) {
            let mut later = self.definitions.later.iter();
            if let Some(ts) = later.find(|it| knows(&it.meta)).map(|it| it.ts) {
                self.define_until(ts);
            }
        }
        self.definitions.current.clone()
    }

    /// Adds the changes of a record, except the first `done`. If not all of them fit, returns how many
    /// are delivered by now.
    async fn deliver(
        &mut self,
        channel: ChannelId,
        place: RecordPlace,
        change: &history::Change<'_>,
        done: u64,
    ) -> Result<Option<u64>, Failure> {
        let ts = change.ts;
        if ts.0 <= self.cursor.since {
            return Ok(None);
        }
        if ts < self.definitions.begin && ts.0 < self.cursor.ts {
            return Err(not_a_cursor());
        }
        let Some(meta) = self.definition_for(change) else {
            return Ok(None);
        };
        let mut before = 0;
        for mut run in events::runs(change, channel, &meta, self.namespace.as_ref())? {
            let skipped = done.saturating_sub(before);
            let mut first = usize::try_from(skipped).unwrap_or(usize::MAX);
            while first < run.len() {
                let delivered = before + first as u64;
                // Deliver at least one change: in a cursor, zero means that the whole record was
                // delivered.
                if self.room == 0 && delivered > 0 {
                    return Ok(Some(delivered));
                }
                let opening = run.open(self.region, &meta, (place, first), self.namespace.as_ref());
                let end = Box::pin(opening).await?;
                let (changes, next, room) = self.encode(&run, first..end, ts, &meta).await?;
                first = next;
                self.changes.extend(changes);
                self.room = room;
            }
            before += run.len() as u64;
        }
        Ok(None)
    }

    /// Encodes as many of these changes of `run` as fit, and at least one. Also returns
    /// the index of the next change, and the bytes of room left.
    async fn encode(
        &self,
        run: &Run,
        Range { start: first, end }: Range<usize>,
        ts: Timestamp,
        meta: &Arc<CollectionMeta>,
    ) -> Result<(Vec<Change>, usize, usize), Failure> {
        let run = run.clone();
        let meta = Arc::clone(meta);
        let namespace = self.namespace.clone();
        let mut room = self.room;
        let encoded = self.region.proxy.pool().run(move || {
            // The size of rows is known only after encoding, so start with small steps.
            let mut changes = Vec::new();
            let mut step = 1;
            let mut next = first;
            while next < end && (room > 0 || next == first) {
                let range = (next, step.min(end - next));
                for change in run.changes(range, ts, &meta, namespace.as_ref())? {
                    if room == 0 && next > first {
                        break;
                    }
                    next += 1;
                    if let Some(change) = change {
                        room = room.saturating_sub(change.encoded_len() + CHANGE_BYTES);
                        changes.push(change);
                    }
                }
                step = (step * 4).min(256);
            }
            Ok::<_, Failure>((changes, next, room))
        });
        encoded.await?
    }

    pub(crate) fn push(&mut self, change: Change) {
        self.room = self.room.saturating_sub(change.encoded_len());
        self.changes.push(change);
    }
}
