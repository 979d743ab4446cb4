//! Makes a request with an idempotency key take effect only once.
//!
//! The request id is a hash of the key, so every proxy chooses the same id, and a channel logs it
//! once. The record has a receipt, from which the first answer is rebuilt. A repeated request
//! writes to the channels that earlier attempts did not reach.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
};

use futures::future::{join_all, try_join_all};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::write::{
    LoggedWrite, Receipt, ResolvedName, WriteLookup, WritePart, WriteRequest,
};
use holdfast_runtime::MemoryKind;
use holdfast_types::{ChannelId, Code, Failure, PkList, ShardId, Timestamp};

use super::{
    fingerprint::{Fingerprint, words},
    request::{first_new_key, generated_keys},
    row_router::channels,
    send::{self, by_channel, outcome, write_request},
};
use crate::{Proxy, session::Caller};

/// Sends the writes of one request, with or without an idempotency key.
pub(super) struct Writer<'w> {
    proxy: &'w Proxy,
    meta: &'w CollectionMeta,
    key: Option<Key>,
    /// The collection name that channel owners verify. `None` if this proxy shares its catalog with
    /// them.
    name: Option<ResolvedName>,
    /// Whether an owner has accepted the collection name. The whole request is then ordered before
    /// any move of the name.
    is_name_accepted: AtomicBool,
    /// As [`WriteRequest::keeps_partition_keys`].
    keeps_partition_keys: bool,
    /// What earlier attempts had written when this one began.
    earlier: BTreeMap<ChannelId, LoggedWrite>,
    /// As [`Receipt::first_key`].
    first_key: AtomicI64,
    /// The timestamps of the records that were logged, if the caller has asked for them.
    records: Option<Mutex<Vec<Timestamp>>>,
}

#[derive(Clone, Copy)]
struct Key {
    request: (u64, u64),
    fingerprint: u64,
}

/// The timestamp of a write, and how many rows it found.
pub(super) type Written = (Timestamp, u64);

/// The outcome of a piece of an update, which is one record of the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub(super) ts: Timestamp,
    /// How many of the update's keys the piece deals with.
    pub(super) keys: usize,
    /// How many rows it changes.
    pub(super) changed: u64,
}

impl From<LoggedWrite> for Piece {
    fn from(LoggedWrite { ts, receipt }: LoggedWrite) -> Self {
        Self {
            ts,
            keys: receipt.first_key.unsigned_abs() as usize,
            changed: receipt.found,
        }
    }
}

impl<'w> Writer<'w> {
    pub(super) fn without_key(proxy: &'w Proxy, meta: &'w CollectionMeta) -> Self {
        Self {
            proxy,
            meta,
            name: None,
            is_name_accepted: AtomicBool::new(false),
            keeps_partition_keys: false,
            key: None,
            earlier: BTreeMap::new(),
            first_key: AtomicI64::new(0),
            records: None,
        }
    }

    /// Keeps the timestamps of the records from now on. A request with an idempotency key keeps none,
    /// because an earlier attempt may have logged some.
    pub(super) fn keep_records(&mut self) {
        self.records = self.key.is_none().then(Mutex::default);
    }

    pub(super) fn note_record(&self, ts: Timestamp) {
        if let Some(records) = &self.records {
            let mut records = records.lock().unwrap_or_else(PoisonError::into_inner);
            records.push(ts);
        }
    }

    /// The timestamps of the records, if they were kept.
    pub(super) fn into_records(self) -> Option<Vec<Timestamp>> {
        let records = self.records?.into_inner();
        Some(records.unwrap_or_else(PoisonError::into_inner))
    }

