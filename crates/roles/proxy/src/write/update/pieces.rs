//! Reads and writes the rows of an update, piece by piece.
//!
//! A **piece** is one record of the log. Its rows are read with the update's filter, and written only if
//! none has changed since. So the filter is the condition of each row's change.
//!
//! An update by filter chooses its rows at one timestamp, in the order of their keys. A repeated request
//! chooses the same rows, and the receipt of each piece says where the next one begins.

use std::sync::Arc;

use arrow_array::UInt32Array;
use futures::future::{join_all, try_join_all};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::Guarantee;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_segment::QuerySpec;
use holdfast_types::{Code, Coded, Failure, Pk, PkList, Timestamp};

use crate::{
    Proxy,
    read::{
        output::Output,
        view::{View, with_view},
    },
    write::{
        delete::to_stored,
        idempotency::{Piece, Writer},
        partial::{self, Attempt, BACKOFF, PartialUpsert},
        row_router::split_by_channel,
        rows::{ROWS_BYTES_MAX, keys_in},
        send::{is_refusal, outcome},
    },
};

/// The most keys that are chosen at a time. Repeated requests rely on this number.
const PAGE_KEYS: usize = 100_000;
/// A piece of an update by filter reads and writes about this many bytes.
const PIECE_BYTES: u64 = 16 << 20;
/// The memory for each key of a piece besides its values, in bytes.
const KEY_BYTES: u64 = 96;
/// A piece has this many times fewer rows after a conflict, and at most as many times more after a success.
const RESIZE_FACTOR: usize = 4;

/// An update that was checked.
#[derive(Clone, Copy)]
pub(super) struct Update<'a> {
    pub(super) proxy: &'a Proxy,
    pub(super) meta: &'a Arc<CollectionMeta>,
    pub(super) writer: &'a Writer<'a>,
    /// The changes, as one row without a key.
    pub(super) template: &'a PartialUpsert,
    pub(super) is_dry_run: bool,
}

/// What an update has done.
#[derive(Debug, Default)]
pub(super) struct Done {
    pub(super) ts: Timestamp,
    /// The number of changed rows.
    pub(super) changed: u64,
    /// The timestamps of the records that change rows.
    pub(super) records: Vec<Timestamp>,
}

/// The shard that chooses the channel of a piece, and the piece's number.
type PieceId = (u32, u64);

/// What remains to do for a piece.
enum Step {
    Send(Attempt, Reservation),
    Done(Piece),
}

