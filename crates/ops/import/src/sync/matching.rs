//! Decides which stored row belongs to which row of the files, and what has to be written.
//!
//! Rows with keys are matched by key. A row without one is matched with a stored row that has the
//! same values, or else with one that has the same texts for the models, whose vectors it inherits.

use std::collections::HashMap;

use holdfast_copy::Key;

use super::values::{Digest, Inputs};

/// What to do with a row of the files. `embedded` are the texts that a model then reads.
pub(super) enum Action {
    /// The row is stored as it is.
    Keep,
    /// A later row has the same key.
    Skip,
    /// The row is inserted. It gets the values that the files lack from the stored row `origin`.
    Add {
        embedded: Inputs,
        origin: Option<Key>,
    },
    /// The row takes the place of the stored row with its key, as a whole.
    Overwrite { embedded: Inputs },
    /// The stored row with this key gets the row's values, but of its texts only the `changed` ones.
    Update {
        key: Key,
        changed: Inputs,
        embedded: Inputs,
        /// Whether the row gets another partition key.
        moves: bool,
    },
}

impl Action {
    pub(super) fn writes(&self) -> bool {
        !matches!(self, Self::Keep | Self::Skip)
    }

    pub(super) fn calls_model(&self) -> bool {
        match self {
            Self::Keep | Self::Skip => false,
            Self::Add { embedded, .. }
            | Self::Overwrite { embedded }
            | Self::Update { embedded, .. } => *embedded != 0,
        }
    }
}

/// Takes the rows of the files in order.
#[derive(Default)]
pub(super) struct Matcher {
    /// The stored rows by key, if the files have keys.
    by_key: HashMap<Key, Digest>,
    /// The last row of the files with each key.
    last_rows: HashMap<Key, usize>,
    /// The stored rows that have no match yet by their values, if the files have no keys.
    by_values: HashMap<u64, Vec<(Key, Digest)>>,
    /// The rows without a key that are equal to no stored row.
    unmatched: Vec<(usize, Digest)>,
    /// Whether a stored row has something to keep besides vectors: values, or its partition.
    prefers_updates: bool,
    actions: Vec<Action>,
}

impl Matcher {
    pub(super) fn new(stored: Vec<(Key, Digest)>, has_keys: bool) -> Self {
        let mut matcher = Self::default();
        if has_keys {
            matcher.by_key.extend(stored);
            return matcher;
        }
        // Of equal rows, those with the lowest keys are matched first, and stay.
        for (key, digest) in stored.into_iter().rev() {
            let equal = matcher.by_values.entry(digest.values);
            let equal = equal.or_insert_with(|| Vec::with_capacity(1));
            equal.push((key, digest));
        }
        matcher
    }

    /// Makes it update rows even if that spares no call to a model.
    pub(super) fn prefer_updates(&mut self) {
        self.prefers_updates = true;
    }

    pub(super) fn add(&mut self, key: Option<Key>, new: Digest) {
        let row = self.actions.len();
        let embedded = new.filled;
        let action = if let Some(key) = key {
            if let Some(earlier) = self.last_rows.insert(key.clone(), row) {
                self.actions[earlier] = Action::Skip;
            }
            match self.by_key.get(&key) {
                None => Action::Add {
                    embedded,
                    origin: None,
                },
                Some(old) if old.values == new.values => Action::Keep,
                Some(old) if self.prefers_updates || keeps_a_text(old, &new) => {
                    update(key, old, &new).unwrap_or(Action::Overwrite { embedded })
                }
                Some(_) => Action::Overwrite { embedded },
            }
        } else if (self.by_values.get_mut(&new.values).and_then(Vec::pop)).is_some() {
            Action::Keep
        } else {
            if !self.by_values.is_empty() && !new.texts.is_empty() {
                self.unmatched.push((row, new));
            }
            Action::Add {
                embedded,
                origin: None,
            }
        };
        self.actions.push(action);
    }

    /// Returns the action for each row of the files, and the keys of the stored rows without a match.
    pub(super) fn finish(mut self) -> (Vec<Action>, Vec<Key>) {
        let mut left = Vec::from_iter(self.by_values.into_values().flatten());
        left.sort_unstable_by(|a, b| b.0.cmp(&a.0));
        let mut by_texts: HashMap<Box<[u64]>, Vec<(Key, Digest)>> = HashMap::new();
        for (key, old) in left {
            let same = by_texts.entry(old.texts.clone()).or_default();
            same.push((key, old));
        }
        for (row, new) in self.unmatched {
            if let Some(same) = by_texts.get_mut(&new.texts)
                && let Some((key, old)) = same.last()
                && let Some(action) = update(key.clone(), old, &new)
            {
                self.actions[row] = action;
                same.pop();
            }
        }
        let mut gone = Vec::from_iter(self.by_key.into_keys());
        gone.retain(|key| !self.last_rows.contains_key(key));
        gone.extend(by_texts.into_values().flatten().map(|(key, _)| key));
        gone.sort_unstable();
        (self.actions, gone)
    }
}

fn keeps_a_text(old: &Digest, new: &Digest) -> bool {
    old.texts.iter().zip(&new.texts).any(|(a, b)| a == b)
}

/// The partial upsert that turns `old` into `new`. `None` if it would have to remove a dynamic key,
/// which it can't.
fn update(key: Key, old: &Digest, new: &Digest) -> Option<Action> {
    let pairs = old.texts.iter().zip(&new.texts).enumerate();
    let changed: Inputs = pairs.map(|(bit, (a, b))| Inputs::from(a != b) << bit).sum();
    old.dynamic_keys
        .is_subset(&new.dynamic_keys)
        .then_some(Action::Update {
            key,
            changed,
            embedded: changed & new.filled,
            moves: old.partition_key != new.partition_key,
        })
}
