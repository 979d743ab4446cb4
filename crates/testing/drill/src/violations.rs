//! Counts what must never happen. Does no I/O.

use std::{collections::BTreeMap, fmt};

/// Maximum number of violations that are kept with their text. Others are only counted.
const TEXTS_MAX: usize = 50;

/// Violations by kind: all are counted, the first ones are kept with their text.
#[derive(Clone, Debug)]
pub struct Violations<V> {
    /// Number of violations by kind.
    pub counts: BTreeMap<V, u64>,
    /// Descriptions of the first violations.
    pub texts: Vec<String>,
}

impl<V> Default for Violations<V> {
    fn default() -> Self {
        Self {
            counts: BTreeMap::new(),
            texts: Vec::new(),
        }
    }
}

impl<V: Copy + Ord + fmt::Display> Violations<V> {
    /// Adds a violation.
    pub fn add(&mut self, violation: V, text: &str) {
        *self.counts.entry(violation).or_default() += 1;
        if self.texts.len() < TEXTS_MAX {
            self.texts.push(format!("{violation}: {text}"));
        }
    }

    /// Adds the violations of `other`.
    pub fn extend(&mut self, other: Self) {
        for (violation, count) in other.counts {
            *self.counts.entry(violation).or_default() += count;
        }
        self.texts.extend(other.texts);
    }

    /// Number of violations of one kind.
    #[must_use]
    pub fn count(&self, violation: V) -> u64 {
        self.counts.get(&violation).copied().unwrap_or(0)
    }
}
