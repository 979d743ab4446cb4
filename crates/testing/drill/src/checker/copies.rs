//! Compares the rows of a copy, which may lack the latest writes, with the history. Does no I/O.

use std::collections::HashMap;

use tokio::time::Instant;

use super::{Anomaly, Checker};
use crate::{
    history::{Event, Row},
    violations::Violations,
};

/// What a copy lacks of everything that was acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Number of keys whose latest change is missing.
    pub rows: u64,
    /// When the first missing change was acknowledged.
    pub since: Option<Instant>,
}

/// Checks the history up to `until`, and the rows of a copy that was made at that time. Writes
/// acknowledged by `complete` must be in the copy. Each later write must be there completely or not
/// at all, and the copy may contain nothing else.
#[must_use]
pub fn check_copy(
    events: &[(Instant, Event)],
    complete: Option<Instant>,
    until: Instant,
    rows: &[Row],
) -> (Violations<Anomaly>, Lost) {
    let events_by = |moment| events.partition_point(|(at, _)| *at <= moment);
    let mut checker = Checker::default();
    for (_, event) in &events[..events_by(until)] {
        checker.step(event);
    }
    let complete = complete.map_or(0, events_by);
    let mut lost = Lost::default();
    // How many keys have each write, and how many do not.
    let mut writes: HashMap<usize, (usize, usize)> = HashMap::new();
    let mut found = checker.by_key(rows);
    let keys: Vec<i64> = checker.steps.keys().copied().collect();
    for key in keys {
        let serial = found.remove(&key);
        let steps = &checker.steps[&key];
        let place = steps.iter().rposition(|step| step.holds == serial);
        let has = place.map_or(0, |at| at + 1);
        let missing = steps[has..].iter().filter_map(|step| step.certain).min();
        if let Some(event) = missing {
            let at = events[event - 1].0;
            lost.rows += 1;
            lost.since = Some(lost.since.map_or(at, |since| since.min(at)));
        }
        // A key without a row is ambiguous: the row may not be written yet, or deleted already.
        if serial.is_some() || steps.iter().all(|step| step.holds.is_some()) {
            for (at, step) in steps.iter().enumerate() {
                let (there, absent) = writes.entry(step.write).or_default();
                *(if at < has { there } else { absent }) += 1;
            }
        }
        checker.check_key(complete, key, serial);
    }
    for (key, serial) in found {
        let text = format!("key {key} with serial {serial} was not written before the copy");
        checker.violations.add(Anomaly::Phantom, &text);
    }
    for (write, (there, absent)) in writes {
        if there > 0 && absent > 0 {
            let text =
                format!("write {write}: the copy has {there} of its rows and lacks {absent}");
            checker.violations.add(Anomaly::Torn, &text);
        }
    }
    (checker.violations, lost)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::history::WriteOutcome;

    /// Second 1: keys 1 and 2 are written together. Second 3: key 1 is replaced. Second 5: key 3 is
    /// written, second 7: key 2 is deleted.
    fn history(start: Instant) -> Vec<(Instant, Event)> {
        let writes = [
            vec![(1, Some(10)), (2, Some(20))],
            vec![(1, Some(11))],
            vec![(3, Some(30))],
            vec![(2, None)],
        ];
        let mut events = Vec::new();
        for (write, changes) in writes.into_iter().enumerate() {
            let at = start + Duration::from_secs(2 * write as u64 + 1);
            let shard = Some(0);
            events.push((at, Event::WriteBegan { shard, changes }));
            let outcome = WriteOutcome::Acked;
            events.push((at, Event::WriteEnded { write, outcome }));
        }
        events
    }

    #[track_caller]
    fn check(complete: u64, until: u64, rows: &[(i64, i64)], expect: &[Anomaly], lost: (u64, u64)) {
        let start = Instant::now();
        let second = |seconds| start + Duration::from_secs(seconds);
        let rows = rows.iter().map(|(key, serial)| Row {
            key: *key,
            serial: *serial,
        });
        let rows: Vec<Row> = rows.collect();
        let copy = check_copy(
            &history(start),
            Some(second(complete)),
            second(until),
            &rows,
        );
        let found: Vec<Anomaly> = copy.0.counts.keys().copied().collect();
        assert_eq!(found, expect, "{:?}", copy.0.texts);
        let since = (lost.0 > 0).then(|| second(lost.1));
        assert_eq!((copy.1.rows, copy.1.since), (lost.0, since));
    }

    #[test]
    fn a_copy_may_lack_what_came_after_it_was_complete() {
        check(9, 9, &[(1, 11), (3, 30)], &[], (0, 0));
        check(4, 9, &[(1, 11), (2, 20)], &[], (2, 5));
        check(2, 9, &[(1, 10), (2, 20)], &[], (3, 3));
        check(2, 4, &[(1, 11), (2, 20)], &[], (0, 0));
    }

    #[test]
    fn other_differences_are_found() {
        use Anomaly::{Lost, Phantom, Stale, Torn};
        check(6, 9, &[(1, 11), (2, 20)], &[Lost], (2, 5));
        check(4, 9, &[(1, 10), (2, 20)], &[Stale], (3, 3));
        check(2, 4, &[(1, 11), (2, 20), (3, 30)], &[Phantom], (0, 0));
        check(0, 4, &[(2, 20)], &[Torn], (1, 1));
    }
}
