//! The updated values of one field in one segment, by row and timestamp.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeBounds,
    sync::Arc,
};

use ahash::HashMap;
use arrow_array::{
    Array, ArrayRef, StringArray, UInt32Array, builder::StringBuilder, cast::AsArray,
};
use arrow_select::take::take;
use holdfast_expr::{FieldAccess, PathStep};
use holdfast_types::Timestamp;

use super::{NewColumn, NewValues, UPDATED_VALUE_BYTES, patch};
use crate::vectors::array_bytes;

/// The memory that an Arrow array takes besides its values, in bytes.
const ARRAY_BYTES: usize = 256;

/// The number of a dynamic key, or [`WHOLE`].
type KeyNumber = u32;

/// Stands for the whole value of a declared field.
const WHOLE: KeyNumber = 0;

/// Where a value is: the number of its array, and its position there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) array: u32,
    pub(super) position: u32,
}

/// One updated value of a declared field or of a dynamic key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version {
    pub(super) row: u32,
    key: KeyNumber,
    pub(super) ts: Timestamp,
    pub(super) place: Place,
}

#[derive(Debug, Default)]
pub(super) struct History {
    versions: BTreeMap<(u32, KeyNumber, Timestamp), Place>,
    by_time: BTreeSet<(Timestamp, u32)>,
    /// A bit for each row that has a version. It ends with the last such row.
    changed: Vec<u64>,
    /// The values. Those of dynamic keys are JSON texts, and null for a key that was removed.
    arrays: Vec<ArrayRef>,
    /// The dynamic keys that have versions. The first has the number 1.
    keys: Vec<Arc<str>>,
    key_numbers: HashMap<Arc<str>, KeyNumber>,
    /// The memory of `arrays` and the keys, in bytes.
    value_bytes: usize,
    /// The length of the longest text among the values, in bytes.
    text_bytes_max: usize,
}

impl History {
    /// Adds the values of a column for some rows. A row that has an update with the same timestamp
    /// already keeps that one, so the same updates may be added again.
    pub(super) fn add(&mut self, column: &NewColumn, all: &NewValues, targets: &[(usize, u32)]) {
        let array = self.arrays.len() as u32;
        let mut added = 0;
        let mut add = |this: &mut Self, row: u32, key, ts| {
            let position = added;
            added += 1;
            this.versions
                .insert((row, key, ts), Place { array, position });
            let word = row as usize / 64;
            if this.changed.len() <= word {
                this.changed.resize(word + 1, 0);
            }
            this.changed[word] |= 1 << (row % 64);
        };

        let values: ArrayRef = match column {
            NewColumn::Values(values) => {
                let mut positions = Vec::with_capacity(targets.len());
                for &(position, row) in targets {
                    let ts = all.timestamp(position);
                    if self.by_time.insert((ts, row)) {
                        add(self, row, WHOLE, ts);
                        positions.push(position as u32);
                    }
                }
                // The copy does not keep the rest of the record or the file in memory.
                take(values, &UInt32Array::from(positions), None).expect("the positions exist")
            }
            NewColumn::Patches(patches) => {
                let mut values = StringBuilder::with_capacity(targets.len(), 0);
                for &(position, row) in targets {
                    let ts = all.timestamp(position);
                    let changes = patch::parse(patches.value(position));
                    let changes = changes.expect("patches are checked when they are read");
                    if changes.is_empty() || !self.by_time.insert((ts, row)) {
                        continue;
                    }
                    for (key, value) in changes {
                        let key = self.number_of(&key);
                        add(self, row, key, ts);
                        values.append_option(value);
                    }
                }
                Arc::new(values.finish())
            }
        };

        if let Some(texts) = values.as_string_opt::<i32>() {
            let longest = texts.offsets().lengths().max().unwrap_or(0);
            self.text_bytes_max = self.text_bytes_max.max(longest);
        }
        if !values.is_empty() {
            self.value_bytes += ARRAY_BYTES + array_bytes(&*values);
            self.arrays.push(values);
        }
    }

