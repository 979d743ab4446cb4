//! The one critical section of a channel: timestamps, positions in the log, and the conflict check
//! of read-modify-writes.
//!
//! It orders all writes, so it is short: a record comes encoded and only gets its timestamp here.

use std::{
    collections::HashMap,
    sync::{Arc, MutexGuard, PoisonError},
};

use bytes::Bytes;
use holdfast_node_api::write::WriteAck;
use holdfast_runtime::{Reservation, key_turns::KeyTurn};
use holdfast_types::{Code, Failure, Namespace, Pk, PkList, Timestamp, columns};
use holdfast_wal::{AppendDone, record::Record};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::{
    Channel, PERMIT_BYTES,
    holds::{HoldEnd, Holds},
    preparing::PreparedRecord,
};
use crate::{
    channel_state::RowKeys,
    recent_keys::{RecentKeys, all_rows_in, all_rows_of},
};

/// The state that orders a channel's writes, guarded by its lock.
pub(super) struct Sequencer {
    pub(super) recent: RecentKeys,
    pub(super) issued: u64,
    /// Requests without an outcome yet, with their sequence numbers.
    pub(super) underway: HashMap<(u64, u64), u64>,
    pub(super) holds: Holds,
    pub(super) queue: mpsc::UnboundedSender<Pending>,
    /// Why the channel takes no more writes.
    pub(super) failed: Option<Failure>,
}

/// The most keys of a write that are sequenced inline. While writes are tracked, the critical
/// section visits each key, so larger writes go to the CPU pool.
const KEYS_HERE_MAX: usize = 1_000;

/// A write that has no timestamp yet.
pub(super) struct NewWrite {
    pub(super) prepared: PreparedRecord,
    /// Refuse the write if one of its keys was written after this.
    pub(super) unchanged_since: Option<Timestamp>,
    /// The memory for the write's rows and deletes.
    pub(super) memory: Option<Reservation>,
    pub(super) permit: OwnedSemaphorePermit,
    pub(super) key_turn: Option<KeyTurn>,
}

/// A record between its append and its application. The in-flight permits limit how many there are.
pub(super) struct Pending {
    pub(super) sequence: u64,
    pub(super) record: Record,
    /// The primary keys of the rows of each part.
    pub(super) keys: RowKeys,
    /// The record as it is in the log.
    pub(super) payload: Bytes,
    pub(super) done: AppendDone,
    pub(super) memory: Option<Reservation>,
    /// Memory for the record while it is in the log's queue.
    pub(super) queued: Reservation,
    pub(super) request: Option<(u64, u64)>,
    pub(super) _permit: OwnedSemaphorePermit,
    pub(super) key_turn: Option<KeyTurn>,
    pub(super) reply: oneshot::Sender<Result<WriteAck, Failure>>,
}

/// The result of the critical section.
enum Sequenced {
    Queued,
    /// The same request was logged before, with this timestamp.
    Answered(Timestamp),
    /// The same request is in flight. Its outcome is known once this many records are decided.
    Underway(u64, Box<NewWrite>),
    /// The write has rows of a namespace that is being dropped.
    Held(HoldEnd, Box<NewWrite>),
}

impl Channel {
    /// Gives a record its timestamp, appends it to the log and waits until every new read sees it.
    ///
    /// A request that was logged before gets the same answer again. If it is still in flight, this
    /// waits for it.
    pub(super) async fn append(self: &Arc<Self>, write: NewWrite) -> Result<WriteAck, Failure> {
        let collection = write.prepared.record.collection();
        // The last lease then runs out while the log syncs.
        self.leases.note_write(collection);
        let ack = self.append_and_apply(write).await?;
        if let Some(end) = self.leases.note_write(collection) {
            tokio::time::sleep_until(end).await;
        }
        Ok(ack)
    }

