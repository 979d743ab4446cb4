//! The whole rows that updates have left, for the change stream.
//!
//! The log has only the changed values. So a **follower** begins with the rows at the first update that a
//! reader asks for, and applies the log from there on. Later calls find it again. A follower that has
//! grown too large, or has met a record that it can't apply, is replaced by a new one.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use holdfast_history::{Change, Decoder, primary_keys};
use holdfast_meta::{CollectionMeta, collection_from_bytes};
use holdfast_node_api::coordinator::{PartitionBatch, UpdatedRowsReply, UpdatedRowsRequest};
use holdfast_proto::batch;
use holdfast_runtime::{CpuPool, MemoryKind, Reservation};
use holdfast_storage::gc::Pin;
use holdfast_types::{ChannelId, CollectionId, Failure, Lsn, Timestamp};
use parking_lot::Mutex;

use super::{Window, channel_rows::ChannelRows, records::gap_as_damage};

/// The most followers. The least recently used goes first.
const FOLLOWERS_MAX: usize = 32;
/// What a follower applies may take the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 32;
/// All followers together may take the memory budget divided by this.
const TOTAL_DIVISOR: u64 = 8;
/// A follower goes when it was not used for this long, because no other read can claim its memory.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// A follower goes at this age, because it keeps files that merges have replaced.
const AGE_MAX: Duration = Duration::from_hours(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// All followers, the most recently used last, each with the time of that use.
#[derive(Default)]
pub(super) struct Followers {
    all: Mutex<Vec<(Arc<Follower>, Duration)>>,
    /// A separate pool, so that searches are not slowed down.
    pool: OnceLock<Arc<CpuPool>>,
}

struct Follower {
    meta: Arc<CollectionMeta>,
    channel: ChannelId,
    term: u64,
    /// The position and the timestamp of the update with which it began.
    first: (Lsn, Timestamp),
    created: Duration,
    progress: tokio::sync::Mutex<Progress>,
    _pins: Vec<Pin>,
}

struct Progress {
    rows: ChannelRows,
    applied: Lsn,
    /// Whether no further record is applied.
    has_ended: bool,
    memory: Reservation,
    /// The size of `memory` at which the follower ends.
    bytes_max: u64,
}

impl Followers {
    /// Drops the followers that have rows from before a moment, of one collection or of all.
    pub(super) fn forget_before(&self, only: Option<CollectionId>, before: Timestamp) {
        let is_outdated =
            |it: &Follower| only.is_none_or(|id| id == it.meta.id) && it.first.1 < before;
        self.all
            .lock()
            .retain(|(follower, _)| !is_outdated(follower));
    }

    /// Marks a follower as the most recently used, and drops others while all take more than `bytes_max`.
    fn keep(&self, follower: &Arc<Follower>, now: Duration, bytes_max: u64) {
        let bytes =
            |(it, _): &(Arc<Follower>, _)| it.progress.try_lock().map_or(0, |it| it.memory.bytes());
        let mut all = self.all.lock();
        all.retain(|(other, _)| !Arc::ptr_eq(other, follower));
        all.push((Arc::clone(follower), now));
        while all.len() > FOLLOWERS_MAX
            || (all.len() > 1 && all.iter().map(bytes).sum::<u64>() > bytes_max)
        {
            all.remove(0);
        }
    }

    fn pool(&self) -> Result<&CpuPool, Failure> {
        if let Some(pool) = self.pool.get() {
            return Ok(pool);
        }
        let pool = CpuPool::new(1).map_err(|e| Failure::internal(e.to_string()))?;
        Ok(self.pool.get_or_init(|| pool))
    }
}

impl Window {
    /// See [`holdfast_node_api::Coordinator::updated_rows`].
    ///
    /// # Errors
    /// The update has left the window, or files or records can't be read.
    pub async fn updated_rows(
        &self,
        request: &UpdatedRowsRequest,
    ) -> Result<UpdatedRowsReply, Failure> {
        let meta = Arc::new(collection_from_bytes(&request.definition).map_err(Failure::internal)?);
        self.store.keys().check(meta.id)?;
        let keys = batch::from_bytes(request.keys.clone())
            .map_err(|e| Failure::internal(e.to_string()))?;
        let keys = primary_keys(&keys, meta.schema.primary().id)?;
        let channel = meta.shards.get(request.shard as usize);
        let channel =
            *channel.ok_or_else(|| Failure::internal("the collection has no such shard"))?;
        let (lsn, ts) = (Lsn(request.lsn), Timestamp(request.ts));

        let known = self.follower_before(&meta, (channel, request.term), lsn);
        let rows = match &known {
            Some(follower) => Box::pin(self.follow(follower, lsn, ts)).await?,
            None => None,
        };
        let (follower, rows) = match known.zip(rows) {
            Some(found) => found,
            None => Box::pin(self.begin_follower(meta, (channel, request.term), (lsn, ts))).await?,
        };
        if follower.first.1 >= self.trimmed().before(follower.meta.id) {
            self.followers.keep(
                &follower,
                self.clock.monotonic(),
                self.budget.total() / TOTAL_DIVISOR,
            );
        }

        let reading = rows.read(
            self.followers.pool()?,
            &self.budget,
            (request.shard, keys),
            ts,
        );
        let batches = reading.await?.into_iter().map(|(partition, rows)| {
            Ok(PartitionBatch {
                partition: partition.0,
                rows: batch::to_bytes(&rows).map_err(|e| Failure::internal(e.to_string()))?,
            })
        });
        Ok(UpdatedRowsReply {
            batches: batches.collect::<Result<_, Failure>>()?,
        })
    }

    /// Drops the followers that are unused or old, and those of locked databases. Never returns.
    pub(crate) async fn expire_followers(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            let now = self.clock.monotonic();
            self.followers.all.lock().retain(|(follower, used)| {
                now.saturating_sub(*used) < IDLE_MAX
                    && now.saturating_sub(follower.created) < AGE_MAX
                    && self.store.keys().check(follower.meta.id).is_ok()
            });
        }
    }

    /// The follower that began last before a position, with this definition.
    fn follower_before(
        &self,
        meta: &CollectionMeta,
        log: (ChannelId, u64),
        lsn: Lsn,
    ) -> Option<Arc<Follower>> {
        let all = self.followers.all.lock();
        let fitting = all.iter().map(|(follower, _)| follower).filter(|it| {
            (it.channel, it.term) == log
                && it.first.0 <= lsn
                && it.meta.id == meta.id
                && (&it.meta.schema, &it.meta.partitions) == (&meta.schema, &meta.partitions)
        });
        fitting.max_by_key(|it| it.first.0).cloned()
    }

    async fn begin_follower(
        &self,
        meta: Arc<CollectionMeta>,
        (channel, term): (ChannelId, u64),
        (lsn, ts): (Lsn, Timestamp),
    ) -> Result<(Arc<Follower>, ChannelRows), Failure> {
        let (exported, pins) = Box::pin(self.rows_in_window(&meta, ts)).await?;
        let rows =
            ChannelRows::open(&self.store, self.followers.pool()?, exported, channel).await?;
        let progress = Progress {
            rows: rows.clone(),
            applied: lsn,
            has_ended: false,
            memory: self.budget.charge(MemoryKind::Query, rows.bytes()),
            bytes_max: rows.bytes() + self.budget.total() / BUDGET_DIVISOR,
        };
        let follower = Follower {
            meta,
            channel,
            term,
            first: (lsn, ts),
            created: self.clock.monotonic(),
            progress: progress.into(),
            _pins: pins,
        };
        Ok((Arc::new(follower), rows))
    }

    /// Applies the log at least up to the record with this position and timestamp, and returns the rows.
    /// `None` if the follower ends before.
    async fn follow(
        &self,
        follower: &Follower,
        lsn: Lsn,
        ts: Timestamp,
    ) -> Result<Option<ChannelRows>, Failure> {
        let (id, channel) = (follower.meta.id, follower.channel);
        let progress = &mut *follower.progress.lock().await;
        if progress.applied < lsn && !progress.has_ended {
            let mut records = self
                .records(channel, vec![(id, progress.applied)], ts)
                .await?;
            while progress.applied < lsn
                && !progress.has_ended
                && let Some(batch) = records.next_batch().await.map_err(gap_as_damage)?
            {
                let decoder = Decoder::for_collections(self.store.keys(), &batch, &[id]).await;
                let (mut rows, mut applied) = (progress.rows.clone(), progress.applied);
                // If this call is cancelled or fails, the shared segments may have a part of the batch.
                progress.has_ended = true;
                let applying = self.followers.pool()?.run(move || {
                    for mut entry in batch {
                        // A copy, so that a few rows do not keep a whole file in memory.
                        entry.payload = entry.payload.to_vec().into();
                        let record = decoder.decode(channel, &entry)?;
                        let change = Change::of(&record);
                        if change.collection == id {
                            if !rows.can_apply(&change) {
                                return Ok((rows, applied, true));
                            }
                            rows.apply(entry.lsn, &change)?;
                        }
                        applied = entry.lsn;
                    }
                    Ok::<_, Failure>((rows, applied, false))
                });
                (progress.rows, progress.applied, progress.has_ended) = applying.await??;
                progress.memory.resize(progress.rows.bytes());
                progress.has_ended |= progress.memory.bytes() > progress.bytes_max;
            }
        }
        Ok((progress.applied >= lsn).then(|| progress.rows.clone()))
    }
}
