//! Reports refused logins in the server's log. Clients often hide the reason, so this is where an
//! operator finds it.

use std::{net::IpAddr, time::Duration};

use parking_lot::Mutex;

use super::Refused;

/// Minimum time between two lines, so that unauthenticated clients cannot fill the log.
const INTERVAL: Duration = Duration::from_secs(10);

/// Logs a refused login, unless one was logged a moment ago.
#[derive(Default)]
pub(super) struct RefusalLog(Mutex<State>);

#[derive(Default)]
struct State {
    /// Monotonic time of the last line.
    logged: Option<Duration>,
    /// The number of refusals since the last logged line.
    skipped: u64,
}

impl RefusalLog {
    pub(super) fn note(&self, why: Refused, user: &str, from: Option<IpAddr>, now: Duration) {
        let Some(skipped) = self.is_due(now) else {
            return;
        };
        let from = from.map(tracing::field::display);
        tracing::warn!(user, from, skipped, reason = %why, "a login was refused");
    }

    /// If a line is due, the number of refusals that were not logged since the previous one.
    fn is_due(&self, now: Duration) -> Option<u64> {
        let mut state = self.0.lock();
        if state.logged.is_some_and(|logged| now < logged + INTERVAL) {
            state.skipped += 1;
            return None;
        }
        state.logged = Some(now);
        Some(std::mem::take(&mut state.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_without_a_line_are_counted_in_the_next() {
        let log = RefusalLog::default();
        let due = [0, 1, 9, 10, 11, 60].map(|at| log.is_due(Duration::from_secs(at)));
        assert_eq!(due, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
