//! The Keys file: the primary keys of all rows, in ascending order, and a Bloom filter over them.
//!
//! A frame (see [`super::frame`]) with magic `HFKEYS\r\n` and kind 0 for `Int64`, 1 for `VarChar`.
//! Payload: the Bloom filter (the "first part"), then either `rows` x i64, or `rows + 1` x u32
//! offsets followed by the keys' bytes. Equal keys (versions of one row) are adjacent, oldest
//! first. The i-th key belongs to row i, so the rows of a delete are found without reading a
//! column.

use std::{cmp::Ordering, ops::Range, sync::Arc};

use arrow_array::{Array, ArrayRef, Int64Array, StringArray, cast::AsArray, types::Int64Type};
use bytes::Bytes;
use holdfast_types::{Namespace, Pk, PkList};

use super::{
    blocks::damaged,
    bloom,
    frame::{Frame, PAYLOAD_AT},
    namespaces::Namespaces,
};
use crate::{DamagedSegment, SegmentError, binary_search::partition_points};

const MAGIC: [u8; 8] = *b"HFKEYS\r\n";
const KIND_INT: u32 = 0;
const KIND_STR: u32 = 1;
/// The rule for a segment that was opened without its Keys file.
pub(crate) const ONLY_SLICES: &str = "a segment without its keys is read only by namespace";

/// Writes the keys, which must be ascending.
pub(crate) fn write(keys: &PkList) -> Result<Bytes, SegmentError> {
    let mut payload = bloom::build((0..keys.len()).map(|i| keys.get(i).stable_hash()));
    let first_part = payload.len();
    let kind = match keys {
        PkList::Int(keys) => {
            for key in keys {
                payload.extend_from_slice(&key.to_le_bytes());
            }
            KIND_INT
        }
        PkList::Str(keys) => {
            let mut end = 0_u32;
            payload.extend_from_slice(&end.to_le_bytes());
            for key in keys {
                end = u32::try_from(key.len())
                    .ok()
                    .and_then(|len| end.checked_add(len))
                    .ok_or_else(|| {
                        SegmentError::Unsupported(
                            "a segment cannot have 4 GiB of primary keys or more".to_owned(),
                        )
                    })?;
                payload.extend_from_slice(&end.to_le_bytes());
            }
            for key in keys {
                payload.extend_from_slice(key.as_bytes());
            }
            KIND_STR
        }
    };
    let frame = Frame {
        kind,
        rows: keys.len(),
        first_part,
        payload: payload.into(),
    };
    Ok(frame.write(MAGIC))
}

/// The keys of a segment, read in place.
#[derive(Debug)]
pub(crate) struct Keys {
    /// The Bloom filter. Empty if there is none.
    bloom: Bytes,
    list: List,
}

#[derive(Debug)]
enum List {
    /// Integer keys, stored as one i64 each.
    Int(Bytes),
    Str {
        /// The u32 offsets of the string keys. There is one more offset than there are keys.
        offsets: Bytes,
        text: Bytes,
    },
    /// The Keys file was not fetched. Only the number of rows and their namespaces are known.
    Unread { rows: usize, namespaces: Namespaces },
}

impl Keys {
    pub(crate) fn open(file: &str, bytes: &Bytes) -> Result<Self, DamagedSegment> {
        let frame = Frame::read(file, MAGIC, bytes)?;
        let bloom = frame.payload.slice(..frame.first_part);
        let rest = frame.payload.slice(frame.first_part..);
        let list_at = PAYLOAD_AT + frame.first_part;
        let bad = |problem: &str| damaged(file, list_at, problem);
        if bloom.is_empty() || !bloom.len().is_multiple_of(64) {
            return Err(bad(
                "the length of the filter is not a multiple of 64 bytes",
            ));
        }
        let list = match frame.kind {
            KIND_INT => {
                if frame.rows.checked_mul(8) != Some(rest.len()) {
                    return Err(bad("the keys do not fill their part"));
                }
                List::Int(rest)
            }
            KIND_STR => {
                let offsets_bytes = frame
                    .rows
                    .checked_add(1)
                    .and_then(|n| n.checked_mul(4))
                    .filter(|n| *n <= rest.len())
                    .ok_or_else(|| bad("the offsets do not fit"))?;
                let offsets = rest.slice(..offsets_bytes);
                let text = rest.slice(offsets_bytes..);
                let mut last = 0;
                for (i, word) in offsets.as_chunks::<4>().0.iter().enumerate() {
                    let end = u32::from_le_bytes(*word) as usize;
                    if (i == 0 && end != 0)
                        || end < last
                        || text
                            .get(last..end)
                            .is_none_or(|t| std::str::from_utf8(t).is_err())
                    {
                        return Err(bad("an offset or the text of a key is invalid"));
                    }
                    last = end;
                }
                if last != text.len() {
                    return Err(bad("the keys do not fill their part"));
                }
                List::Str { offsets, text }
            }
            other => return Err(damaged(file, 12, format!("unknown kind of keys: {other}"))),
        };
        let keys = Self { bloom, list };
        if (1..keys.len()).any(|i| keys.compare_with(i - 1, &keys, i).is_gt()) {
            return Err(bad("the keys do not ascend"));
        }
        Ok(keys)
    }

