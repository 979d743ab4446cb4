//! Decides how often the store is measured. Does no I/O and reads no clock.

use std::time::Duration;

/// Interval between measurements of a local store.
const LOCAL_PERIOD: Duration = Duration::from_secs(3);
/// Interval between measurements of a bucket whose history has a limit, or was trimmed recently.
const LIMITED_PERIOD: Duration = Duration::from_secs(30);
/// Measuring a large store takes at most one part in this many of the time.
const IDLE_SHARE: u32 = 100;
/// Deleted files keep their space while query-nodes map them, which is about this long.
pub(super) const RELEASE_TIME: Duration = Duration::from_secs(12);

/// What makes the next measurement of the store urgent.
#[derive(Clone, Copy, Default)]
pub(super) struct Urgency {
    /// The store is a folder.
    pub(super) is_local: bool,
    /// The history has a limit, or was trimmed recently.
    pub(super) is_limited: bool,
    /// The last round has failed.
    pub(super) is_failing: bool,
    /// The local disk has too little free space.
    pub(super) is_short: bool,
}

impl Urgency {
    /// The pause after a round that `took` so long. It is at most `period`.
    pub(super) fn pause(self, took: Duration, period: Duration) -> Duration {
        let pause = match (self.is_local, self.is_limited || self.is_failing) {
            // Each flush that fails fills the disk for a moment.
            (true, _) if self.is_failing => RELEASE_TIME,
            _ if self.is_short => took,
            (true, true) => LOCAL_PERIOD.max(took * 4),
            (true, false) => LOCAL_PERIOD.max(took * IDLE_SHARE),
            (false, true) => LIMITED_PERIOD,
            (false, false) => period,
        };
        pause.min(period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_measured_more_often_the_sooner_it_may_be_full() {
        let bucket = Urgency::default();
        let folder = Urgency {
            is_local: true,
            ..bucket
        };
        let limited = |it| Urgency {
            is_limited: true,
            ..it
        };
        let failing = |it| Urgency {
            is_failing: true,
            ..it
        };
        let short = Urgency {
            is_short: true,
            ..folder
        };
        // The case, the urgency, and the seconds of the round and of the pause.
        let rows = [
            ("a bucket", bucket, 1, 600),
            ("a bucket with a limit", limited(bucket), 1, 30),
            ("a bucket that fails", failing(bucket), 1, 30),
            ("a small folder", folder, 0, 3),
            ("a large folder", folder, 2, 200),
            ("a huge folder", folder, 20, 600),
            ("a large folder with a limit", limited(folder), 2, 8),
            ("a full disk", short, 2, 2),
            ("a full disk that fails", failing(short), 2, 12),
        ];
        for (name, urgency, took, pause) in rows {
            let found = urgency.pause(Duration::from_secs(took), Duration::from_secs(600));
            assert_eq!(found.as_secs(), pause, "{name}");
        }
    }
}
