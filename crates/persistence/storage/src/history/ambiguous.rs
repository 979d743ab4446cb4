//! The times that name no single position of the log.
//!
//! A time means the records whose timestamps are not later. That is wrong for a time at which the
//! timestamps were ahead of the clock, and for one that the clock has skipped or shown twice. The
//! log does not show those periods afterwards, so they are kept in the metadata.

use bytes::Bytes;
use holdfast_meta::{MetaError, Txn, TxnOutcome, envelope};
use holdfast_runtime::steady_clock::Step;

use super::History;
use crate::manifests::LoadError;

/// Key of the [`AmbiguousTimes`].
pub(crate) const AMBIGUOUS: &str = "coordinator/history-ambiguous";
/// Timestamps follow the clock if they differ from it by at most this. A take-over and a client's
/// read may move them a few seconds ahead.
const TOLERANCE_MS: u64 = 5_000;
/// How far a restart moves timestamps that are ahead already.
const RESTART_DRIFT_MS: u64 = 100;
/// Maximum number of periods, and of leaps.
const KEPT_MAX: usize = 64;
const ENTRY_BYTES: usize = 17;
const PERIOD: u8 = 1;
const LEAP: u8 = 2;

/// Some Unix milliseconds, including the first and the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Period {
    /// The first millisecond.
    pub from_ms: u64,
    /// The last millisecond.
    pub until_ms: u64,
}

impl Period {
    fn contains(self, ms: u64) -> bool {
        (self.from_ms..=self.until_ms).contains(&ms)
    }

    fn length_ms(self) -> u64 {
        self.until_ms.saturating_sub(self.from_ms)
    }
}

/// What is known about the times at which timestamps did not follow the clock. It only grows, and
/// noting the same event again changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AmbiguousTimes {
    /// In order, and without overlaps.
    periods: Vec<Period>,
    /// Where the clock has gone forward unobserved, in order. Only a later step back shows that this
    /// was a wrong clock, and not the time that a machine was off.
    leaps: Vec<Period>,
}

impl AmbiguousTimes {
    /// The ambiguous periods, in order.
    #[must_use]
    pub fn periods(&self) -> &[Period] {
        &self.periods
    }

    /// The ambiguous period that has this millisecond.
    #[must_use]
    pub fn at(&self, ms: u64) -> Option<Period> {
        self.periods.iter().copied().find(|it| it.contains(ms))
    }

    /// Makes the times from `from_ms` to `until_ms` ambiguous.
    pub fn add(&mut self, from_ms: u64, until_ms: u64) {
        let mut new = Period { from_ms, until_ms };
        self.periods.retain(|old| {
            let is_apart = old.until_ms.saturating_add(1) < from_ms
                || until_ms.saturating_add(1) < old.from_ms;
            if !is_apart {
                new.from_ms = new.from_ms.min(old.from_ms);
                new.until_ms = new.until_ms.max(old.until_ms);
            }
            is_apart
        });
        self.periods.push(new);
        self.periods.sort_unstable();
        // The oldest two become one, so that no ambiguous time is ever forgotten.
        if self.periods.len() > KEPT_MAX {
            let oldest = self.periods.remove(0);
            self.periods[0].from_ms = oldest.from_ms;
        }
    }

    /// Notes the newest timestamp at the time `now_ms`. If it is ahead, it got there after
    /// `since_ms`.
    pub fn note_newest(&mut self, since_ms: u64, now_ms: u64, newest_ms: u64) {
        if newest_ms > now_ms.saturating_add(TOLERANCE_MS) {
            let known = self.at(now_ms).map(|it| it.from_ms);
            self.add(known.unwrap_or_else(|| since_ms.min(now_ms)), newest_ms);
        }
    }