    /// Creates the writer, and looks up earlier attempts if the caller sent an idempotency key.
    /// Returns the request too.
    pub(super) async fn of<R: Fingerprint>(
        proxy: &'w Proxy,
        meta: &'w CollectionMeta,
        caller: &Caller,
        request: R,
    ) -> Result<(Self, R), Failure> {
        let mut writer = Self::without_key(proxy, meta);
        let Some(key) = caller.idempotency_key()? else {
            return Ok((writer, request));
        };
        let bytes = request.encoded_len() as u64;
        let copy = proxy.budget.charge(MemoryKind::Incoming, bytes);
        let hashing = move || (request.fingerprint(), request);
        let (fingerprint, request) = proxy.pool.run_sized(bytes, hashing).await?;
        drop(copy);
        let id = blake3::hash(format!("{} {key}", meta.id.0).as_bytes());
        writer.key = Some(Key {
            request: words(id),
            fingerprint,
        });
        let shards: BTreeMap<ChannelId, u32> = meta.shards.iter().copied().zip(0..).collect();
        let lookups: Vec<_> = shards.values().map(|shard| writer.find(*shard)).collect();
        let found = try_join_all(lookups).await?;
        for (channel, logged) in shards.into_keys().zip(found) {
            writer
                .earlier
                .extend(logged.map(|logged| (channel, logged)));
        }
        Ok((writer, request))
    }

    /// Makes the owners refuse the request if the collection no longer has this name or alias.
    pub(super) fn by_name(mut self, name: &str) -> Self {
        if self.proxy.is_in_cluster() {
            self.name = Some(ResolvedName {
                database: self.meta.database,
                name: name.to_owned(),
            });
        }
        self
    }

    /// With `keeps`, makes the owners refuse rows that would replace those with another partition key.
    pub(super) fn keeping_partition_keys(mut self, keeps: bool) -> Self {
        self.keeps_partition_keys = keeps;
        self
    }

    /// Whether an earlier attempt has written on some channel.
    pub(super) fn is_repeated(&self) -> bool {
        !self.earlier.is_empty()
    }

    /// Checks that the collection still has its name, after a Strong read has brought this proxy's
    /// catalog up to date. Needed if the request's answer may depend on that read alone.
    pub(super) fn check_name_after_read(&self) -> Result<(), Failure> {
        let Some(ResolvedName { database, name }) = &self.name else {
            return Ok(());
        };
        self.proxy
            .snapshot()
            .require_name(self.meta.id, *database, name)
    }

    /// Ignores `QuotaExceeded` if an earlier attempt has already written, because that error would
    /// tell the client that nothing is stored.
    pub(super) fn admit(&self, verdict: Result<(), Failure>) -> Result<(), Failure> {
        match verdict {
            Err(full) if full.code == Code::QuotaExceeded && self.is_repeated() => Ok(()),
            verdict => verdict,
        }
    }

    /// Generates the primary keys of new rows.
    pub(super) async fn new_keys(&self, rows: usize) -> Result<PkList, Failure> {
        let first = match self.earlier.values().next() {
            Some(logged) => logged.receipt.first_key,
            None => first_new_key(self.proxy, self.meta, rows).await?,
        };
        self.first_key.store(first, Relaxed);
        // Primary keys choose the channels of rows, so concurrent attempts must agree on them first.
        if let Some(mut key) = self.key
            && self.earlier.is_empty()
            && channels(self.meta) > 1
        {
            // Use a separate id for the agreement, so that an invalid request does not share it
            // with its corrected retry.
            key.request.1 ^= key.fingerprint | 1;
            let agreed = self.write_once(key, None, no_changes(), None, 0).await?;
            self.first_key.store(agreed.receipt.first_key, Relaxed);
        }
        Ok(self.generated(rows))
    }

    /// The keys that the rows were given. A concurrent attempt may have generated others.
    pub(super) fn written_keys(&self, sent: PkList) -> PkList {
        if self.key.is_some() && self.first_key.load(Relaxed) != 0 {
            self.generated(sent.len())
        } else {
            sent
        }
    }

    /// Like [`super::send::send`]. Also returns `found`, as recorded by the attempt that took
    /// effect.
    pub(super) async fn send(
        &self,
        parts: Vec<WritePart>,
        unchanged_since: Option<Timestamp>,
        mut found: u64,
    ) -> Result<Written, Failure> {
        let Some(key) = self.key else {
            let written = self.on_each_channel(parts, |_, name, parts| {
                let id = self.proxy.next_request();
                let request = self.request(name, parts, unchanged_since, id);
                send::write(self.proxy, request)
            });
            let written = written.await?;
            for ts in written.iter().flatten() {
                self.note_record(*ts);
            }
            return Ok((outcome(written.into_iter())?, found));
        };
        let write = move |channel, name, parts| async move {
            match self.earlier.get(&channel) {
                Some(logged) => Ok(*logged),
                None => {
                    self.write_once(key, name, parts, unchanged_since, found)
                        .await
                }
            }
        };
        let mut timestamps = Vec::new();
        for logged in self.on_each_channel(parts, write).await? {
            if let Ok(logged) = &logged {
                found = self.adopt(*logged)?.1;
            }
            timestamps.push(logged.map(|logged| logged.ts));
        }
        Ok((outcome(timestamps.into_iter())?, found))
    }

