//! How long, and how often, a failed call is retried.

use std::time::Duration;

use holdfast_runtime::Backoff;
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Initial backoff between two attempts.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// Maximum backoff between two attempts.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A call that has failed for this long is logged: its client may give up before it gets an answer.
const LOG_AFTER: Duration = Duration::from_secs(3);
/// Minimum time between two log lines about calls that keep failing.
const LOG_EVERY: Duration = Duration::from_secs(1);
/// When a call that keeps failing was last logged.
static LAST_LOGGED: Mutex<Option<Instant>> = Mutex::new(None);

/// How long a caller retries while a channel or the coordinator is being taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryTimeout(pub Duration);

impl Default for RetryTimeout {
    /// The default is longer than a takeover after a lost session, and shorter than clients'
    /// timeouts.
    fn default() -> Self {
        Self(Duration::from_secs(15))
    }
}

/// The retries of one call.
pub(crate) struct Retries {
    started: Instant,
    is_logged: bool,
    deadline: Instant,
    backoff: Backoff,
    /// Whether an earlier attempt may have had an effect.
    unknown: bool,
}

impl Retries {
    pub(crate) fn new(timeout: RetryTimeout) -> Self {
        let now = Instant::now();
        Self {
            started: now,
            is_logged: false,
            deadline: now + timeout.0,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            unknown: false,
        }
    }

    /// Waits until the next attempt is due, or until `change` completes.
    ///
    /// # Errors
    /// The last failure, when the time is up; as `OutcomeUnknown` if any attempt may have had an
    /// effect.
    pub(crate) async fn wait(
        &mut self,
        failure: Failure,
        change: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        self.unknown |= failure.code == Code::OutcomeUnknown;
        let now = Instant::now();
        if now >= self.deadline {
            return Err(self.final_failure(failure));
        }
        if !self.is_logged && now - self.started >= LOG_AFTER {
            self.is_logged = true;
            let mut last = LAST_LOGGED.lock();
            if last.is_none_or(|at| now.saturating_duration_since(at) >= LOG_EVERY) {
                *last = Some(now);
                tracing::warn!(code = failure.code.name(), error = %failure, "a call has failed for {LOG_AFTER:?} and is still being retried");
            }
        }
        let pause = self.backoff.next_pause().min(self.deadline - now);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = change => {}
        }
        Ok(())
    }

    /// Notes that a part of the call may have had an effect.
    pub(crate) fn note_effect(&mut self) {
        self.unknown = true;
    }

    /// Converts the last attempt's failure to the error that the caller gets.
    pub(crate) fn final_failure(&self, failure: Failure) -> Failure {
        let code = match failure.code {
            _ if self.unknown => Code::OutcomeUnknown,
            // The caller has no other node to go to.
            Code::NotOwner => Code::Unavailable,
            code => code,
        };
        Failure { code, ..failure }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn failure(code: Code) -> Failure {
        Failure::new(code, "as the test wants it")
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_is_retried_until_its_time_is_up() {
        let started = Instant::now();
        let mut retries = Retries::new(RetryTimeout(Duration::from_secs(3)));
        let mut count = 0;
        let last = loop {
            match retries.wait(failure(Code::NotOwner), pending()).await {
                Ok(()) => count += 1,
                Err(last) => break last,
            }
        };
        assert_eq!(last.code, Code::Unavailable);
        assert_eq!(started.elapsed(), Duration::from_secs(3));
        assert!((15..30).contains(&count), "{count}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_outcome_is_reported_in_the_end() {
        let mut retries = Retries::new(RetryTimeout(Duration::from_millis(1)));
        let first = retries.wait(failure(Code::OutcomeUnknown), pending()).await;
        first.unwrap();
        let last = retries.wait(failure(Code::Unavailable), pending()).await;
        assert_eq!(last.unwrap_err().code, Code::OutcomeUnknown);
    }
}