    /// Notes that the clock has gone back to `now_ms` from `newest_ms`, if that is later. It may have
    /// been wrong since its last leap of that size.
    pub fn note_setback(&mut self, now_ms: u64, newest_ms: u64) {
        let lead_ms = newest_ms.saturating_sub(now_ms);
        let explains = |it: &&Period| {
            it.from_ms <= now_ms && it.length_ms().saturating_add(TOLERANCE_MS) >= lead_ms
        };
        let leap = self.leaps.iter().rfind(explains);
        self.note_newest(leap.map_or(now_ms, |it| it.from_ms), now_ms, newest_ms);
    }

    /// Notes a jump of the clock while it was running.
    pub fn note_step(&mut self, Step { to_ms, by_ms }: Step) {
        let before_ms = to_ms.saturating_add_signed(by_ms.saturating_neg());
        if to_ms > before_ms.saturating_add(TOLERANCE_MS) {
            self.add(before_ms, to_ms);
            self.note_boot(before_ms, to_ms);
        } else {
            self.note_setback(to_ms, before_ms);
        }
    }

    /// Notes that the time was taken anew from a machine's clock, which showed `now_ms`. The last
    /// timestamp before that was at `last_ms`.
    pub fn note_boot(&mut self, last_ms: u64, now_ms: u64) {
        // The clock was behind the timestamps to the end, and may have been corrected only now.
        let was_behind = |it: &&Period| {
            (it.from_ms..=it.until_ms.saturating_add(RESTART_DRIFT_MS)).contains(&last_ms)
        };
        if let Some(period) = self.periods.iter().find(was_behind).copied() {
            self.add(period.from_ms, now_ms);
        }
        let leap = Period {
            from_ms: last_ms.saturating_add(1),
            until_ms: now_ms,
        };
        if leap.length_ms() > TOLERANCE_MS {
            self.add_leap(leap);
        }
    }

    /// Adds all that `other` knows.
    pub fn merge(&mut self, other: &Self) {
        for period in &other.periods {
            self.add(period.from_ms, period.until_ms);
        }
        for leap in &other.leaps {
            self.add_leap(*leap);
        }
    }

    fn add_leap(&mut self, leap: Period) {
        if let Err(place) = self.leaps.binary_search(&leap) {
            self.leaps.insert(place, leap);
        }
        if self.leaps.len() > KEPT_MAX {
            self.leaps.remove(0);
        }
    }

    fn encode(&self) -> Bytes {
        let mut payload = Vec::new();
        for (kind, periods) in [(PERIOD, &self.periods), (LEAP, &self.leaps)] {
            for period in periods {
                payload.push(kind);
                payload.extend(period.from_ms.to_le_bytes());
                payload.extend(period.until_ms.to_le_bytes());
            }
        }
        envelope::seal(AMBIGUOUS, &payload)
    }

    fn decode(value: &Bytes) -> Result<Self, MetaError> {
        let damaged = || MetaError::Damaged {
            what: AMBIGUOUS.to_owned(),
            problem: "it is not a list of periods".to_owned(),
        };
        let mut times = Self::default();
        for entry in envelope::open(AMBIGUOUS, value)?.chunks(ENTRY_BYTES) {
            let ([from_ms, until_ms], []) = entry[1..].as_chunks::<8>() else {
                return Err(damaged());
            };
            let from_ms = u64::from_le_bytes(*from_ms);
            let until_ms = u64::from_le_bytes(*until_ms);
            match entry[0] {
                PERIOD => times.add(from_ms, until_ms),
                LEAP => times.add_leap(Period { from_ms, until_ms }),
                _ => return Err(damaged()),
            }
        }
        Ok(times)
    }
}

