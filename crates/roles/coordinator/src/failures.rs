//! Remembers what failed, and when to retry it.

use std::{collections::HashMap, hash::Hash, time::Duration};

use holdfast_runtime::Backoff;
use holdfast_types::{Code, Failure};

/// Failures by key. Times are monotonic.
#[derive(Debug)]
pub(crate) struct Failures<K> {
    by_key: HashMap<K, FailureRecord>,
    backoff: Backoff,
}

#[derive(Debug)]
struct FailureRecord {
    attempts: u32,
    /// The time of the next attempt. `None` if the failure is final.
    retry_at: Option<Duration>,
    /// Whether the failure needs an operator: it is final, or the workers are too small.
    needs_action: bool,
    message: String,
}

impl<K: Copy + Eq + Hash> Failures<K> {
    pub(crate) fn new(pause_min: Duration, pause_max: Duration) -> Self {
        Self {
            by_key: HashMap::new(),
            backoff: Backoff::new(pause_min, pause_max),
        }
    }

    /// Records a failure. The backoff before the next attempt doubles each time. Returns whether
    /// the failure is final, because the same input would fail again.
    pub(crate) fn note_failure(&mut self, key: K, failure: &Failure, now: Duration) -> bool {
        let is_final = matches!(
            failure.code,
            Code::InvalidArgument | Code::Corrupt | Code::Unsupported
        );
        let attempts = self.by_key.get(&key).map_or(0, |f| f.attempts);
        let pause = self.backoff.pause_after(attempts);
        let record = FailureRecord {
            attempts: attempts.saturating_add(1),
            retry_at: (!is_final).then(|| now.saturating_add(pause)),
            needs_action: is_final || failure.code == Code::QuotaExceeded,
            message: failure.message.clone(),
        };
        self.by_key.insert(key, record);
        is_final
    }

    pub(crate) fn note_success(&mut self, key: K) {
        self.by_key.remove(&key);
    }

    /// Whether the last attempt has failed.
    pub(crate) fn has_failed(&self, key: K) -> bool {
        self.by_key.contains_key(&key)
    }

    /// Whether it is too early for another attempt, or the failure is final.
    pub(crate) fn must_wait(&self, key: K, now: Duration) -> bool {
        self.by_key
            .get(&key)
            .is_some_and(|f| f.retry_at.is_none_or(|at| at > now))
    }

    /// The message of the key's failure, if it needs an operator.
    pub(crate) fn reportable(&self, key: K) -> Option<&str> {
        let record = self.by_key.get(&key)?;
        record.needs_action.then_some(&*record.message)
    }

    /// The message of the key's last failure, whether or not it needs an operator.
    pub(crate) fn last_message(&self, key: K) -> Option<&str> {
        self.by_key.get(&key).map(|record| &*record.message)
    }

    /// Time until the first key may be retried.
    pub(crate) fn next_retry(&self, now: Duration) -> Option<Duration> {
        let times = self.by_key.values().filter_map(|f| f.retry_at);
        times.min().map(|at| at.saturating_sub(now))
    }

    /// Forgets the failures of the keys for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(K) -> bool) {
        self.by_key.retain(|key, _| keep(*key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_longest_and_end_with_success() {
        let mut failures = Failures::new(SECOND, SECOND * 3);
        let failure = Failure::new(Code::Unavailable, "store out of reach");
        let mut now = Duration::ZERO;
        for longest in [1, 2, 3, 3].map(Duration::from_secs) {
            assert!(!failures.note_failure(7, &failure, now));
            let pause = failures.next_retry(now).unwrap();
            assert!((longest * 3 / 4..=longest).contains(&pause), "{pause:?}");
            now += pause - Duration::from_millis(1);
            assert!(failures.must_wait(7, now));
            now += Duration::from_millis(1);
            assert!(!failures.must_wait(7, now));
        }
        assert_eq!(failures.reportable(7), None);
        assert_eq!(failures.last_message(7), Some("store out of reach"));
        failures.note_success(7);
        assert_eq!(failures.next_retry(now), None);
    }

    #[test]
    fn a_lack_of_memory_is_reported_and_tried_again() {
        let mut failures = Failures::new(SECOND, SECOND);
        let too_small = Failure::new(Code::QuotaExceeded, "raise memory_budget");
        assert!(!failures.note_failure(1, &too_small, Duration::ZERO));
        assert_eq!(failures.reportable(1), Some("raise memory_budget"));
        assert!(!failures.must_wait(1, SECOND));
    }

    #[test]
    fn a_failure_that_the_same_input_would_repeat_is_final() {
        for code in [Code::InvalidArgument, Code::Corrupt] {
            let mut failures = Failures::new(SECOND, SECOND);
            assert!(failures.note_failure(1, &Failure::new(code, "bad row"), Duration::ZERO));
            assert!(failures.must_wait(1, Duration::MAX));
            assert_eq!(failures.reportable(1), Some("bad row"));
            failures.retain(|key| key != 1);
            assert!(!failures.must_wait(1, Duration::ZERO));
        }
    }
}
