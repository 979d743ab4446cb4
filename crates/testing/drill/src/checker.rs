//! Checks that everything that readers saw is consistent with what writers were told. Does no I/O;
//! one pass over the history.
//!
//! Each key has a list of changes, in the order in which its only writer made them. A change is
//! *certain* once it was acknowledged or seen. For each key, a strong read must see the last change
//! that was certain when the read started, or a later one.

mod copies;

use std::{collections::HashMap, fmt};

use crate::{
    history::{Change, Event, ReadResult, Row, WriteOutcome},
    violations::Violations,
};

/// Something that must never happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// A row that must exist is missing.
    Lost,
    /// A read returned an older state of a key than one that had been acknowledged or read before.
    Stale,
    /// A row exists that was refused or never written.
    Phantom,
    /// A key exists twice.
    Duplicated,
    /// Only a part of a write took effect.
    Torn,
    /// The number of rows is impossible.
    Miscounted,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "lost",
            Self::Stale => "stale",
            Self::Phantom => "phantom",
            Self::Duplicated => "duplicated",
            Self::Torn => "torn",
            Self::Miscounted => "miscounted",
        })
    }
}

pub use copies::{Lost, check_copy};

/// One change of a key.
#[derive(Debug)]
struct KeyChange {
    write: usize,
    holds: Option<i64>,
    /// The event since which the change is certain.
    certain: Option<usize>,
}

#[derive(Debug)]
struct Write {
    keys: Vec<i64>,
    outcome: Option<WriteOutcome>,
}

/// A read that has not been answered yet.
#[derive(Debug)]
struct Reading {
    began: usize,
    /// Minimum and maximum number of rows that were possible at any moment since the read began.
    rows_min: i64,
    rows_max: i64,
}

/// The state after a part of the history.
#[derive(Debug, Default)]
pub struct Checker {
    steps: HashMap<i64, Vec<KeyChange>>,
    writes: Vec<Write>,
    reads: usize,
    reading: HashMap<usize, Reading>,
    /// Number of the current event.
    now: usize,
    /// Minimum and maximum number of rows that are possible now.
    rows_min: i64,
    rows_max: i64,
    violations: Violations<Anomaly>,
}

/// Checks a history and returns everything that is wrong with it.
pub fn check<'a>(events: impl IntoIterator<Item = &'a Event>) -> Violations<Anomaly> {
    let mut checker = Checker::default();
    for event in events {
        checker.step(event);
    }
    checker.violations
}

impl Checker {
    fn step(&mut self, event: &Event) {
        self.now += 1;
        match event {
            Event::WriteBegan { changes, .. } => self.write_began(changes),
            Event::WriteEnded { write, outcome } => self.write_ended(*write, *outcome),
            Event::ReadBegan => {
                let reading = Reading {
                    began: self.now,
                    rows_min: self.rows_min,
                    rows_max: self.rows_max,
                };
                self.reading.insert(self.reads, reading);
                self.reads += 1;
            }
            Event::ReadEnded { read, result } => {
                let reading = self
                    .reading
                    .remove(read)
                    .expect("every read that ended had started");
                if let Some(result) = result {
                    self.check_read(&reading, result);
                }
            }
            Event::Settled => self.settle(),
        }
        for reading in self.reading.values_mut() {
            reading.rows_min = reading.rows_min.min(self.rows_min);
            reading.rows_max = reading.rows_max.max(self.rows_max);
        }
    }

    fn write_began(&mut self, changes: &[Change]) {
        let write = self.writes.len();
        let keys = changes.iter().map(|(key, _)| *key).collect();
        self.writes.push(Write {
            keys,
            outcome: None,
        });
        for (key, holds) in changes {
            let step = KeyChange {
                write,
                holds: *holds,
                certain: None,
            };
            self.change(*key, |steps| steps.push(step));
        }
    }

    fn write_ended(&mut self, write: usize, outcome: WriteOutcome) {
        let now = self.now;
        let keys = std::mem::take(&mut self.writes[write].keys);
        for key in &keys {
            let mut seen = false;
            self.change(*key, |steps| match outcome {
                WriteOutcome::Acked => {
                    let own = steps.iter_mut().filter(|s| s.write == write);
                    own.for_each(|s| s.certain = s.certain.or(Some(now)));
                }
                WriteOutcome::Rejected => {
                    let own = |s: &KeyChange| s.write == write;
                    seen = steps.iter().any(|s| own(s) && s.certain.is_some());
                    steps.retain(|s| !own(s));
                }
                WriteOutcome::Unknown => {}
            });
            if seen {
                let text = format!("write {write} to key {key} was seen, and refused afterwards");
                self.violations.add(Anomaly::Phantom, &text);
            }
        }
        self.writes[write] = Write {
            keys,
            outcome: Some(outcome),
        };
    }