    async fn append_and_apply(self: &Arc<Self>, mut write: NewWrite) -> Result<WriteAck, Failure> {
        // A record's timestamp must be later than its collection's definition, whatever the
        // coordinator's clock shows.
        let changed = self.node.components.catalog.snapshot().last_change();
        self.node.hlc.observe(changed);
        let keys = write.prepared.key_count();
        let answer = loop {
            let (reply, answer) = oneshot::channel();
            let turn = self.turn.lock().await;
            self.writer.ready().await;
            let looks_at_keys = write.unchanged_since.is_some() || self.looks_at_all_keys();
            let sequenced = if looks_at_keys && keys > KEYS_HERE_MAX {
                let channel = Arc::clone(self);
                let pool = &self.node.components.pool;
                let sequenced = pool.run(move || channel.sequence_and_append(write, reply));
                sequenced.await??
            } else {
                self.sequence_and_append(write, reply)?
            };
            drop(turn);
            match sequenced {
                Sequenced::Queued => break answer,
                Sequenced::Answered(ts) => return Ok(WriteAck { ts }),
                Sequenced::Underway(sequence, again) => {
                    let mut applied = self.applied.subscribe();
                    // This can't fail: `self` holds the sender.
                    drop(applied.wait_for(|a| a.sequence >= sequence).await);
                    write = *again;
                }
                Sequenced::Held(end, again) => {
                    write = *again;
                    // The drop and the writes of other namespaces may need the permits.
                    let permits = write.permit.num_permits();
                    drop(write.permit.split(permits));
                    end.wait().await;
                    write.permit = self.permit(permits as u64 * PERMIT_BYTES).await?;
                }
            }
        };
        answer.await.unwrap_or_else(|_| Err(undecided()))
    }

    pub(super) fn lock_sequencer(&self) -> MutexGuard<'_, Sequencer> {
        self.sequencer
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the critical section visits the keys of every write.
    fn looks_at_all_keys(&self) -> bool {
        let mut sequencer = self.lock_sequencer();
        sequencer.recent.is_tracking() || sequencer.holds.is_any()
    }

    fn sequence_and_append(
        &self,
        write: NewWrite,
        reply: oneshot::Sender<Result<WriteAck, Failure>>,
    ) -> Result<Sequenced, Failure> {
        let request = write.prepared.record.request();
        let sequencer = &mut *self.lock_sequencer();
        // The order matters: an answer is remembered before its request stops being in flight.
        let underway = request.and_then(|request| sequencer.underway.get(&request));
        if let Some(&sequence) = underway {
            return Ok(Sequenced::Underway(sequence, Box::new(write)));
        }
        // Check this before repeating an answer: a record that could not be applied is in the log,
        // but no read sees it here.
        if let Some(failure) = &sequencer.failed {
            return Err(failure.clone());
        }
        if let Some(ts) = request.and_then(|request| self.state.answer(request)) {
            return Ok(Sequenced::Answered(ts));
        }
        // Under the lock, so that no record follows a timestamp that is closed after a handover.
        self.check_writable()?;
        if let Some(end) = sequencer.holds.delaying(&write.prepared) {
            return Ok(Sequenced::Held(end, Box::new(write)));
        }
        if let Some(since) = write.unchanged_since {
            self.check_unchanged(sequencer, &write.prepared, since)?;
        }
        self.check_has_fields(&write.prepared.record, write.unchanged_since.is_some())?;
        let ts = self.node.hlc.next();
        if sequencer.recent.is_tracking() {
            for key in write.prepared.written_keys().flat_map(PkList::iter) {
                sequencer.recent.record(&key, ts);
            }
            if let Record::Truncate { collection, .. } = &write.prepared.record {
                sequencer.recent.record(&all_rows_of(*collection), ts);
            }
            if let Some(namespace) = write.prepared.record.dropped_namespace() {
                sequencer.recent.record(&all_rows_in(namespace), ts);
            }
            sequencer.recent.account();
        }
        self.queue(sequencer, write, ts, reply)?;
        if let Some(request) = request {
            let sequence = sequencer.issued;
            sequencer.underway.insert(request, sequence);
        }
        Ok(Sequenced::Queued)
    }

