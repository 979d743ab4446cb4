//! When to retry a call that a model server has refused.
//!
//! Only calls that the server says it did not execute are retried, so none is paid for twice.

use std::time::Duration;

use holdfast_runtime::Backoff;
use holdfast_types::{Code, Failure};
use reqwest::header::{DATE, HeaderMap, RETRY_AFTER};
use tokio::time::Instant;

/// The first backoff, which doubles up to [`PAUSE_MAX`]. It applies if the server specifies no
/// pause.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(200);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(16);
/// Maximum retries of a call that gets a server error.
const REPEATS_MAX: u32 = 2;
/// The usual window of a rate limit. A call that is rejected for longer may be too large to ever
/// pass, so it is split.
const LIMIT_PERIOD: Duration = Duration::from_secs(60);
/// A call is also split once it has been rejected after this many pauses that the server asked for.
const ASKED_PAUSES_MAX: u32 = 2;

/// A failed call to a model server, with its cause.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) failure: Failure,
    pub(crate) cause: Cause,
}

/// Why a call was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A rate limit. The server may have said for how long.
    RateLimit(Option<Duration>),
    /// The server is failing, or starting up.
    OutOfOrder,
    /// The call has too much text.
    TooLarge,
    /// Another attempt would not help, or might be paid for again.
    Other,
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let cause = Cause::Other;
        Self { failure, cause }
    }
}

/// How long a rate limit is waited out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// The longest wait, counted from the last response that the request got.
    pub wait_max: Duration,
    /// The time at which waiting ends in any case.
    pub deadline: Option<Instant>,
}

/// What to do after a refusal.
#[derive(Debug, PartialEq)]
pub(crate) struct Retry {
    pub(crate) at: Instant,
    /// Whether to send each half of the texts separately.
    pub(crate) divides: bool,
}

/// The attempts of one call.
#[derive(Debug)]
pub(crate) struct Attempts {
    patience: Patience,
    can_divide: bool,
    /// Since when the call has been refused with no other call of its request answered.
    since: Instant,
    refused: u32,
    out_of_order: u32,
}

impl Attempts {
    pub(crate) fn new(patience: Patience, texts: usize, now: Instant) -> Self {
        Self {
            patience,
            can_divide: texts > 1,
            since: now,
            refused: 0,
            out_of_order: 0,
        }
    }

    /// Decides whether and when to retry after a refusal. `answered` is when the request began, or
    /// when one of its calls last succeeded.
    ///
    /// # Errors
    /// The call's failure if it can't be retried; `RateLimited` if a rate limit lasts too long.
    pub(crate) fn after(
        &mut self,
        Refusal { failure, cause }: Refusal,
        answered: Instant,
        now: Instant,
    ) -> Result<Retry, Failure> {
        if answered > self.since {
            self.since = answered;
            self.refused = 0;
        }
        let growing = |before: u32| Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(before);
        let (pause, divides) = match cause {
            Cause::TooLarge if self.can_divide => (Duration::ZERO, true),
            Cause::OutOfOrder if self.out_of_order < REPEATS_MAX => {
                self.out_of_order += 1;
                (growing(self.out_of_order - 1), false)
            }
            Cause::RateLimit(asked) => {
                let pause = asked.map_or(growing(self.refused), |asked| asked.max(PAUSE_MIN));
                let wait_max = self.patience.wait_max;
                let waited = now.saturating_duration_since(answered);
                let left = self
                    .patience
                    .deadline
                    .map(|end| end.saturating_duration_since(now));
                if waited.saturating_add(pause) > wait_max || left.is_some_and(|left| pause > left)
                {
                    let waited = waited.as_secs();
                    let pause = pause.as_secs_f32();
                    let problem = format!(
                        "{}. After {waited} s, another {pause:.1} s is too long to wait: try again later, or raise the rate limit there",
                        failure.message
                    );
                    return Err(Failure::new(Code::RateLimited, problem));
                }
                let never_fits = now.saturating_duration_since(self.since) > LIMIT_PERIOD
                    || (asked.is_some() && self.refused >= ASKED_PAUSES_MAX);
                self.refused += 1;
                (pause, never_fits && self.can_divide)
            }
            Cause::TooLarge | Cause::OutOfOrder | Cause::Other => return Err(failure),
        };
        let at = now + pause;
        Ok(Retry { at, divides })
    }
}

