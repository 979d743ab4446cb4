//! Following a channel's log, so that its deletes reach the segments that are served.
//!
//! One task follows each channel, from the position at which its first shard was served. A shard
//! that is served later is attached at once, and the records between its manifest and the task's
//! position are read separately, if it has segments and the [`LogIndex`] does not rule them out.
//! So deletes may be applied twice and in any order. That does no harm, since only the earliest one
//! after a row's insert counts.
//!
//! The cost of a record grows with the shards that it names, and not with those that are attached.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_history::{Decoded, Decoder, parked_records};
use holdfast_meta::Catalog;
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind, Shutdown};
use holdfast_storage::{Manifest, Manifests};
use holdfast_types::{ChannelId, Code, Failure, Lsn, ShardId};
use holdfast_wal::{Wal, WalEntry, WalError, record::Record};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    backlog::{Arrival, Backlog, Missing, ReadOutcome, Turn},
    log_index::LogIndex,
    records::{self, Chunks},
    service::Components,
    shard::ServedShard,
    view::View,
};

/// Pause after following the log failed.
const PAUSE: Duration = Duration::from_secs(1);

/// Follows one channel.
pub(crate) struct Follower {
    channel: ChannelId,
    wal: Arc<dyn Wal>,
    catalog: Arc<Catalog>,
    manifests: Arc<Manifests>,
    pool: Arc<CpuPool>,
    budget: Arc<MemoryBudget>,
    state: Mutex<State>,
    backlog: Backlog,
    /// Number of batches that the log has delivered, to whichever shards.
    batches_delivered: AtomicU64,
}

struct State {
    /// Every record up to this one has reached the attached shards. All of them watch it.
    position: watch::Sender<Lsn>,
    /// The last record whose receivers were chosen. A shard that is attached now gets the records
    /// after it.
    taken: Lsn,
    /// The log lost records before this node read them: this is the last such record.
    skipped: Lsn,
    shards: BTreeMap<ShardId, Weak<ServedShard>>,
    /// The attached shards that have missed a record for lack of its key, and why.
    locked: BTreeMap<ShardId, Failure>,
    /// The positions of each shard's records, up to `taken`.
    index: LogIndex,
}

/// The shards that get records.
#[derive(Clone)]
enum Receivers {
    /// All attached shards.
    Attached,
    /// The shards that lack some of the records, by id.
    Lagging(Arc<BTreeMap<ShardId, LaggingShard>>),
}

/// A shard that lacks the records from `next` to `upto`.
struct LaggingShard {
    shard: Arc<ServedShard>,
    next: Lsn,
    upto: Lsn,
}

/// How a shard caught up with the log.
pub(crate) enum CaughtUp {
    /// The shard has every delete after this position.
    From(Lsn),
    /// The shard could not catch up: the log no longer has some records that it lacks, and a newer
    /// manifest covers them.
    NewerManifest,
}

impl Follower {
    /// Follows the channel from the present end of its log.
    pub(crate) async fn start(
        channel: ChannelId,
        components: &Components,
        shutdown: &Shutdown,
    ) -> Result<Arc<Self>, Failure> {
        let position = components.wal.committed(channel).await?;
        let follower = Arc::new(Self {
            channel,
            wal: Arc::clone(&components.wal),
            catalog: Arc::clone(&components.catalog),
            manifests: Arc::clone(&components.manifests),
            pool: Arc::clone(&components.pool),
            budget: Arc::clone(&components.budget),
            state: Mutex::new(State::at(position)),
            backlog: Backlog::default(),
            batches_delivered: AtomicU64::new(0),
        });
        shutdown.spawn(Arc::clone(&follower).run(shutdown.child()));
        Ok(follower)
    }

    /// How many batches the log has delivered. If this does not change, the log can't be read.
    pub(crate) fn batches_delivered(&self) -> u64 {
        self.batches_delivered.load(Ordering::Relaxed)
    }