    /// Refuses a write if one of its keys was written, its namespace dropped, or its collection
    /// truncated, after `since`.
    fn check_unchanged(
        &self,
        sequencer: &mut Sequencer,
        write: &PreparedRecord,
        since: Timestamp,
    ) -> Result<(), Failure> {
        let applied = self.applied();
        // Every later write that already has an outcome was refused, so none of it is stored.
        let settled = (applied.sequence == sequencer.issued).then_some(applied.ts);
        sequencer.recent.track_after(self.node.hlc.last());
        let has_changed = |key: &Pk| !sequencer.recent.unchanged(key, since, settled);
        let may_be_truncated = matches!(
            &write.record,
            Record::Write(record) if has_changed(&all_rows_of(record.collection))
        );
        let may_be_dropped =
            |key: &Pk| Namespace::of_key(key).is_some_and(|it| has_changed(&all_rows_in(&it)));
        let mut keys = write.written_keys().flat_map(PkList::iter);
        let changed = keys.find(|key| may_be_truncated || has_changed(key) || may_be_dropped(key));
        let Some(mut key) = changed else {
            return Ok(());
        };
        let snapshot = self.node.components.catalog.snapshot();
        if let Record::Write(record) = &write.record {
            key = snapshot
                .require_collection(record.collection)?
                .schema
                .client_key(&key)?;
        }
        Err(Failure::new(
            Code::Conflict,
            format!("the row of key {key} was changed by another write at the same time"),
        ))
    }

    /// Refuses the rows of a process that has not heard of a new field. If they were read and merged, they
    /// would erase its values. If a model fills the field, no search would find them.
    fn check_has_fields(&self, record: &Record, is_merged: bool) -> Result<(), Failure> {
        let rows = record.parts().iter().find_map(|part| part.rows.as_ref());
        let (Record::Write(write), Some(rows)) = (record, rows) else {
            return Ok(());
        };
        let snapshot = self.node.components.catalog.snapshot();
        let schema = match snapshot.require_collection(write.collection) {
            Ok(meta) => &meta.schema,
            Err(dropped) if is_merged => return Err(dropped),
            Err(_) => return Ok(()),
        };
        let mut needed = schema.fields.iter().filter(|field| {
            let is_embedded = schema.embedding_of(field.id).is_some();
            (is_embedded || (is_merged && !schema.is_computed(field.id))) && !field.is_paused()
        });
        match needed.find(|field| columns::column(rows, field.id).is_none()) {
            None => Ok(()),
            Some(field) => Err(Failure::new(
                if is_merged {
                    Code::Conflict
                } else {
                    Code::SchemaMismatch
                },
                format!("field {} was added at the same time; try again", field.name),
            )),
        }
    }

    /// Hands the record to the log, and to the task that applies it after that.
    fn queue(
        &self,
        sequencer: &mut Sequencer,
        write: NewWrite,
        ts: Timestamp,
        reply: oneshot::Sender<Result<WriteAck, Failure>>,
    ) -> Result<(), Failure> {
        let NewWrite {
            prepared:
                PreparedRecord {
                    mut record,
                    keys,
                    updated_keys: _,
                    encoded,
                    queued,
                },
            unchanged_since: _,
            memory,
            permit,
            key_turn,
        } = write;
        record.set_ts(ts);
        let payload = encoded.with_timestamp(ts);
        let (_, done) = self.writer.append(payload.clone());
        sequencer.issued += 1;
        let pending = Pending {
            sequence: sequencer.issued,
            request: record.request(),
            record,
            keys,
            payload,
            done,
            memory,
            queued,
            _permit: permit,
            key_turn,
            reply,
        };
        sequencer.queue.send(pending).map_err(|_| {
            let stopped = Failure::new(Code::Unavailable, "the server is shutting down");
            sequencer.failed.get_or_insert(stopped);
            undecided()
        })
    }
}

/// The outcome of a write that may or may not get into the log.
fn undecided() -> Failure {
    Failure::new(
        Code::OutcomeUnknown,
        "the server stopped before the write was decided",
    )
}
