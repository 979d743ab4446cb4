//! The bytes of a text index: the header, numbers, and ascending lists.
//!
//! Reading never panics, not even when bytes change after they were checked: a number or a list that
//! is cut off just ends.

use std::ops::Range;

pub(super) const MAGIC: &[u8; 8] = b"HOLDFTXT";
pub(super) const VERSION: u32 = 1;
pub(super) const HEADER: usize = 64;
/// The file offset from which the checksum covers all bytes.
const CHECKED_FROM: usize = 16;
/// Number of terms per block of the dictionary.
pub(super) const BLOCK_TERMS: usize = 16;
/// Number of rows per chunk of a term's list. A reader can skip to the start of any chunk.
pub(super) const CHUNK_ROWS: usize = 128;

/// Why a text index is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("text index damaged at byte {offset}: {problem}")]
pub struct DamagedTextIndex {
    /// Offset of the damage in the file, in bytes.
    pub offset: u64,
    /// What is wrong there.
    pub problem: String,
}

pub(super) fn damaged(offset: usize, problem: impl Into<String>) -> DamagedTextIndex {
    DamagedTextIndex {
        offset: offset as u64,
        problem: problem.into(),
    }
}

/// A skip entry: the three numbers that locate the start of a dictionary block, or the end of a
/// chunk of rows.
pub(super) type Mark = [u64; 3];
pub(super) const MARK: usize = size_of::<Mark>();

pub(super) fn put_mark(bytes: &mut Vec<u8>, mark: Mark) {
    bytes.extend(mark.iter().flat_map(|number| number.to_le_bytes()));
}

pub(super) fn mark(marks: &[u8], at: usize) -> Option<Mark> {
    let bytes = marks.get(at.checked_mul(MARK)?..)?.get(..MARK)?;
    let (numbers, _) = bytes.as_chunks::<8>();
    Some([0, 1, 2].map(|i| u64::from_le_bytes(numbers[i])))
}

/// Appends a number: seven bits a byte, the lowest first, and the highest bit set in all but the last.
pub(super) fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Reads a varint from the front of `bytes`.
#[inline]
pub(super) fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (&first, rest) = bytes.split_first()?;
    *bytes = rest;
    let mut number = u64::from(first & 0x7f);
    let mut last = first;
    let mut shift = 7;
    while last & 0x80 != 0 {
        let (&next, rest) = bytes.split_first()?;
        *bytes = rest;
        if shift > 63 {
            return None;
        }
        number |= u64::from(next & 0x7f) << shift;
        shift += 7;
        last = next;
    }
    Some(number)
}

/// Reads a length-prefixed byte string from the front of `bytes`.
pub(super) fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(bytes)?).ok()?;
    let (taken, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(taken)
}

/// Decodes an ascending list of numbers, each of which is stored as the count of numbers skipped
/// before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ascending<'a> {
    pub(super) bytes: &'a [u8],
    /// The smallest number that can follow.
    pub(super) next: u64,
}

impl Iterator for Ascending<'_> {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        let left_out = take_number(&mut self.bytes)?;
        let number = u32::try_from(self.next.checked_add(left_out)?).ok()?;
        self.next = u64::from(number) + 1;
        Some(number)
    }
}

/// Appends `number` to a gap-encoded list whose previous number was `next - 1`. Returns the `next`
/// for the following call.
pub(super) fn put_ascending(bytes: &mut Vec<u8>, next: u64, number: u32) -> u64 {
    put_number(bytes, u64::from(number) - next);
    u64::from(number) + 1
}

/// Where the parts of a file are.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// Rows of the segment.
    pub(super) rows: u32,
    pub(super) term_count: usize,
    pub(super) terms: Range<usize>,
    pub(super) lists: Range<usize>,
    pub(super) positions: Range<usize>,
    pub(super) blocks: Range<usize>,
}

impl Layout {
    /// Encodes the file header. `lens` has the lengths of the sections in file order, and `len` is
    /// the file's length.
    pub(super) fn header(rows: u32, term_count: u32, lens: [usize; 3], len: usize) -> Vec<u8> {
        let mut header = Vec::with_capacity(HEADER);
        header.extend(MAGIC);
        header.extend(VERSION.to_le_bytes());
        header.extend([0; 4]);
        header.extend((len as u64).to_le_bytes());
        header.extend(rows.to_le_bytes());
        header.extend(term_count.to_le_bytes());
        header.extend(lens.iter().flat_map(|&len| (len as u64).to_le_bytes()));
        header.resize(HEADER, 0);
        header
    }

    /// Puts the checksum into a complete file.
    pub(super) fn seal(file: &mut [u8]) {
        let checksum = crc32c::crc32c(&file[CHECKED_FROM..]);
        file[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Reads the header, and verifies the checksum.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, DamagedTextIndex> {
        let found = bytes.len();
        let Some((header, _)) = bytes.split_first_chunk::<HEADER>() else {
            return Err(damaged(
                0,
                format!("{found} bytes are too few for a header"),
            ));
        };
        let (words, _) = header.as_chunks::<4>();
        let (longs, _) = header.as_chunks::<8>();
        let word = |at: usize| u32::from_le_bytes(words[at / 4]);
        let long = |at: usize| u64::from_le_bytes(longs[at / 8]);
        if &longs[0] != MAGIC {
            return Err(damaged(0, "not a text index"));
        }
        if word(8) != VERSION {
            let problem = format!("version {} is not supported, only {VERSION}", word(8));
            return Err(damaged(8, problem));
        }
        if long(16) != found as u64 {
            let problem = format!("the file has {found} bytes instead of {}", long(16));
            return Err(damaged(16, problem));
        }
        if word(12) != crc32c::crc32c(&bytes[CHECKED_FROM..]) {
            return Err(damaged(12, "checksum mismatch"));
        }
        let term_count = word(28) as usize;
        let mut end = HEADER;
        let mut part = |len: u64| {
            let start = end;
            end = usize::try_from(len).ok()?.checked_add(start)?;
            (end <= found).then_some(start..end)
        };
        let blocks = (term_count.div_ceil(BLOCK_TERMS) * MARK) as u64;
        let layout = (|| {
            Some(Self {
                rows: word(24),
                term_count,
                terms: part(long(32))?,
                lists: part(long(40))?,
                positions: part(long(48))?,
                blocks: part(blocks)?,
            })
        })();
        layout
            .filter(|layout| layout.blocks.end == found && long(56) == 0)
            .ok_or_else(|| damaged(24, "the parts do not fill the file"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_are_read_as_they_were_written(numbers: Vec<u64>, shift in 0..64) {
            let numbers: Vec<u64> = numbers.into_iter().map(|number| number >> shift).collect();
            let mut bytes = Vec::new();
            for &number in &numbers {
                put_number(&mut bytes, number);
            }
            let mut rest = &bytes[..];
            for &number in &numbers {
                prop_assert_eq!(take_number(&mut rest), Some(number));
            }
            prop_assert!(rest.is_empty());
        }
    }

    #[test]
    fn numbers_that_are_cut_off_or_too_long_are_none() {
        assert_eq!(take_number(&mut &[0x80][..]), None);
        assert_eq!(take_number(&mut &[0xff; 11][..]), None);
        assert_eq!(take_bytes(&mut &[2, 0][..]), None);
    }
}