    /// Announces a shard that will [catch up](Self::catch_up) once it is open.
    pub(crate) fn announce(&self) -> Arrival<'_> {
        self.backlog.announce()
    }

    /// Delivers new records to the shard, and returns the position before them. The record at that
    /// position may still be in flight to other shards, so it counts as missed.
    pub(crate) fn attach(&self, shard: &Arc<ServedShard>) -> Lsn {
        self.state.lock().attach(shard)
    }

    /// Delivers no more records to the shard.
    pub(crate) fn detach(&self, shard: &ServedShard) {
        self.state.lock().detach(shard);
    }

    /// Delivers the records after `from` up to `upto` to the shard, and reports that it has caught
    /// up. If the log does not have all of them any more, those after `covers` must still exist.
    pub(crate) async fn catch_up(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        from: Lsn,
        covers: Lsn,
        upto: Lsn,
        arrival: Arrival<'_>,
    ) -> Result<CaughtUp, Failure> {
        let missed = self.deliver_missed(shard, from, covers, upto, Some(arrival));
        let Some(from) = missed.await? else {
            return Ok(CaughtUp::NewerManifest);
        };
        let state = self.state.lock();
        state.check_unlocked(shard.id)?;
        Ok(if state.caught_up(shard, from, upto) {
            CaughtUp::From(from)
        } else {
            CaughtUp::NewerManifest
        })
    }

    /// Delivers the earlier deletes, up to `upto`, that a caught-up shard needs for the segments of
    /// `view`. Returns false if the log no longer has them.
    pub(crate) async fn deliver_earlier(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        view: &View,
        upto: Lsn,
    ) -> Result<bool, Failure> {
        let covers = view.covers();
        let missed = self.deliver_missed(shard, covers, covers, upto, None);
        let from = missed.await?;
        self.state.lock().check_unlocked(shard.id)?;
        Ok(from.is_some_and(|from| shard.extend_deletes(view.generation, from)))
    }

    /// Delivers the records after `from` up to `upto` to the shard. If the log does not have all of
    /// them any more, those after `covers` must still exist. Returns the position after which the
    /// shard has everything; `None` if a newer manifest covers what it lacks.
    async fn deliver_missed(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        mut from: Lsn,
        covers: Lsn,
        upto: Lsn,
        mut arrival: Option<Arrival<'_>>,
    ) -> Result<Option<Lsn>, Failure> {
        let mut next = from.next();
        let range = |next| self.state.lock().index.range(shard.id, next, upto);
        while let Some((start, end)) = range(next) {
            match self.deliver(shard, start, end, arrival.take()).await? {
                ReadOutcome::All => break,
                ReadOutcome::Trimmed { first } => {
                    // Manifests cover what was trimmed. If this manifest is still the newest, the
                    // only trimmed records of this shard are those that it has parked.
                    if first > covers.next() {
                        let newest = self.manifests.current(shard.id).await?;
                        if let Some(newest) = newest {
                            if newest.covers_lsn > covers {
                                return Ok(None);
                            }
                            Box::pin(self.deliver_parked(shard, &newest)).await?;
                        }
                    }
                    from = covers.min(Lsn(first.0 - 1));
                    next = first;
                }
            }
        }
        Ok(Some(from))
    }

    async fn deliver_parked(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        manifest: &Manifest,
    ) -> Result<(), Failure> {
        let lagging = LaggingShard {
            shard: Arc::clone(shard),
            next: manifest.covers_lsn.next(),
            upto: manifest.last_lsn(),
        };
        let to = Receivers::Lagging(Arc::new([(shard.id, lagging)].into()));
        for entry in &manifest.parked {
            let entries = parked_records(self.manifests.store(), entry).await?;
            self.deliver_chunk(entries, &to).await?;
        }
        Ok(())
    }

    /// Delivers to the shard what it lacks, together with all other shards that lack something at
    /// this moment.
    async fn deliver(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        next: Lsn,
        upto: Lsn,
        arrival: Option<Arrival<'_>>,
    ) -> Result<ReadOutcome, Failure> {
        let mut waiting = self.backlog.wait(shard, next, upto, arrival);
        loop {
            let reader = match waiting.turn().await {
                Turn::Done(outcome) => return outcome,
                Turn::Read(reader) => reader,
            };
            let next = reader.missing.iter().map(|missing| missing.next).min();
            let upto = reader.missing.iter().map(|missing| missing.upto).max();
            if let (Some(next), Some(upto)) = (next, upto) {
                let to = Receivers::lacking(&reader.missing);
                let outcome = self.read(next, upto, &to).await;
                reader.finish(&outcome);
            }
        }
    }

    async fn run(self: Arc<Self>, shutdown: Shutdown) {
        loop {
            let Err(failure) = tokio::select! {
                biased;
                () = shutdown.triggered() => return,
                followed = self.follow() => followed,
            };
            tracing::error!(
                channel = %self.channel, error = %failure,
                "following the log failed; strong reads wait"
            );
            if shutdown.triggered_within(PAUSE).await {
                return;
            }
        }
    }

    async fn follow(self: &Arc<Self>) -> Result<!, Failure> {
        loop {
            let from = self.state.lock().position.borrow().next();
            match self.read(from, Lsn(u64::MAX), &Receivers::Attached).await? {
                ReadOutcome::All => {
                    let problem = "the reader of the log ended";
                    return Err(Failure::new(Code::Unavailable, problem));
                }
                ReadOutcome::Trimmed { first } => {
                    // This node fell so far behind that the log was trimmed. Manifests cover what
                    // was trimmed, so every shard is loaded from them again.
                    tracing::warn!(
                        channel = %self.channel, behind = %from,
                        first = %first,
                        "fell behind the log; opening all shards anew"
                    );
                    self.state.lock().skip_to(Lsn(first.0 - 1));
                }
            }
        }
    }

    /// Delivers the records from `from` to `upto` as they come.
    async fn read(
        self: &Arc<Self>,
        from: Lsn,
        upto: Lsn,
        to: &Receivers,
    ) -> Result<ReadOutcome, Failure> {
        let generation = self.state.lock().index.generation();
        let mut chunks = match self.wal.tail(self.channel, from).await {
            Err(WalError::Trimmed { first }) => return Ok(ReadOutcome::Trimmed { first }),
            entries => Chunks::new(entries?),
        };
        while let Some(chunk) = chunks.next().await {
            let mut chunk = match chunk {
                // A log may notice this only when it reads the records.
                Err(WalError::Trimmed { first }) => return Ok(ReadOutcome::Trimmed { first }),
                chunk => chunk?,
            };
            let reached = chunk.last().map_or(Lsn(0), |entry| entry.lsn);
            chunk.retain(|entry| entry.lsn <= upto);
            self.deliver_chunk(chunk, to).await?;
            if reached >= upto {
                self.state.lock().index.extend(generation, from, upto);
                break;
            }
        }
        Ok(ReadOutcome::All)
    }

    /// Applies records to the shards that they name. If all attached shards get them, this advances
    /// the position.
    async fn deliver_chunk(
        self: &Arc<Self>,
        entries: Vec<WalEntry>,
        to: &Receivers,
    ) -> Result<(), Failure> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return Ok(());
        };
        let first = first.lsn;
        let last = last.lsn;
        self.batches_delivered.fetch_add(1, Ordering::Relaxed);
        let is_wanted = match to {
            Receivers::Lagging(_) => true,
            Receivers::Attached => !self.state.lock().take_for_nobody(last),
        };
        if is_wanted {
            let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
            let in_use = self.budget.charge(MemoryKind::Wal, bytes);
            let follower = Arc::clone(self);
            let to = to.clone();
            let decoder = Decoder::for_all(self.manifests.store().keys(), &entries).await;
            let applied = move || follower.apply(&decoder, &entries, first, last, &to);
            self.pool.run(applied).await??;
            drop(in_use);
        }
        if let Receivers::Attached = to {
            // A shard that was attached meanwhile gets these records while it catches up.
            self.state.lock().position.send_replace(last);
        }
        Ok(())
    }

    /// Applies the records from `first` to `last`.
    fn apply(
        &self,
        decoder: &Decoder,
        entries: &[WalEntry],
        first: Lsn,
        last: Lsn,
        to: &Receivers,
    ) -> Result<(), Failure> {
        let mut records = Vec::with_capacity(entries.len());
        let mut locked = Vec::new();
        for entry in entries.iter().filter(|entry| !entry.is_lost()) {
            match decoder.read(self.channel, entry)? {
                Decoded::Record(record) => records.push((entry.lsn, record)),
                Decoded::Locked(record, why) => {
                    locked.extend(record.shards().map(|id| (id, entry.lsn, why.clone())));
                }
            }
        }
        // Under one lock, so that no shard is attached in between and misses a record unnoticed.
        let mut state = self.state.lock();
        for (shard, lsn, why) in locked {
            state.skip_locked(shard, lsn, why);
        }
        let shards = match to {
            Receivers::Attached => state.take(&records, last),
            Receivers::Lagging(all) => {
                state.index.add(&records);
                // Some shards get a few records more than they lack.
                records::named(&records, all, |lacking| {
                    let overlaps = lacking.next <= last && first <= lacking.upto;
                    overlaps.then(|| Arc::clone(&lacking.shard))
                })
            }
        };
        drop(state);
        if shards.is_empty() {
            return Ok(());
        }
        let catalog = self.catalog.snapshot();
        records.iter().try_for_each(|(lsn, record)| {
            records::apply(*lsn, record, &shards, |collection| {
                let meta = catalog.collection(collection);
                meta.map(|meta| meta.schema.primary().id)
            })
        })
    }
}

