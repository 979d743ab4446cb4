//! The hybrid logical clock: its timestamps follow the wall clock, and keep rising when the wall
//! clock does not (Kulkarni et al., *Logical Physical Clocks*, 2014).

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use holdfast_types::Timestamp;

use crate::Clock;

/// Generates strictly increasing timestamps. Shared by reference between threads.
#[derive(Debug)]
pub struct Hlc {
    clock: Arc<dyn Clock>,
    last: AtomicU64,
}

impl Hlc {
    /// A clock that has generated no timestamp yet.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            last: AtomicU64::new(0),
        }
    }

    /// The next timestamp: the wall clock or the successor of [`Self::last`], whichever is larger.
    /// Those that [stand for a time](Timestamp::is_time) are skipped.
    pub fn next(&self) -> Timestamp {
        let now = Timestamp::from_unix_ms(self.clock.unix_ms()).0;
        let rise = |last: u64| {
            let next = now.max(last.saturating_add(1));
            next.saturating_add(Timestamp(next).is_time().into())
        };
        let before = self.last.update(Ordering::SeqCst, Ordering::SeqCst, rise);
        Timestamp(rise(before))
    }

    /// Records a timestamp generated elsewhere: every later [`Self::next`] is above it.
    ///
    /// The caller must check that `seen` is plausible. A timestamp far in the future moves this
    /// clock there too.
    pub fn observe(&self, seen: Timestamp) {
        self.last.fetch_max(seen.0, Ordering::SeqCst);
    }

    /// The largest timestamp generated or observed.
    #[must_use]
    pub fn last(&self) -> Timestamp {
        Timestamp(self.last.load(Ordering::SeqCst))
    }

    /// The larger of the wall clock and [`Self::last`], without generating a timestamp.
    /// [`Self::next`] never returns less.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.last()
            .max(Timestamp::from_unix_ms(self.clock.unix_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ManualClock;

    #[test]
    fn timestamps_rise_while_the_wall_clock_stands_still_or_goes_back() {
        let clock = ManualClock::new(1_000);
        let hlc = Hlc::new(Arc::new(clock.clone()));
        let first = hlc.next();
        assert_eq!(first, Timestamp::from_unix_ms(1_000));
        assert_eq!(hlc.next(), first.next());
        clock.set(1);
        assert_eq!(hlc.next(), first.next().next());
        clock.set(2_000);
        assert_eq!(hlc.next(), Timestamp::from_unix_ms(2_000));
    }

    #[test]
    fn a_timestamp_is_above_every_observed_one() {
        let hlc = Hlc::new(Arc::new(ManualClock::new(5)));
        hlc.observe(Timestamp::from_unix_ms(9));
        hlc.observe(Timestamp::from_unix_ms(7));
        assert_eq!(hlc.last(), Timestamp::from_unix_ms(9));
        assert_eq!(hlc.next(), Timestamp::from_unix_ms(9).next());
    }

    #[test]
    fn no_timestamp_stands_for_a_time() {
        let hlc = Hlc::new(Arc::new(ManualClock::new(5)));
        hlc.observe(Timestamp::end_of_unix_ms(9).as_position());
        assert_eq!(hlc.next(), Timestamp::from_unix_ms(10));
    }

    #[test]
    fn threads_never_get_the_same_timestamp() {
        let hlc = Hlc::new(Arc::new(ManualClock::new(1)));
        let mut timestamps: Vec<Timestamp> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4)
                .map(|_| scope.spawn(|| (0..1_000).map(|_| hlc.next()).collect::<Vec<_>>()))
                .collect();
            threads
                .into_iter()
                .flat_map(|t| t.join().unwrap())
                .collect()
        });
        timestamps.sort_unstable();
        timestamps.dedup();
        assert_eq!(timestamps.len(), 4_000);
    }
}
