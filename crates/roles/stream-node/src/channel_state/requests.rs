//! Answers to recent requests: a request that is sent again gets the same answer as before.
//!
//! The answers are derived from the log, so a later owner has them too. An owner that starts from a
//! checkpoint reads them from the log: the checkpoint and the trimming of the log stay behind for
//! [`RETRY_MAX`], but never by more than [`RETRY_LOG_BYTES`]. Clients retry for longer than proxies,
//! so writes with an idempotency key have [`REMEMBER`] and [`RECEIPT_LOG_BYTES`].
//!
//! The age of an answer is the monotonic time since this process applied its record. Timestamps
//! can't tell it: they leap or stand still when a clock was wrong.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use holdfast_runtime::{MemoryBudget, MemoryKind, Reservation};
use holdfast_types::{Lsn, Timestamp};
use holdfast_wal::record::{EncryptedReceipt, Receipt};

use super::LogBytes;

/// Client and sequence number.
pub(crate) type RequestId = (u64, u64);

/// How long an answer is remembered while there are few of them.
const REMEMBER: Duration = Duration::from_secs(600);
/// How long a request may be sent again, even if all owners of its channel stopped meanwhile. This
/// is longer than any caller keeps retrying (`RetryTimeout` in the crate `routing`).
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Maximum bytes of log that a start reads only to recognise repeated requests.
pub(super) const RETRY_LOG_BYTES: u64 = 64 << 20;
/// Like [`RETRY_LOG_BYTES`], for writes with an idempotency key.
const RECEIPT_LOG_BYTES: u64 = 256 << 20;
/// With more answers than this, only those whose requests may still be retried are kept: see
/// [`RETRY_MAX`].
const FEW: usize = 100_000;
/// Maximum number of answers. It is enough for 35,000 requests per second during [`RETRY_MAX`], and
/// takes 160 MiB.
const ANSWERS_MAX: usize = 2 << 20;
/// Bytes per answer: in the map, with its share of free entries, and in the queue.
const ANSWER_BYTES: usize = 80;

/// The receipt of a write with an idempotency key.
#[derive(Clone, Debug)]
pub(crate) enum KeptReceipt {
    Plain(Receipt),
    /// The receipt is still encrypted, because its database was locked when the record was read.
    Encrypted(Box<EncryptedReceipt>),
}

/// The answers to recent requests, by request id.
#[derive(Debug)]
pub(crate) struct RecentRequests<A = Timestamp> {
    answers: HashMap<RequestId, A>,
    /// The requests in log order, with the monotonic time at which each was recorded, in
    /// milliseconds.
    order: VecDeque<(Lsn, u64, RequestId)>,
    /// The log is not kept for requests up to here.
    released: Lsn,
    /// For how long, and up to which size, the log is kept for a request.
    retry_max: Duration,
    log_bytes_max: u64,
    memory: Reservation,
}

impl RecentRequests {
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self::keeping(RETRY_MAX, RETRY_LOG_BYTES, budget)
    }
}

impl RecentRequests<(Timestamp, KeptReceipt)> {
    pub(crate) fn with_receipts(budget: &Arc<MemoryBudget>) -> Self {
        Self::keeping(REMEMBER, RECEIPT_LOG_BYTES, budget)
    }
}

impl<A: Clone> RecentRequests<A> {
    fn keeping(retry_max: Duration, log_bytes_max: u64, budget: &Arc<MemoryBudget>) -> Self {
        Self {
            retry_max,
            log_bytes_max,
            answers: HashMap::new(),
            order: VecDeque::new(),
            released: Lsn(0),
            memory: budget.charge(MemoryKind::Wal, 0),
        }
    }

    /// Remembers a request that is in the log, and forgets old ones.
    pub(crate) fn note(&mut self, request: RequestId, lsn: Lsn, answer: A, now: Duration) {
        let Entry::Vacant(new) = self.answers.entry(request) else {
            return;
        };
        new.insert(answer);
        let few_since = before(now, REMEMBER);
        let many_since = before(now, self.retry_max);
        // Make space before adding an entry, which could double the queue's memory.
        while let Some((_, at, request)) = self.order.front() {
            let since = if self.order.len() < FEW {
                few_since
            } else {
                many_since
            };
            if self.order.len() < ANSWERS_MAX && *at >= since {
                break;
            }
            self.answers.remove(request);
            self.order.pop_front();
        }
        self.order.push_back((lsn, millis(now), request));
        let half = self.order.capacity() / 2;
        if half / 2 > self.order.len().max(FEW) {
            self.order.shrink_to(half);
            self.answers.shrink_to(half);
        }
        // The capacity grows in steps, so most requests change nothing here.
        let each = ANSWER_BYTES + 2 * (size_of::<A>() - size_of::<Timestamp>());
        let bytes = (self.order.capacity() * each) as u64;
        if bytes != self.memory.bytes() {
            self.memory.resize(bytes);
        }
    }