    pub(crate) fn len(&self) -> usize {
        match &self.list {
            List::Int(keys) => keys.len() / 8,
            List::Str { offsets, .. } => offsets.len() / 4 - 1,
            List::Unread { rows, .. } => *rows,
        }
    }

    /// Whether the keys are `Int64`.
    pub(crate) fn is_int(&self) -> bool {
        matches!(self.list, List::Int(_))
    }

    /// Stands for the keys of a segment whose Keys file is not fetched.
    pub(crate) fn unread(rows: usize, namespaces: Namespaces) -> Self {
        Self {
            bloom: Bytes::new(),
            list: List::Unread { rows, namespaces },
        }
    }

    /// The namespaces of the rows, if they are known in place of the keys.
    pub(crate) fn only_namespaces(&self) -> Option<&Namespaces> {
        let List::Unread { namespaces, .. } = &self.list else {
            return None;
        };
        Some(namespaces)
    }

    /// Whether there may be a key with this hash.
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        bloom::may_contain(&self.bloom, hash)
    }

    pub(crate) fn bloom(&self) -> &[u8] {
        &self.bloom
    }

    /// The rows whose stored keys belong to a namespace.
    pub(crate) fn rows_of_namespace(&self, namespace: &Namespace) -> Range<usize> {
        if let Some(namespaces) = self.only_namespaces() {
            return namespaces.rows(namespace.name());
        }
        let start = self.partition(0, Ordering::is_lt, &Pk::Str(namespace.prefix().into()));
        start..self.partition(start, Ordering::is_lt, &namespace.end())
    }

    /// The keys of these rows, without a copy. `None` if the keys were not read.
    pub(crate) fn slice(&self, rows: Range<usize>) -> Option<Self> {
        let list = match &self.list {
            List::Int(keys) => List::Int(keys.slice(rows.start * 8..rows.end * 8)),
            List::Str { offsets, text } => List::Str {
                offsets: offsets.slice(rows.start * 4..(rows.end + 1) * 4),
                text: text.clone(),
            },
            List::Unread { .. } => return None,
        };
        Some(Self {
            bloom: Bytes::new(),
            list,
        })
    }

    pub(crate) fn get(&self, row: usize) -> Pk {
        match &self.list {
            List::Int(keys) => Pk::Int(int(keys, row)),
            List::Unread { .. } => unreachable!("{ONLY_SLICES}"),
            List::Str { offsets, text } => Pk::Str(string(offsets, text, row).into()),
        }
    }

    /// The keys of these rows. They are located in a short loop, in which the cache misses overlap.
    pub(crate) fn gather(&self, rows: &[u32]) -> Vec<Pk> {
        let rows = rows.iter().map(|row| *row as usize);
        match &self.list {
            List::Int(keys) => rows.map(|row| Pk::Int(int(keys, row))).collect(),
            List::Str { offsets, text } => {
                let located: Vec<_> = rows.map(|row| key_bytes(offsets, text, row)).collect();
                let key = |bytes| Pk::Str(std::str::from_utf8(bytes).unwrap_or_default().into());
                located.into_iter().map(key).collect()
            }
            List::Unread { .. } => rows.map(|row| self.get(row)).collect(),
        }
    }

    /// The keys of these rows as a column.
    pub(crate) fn column(&self, rows: &[u32]) -> ArrayRef {
        let rows = rows.iter().map(|row| *row as usize);
        match &self.list {
            List::Int(keys) => Arc::new(Int64Array::from_iter_values(rows.map(|r| int(keys, r)))),
            List::Str { offsets, text } => {
                let keys = rows.map(|row| string(offsets, text, row));
                Arc::new(StringArray::from_iter_values(keys))
            }
            List::Unread { .. } => unreachable!("{ONLY_SLICES}"),
        }
    }

    /// Whether the key of `row` equals the i-th value of a column.
    pub(crate) fn is_key_of(&self, row: usize, column: &dyn Array, i: usize) -> bool {
        match &self.list {
            List::Int(keys) => column
                .as_primitive_opt::<Int64Type>()
                .is_some_and(|column| column.value(i) == int(keys, row)),
            List::Str { offsets, text } => column
                .as_string_opt::<i32>()
                .is_some_and(|column| column.value(i).as_bytes() == key_bytes(offsets, text, row)),
            List::Unread { .. } => unreachable!("{ONLY_SLICES}"),
        }
    }

    /// Compares the key of `row` with that of `other_row` in another segment.
    pub(crate) fn compare_with(&self, row: usize, other: &Self, other_row: usize) -> Ordering {
        match (&self.list, &other.list) {
            (List::Int(a), List::Int(b)) => int(a, row).cmp(&int(b, other_row)),
            (
                List::Str { offsets, text },
                List::Str {
                    offsets: other_offsets,
                    text: other_text,
                },
            ) => key_bytes(offsets, text, row).cmp(key_bytes(other_offsets, other_text, other_row)),
            _ => self.compare(row, &other.get(other_row)),
        }
    }

    /// The rows with this key: its versions, oldest first.
    pub(crate) fn rows(&self, key: &Pk) -> Range<usize> {
        if !self.may_contain(key.stable_hash()) {
            return 0..0;
        }
        self.rows_from(self.partition(0, Ordering::is_lt, key), key)
    }

    /// The rows with any of these keys. Faster than [`Self::rows`] for each.
    pub(crate) fn rows_of_all(&self, keys: &PkList) -> impl Iterator<Item = usize> {
        let possible = keys
            .iter()
            .filter(|key| self.may_contain(key.stable_hash()));
        partition_points(self.len(), possible, |row, key| {
            self.compare(row, key).is_lt()
        })
        .flat_map(|(key, start)| self.rows_from(start, &key))
    }

    /// The position and the rows of each of `keys` that has any. `probes` are those of `keys`.
    pub(crate) fn find(
        &self,
        keys: &[Pk],
        probes: &[bloom::KeyProbe],
    ) -> Vec<(usize, Range<usize>)> {
        let filter = self.bloom();
        self.find_among(keys, |at| probes[at].may_be_in(filter))
    }

    /// Like [`Self::find`], with the stable hashes of `keys`.
    pub(crate) fn find_hashed(&self, keys: &[Pk], hashes: &[u64]) -> Vec<(usize, Range<usize>)> {
        let filter = self.bloom();
        self.find_among(keys, |at| bloom::may_contain(filter, hashes[at]))
    }

    fn find_among(
        &self,
        keys: &[Pk],
        is_possible: impl Fn(usize) -> bool,
    ) -> Vec<(usize, Range<usize>)> {
        let possible: Vec<usize> = (0..keys.len()).filter(|at| is_possible(*at)).collect();
        partition_points(self.len(), possible, |row, at| {
            self.compare(row, &keys[*at]).is_lt()
        })
        .map(|(at, start)| (at, self.rows_from(start, &keys[at])))
        .filter(|(_, rows)| !rows.is_empty())
        .collect()
    }

    /// The rows with this key, given the first row whose key is not smaller.
    fn rows_from(&self, start: usize, key: &Pk) -> Range<usize> {
        // A key rarely has several versions, so a look at two rows usually saves the second search.
        let is_end = |row: &usize| *row == self.len() || self.compare(*row, key).is_gt();
        let end = [start, start + 1].into_iter().find(is_end);
        start..end.unwrap_or_else(|| self.partition(start, Ordering::is_le, key))
    }

    /// The first row whose key is greater than `key`.
    pub(crate) fn after(&self, key: &Pk) -> usize {
        self.partition(0, |order| order.is_le(), key)
    }

    /// The first row at or after `from` for which `before` is false, by binary search. `before`
    /// gets the order of the row's key relative to `key`.
    fn partition(&self, from: usize, before: impl Fn(Ordering) -> bool, key: &Pk) -> usize {
        let mut low = from;
        let mut high = self.len();
        while low < high {
            let middle = low + (high - low) / 2;
            if before(self.compare(middle, key)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    #[inline(always)]
    fn compare(&self, row: usize, key: &Pk) -> Ordering {
        match (&self.list, key) {
            (List::Int(keys), Pk::Int(key)) => int(keys, row).cmp(key),
            (List::Str { offsets, text }, Pk::Str(key)) => {
                key_bytes(offsets, text, row).cmp(key.as_bytes())
            }
            // The same order as that of `Pk`. A segment never has keys of the other kind.
            (List::Int(_), Pk::Str(_)) => Ordering::Less,
            (List::Str { .. }, Pk::Int(_)) => Ordering::Greater,
            (List::Unread { .. }, _) => unreachable!("{ONLY_SLICES}"),
        }
    }
}

fn int(keys: &[u8], row: usize) -> i64 {
    i64::from_le_bytes(keys[row * 8..row * 8 + 8].try_into().expect("8 bytes"))
}

/// The bytes of a string key. Comparisons use them, because checking UTF-8 takes longer than comparing.
fn key_bytes<'a>(offsets: &[u8], text: &'a [u8], row: usize) -> &'a [u8] {
    let offset = |i: usize| {
        u32::from_le_bytes(offsets[i * 4..i * 4 + 4].try_into().expect("4 bytes")) as usize
    };
    // Offsets and text were validated when the file was opened. If they are invalid here, the memory
    // map has lost a page, and the result of this read will be discarded.
    text.get(offset(row)..offset(row + 1)).unwrap_or_default()
}