/// The pause that a response's headers ask for. A date is compared with the response's own date,
/// not with the local clock.
pub(crate) fn asked_pause(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: &str| Some(headers.get(name)?.to_str().ok()?.trim());
    let number = |name: &str, per_second: f64| {
        let number: f64 = text(name)?.parse().ok()?;
        Duration::try_from_secs_f64(number / per_second).ok()
    };
    let date = |name: &str| httpdate::parse_http_date(text(name)?).ok();
    let until = || {
        date(RETRY_AFTER.as_str())?
            .duration_since(date(DATE.as_str())?)
            .ok()
    };
    let exact = number("retry-after-ms", 1_000.0);
    exact
        .or_else(|| number(RETRY_AFTER.as_str(), 1.0))
        .or_else(until)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The pauses of a call that is always refused, up to the one after which it is divided or fails.
    fn pauses(cause: Cause, texts: usize, deadline: Option<u32>) -> (Vec<u128>, Option<Code>) {
        let began = Instant::now();
        let patience = Patience {
            wait_max: 120 * SECOND,
            deadline: deadline.map(|seconds| began + seconds * SECOND),
        };
        let mut attempts = Attempts::new(patience, texts, began);
        let mut now = began;
        let mut pauses = Vec::new();
        loop {
            let failure = Failure::new(Code::Unavailable, "no");
            match attempts.after(Refusal { failure, cause }, began, now) {
                Err(failure) => return (pauses, Some(failure.code)),
                Ok(Retry { at, divides }) => {
                    pauses.push((at - now).as_millis());
                    now = at;
                    if divides {
                        return (pauses, None);
                    }
                }
            }
        }
    }

    #[test]
    fn each_cause_has_its_pauses() {
        let limit = |seconds| Cause::RateLimit(Some(seconds * SECOND));
        let limited = Some(Code::RateLimited);
        let busy = Some(Code::Unavailable);
        assert_eq!(pauses(limit(50), 1, None), (vec![50_000; 2], limited));
        assert_eq!(pauses(limit(50), 1, Some(60)), (vec![50_000], limited));
        assert_eq!(pauses(limit(u32::MAX), 1, None), (vec![], limited));
        assert_eq!(pauses(limit(5), 2, None), (vec![5_000; 3], None));
        let (unasked, end) = pauses(Cause::RateLimit(None), 2, None);
        assert!(matches!(unasked[..], [150..=200, 300..=400, 600..=800, ..]));
        assert_eq!(end, None);
        assert!(unasked.iter().sum::<u128>() > 60_000);
        let (failing, end) = pauses(Cause::OutOfOrder, 2, None);
        assert!(matches!(failing[..], [150..=200, 300..=400]));
        assert_eq!(end, busy);
        assert_eq!(pauses(Cause::TooLarge, 2, None), (vec![0], None));
        assert_eq!(pauses(Cause::TooLarge, 1, None), (vec![], busy));
        assert_eq!(pauses(Cause::Other, 2, None), (vec![], busy));
    }

    #[test]
    fn a_pause_is_named_in_seconds_milliseconds_or_as_a_date() {
        let asked = |headers: &[(&'static str, &str)]| {
            let mut all = HeaderMap::new();
            for (name, value) in headers {
                all.insert(*name, value.parse().unwrap());
            }
            asked_pause(&all).map(|pause| pause.as_millis())
        };
        let seconds = ("retry-after", "2");
        assert_eq!(asked(&[seconds]), Some(2_000));
        assert_eq!(asked(&[seconds, ("retry-after-ms", "1500")]), Some(1_500));
        let now = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
        let later = ("retry-after", "Sun, 06 Nov 1994 08:50:07 GMT");
        assert_eq!(asked(&[now, later]), Some(30_000));
        for wrong in ["-1", "NaN", "1e300", "soon"] {
            assert_eq!(asked(&[("retry-after", wrong)]), None);
        }
    }
}