    /// What another attempt has written by now on the channel of a shard.
    pub(super) async fn written(&self, shard: u32) -> Result<Option<Written>, Failure> {
        self.find(shard).await?.map(|it| self.adopt(it)).transpose()
    }

    /// Runs a request that consists of many writes, unless an earlier attempt has completed it.
    pub(super) async fn unless_completed(
        &self,
        work: impl Future<Output = Result<Written, Failure>>,
    ) -> Result<Written, Failure> {
        let Some(key) = self.key else {
            return work.await;
        };
        let (ts, logged) = match self.meta.shards.first().and_then(|it| self.earlier.get(it)) {
            Some(logged) => (logged.ts, *logged),
            None => {
                let (ts, found) = work.await?;
                let logged = self.write_once(key, None, no_changes(), None, found).await;
                let unknown = |failure| {
                    Failure::new(
                        Code::OutcomeUnknown,
                        format!(
                            "{found} rows are changed, but the idempotency key is not stored: {failure}"
                        ),
                    )
                };
                (ts, logged.map_err(unknown)?)
            }
        };
        Ok((ts.max(logged.ts), logged.receipt.found))
    }

    /// The timestamp of the attempt that came first, so that all attempts read the same rows. `at` is
    /// that of this attempt.
    pub(super) async fn agree_on(&self, at: Timestamp) -> Result<Timestamp, Failure> {
        let Some(key) = self.key else {
            return Ok(at);
        };
        let logged = self.write_once(key, None, no_changes(), None, at.0).await?;
        Ok(Timestamp(logged.receipt.found))
    }

    /// Writes one piece of a request on the channel of a shard, unless another attempt has written
    /// the piece with this number there. Returns the piece that counts. `piece.ts` is the timestamp at
    /// which its rows were read.
    pub(super) async fn send_piece(
        &self,
        (shard, number): (u32, u64),
        mut parts: Vec<WritePart>,
        piece: Piece,
    ) -> Result<Piece, Failure> {
        let Some(key) = self.key.map(|key| key.of_piece(number)) else {
            if parts.is_empty() {
                return Ok(piece);
            }
            let (ts, _) = self.send(parts, Some(piece.ts), 0).await?;
            return Ok(Piece { ts, ..piece });
        };
        // A piece without changes is logged too. A delayed attempt might otherwise find some.
        parts.push(WritePart::empty(shard));
        let receipt = Receipt {
            fingerprint: key.fingerprint,
            first_key: piece.keys as i64,
            found: piece.changed,
        };
        let write = |_, name, parts| {
            let request = self.request(name, parts, Some(piece.ts), key.request);
            self.write_with_receipt(key, request, receipt)
        };
        let logged = self.on_each_channel(parts, write).await?.pop();
        logged
            .ok_or_else(|| Failure::internal("a piece has no channel"))?
            .map(Piece::from)
    }

    /// The piece with this number that another attempt has written on the channel of a shard.
    pub(super) async fn written_piece(
        &self,
        (shard, number): (u32, u64),
    ) -> Result<Option<Piece>, Failure> {
        let key = self.key.map(|key| key.of_piece(number));
        Ok(self.find_under(key, shard).await?.map(Piece::from))
    }