fn string<'a>(offsets: &[u8], text: &'a [u8], row: usize) -> &'a str {
    std::str::from_utf8(key_bytes(offsets, text, row)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{super::blocks, *};

    #[test]
    fn keys_are_found_with_all_their_versions() {
        let ints = PkList::Int(vec![-5, 1, 1, 1, 8, i64::MAX]);
        let keys = Keys::open("k", &write(&ints).unwrap()).unwrap();
        assert_eq!(keys.rows(&Pk::Int(1)), 1..4);
        assert_eq!(keys.rows(&Pk::Int(-5)), 0..1);
        assert!(keys.rows(&Pk::Int(2)).is_empty());
        assert!(keys.rows(&Pk::Str("1".into())).is_empty());
        let several = PkList::Int(vec![i64::MAX, 2, 1, -5]);
        assert_eq!(Vec::from_iter(keys.rows_of_all(&several)), [5, 1, 2, 3, 0]);
        assert_eq!(keys.after(&Pk::Int(1)), 4);
        assert_eq!(keys.after(&Pk::Int(i64::MAX)), 6);
        let texts = PkList::Str(["", "a", "ab", "b", "é"].map(Into::into).to_vec());
        let keys = Keys::open("k", &write(&texts).unwrap()).unwrap();
        assert!(!keys.is_int());
        assert_eq!(keys.len(), 5);
        for i in 0..5 {
            assert_eq!(keys.rows(&texts.get(i)), i..i + 1);
            assert_eq!(keys.get(i), texts.get(i));
        }
        assert!(keys.rows(&Pk::Str("aa".into())).is_empty());
        assert_eq!(keys.after(&Pk::Str("aa".into())), 2);
    }

    // Produced by a separate writer, which follows the description of the format.
    const GOLDEN_INT: &str = "\
        48464b4559530d0a010000000000000002000000000000000000000000000000500000000000000040000000\
        00000000000000000000000000000000b2a83777020000000020000000000080000080000040000000800000\
        1000000000000002000200000000080040000000000001000000080000040000000020000100000007000000\
        0000000009000000000000000769c9d82dfa3e39\
        ";
    const GOLDEN_STR: &str = "\
        48464b4559530d0a0100000001000000020000000000000000000000000000004f0000000000000040000000\
        000000000000000000000000000000009682500c200000002000000000000001000001000000000200000800\
        0400000000010000000000800000000800000010000040000040000000004000001000000100000000000000\
        0100000003000000616263b8b034d94dfca66d\
        ";

    #[test]
    fn the_format_of_version_1_has_not_changed() {
        let ints = PkList::Int(vec![7, 9]);
        let texts = PkList::Str(vec!["a".into(), "bc".into()]);
        for (keys, golden) in [(ints, GOLDEN_INT), (texts, GOLDEN_STR)] {
            let bytes: Vec<u8> = blocks::from_hex(golden);
            assert_eq!(write(&keys).unwrap(), bytes);
            let opened = Keys::open("k", &bytes.into()).unwrap();
            for (i, key) in keys.iter().enumerate() {
                assert_eq!(opened.rows(&key), i..i + 1);
            }
        }
    }

    #[test]
    fn damage_is_refused() {
        let texts = PkList::Str(
            (10_000..30_000)
                .map(|i| format!("key {i}").into())
                .collect(),
        );
        for keys in [PkList::Int((0..20_000).collect()), texts] {
            let good = write(&keys).unwrap();
            for at in (0..good.len()).step_by(211).chain(0..64) {
                let mut bad = good.to_vec();
                bad[at] ^= 0x10;
                let error = Keys::open("keys", &bad.into()).unwrap_err();
                assert_eq!(error.file, "keys");
            }
            for len in (0..good.len()).step_by(1_009).chain([good.len() - 1]) {
                Keys::open("k", &good.slice(..len)).unwrap_err();
            }
        }
    }

    #[test]
    fn keys_out_of_order_are_refused_even_with_correct_checksums() {
        Keys::open("k", &write(&PkList::Int(vec![2, 1])).unwrap()).unwrap_err();
    }
}
