//! Reads the log records that shards have missed, once for all waiting shards.
//!
//! When a node starts, all shards lack about the same records, and most records belong to other
//! collections. Reading them separately for each shard would multiply the time by the number of
//! shards.

use std::{collections::HashSet, sync::Arc, time::Duration};

use holdfast_types::{Failure, Lsn};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::shard::ServedShard;

/// How long reading waits for shards that are still being opened. For a shard that arrives later,
/// the log is read again.
const GATHER_MAX: Duration = Duration::from_secs(1);

/// How reading the log ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    /// Every requested record was delivered, or the reader ended without an error.
    All,
    /// The next records were trimmed; `first` is the first one that is left.
    Trimmed { first: Lsn },
}

/// A shard that lacks records.
pub(crate) struct Missing {
    pub(crate) shard: Arc<ServedShard>,
    /// The first record that the shard lacks.
    pub(crate) next: Lsn,
    /// The last record that the shard lacks.
    pub(crate) upto: Lsn,
    done: oneshot::Sender<Result<ReadOutcome, Failure>>,
}

/// The shards of one channel that wait for records.
#[derive(Default)]
pub(crate) struct Backlog {
    waiting: Mutex<Vec<Missing>>,
    /// Held by the waiter that reads the log for all.
    reading: tokio::sync::Mutex<()>,
    /// Number of shards that may wait soon.
    arriving: watch::Sender<usize>,
}

/// A shard that is being opened, and may wait for records after that.
pub(crate) struct Arrival<'b>(&'b watch::Sender<usize>);

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|arriving| *arriving -= 1);
    }
}

/// What happens next to a shard that waits.
pub(crate) enum Turn<'b> {
    /// Another waiter has read the records.
    Done(Result<ReadOutcome, Failure>),
    /// The caller must read for all waiters, and [report](Reader::finish) the outcome. Then it
    /// waits again, and gets the outcome as well.
    Read(Reader<'b>),
}

/// The right to read the log for all waiters. When dropped, it passes to another waiter.
pub(crate) struct Reader<'b> {
    pub(crate) missing: Vec<Missing>,
    _reading: tokio::sync::MutexGuard<'b, ()>,
}

/// One shard that waits.
pub(crate) struct Waiting<'b> {
    backlog: &'b Backlog,
    shard: Arc<ServedShard>,
    next: Lsn,
    upto: Lsn,
    /// The shard's announcement, which is dropped once the shard is among the waiters.
    arrival: Option<Arrival<'b>>,
    outcome: Option<oneshot::Receiver<Result<ReadOutcome, Failure>>>,
}

impl Backlog {
    /// Announces a shard that may wait soon, so that the log is read for it as well.
    pub(crate) fn announce(&self) -> Arrival<'_> {
        self.arriving.send_modify(|arriving| *arriving += 1);
        Arrival(&self.arriving)
    }

    /// Starts to wait for the records from `next` to `upto`.
    pub(crate) fn wait<'b>(
        &'b self,
        shard: &Arc<ServedShard>,
        next: Lsn,
        upto: Lsn,
        arrival: Option<Arrival<'b>>,
    ) -> Waiting<'b> {
        Waiting {
            backlog: self,
            shard: Arc::clone(shard),
            next,
            upto,
            arrival,
            outcome: None,
        }
    }

    /// Waits until every announced shard waits, for a limited time.
    async fn gather(&self) {
        let mut arriving = self.arriving.subscribe();
        let all_here = arriving.wait_for(|arriving| *arriving == 0);
        // Either outcome is fine.
        drop(tokio::time::timeout(GATHER_MAX, all_here).await);
    }

    /// Takes the waiters. If a collection was loaded again, there may be several with one shard id;
    /// all but the first keep waiting.
    fn take(&self) -> Vec<Missing> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|missing| !missing.done.is_closed());
        let mut ids = HashSet::new();
        let (together, later) = std::mem::take(&mut *waiting)
            .into_iter()
            .partition(|missing| ids.insert(missing.shard.id));
        *waiting = later;
        together
    }
}

impl<'b> Waiting<'b> {
    /// Waits until the records were delivered, or until it is the caller's turn to read.
    pub(crate) async fn turn(&mut self) -> Turn<'b> {
        loop {
            let outcome = self.outcome.get_or_insert_with(|| {
                let (done, outcome) = oneshot::channel();
                self.backlog.waiting.lock().push(Missing {
                    shard: Arc::clone(&self.shard),
                    next: self.next,
                    upto: self.upto,
                    done,
                });
                drop(self.arrival.take());
                outcome
            });
            tokio::select! {
                biased;
                outcome = outcome => {
                    self.outcome = None;
                    // An error: the reader was dropped, or its outcome does not concern this shard.
                    if let Ok(outcome) = outcome {
                        return Turn::Done(outcome);
                    }
                }
                reading = self.backlog.reading.lock() => {
                    self.backlog.gather().await;
                    return Turn::Read(Reader {
                        missing: self.backlog.take(),
                        _reading: reading,
                    });
                }
            }
        }
    }
}

impl Reader<'_> {
    /// Reports the outcome to all waiters.
    pub(crate) fn finish(self, outcome: &Result<ReadOutcome, Failure>) {
        for missing in self.missing {
            missing.report(outcome);
        }
    }
}