impl Receivers {
    fn lacking(missing: &[Missing]) -> Self {
        let shards = missing.iter().map(|missing| {
            let lacking = LaggingShard {
                shard: Arc::clone(&missing.shard),
                next: missing.next,
                upto: missing.upto,
            };
            (missing.shard.id, lacking)
        });
        Self::Lagging(Arc::new(shards.collect()))
    }
}

impl State {
    fn at(position: Lsn) -> Self {
        Self {
            position: watch::Sender::new(position),
            taken: position,
            skipped: Lsn(0),
            shards: BTreeMap::new(),
            locked: BTreeMap::new(),
            index: LogIndex::after(position),
        }
    }

    fn attach(&mut self, shard: &Arc<ServedShard>) -> Lsn {
        self.locked.remove(&shard.id);
        let before = self.shards.insert(shard.id, Arc::downgrade(shard));
        // If the collection was released and loaded again, reads of the old shard may still run.
        if let Some(before) = before.and_then(|before| before.upgrade())
            && !Arc::ptr_eq(&before, shard)
        {
            before.applied.lost();
        }
        self.taken
    }

    fn detach(&mut self, shard: &ServedShard) {
        shard.applied.lost();
        // If the collection was loaded again, a new shard may have replaced this one. It stays
        // attached.
        let own = |attached: &Weak<ServedShard>| std::ptr::eq(attached.as_ptr(), shard);
        if self.shards.get(&shard.id).is_some_and(own) {
            self.shards.remove(&shard.id);
            self.locked.remove(&shard.id);
        }
    }