    /// The answer to a request that is in the log, whether it was acknowledged or not.
    pub(crate) fn answer(&self, request: RequestId) -> Option<A> {
        self.answers.get(&request).cloned()
    }

    /// Stops keeping the log for the requests up to `upto`. Their answers stay in memory.
    pub(crate) fn release(&mut self, upto: Lsn) {
        self.released = self.released.max(upto);
    }

    /// The first record that a restart has to read for these requests.
    pub(crate) fn first_needed(&self, now: Duration, log: &LogBytes) -> Option<Lsn> {
        // If more of the log would be needed, its last part has to suffice: requests that are
        // retried soon are in there.
        Some(
            self.first_retryable(now)?
                .max(log.last(self.log_bytes_max)?),
        )
    }

    /// The first record with a request that may still be sent again at `now`.
    fn first_retryable(&self, now: Duration) -> Option<Lsn> {
        let oldest = before(now, self.retry_max);
        let first = self
            .order
            .partition_point(|(lsn, at, _)| *at < oldest || *lsn <= self.released);
        self.order.get(first).map(|(lsn, ..)| *lsn)
    }
}

fn before(now: Duration, by: Duration) -> u64 {
    millis(now.saturating_sub(by))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_unix_ms(1_000_000 + seconds * 1_000)
    }

    fn after(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_log_is_kept_ten_minutes_for_an_idempotency_key() {
        let mut writes = RecentRequests::with_receipts(&MemoryBudget::new(1 << 30));
        let receipt = Receipt {
            fingerprint: 1,
            first_key: 2,
            found: 3,
        };
        writes.note(
            (1, 1),
            Lsn(1),
            (at(0), KeptReceipt::Plain(receipt)),
            after(100),
        );
        assert_eq!(writes.first_retryable(after(700)), Some(Lsn(1)));
        assert_eq!(writes.first_retryable(after(701)), None);
    }

    #[test]
    fn a_leap_of_the_timestamps_forgets_no_answer() {
        let mut requests = RecentRequests::new(&MemoryBudget::new(1 << 30));
        requests.note((1, 1), Lsn(1), at(0), after(100));
        requests.note((1, 2), Lsn(2), at(86_400), after(101));
        assert_eq!(requests.answer((1, 1)), Some(at(0)));
        assert_eq!(requests.first_retryable(after(102)), Some(Lsn(1)));
    }

    #[test]
    fn answers_are_remembered_for_a_while() {
        let budget = MemoryBudget::new(1 << 30);
        let mut requests = RecentRequests::new(&budget);
        for second in 0..700 {
            requests.note((1, second), Lsn(second + 1), at(second), after(second));
        }
        requests.note((1, 650), Lsn(900), at(699), after(699));
        assert_eq!(requests.answer((1, 650)), Some(at(650)));
        assert_eq!(requests.answer((2, 650)), None);
        assert_eq!(requests.answer((1, 98)), None);
        assert_eq!(requests.answer((1, 99)), Some(at(99)));
        assert_eq!(requests.first_retryable(after(699)), Some(Lsn(640)));
        assert_eq!(requests.first_retryable(after(760)), None);
        assert!(budget.used(MemoryKind::Wal) >= 600 * ANSWER_BYTES as u64);
    }

    #[test]
    fn of_many_answers_only_those_that_may_be_asked_again_are_kept() {
        let budget = MemoryBudget::new(1 << 30);
        let mut requests = RecentRequests::new(&budget);
        let many = 2 << 20;
        for n in 0..=many {
            requests.note((1, n), Lsn(n + 1), at(n * 59 / many), after(n * 59 / many));
        }
        assert_eq!(requests.answer((1, 0)), None);
        assert_eq!(requests.answer((1, 1)), Some(at(0)));
        let used = budget.used(MemoryKind::Wal);
        assert_eq!(used, many * ANSWER_BYTES as u64);
        requests.note((2, 0), Lsn(many + 2), at(200), after(200));
        assert!(requests.order.len() <= FEW);
        assert!(budget.used(MemoryKind::Wal) < used);
    }
}