impl Missing {
    fn report(self, outcome: &Result<ReadOutcome, Failure>) {
        let sent = match outcome {
            // The log still has what this shard lacks, so the shard asks again.
            Ok(ReadOutcome::Trimmed { first }) if self.next >= *first => return,
            outcome => self.done.send(outcome.clone()),
        };
        // A receiver that no longer waits needs no answer.
        drop(sent);
    }
}

#[cfg(test)]
mod tests {
    use holdfast_runtime::MemoryBudget;
    use holdfast_types::{ChannelId, CollectionId, ShardId};

    use super::*;

    fn shard(collection: i64) -> Arc<ServedShard> {
        let id = ShardId {
            collection: CollectionId(collection),
            index: 0,
        };
        let budget = MemoryBudget::new(1 << 20);
        Arc::new(ServedShard::new(
            id,
            ChannelId(0),
            &budget,
            &Default::default(),
        ))
    }

    /// Waits as long as necessary. Reads are counted, and take long enough for others to join.
    async fn deliver(
        backlog: &Backlog,
        shard: &Arc<ServedShard>,
        next: Lsn,
        reads: &watch::Sender<usize>,
        read: fn(&[Missing]) -> ReadOutcome,
    ) -> ReadOutcome {
        let mut waiting = backlog.wait(shard, next, Lsn(9), None);
        loop {
            match waiting.turn().await {
                Turn::Done(outcome) => return outcome.unwrap(),
                Turn::Read(reader) if reader.missing.is_empty() => {}
                Turn::Read(reader) => {
                    reads.send_modify(|reads| *reads += 1);
                    tokio::task::yield_now().await;
                    let outcome = Ok(read(&reader.missing));
                    reader.finish(&outcome);
                }
            }
        }
    }

    #[tokio::test]
    async fn the_log_is_read_twice_at_most_however_many_shards_start() {
        let backlog = Backlog::default();
        let reads = watch::Sender::new(0);
        let shards: Vec<_> = (0..20).map(shard).collect();
        let all = shards.iter();
        let all = all.map(|shard| deliver(&backlog, shard, Lsn(1), &reads, |_| ReadOutcome::All));
        let outcomes = futures::future::join_all(all).await;
        assert!(outcomes.iter().all(|outcome| *outcome == ReadOutcome::All));
        assert_eq!(*reads.borrow(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_read_once_for_shards_that_were_announced() {
        let backlog = Backlog::default();
        let reads = watch::Sender::new(0);
        let shards: Vec<_> = (0..20).map(shard).collect();
        let arrivals: Vec<_> = shards.iter().map(|_| backlog.announce()).collect();
        let all = shards.iter().zip(arrivals).zip(1..);
        let all = all.map(async |((shard, arrival), opened_after)| {
            // Each takes longer to open than the one before.
            for _ in 0..opened_after {
                tokio::task::yield_now().await;
            }
            drop(arrival);
            deliver(&backlog, shard, Lsn(1), &reads, |_| ReadOutcome::All).await
        });
        futures::future::join_all(all).await;
        assert_eq!(*reads.borrow(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_that_takes_long_to_open_is_not_waited_for() {
        let backlog = Backlog::default();
        let reads = watch::Sender::new(0);
        let _never_opens = backlog.announce();
        deliver(&backlog, &shard(0), Lsn(1), &reads, |_| ReadOutcome::All).await;
        assert_eq!(*reads.borrow(), 1);
    }

    #[tokio::test]
    async fn only_shards_that_lack_trimmed_records_are_told_of_the_trim() {
        const FIRST: Lsn = Lsn(5);
        let backlog = Backlog::default();
        let reads = watch::Sender::new(0);
        let read = |missing: &[Missing]| {
            if missing.iter().any(|m| m.next < FIRST) {
                ReadOutcome::Trimmed { first: FIRST }
            } else {
                ReadOutcome::All
            }
        };
        let one = shard(0);
        let old = shard(1);
        let new = shard(2);
        let outcomes = tokio::join!(
            deliver(&backlog, &one, Lsn(7), &reads, read),
            deliver(&backlog, &old, Lsn(1), &reads, read),
            deliver(&backlog, &new, Lsn(6), &reads, read),
        );
        let trimmed = ReadOutcome::Trimmed { first: FIRST };
        assert_eq!(outcomes, (ReadOutcome::All, trimmed, ReadOutcome::All));
        assert_eq!(*reads.borrow(), 3);
    }

    #[tokio::test]
    async fn a_reader_that_is_dropped_leaves_reading_to_the_others() {
        let backlog = Backlog::default();
        let reads = watch::Sender::new(0);
        let shards: Vec<_> = (0..3).map(shard).collect();
        let deliver =
            |at: usize| deliver(&backlog, &shards[at], Lsn(1), &reads, |_| ReadOutcome::All);
        // The first reads for itself. The second reads for itself and the third, and is dropped
        // meanwhile.
        let given_up = async {
            let mut reads = reads.subscribe();
            tokio::select! {
                biased;
                outcome = deliver(1) => panic!("{outcome:?}"),
                second = reads.wait_for(|reads| *reads == 2) => drop(second.unwrap()),
            }
        };
        let outcomes = tokio::join!(deliver(0), given_up, deliver(2));
        assert_eq!(
            (outcomes.0, outcomes.2),
            (ReadOutcome::All, ReadOutcome::All)
        );
        assert_eq!(*reads.borrow(), 3);
    }
}