impl Update<'_> {
    /// Changes the rows with these keys, at once on each channel.
    pub(super) async fn by_keys(self, keys: Vec<Pk>) -> Result<Done, Failure> {
        let keys = PkList::from_iter(keys);
        let _turn = self
            .template
            .turn(self.proxy, self.meta, keys.clone())
            .await?;
        let channels = self.by_channel(keys)?;
        // All rows are checked before any is written.
        let first = channels
            .iter()
            .map(|(shard, keys)| self.prepare((*shard, 0), keys));
        let first = try_join_all(Vec::from_iter(first)).await?;
        let writes = channels
            .iter()
            .zip(first)
            .map(|((shard, keys), step)| self.send_whole((*shard, 0), keys, step));
        let pieces = join_all(Vec::from_iter(writes)).await;

        let mut done = Done::default();
        pieces
            .iter()
            .flatten()
            .for_each(|piece| self.note(*piece, &mut done));
        if !pieces.is_empty() {
            outcome(pieces.into_iter().map(|piece| piece.map(|it| it.ts)))?;
        }
        if done.changed == 0 {
            self.writer.check_name_after_read()?;
        }
        Ok(done)
    }

    /// Changes the rows that pass the filter now, and still pass when their turn comes.
    pub(super) async fn by_filter(self) -> Result<Done, Failure> {
        let point = self
            .proxy
            .streams
            .read_point(self.meta.id.into(), Guarantee::Strong);
        let mut at = point.await?.ts;
        let ops = &self.template.ops;
        let changed = ops.changed_fields(&self.meta.schema, &self.template.given);
        let may_be_refused = changed.iter().any(|field| ops.reads(field));
        if self.is_dry_run || (may_be_refused && !self.writer.is_repeated()) {
            let mut checked = Done::default();
            let dry_run = Self {
                is_dry_run: true,
                ..self
            };
            dry_run.change_chosen(at, &mut checked).await?;
            if self.is_dry_run {
                return Ok(checked);
            }
        }

        at = self.writer.agree_on(at).await?;
        let mut done = Done::default();
        match self.change_chosen(at, &mut done).await {
            Ok(()) => Ok(done),
            Err(failure) if done.changed == 0 && !self.writer.is_repeated() => Err(failure),
            Err(mut failure) => {
                if is_refusal(&failure) {
                    failure.code = Code::OutcomeUnknown;
                }
                Err(failure.within(format_args!(
                    "at least {} rows are changed already, and only a request with the same idempotency key leaves them out",
                    done.changed
                )))
            }
        }
    }

    /// Changes the rows that passed the filter at `at`.
    async fn change_chosen(self, at: Timestamp, done: &mut Done) -> Result<(), Failure> {
        done.ts = at;
        // Until some rows have been read, their size is only known from the schema.
        let row_bytes_max = self.read_fields(self.meta).row_bytes_max(&self.meta.schema);
        let mut size = self.rows_within(ROWS_BYTES_MAX as u64 / 4, row_bytes_max);
        let mut after = None;
        for page in 0_u64.. {
            let keys = with_view!(
                self.proxy,
                self.meta,
                self.template.scope(),
                Guarantee::Exactly(at),
                |view| { self.chosen_in(view, after.clone()) }
            )?;
            if page == 0 {
                self.writer.check_name_after_read()?;
            }
            after = (keys.len() == PAGE_KEYS).then(|| keys.get(PAGE_KEYS - 1));
            for (shard, keys) in self.by_channel(keys)? {
                let mut position = 0;
                while position < keys.len() {
                    // With the timestamp in the number, no piece of an expired request is taken for one
                    // of this request.
                    let number = at.0.rotate_left(32) ^ (page * PAGE_KEYS as u64 + position as u64);
                    let piece = self
                        .send_some((shard, number), &keys[position..], &mut size)
                        .await?;
                    position += piece.keys;
                    self.note(piece, done);
                }
            }
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// The next page of keys whose rows pass the filter, ascending. Expired rows are among them, so that
    /// the page does not depend on the present time. Pieces leave them out.
    async fn chosen_in(self, view: &View, after: Option<Pk>) -> Result<PkList, Failure> {
        let primary = self.meta.schema.client_primary().id;
        let filter = self.template.selection.filter.clone();
        let spec = QuerySpec {
            keys: filter.as_ref().and_then(|it| it.required_keys(primary)),
            filter,
            fields: vec![primary],
            limit: Some(PAGE_KEYS),
            after,
            at: view.ts,
            ttl_before: None,
            one_per_namespace: false,
        };
        keys_in(
            &view.query(self.proxy, spec, false).await?.batch,
            &self.meta.schema,
        )
    }

    /// The keys of each channel that has any, with one of its shards.
    fn by_channel(self, keys: PkList) -> Result<Vec<(u32, Vec<Pk>)>, Failure> {
        let stored = to_stored(self.template.namespace.as_ref(), keys);
        let mut channels = Vec::new();
        for stored in split_by_channel(self.meta, stored)
            .into_iter()
            .filter(|it| !it.is_empty())
        {
            let shard = self.meta.shard_of(&stored.get(0));
            channels.push((
                shard,
                self.meta.schema.client_keys(stored)?.iter().collect(),
            ));
        }
        Ok(channels)
    }

    /// Writes one piece with all of these keys, and begins with `step`.
    async fn send_whole(self, id: PieceId, keys: &[Pk], mut step: Step) -> Result<Piece, Failure> {
        let mut tries = 0;
        loop {
            match self.send(id, keys, step).await {
                Err(failure) => self.pause_after(failure, &mut tries).await?,
                sent => return sent,
            }
            step = self.prepare(id, keys).await?;
        }
    }

    /// Writes one piece with up to `size` of the first keys, and chooses the size of the next.
    async fn send_some(self, id: PieceId, keys: &[Pk], size: &mut usize) -> Result<Piece, Failure> {
        let mut tries = 0;
        loop {
            let keys = &keys[..keys.len().min(*size)];
            let listed = PkList::from_iter(keys.iter().cloned());
            let turn = self.template.turn(self.proxy, self.meta, listed).await?;
            let step = self.prepare(id, keys).await?;
            let fitting = match &step {
                Step::Send(attempt, _) => {
                    self.rows_within(PIECE_BYTES, attempt.read_bytes / keys.len() as u64)
                }
                Step::Done(_) => *size,
            };
            let sent = self.send(id, keys, step).await;
            drop(turn);
            match sent {
                Ok(piece) => {
                    *size = fitting.min(*size * RESIZE_FACTOR);
                    return Ok(piece);
                }
                // A key that is written all the time must not hold up the others.
                Err(failure) if failure.code == Code::Conflict && keys.len() > 1 => {
                    *size = keys.len().div_ceil(RESIZE_FACTOR);
                }
                Err(failure) => self.pause_after(failure, &mut tries).await?,
            }
        }
    }

    /// Waits before the next try after a conflict. Returns any other failure.
    async fn pause_after(self, failure: Failure, tries: &mut u32) -> Result<(), Failure> {
        if failure.code != Code::Conflict {
            return Err(failure);
        }
        if *tries == self.proxy.options.write_retries_max {
            return Err(failure.within(format_args!("other writes came in between {tries} times")));
        }
        *tries += 1;
        tokio::time::sleep(BACKOFF.pause_after(*tries)).await;
        Ok(())
    }

    /// Reads the rows of a piece, and builds its write. If that fails, checks whether another attempt has
    /// written the piece: its changes can make a repetition invalid, as when an array is full.
    async fn prepare(self, id: PieceId, keys: &[Pk]) -> Result<Step, Failure> {
        match self.attempt(keys).await {
            Err(failure) => self
                .writer
                .written_piece(id)
                .await?
                .map(Step::Done)
                .ok_or(failure),
            step => step,
        }
    }

    async fn attempt(self, keys: &[Pk]) -> Result<Step, Failure> {
        // A field or a function that was added meanwhile is a conflict too.
        let current = self.proxy.snapshot().collection(self.meta.id).cloned();
        let meta = current.as_ref().unwrap_or(self.meta);
        let mut piece = self.template.clone();
        let _vectors = piece.add_new_vectors(self.proxy, meta).await?;

        let row_bytes = self.read_fields(meta).row_bytes(&meta.schema) + piece.given.value_bytes();
        let bytes = (KEY_BYTES + row_bytes) * keys.len() as u64;
        if bytes > ROWS_BYTES_MAX as u64 {
            return Err(Failure::invalid(format!(
                "the changes take more than {ROWS_BYTES_MAX} bytes: send fewer keys at a time"
            )));
        }
        let memory = self
            .proxy
            .budget
            .try_reserve(MemoryKind::Incoming, 2 * bytes);
        let memory = memory.map_err(|e| {
            e.to_failure()
                .within("update: try again later, or raise memory_budget")
        })?;
        piece.keys = keys.iter().cloned().collect();
        piece.request_rows = (0..keys.len() as u32).collect();
        let schema = Arc::clone(&meta.schema);
        let repeating = self.proxy.pool.run_sized(bytes, move || {
            let given = piece
                .given
                .take(&UInt32Array::from_value(0, piece.keys.len()))?;
            piece.given = given.with_keys(&schema, &piece.keys);
            Ok::<_, Failure>(Arc::new(piece))
        });
        let attempt = partial::prepare(self.proxy, meta, &repeating.await??).await?;
        Ok(Step::Send(attempt, memory))
    }

    async fn send(self, id: PieceId, keys: &[Pk], step: Step) -> Result<Piece, Failure> {
        let (attempt, _memory) = match step {
            Step::Send(attempt, memory) => (attempt, memory),
            Step::Done(piece) => return Ok(piece),
        };
        let piece = Piece {
            ts: attempt.read_at,
            keys: keys.len(),
            changed: attempt.request_rows.len() as u64,
        };
        if self.is_dry_run {
            return Ok(piece);
        }
        self.writer.send_piece(id, attempt.parts, piece).await
    }

    fn note(self, piece: Piece, done: &mut Done) {
        done.ts = done.ts.max(piece.ts);
        done.changed += piece.changed;
        if piece.changed > 0 && !self.is_dry_run {
            done.records.push(piece.ts);
        }
    }

    /// The fields that are read of each row.
    fn read_fields(self, meta: &CollectionMeta) -> Output {
        Output {
            fields: self
                .template
                .stored_fields(meta, self.template.form(self.proxy, meta)),
            ..Output::default()
        }
    }

    /// How many rows take `bytes`, if `read_bytes` are read of each.
    fn rows_within(self, bytes: u64, read_bytes: u64) -> usize {
        let bytes = bytes.min(self.proxy.budget.total() / 32);
        let row_bytes = KEY_BYTES + read_bytes + self.template.given.value_bytes();
        (bytes / row_bytes).clamp(1, PAGE_KEYS as u64) as usize
    }
}