impl History {
    /// Adds `new` to the stored ambiguous times, and returns them all. Writes only if they change.
    ///
    /// # Errors
    /// The metadata store fails, or the value is damaged.
    pub async fn merge_ambiguous(&self, new: &AmbiguousTimes) -> Result<AmbiguousTimes, LoadError> {
        let meta = self.manifests.meta();
        loop {
            let stored = meta.get(AMBIGUOUS).await?;
            let known = stored.as_ref().map(|it| AmbiguousTimes::decode(&it.value));
            let known = known.transpose()?.unwrap_or_default();
            let mut all = known.clone();
            all.merge(new);
            if all == known {
                return Ok(all);
            }
            let txn = Txn::new().put(AMBIGUOUS, all.encode());
            let txn = txn.expect_unchanged(AMBIGUOUS, stored.as_ref());
            if meta.txn(txn).await? != TxnOutcome::Failed {
                return Ok(all);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 12 * HOUR;

    #[track_caller]
    fn check(times: &AmbiguousTimes, expect: &[(u64, u64)]) {
        let found = times.periods().iter().map(|it| (it.from_ms, it.until_ms));
        assert_eq!(Vec::from_iter(found), expect);
    }

    #[test]
    fn a_lead_is_ambiguous_from_the_last_look_on_unless_it_is_small_or_known() {
        let mut times = AmbiguousTimes::default();
        times.note_newest(NOON - 9, NOON, NOON + 2_000);
        check(&times, &[]);
        times.note_newest(NOON - 9, NOON, NOON + HOUR);
        times.note_newest(0, NOON + 7, NOON + HOUR + 20);
        check(&times, &[(NOON - 9, NOON + HOUR + 20)]);
    }

    #[test]
    fn a_clock_that_goes_back_was_wrong_since_its_leap() {
        let mut times = AmbiguousTimes::default();
        times.note_boot(HOUR, 3 * HOUR);
        times.note_boot(NOON, NOON + HOUR);
        times.note_boot(NOON + HOUR + 1_000, NOON + HOUR + 9_000);
        check(&times, &[]);
        // It was an hour ahead for two hours.
        times.note_setback(NOON + 2 * HOUR, NOON + 3 * HOUR);
        check(&times, &[(NOON + 1, NOON + 3 * HOUR)]);
    }

    #[test]
    fn a_clock_that_was_behind_is_ambiguous_until_its_correction() {
        let mut times = AmbiguousTimes::default();
        times.note_setback(NOON - HOUR, NOON);
        times.note_boot(NOON + 20, NOON + 3_000);
        check(&times, &[(NOON - HOUR, NOON + 3_000)]);
        times.note_boot(NOON + 4_000, NOON + HOUR);
        check(&times, &[(NOON - HOUR, NOON + 3_000)]);
    }

    #[test]
    fn steps_make_ambiguous_what_they_skip_or_repeat_however_often_they_are_noted() {
        let step = |to_ms, by_ms| Step { to_ms, by_ms };
        let mut times = AmbiguousTimes::default();
        for _ in 0..2 {
            times.note_step(step(HOUR, -2_000));
            times.note_step(step(2 * HOUR, -60_000));
            times.note_step(step(NOON, 60_000));
            check(
                &times,
                &[(2 * HOUR, 2 * HOUR + 60_000), (NOON - 60_000, NOON)],
            );
        }
    }

    #[test]
    fn too_many_periods_are_joined_and_not_forgotten() {
        let mut times = AmbiguousTimes::default();
        (0..100).for_each(|hour| times.add(hour * HOUR, hour * HOUR + 1));
        assert_eq!(times.periods().len(), KEPT_MAX);
        assert!((0..100).all(|hour| times.at(hour * HOUR).is_some()));
        assert_eq!(times.at(99 * HOUR - 1), None);
    }

    #[test]
    fn the_bytes_never_change() {
        let mut times = AmbiguousTimes::default();
        times.add(1, 2);
        times.note_boot(0x0fff, 0x4000);
        let payload =
            b"\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x02\0\x10\0\0\0\0\0\0\0\x40\0\0\0\0\0\0";
        let golden = envelope::seal("coordinator/history-ambiguous", payload);
        assert_eq!(times.encode(), golden);
        assert_eq!(AmbiguousTimes::decode(&golden).unwrap(), times);
        assert!(AmbiguousTimes::decode(&envelope::seal(AMBIGUOUS, &payload[..20])).is_err());
    }
}