    /// Changes the list of a key, and updates the possible number of rows.
    fn change(&mut self, key: i64, change: impl FnOnce(&mut Vec<KeyChange>)) {
        let steps = self.steps.entry(key).or_default();
        let (rows_min, rows_max) = rows(steps);
        change(steps);
        let (least_now, most_now) = rows(steps);
        self.rows_min += least_now - rows_min;
        self.rows_max += most_now - rows_max;
    }

    fn check_read(&mut self, reading: &Reading, result: &ReadResult) {
        match result {
            ReadResult::Count(count) => {
                let rows_min = reading.rows_min;
                let rows_max = reading.rows_max;
                if !i64::try_from(*count).is_ok_and(|c| (rows_min..=rows_max).contains(&c)) {
                    let text = format!(
                        "{count} rows were counted, but there were {rows_min} to {rows_max}"
                    );
                    self.violations.add(Anomaly::Miscounted, &text);
                }
            }
            ReadResult::Some(rows) => {
                let found = self.by_key(rows);
                found.into_iter().for_each(|(key, serial)| {
                    self.check_key(reading.began, key, Some(serial));
                });
            }
            ReadResult::ForKeys { keys, rows } => {
                self.check_all_of(reading.began, keys.iter().copied(), rows);
            }
            ReadResult::All(rows) => {
                let keys: Vec<i64> = self.steps.keys().copied().collect();
                self.check_all_of(reading.began, keys.into_iter(), rows);
            }
        }
    }

    fn check_all_of(&mut self, began: usize, keys: impl Iterator<Item = i64>, rows: &[Row]) {
        let mut found = self.by_key(rows);
        for key in keys {
            let serial = found.remove(&key);
            self.check_key(began, key, serial);
        }
        for (key, serial) in found {
            let text = format!("key {key} with serial {serial} was not asked for, or not written");
            self.violations.add(Anomaly::Phantom, &text);
        }
    }

    /// Indexes rows by key, and reports duplicate keys.
    fn by_key(&mut self, rows: &[Row]) -> HashMap<i64, i64> {
        let mut found = HashMap::with_capacity(rows.len());
        for Row { key, serial } in rows {
            if let Some(other) = found.insert(*key, *serial) {
                let text = format!("key {key} has the serials {other} and {serial}");
                self.violations.add(Anomaly::Duplicated, &text);
            }
        }
        found
    }

    /// Checks the value that a read returned for one key. The read started at event `began`.
    fn check_key(&mut self, began: usize, key: i64, found: Option<i64>) {
        let none = Vec::new();
        let steps = self.steps.get(&key).unwrap_or(&none);
        let before = |step: &KeyChange| step.certain.is_some_and(|at| at <= began);
        let base = steps.iter().rposition(before);
        let must = base.and_then(|at| steps[at].holds);
        if found == must {
            return;
        }
        let later = base.map_or(0, |at| at + 1);
        let Some(at) = (later..steps.len()).find(|at| steps[*at].holds == found) else {
            let text = format!("key {key} had the serial {must:?}, and {found:?} was read");
            let written = steps.iter().any(|step| step.holds == found);
            let wrong = match found {
                None => Anomaly::Lost,
                Some(_) if written => Anomaly::Stale,
                Some(_) => Anomaly::Phantom,
            };
            return self.violations.add(wrong, &text);
        };
        let now = self.now;
        self.change(key, |steps| {
            let certain = &mut steps[at].certain;
            *certain = certain.or(Some(now));
        });
    }

    /// Decides writes of unknown outcome: those that are not visible by now never will be.
    fn settle(&mut self) {
        for write in 0..self.writes.len() {
            if matches!(
                self.writes[write].outcome,
                Some(WriteOutcome::Acked | WriteOutcome::Rejected)
            ) {
                continue;
            }
            let keys = self.writes[write].keys.clone();
            let mut there = 0;
            for key in &keys {
                self.change(*key, |steps| {
                    let own = |s: &KeyChange| s.write == write;
                    there += usize::from(steps.iter().any(|s| own(s) && s.certain.is_some()));
                    steps.retain(|s| !own(s) || s.certain.is_some());
                });
            }
            if there > 0 && there < keys.len() {
                let text = format!("write {write}: only {there} of the keys {keys:?} were changed");
                self.violations.add(Anomaly::Torn, &text);
            }
        }
    }
}

/// Minimum and maximum number of rows that a key can have now: zero or one.
fn rows(steps: &[KeyChange]) -> (i64, i64) {
    let base = steps.iter().rposition(|step| step.certain.is_some());
    let first = base.is_some_and(|at| steps[at].holds.is_some());
    let later = &steps[base.map_or(0, |at| at + 1)..];
    let mut rows_min = first;
    let mut rows_max = first;
    for step in later {
        rows_min &= step.holds.is_some();
        rows_max |= step.holds.is_some();
    }
    (i64::from(rows_min), i64::from(rows_max))
}

#[cfg(test)]
mod tests;