    /// Skips a record whose encryption key is unavailable. Its shard has to be loaded again.
    fn skip_locked(&mut self, id: ShardId, lsn: Lsn, why: Failure) {
        self.index.add_position(id, lsn);
        if let Some(shard) = self.shards.get(&id).and_then(Weak::upgrade) {
            self.locked.insert(id, why);
            shard.applied.lost();
            shard.reload.notify_one();
        }
    }

    fn check_unlocked(&self, shard: ShardId) -> Result<(), Failure> {
        self.locked.get(&shard).cloned().map_or(Ok(()), Err)
    }

    /// Chooses the receivers of records, which end at `last`.
    fn take(
        &mut self,
        records: &[(Lsn, Record)],
        last: Lsn,
    ) -> BTreeMap<ShardId, Arc<ServedShard>> {
        self.taken = last;
        self.index.add(records);
        records::named(records, &self.shards, Weak::upgrade)
    }

    /// Skips the records up to `last` if no shard is attached. Returns whether it did.
    fn take_for_nobody(&mut self, last: Lsn) -> bool {
        let is_empty = self.shards.is_empty();
        if is_empty {
            self.taken = last;
            self.index.skip_to(last);
        }
        is_empty
    }

    /// Marks a shard as having every delete after `from`, and returns whether that is so. The shard
    /// was given the records up to `upto`, and should have received later ones live. The caller
    /// holds the lock, so that the position can't change meanwhile.
    fn caught_up(&self, shard: &ServedShard, from: Lsn, upto: Lsn) -> bool {
        let has_all = self.skipped <= upto;
        if has_all {
            shard.caught_up(from, self.position.subscribe());
        }
        has_all
    }

    /// Continues after `position`, and has every shard loaded again.
    fn skip_to(&mut self, position: Lsn) {
        self.taken = position;
        self.skipped = position;
        self.index.skip_to(position);
        for shard in self.shards.values().filter_map(Weak::upgrade) {
            shard.applied.lost();
            shard.reload.notify_one();
        }
        // Publish the position only after notifying the shards, because reads wait for it.
        self.position.send_replace(position);
    }
}

#[cfg(test)]
pub(crate) mod tests;
