//! The Namespaces file of a segment that several namespaces share: which rows each of them has.
//!
//! A frame (see [`super::frame`]) with magic `HFNAMS\r\n`, whose `rows` is the number of namespaces.
//! The first part of the payload has two u32 for each namespace, in the order of the rows: the end of
//! its rows, and the end of its name. The rest has the names. The file is much smaller than the Keys
//! file, so a read from the bucket fetches it in place of that one.

use std::ops::Range;

use bytes::Bytes;
use holdfast_types::namespace::{hash_of_name, name_of_key};

use super::{
    blocks::damaged,
    frame::{Frame, PAYLOAD_AT},
};
use crate::DamagedSegment;

const MAGIC: [u8; 8] = *b"HFNAMS\r\n";

/// Writes the file for these stored keys, which must ascend. `None` if all are of one namespace.
pub(crate) fn write(keys: &[Box<str>]) -> Option<Bytes> {
    let of_rows: Vec<&str> = keys
        .iter()
        .map(|key| name_of_key(key).unwrap_or_default())
        .collect();
    let mut payload = Vec::new();
    let mut names = Vec::new();
    let mut end = 0;
    for rows in of_rows.chunk_by(|a, b| a == b) {
        end += rows.len() as u32;
        names.extend_from_slice(rows[0].as_bytes());
        payload.extend_from_slice(&end.to_le_bytes());
        payload.extend_from_slice(&(names.len() as u32).to_le_bytes());
    }
    let first_part = payload.len();
    payload.append(&mut names);
    let frame = Frame {
        kind: 0,
        rows: first_part / 8,
        first_part,
        payload: payload.into(),
    };
    (frame.rows > 1).then(|| frame.write(MAGIC))
}

/// The namespaces of a segment, read in place.
#[derive(Debug)]
pub(crate) struct Namespaces {
    ends: Bytes,
    names: Bytes,
}

impl Namespaces {
    /// Opens the file of a segment with this number of rows.
    pub(crate) fn open(file: &str, bytes: &Bytes, rows: usize) -> Result<Self, DamagedSegment> {
        let frame = Frame::read(file, MAGIC, bytes)?;
        let opened = Self {
            ends: frame.payload.slice(..frame.first_part),
            names: frame.payload.slice(frame.first_part..),
        };
        let count = frame.rows;
        let has_rows_and_name = |at| {
            let (rows, name) = opened.entry(at);
            !rows.is_empty() && !name.is_empty()
        };
        let is_valid = count.checked_mul(8) == Some(frame.first_part)
            && opened.ends_before(count) == [rows, opened.names.len()]
            && (0..count).all(has_rows_and_name)
            && (0..count)
                .map(|at| order(opened.entry(at).1))
                .is_sorted_by(|a, b| a < b);
        if !is_valid {
            return Err(damaged(
                file,
                PAYLOAD_AT,
                "the namespaces do not ascend, or do not have exactly the segment's rows",
            ));
        }
        Ok(opened)
    }

    /// The rows of the namespace with this name. Empty if it has none.
    pub(crate) fn rows(&self, name: &str) -> Range<usize> {
        let wanted = order(name.as_bytes());
        let mut left = 0..self.ends.len() / 8;
        while !left.is_empty() {
            let middle = left.start.midpoint(left.end);
            let (rows, name) = self.entry(middle);
            match order(name).cmp(&wanted) {
                std::cmp::Ordering::Less => left.start = middle + 1,
                std::cmp::Ordering::Equal => return rows,
                std::cmp::Ordering::Greater => left.end = middle,
            }
        }
        0..0
    }

    /// The name of the namespace that has a row of the segment.
    pub(crate) fn name_of_row(&self, row: usize) -> Option<&str> {
        let (entries, _) = self.ends.as_chunks::<8>();
        let is_before =
            |[a, b, c, d, ..]: &[u8; 8]| u32::from_le_bytes([*a, *b, *c, *d]) as usize <= row;
        let at = Some(entries.partition_point(is_before)).filter(|at| *at < entries.len())?;
        str::from_utf8(self.entry(at).1).ok()
    }

    /// The rows and the name of the namespace at this position.
    fn entry(&self, at: usize) -> (Range<usize>, &[u8]) {
        let [first_row, name_start] = self.ends_before(at);
        let [rows_end, name_end] = self.ends_before(at + 1);
        (
            first_row..rows_end,
            self.names.get(name_start..name_end).unwrap_or_default(),
        )
    }

    /// The number of rows, and the bytes of names, of the first `count` namespaces.
    fn ends_before(&self, count: usize) -> [usize; 2] {
        let (numbers, _) = self.ends.as_chunks();
        match count {
            0 => [0, 0],
            _ => [2 * count - 2, 2 * count - 1].map(|at| u32::from_le_bytes(numbers[at]) as usize),
        }
    }
}

/// What orders namespaces, as their stored keys are ordered.
fn order(name: &[u8]) -> (u32, &[u8]) {
    (hash_of_name(name), name)
}