    fn number_of(&mut self, key: &str) -> KeyNumber {
        if let Some(number) = self.key_numbers.get(key) {
            return *number;
        }
        let key: Arc<str> = key.into();
        self.value_bytes += key.len() + UPDATED_VALUE_BYTES as usize;
        self.keys.push(Arc::clone(&key));
        self.key_numbers.insert(key, self.keys.len() as KeyNumber);
        self.keys.len() as KeyNumber
    }

    /// The number of versions.
    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.len() * UPDATED_VALUE_BYTES as usize + size_of_val(&*self.changed) + self.value_bytes
    }

    pub(super) fn text_bytes_max(&self) -> usize {
        self.text_bytes_max
    }

    /// Whether the versions are those of dynamic keys.
    pub(super) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Whether the versions can change what is read by `access`.
    pub(super) fn concerns(&self, access: &FieldAccess) -> bool {
        match access.path.first() {
            Some(PathStep::Key(key)) if self.has_keys() => self.key_numbers.contains_key(&**key),
            _ => true,
        }
    }

    pub(super) fn changed_words(&self) -> &[u64] {
        &self.changed
    }

    /// Whether the row has a version, at any timestamp.
    pub(super) fn has(&self, row: u32) -> bool {
        let word = self.changed.get(row as usize / 64);
        word.is_some_and(|word| word >> (row % 64) & 1 == 1)
    }

    /// The updates with a timestamp in a range, ascending, each with its row.
    pub(super) fn between(
        &self,
        timestamps: impl RangeBounds<Timestamp>,
    ) -> impl DoubleEndedIterator<Item = (Timestamp, u32)> {
        use std::ops::Bound::{Excluded, Included, Unbounded};

        let start = match timestamps.start_bound() {
            Included(ts) => Included((*ts, 0)),
            Excluded(ts) => Excluded((*ts, u32::MAX)),
            Unbounded => Unbounded,
        };
        let end = match timestamps.end_bound() {
            Included(ts) => Included((*ts, u32::MAX)),
            Excluded(ts) => Excluded((*ts, 0)),
            Unbounded => Unbounded,
        };
        self.by_time.range((start, end)).copied()
    }

    /// The version that a row has at `at`: one for a declared field, and one for each dynamic key.
    pub(super) fn latest(&self, row: u32, at: Timestamp) -> impl Iterator<Item = Version> {
        let key_from = move |first: KeyNumber| {
            let all = (row, first, Timestamp::ZERO)..=(row, KeyNumber::MAX, Timestamp::MAX);
            self.versions.range(all).next().map(|((_, key, _), _)| *key)
        };
        let first = match (self.has(row), self.has_keys()) {
            (false, _) => None,
            (true, false) => Some(WHOLE),
            (true, true) => key_from(WHOLE),
        };
        let keys = std::iter::successors(first, move |key| {
            self.has_keys().then(|| key_from(key + 1))?
        });
        keys.filter_map(move |key| {
            let last = self.versions.range(..=(row, key, at)).next_back();
            last.map(version)
                .filter(|it| (it.row, it.key) == (row, key))
        })
    }

    /// Returns all updated values of the field, ordered by row.
    pub(super) fn versions(&self) -> impl Iterator<Item = Version> {
        self.versions.iter().map(version)
    }

    pub(super) fn array(&self, number: u32) -> &ArrayRef {
        &self.arrays[number as usize]
    }

    /// The dynamic key of a version, with its value unless it was removed. `None` for a declared field.
    pub(super) fn change(&self, version: Version) -> Option<(&str, Option<&str>)> {
        let key = self.keys.get(version.key.checked_sub(1)? as usize)?;
        let values: &StringArray = self.array(version.place.array).as_string_opt()?;
        let position = version.place.position as usize;
        Some((
            key,
            values.is_valid(position).then(|| values.value(position)),
        ))
    }
}

fn version((&(row, key, ts), &place): (&(u32, KeyNumber, Timestamp), &Place)) -> Version {
    Version {
        row,
        key,
        ts,
        place,
    }
}