    /// Writes the parts of each channel. Either all owners refuse an outdated name, or none does.
    pub(super) async fn on_each_channel<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        parts: Vec<WritePart>,
        write: impl Fn(ChannelId, Option<ResolvedName>, Vec<WritePart>) -> F,
    ) -> Result<Vec<Result<T, Failure>>, Failure> {
        let channels = by_channel(self.meta, parts)?;
        let name = self
            .name
            .as_ref()
            .filter(|_| !self.is_name_accepted.load(Relaxed));
        let repeatable = (name.is_some() && channels.len() > 1).then(|| channels.clone());
        let writes: Vec<F> = channels
            .into_iter()
            .map(|(channel, parts)| write(channel, name.cloned(), parts))
            .collect();
        let mut answers = join_all(writes).await;
        if answers.iter().any(Result::is_ok) {
            // One owner did not know of a move, so no move was acknowledged when this request began.
            self.is_name_accepted.store(true, Relaxed);
            for (answer, (channel, parts)) in answers.iter_mut().zip(repeatable.unwrap_or_default())
            {
                if answer
                    .as_ref()
                    .is_err_and(|it| it.code == Code::CollectionNotFound)
                {
                    *answer = write(channel, None, parts).await;
                }
            }
        }
        Ok(answers)
    }

    fn request(
        &self,
        name: Option<ResolvedName>,
        parts: Vec<WritePart>,
        unchanged_since: Option<Timestamp>,
        id: (u64, u64),
    ) -> WriteRequest {
        WriteRequest {
            name,
            unchanged_since,
            keeps_partition_keys: self.keeps_partition_keys,
            ..write_request(self.meta, parts, id)
        }
    }

    fn generated(&self, rows: usize) -> PkList {
        generated_keys(self.meta, (self.first_key.load(Relaxed)..).take(rows))
    }

    /// Adopts the result of the attempt that took effect on a channel.
    fn adopt(&self, LoggedWrite { ts, receipt }: LoggedWrite) -> Result<Written, Failure> {
        let sent = self.first_key.swap(receipt.first_key, Relaxed);
        if sent != receipt.first_key && channels(self.meta) > 1 {
            return Err(Failure::new(
                Code::OutcomeUnknown,
                "the idempotency key has expired on some shards: check which rows are stored",
            ));
        }
        Ok((ts, receipt.found))
    }

    async fn find(&self, index: u32) -> Result<Option<LoggedWrite>, Failure> {
        self.find_under(self.key, index).await
    }

    async fn find_under(
        &self,
        key: Option<Key>,
        index: u32,
    ) -> Result<Option<LoggedWrite>, Failure> {
        let Some(key) = key else {
            return Ok(None);
        };
        let lookup = WriteLookup {
            shard: ShardId {
                collection: self.meta.id,
                index,
            },
            request: key.request,
        };
        let found = self.proxy.streams.find_write(lookup).await?;
        found.map(|logged| key.check(logged)).transpose()
    }

    async fn write_once(
        &self,
        key: Key,
        name: Option<ResolvedName>,
        parts: Vec<WritePart>,
        unchanged_since: Option<Timestamp>,
        found: u64,
    ) -> Result<LoggedWrite, Failure> {
        let request = self.request(name, parts, unchanged_since, key.request);
        let receipt = Receipt {
            fingerprint: key.fingerprint,
            first_key: self.first_key.load(Relaxed),
            found,
        };
        self.write_with_receipt(key, request, receipt).await
    }

    async fn write_with_receipt(
        &self,
        key: Key,
        request: WriteRequest,
        receipt: Receipt,
    ) -> Result<LoggedWrite, Failure> {
        let write = |request| self.proxy.streams.write_once(request, receipt);
        key.check(send::with_new_vectors(self.proxy, request, write).await?)
    }
}

impl Key {
    /// The key of a piece. Piece 0 has that of its request.
    fn of_piece(mut self, number: u64) -> Self {
        self.request.1 ^= number;
        self
    }

    fn check(self, logged: LoggedWrite) -> Result<LoggedWrite, Failure> {
        let is_same = logged.receipt.fingerprint == self.fingerprint;
        is_same.then_some(logged).ok_or_else(reused)
    }
}

/// The failure for an idempotency key that was used for a different request. The message begins as
/// in Milvus.
pub(crate) fn reused() -> Failure {
    Failure::invalid(
        "idempotency key was reused with a different payload: the first request counts; give each request a key of its own",
    )
}

/// A write that only logs its receipt, on the channel of the first shard.
fn no_changes() -> Vec<WritePart> {
    vec![WritePart::empty(0)]
}
