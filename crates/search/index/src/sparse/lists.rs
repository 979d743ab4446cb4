//! The posting lists of format version 2: for each dimension, its rows and their values, in blocks.
//!
//! A list is in one of two forms. A **packed** list has blocks of 128 postings, bit-packed, and a tail of less than
//! 128 in its head, so that short lists take a few bytes. A **dense** list, of a dimension that many rows
//! have, is a bitmap with the values beside it: there a single row is found without unpacking others.
//! `docs/formats/index-files.md` has the bytes.
//!
//! Reads never panic and never leave the sections, even if a mapped page is lost and reads as zeros later.

use bitpacking::{BitPacker, BitPacker4x};

use super::{
    bounds::{Record, WORDS},
    bytes::Source,
};
use crate::{
    error::DamagedIndex,
    file::{Reader, Section},
};

/// Postings of a packed block.
pub(super) const BLOCK: usize = BitPacker4x::BLOCK_LEN;
/// Rows of a range, the block of a dense list.
pub(super) const RANGE: usize = 256;
/// Words of the bitmap of a range.
pub(super) const RANGE_WORDS: usize = RANGE / 64;
/// Packed blocks start at multiples of this.
pub(super) const UNIT: usize = 16;
/// Words of the meta section.
pub(super) const META_WORDS: usize = 8;

pub(super) mod tag {
    pub(in crate::sparse) const META: u32 = 1;
    pub(in crate::sparse) const ROWS: u32 = 2;
    pub(in crate::sparse) const DIMS: u32 = 3;
    pub(in crate::sparse) const HEAD_OFFSETS: u32 = 7;
    pub(in crate::sparse) const HEADS: u32 = 8;
    pub(in crate::sparse) const BLOCK_LASTS: u32 = 9;
    pub(in crate::sparse) const BLOCK_STARTS: u32 = 10;
    pub(in crate::sparse) const BLOCK_WIDTHS: u32 = 11;
    pub(in crate::sparse) const BLOCK_RECORDS: u32 = 12;
    pub(in crate::sparse) const PACKED: u32 = 13;
    pub(in crate::sparse) const BITMAPS: u32 = 14;
    pub(in crate::sparse) const RANKS: u32 = 15;
    pub(in crate::sparse) const RANGE_RECORDS: u32 = 16;
    pub(in crate::sparse) const DENSE_VALUES: u32 = 17;
    pub(in crate::sparse) const LENGTHS: u32 = 18;
}

/// What the values of an index are, and so which scores it is built for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SparseValues {
    /// Any numbers, for inner products.
    Products,
    /// How often a row has each term, for BM25: integers from 1.
    Frequencies,
}

/// The length of each data row: the sum of its frequencies.
#[derive(Clone)]
pub(super) enum Lengths {
    /// The index is for inner products.
    None,
    Bytes(Section<u8>),
    Shorts(Section<u16>),
    Words(Section<u32>),
}

impl Lengths {
    pub(super) fn get(&self, row: usize) -> u32 {
        match self {
            Self::None => 0,
            Self::Bytes(lengths) => lengths.get()[row].into(),
            Self::Shorts(lengths) => lengths.get()[row].into(),
            Self::Words(lengths) => lengths.get()[row],
        }
    }
}

/// The sections of a file of version 2.
#[derive(Clone)]
pub(super) struct BlockLists {
    pub(super) len: usize,
    pub(super) values: SparseValues,
    /// Sum of the lengths of all rows.
    pub(super) total_length: u64,
    pub(super) rows: Option<Section<u32>>,
    pub(super) lengths: Lengths,
    dims: Section<u32>,
    head_offsets: Section<u32>,
    heads: Section<u8>,
    lasts: Section<u32>,
    starts: Section<u32>,
    widths: Section<u8>,
    records: Section<u32>,
    packed: Section<u8>,
    bitmaps: Section<u64>,
    ranks: Section<u32>,
    range_records: Section<u32>,
    dense_values: Section<u8>,
}

/// The posting list of one dimension.
#[derive(Clone, Copy)]
pub(super) struct List<'a> {
    /// Number of postings.
    pub(super) count: usize,
    /// The block-max record of the whole list. `None` if the list is shorter than one block.
    pub(super) record: Option<Record>,
    pub(super) form: Form<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Form<'a> {
    Packed(Packed<'a>),
    Dense(Dense<'a>),
}

/// A list in blocks of 128 postings and a tail.
#[derive(Clone, Copy)]
pub(super) struct Packed<'a> {
    /// The last row of each block.
    pub(super) lasts: &'a [u32],
    starts: &'a [u32],
    widths: &'a [u8],
    records: &'a [u32],
    bytes: &'a [u8],
    tail: Source<'a>,
    /// Number of postings in the tail.
    pub(super) tail_len: usize,
    values: SparseValues,
}

/// A list as a bitmap.
#[derive(Clone, Copy)]
pub(super) struct Dense<'a> {
    words: &'a [u64],
    /// Number of postings before each range.
    ranks: &'a [u32],
    records: &'a [u32],
    values: &'a [u8],
    width: u8,
}

impl BlockLists {
    pub(super) fn open(file: &Reader) -> Result<Self, DamagedIndex> {
        let meta = file.array::<u32>(tag::META, "meta", META_WORDS)?;
        let words = meta.get();
        let len = words[0] as usize;
        let rows = match words[1] {
            0 => None,
            1 => Some(file.array::<u32>(tag::ROWS, "rows", len)?),
            other => return Err(meta.damaged(1, format!("the flag is {other}, not 0 or 1"))),
        };
        let (values, lengths) = match words[2] {
            0 => (SparseValues::Products, Lengths::None),
            1 => (
                SparseValues::Frequencies,
                match words[3] {
                    1 => Lengths::Bytes(file.array(tag::LENGTHS, "lengths", len)?),
                    2 => Lengths::Shorts(file.array(tag::LENGTHS, "lengths", len)?),
                    4 => Lengths::Words(file.array(tag::LENGTHS, "lengths", len)?),
                    other => {
                        return Err(meta.damaged(3, format!("lengths of {other} bytes")));
                    }
                },
            ),
            other => return Err(meta.damaged(2, format!("values of an unknown kind {other}"))),
        };
        let dims = file.array_of_any_length::<u32>(tag::DIMS, "dimensions")?;
        if let Some(i) = dims.get().windows(2).position(|w| w[0] >= w[1]) {
            return Err(dims.damaged(i + 1, "dimensions do not ascend"));
        }
        let heads = file.bytes(tag::HEADS, "heads")?;
        let head_offsets =
            file.array::<u32>(tag::HEAD_OFFSETS, "head offsets", dims.get().len() + 1)?;
        head_offsets.check_offsets(heads.get().len())?;
        let lasts = file.array_of_any_length::<u32>(tag::BLOCK_LASTS, "last rows")?;
        let blocks = lasts.get().len();
        let ranks = file.array_of_any_length::<u32>(tag::RANKS, "ranks")?;
        let ranges = ranks.get().len();
        let lists = Self {
            len,
            values,
            total_length: u64::from(words[4]) | u64::from(words[5]) << 32,
            rows,
            lengths,
            dims,
            head_offsets,
            heads,
            lasts,
            starts: file.array(tag::BLOCK_STARTS, "block starts", blocks)?,
            widths: file.array(tag::BLOCK_WIDTHS, "block widths", 2 * blocks)?,
            records: file.array(tag::BLOCK_RECORDS, "block records", WORDS * blocks)?,
            packed: file.bytes(tag::PACKED, "packed blocks")?,
            bitmaps: file.array(tag::BITMAPS, "bitmaps", RANGE_WORDS * ranges)?,
            ranks,
            range_records: file.array(tag::RANGE_RECORDS, "range records", WORDS * ranges)?,
            dense_values: file.bytes(tag::DENSE_VALUES, "dense values")?,
        };
        let sum: u64 = (0..len).map(|row| u64::from(lists.lengths.get(row))).sum();
        if sum != lists.total_length {
            let problem = format!("the lengths add up to {sum}, not {}", lists.total_length);
            return Err(meta.damaged(4, problem));
        }
        lists.check()?;
        Ok(lists)
    }

    /// Validates every posting list once, so that searches can rely on them.
    fn check(&self) -> Result<(), DamagedIndex> {
        let mut rows = vec![0; RANGE];
        for index in 0..self.dims.get().len() {
            let damaged = |problem: &str| {
                let head = self.head_offsets.get()[index] as usize;
                Err(self.heads.damaged(head, problem))
            };
            let Some(list) = self.list_at(index) else {
                return damaged("the list has no blocks, or too many");
            };
            let sound = match &list.form {
                Form::Packed(packed) => packed.is_sound(self.len, &mut rows),
                Form::Dense(dense) => dense.is_sound(list.count, self.len),
            };
            if !sound {
                return damaged("the rows of the list are not in order, or some are missing");
            }
        }
        Ok(())
    }

    /// The list of a dimension.
    pub(super) fn list(&self, dim: u32) -> Option<List<'_>> {
        let index = self.dims.get().binary_search(&dim).ok()?;
        self.list_at(index)
    }

    fn list_at(&self, index: usize) -> Option<List<'_>> {
        let offsets = self.head_offsets.get();
        let head = offsets[index] as usize..offsets[index + 1] as usize;
        let mut head = Source::new(self.heads.get().get(head)?);
        let first = head.varint();
        let count = usize::try_from(first >> 1).ok()?;
        if count == 0 || count > self.len {
            return None;
        }
        if first & 1 == 1 {
            return self.dense(count, head);
        }
        let blocks = count / BLOCK;
        let mut from = 0;
        let mut record = None;
        if blocks > 0 {
            from = usize::try_from(head.varint()).ok()?;
            record = Some(std::array::from_fn(|_| head.word()));
        }
        let to = from.checked_add(blocks)?;
        let packed = Packed {
            lasts: self.lasts.get().get(from..to)?,
            starts: &self.starts.get()[from..to],
            widths: &self.widths.get()[2 * from..2 * to],
            records: &self.records.get()[WORDS * from..WORDS * to],
            bytes: self.packed.get(),
            tail: head,
            tail_len: count % BLOCK,
            values: self.values,
        };
        Some(List {
            count,
            record,
            form: Form::Packed(packed),
        })
    }

    fn dense(&self, count: usize, mut head: Source<'_>) -> Option<List<'_>> {
        let ranges = self.len.div_ceil(RANGE);
        let from = usize::try_from(head.varint()).ok()?.checked_mul(ranges)?;
        let width = u8::try_from(head.varint()).ok()?;
        let start = usize::try_from(head.varint()).ok()?;
        let record = std::array::from_fn(|_| head.word());
        let bytes = (count * usize::from(width)).div_ceil(8);
        let to = from.checked_add(ranges)?;
        let dense = Dense {
            ranks: self.ranks.get().get(from..to)?,
            words: &self.bitmaps.get()[RANGE_WORDS * from..RANGE_WORDS * to],
            records: &self.range_records.get()[WORDS * from..WORDS * to],
            values: (self.dense_values.get()).get(start..start.checked_add(bytes)?)?,
            width,
        };
        head.is_at_end().then_some(List {
            count,
            record: Some(record),
            form: Form::Dense(dense),
        })
    }
}

impl Packed<'_> {
    /// The rows of a full block.
    #[inline]
    pub(super) fn rows(&self, block: usize, out: &mut [u32]) {
        let before = block.checked_sub(1).map(|before| self.lasts[before]);
        let width = self.widths[2 * block].min(32);
        let start = self.starts[block] as usize * UNIT;
        match self
            .bytes
            .get(start..start + BitPacker4x::compressed_block_size(width))
        {
            Some(bytes) => {
                BitPacker4x::new().decompress_strictly_sorted(before, bytes, out, width);
            }
            None => out.fill(0),
        }
    }

    /// The codes of the values of a full block.
    #[inline]
    pub(super) fn codes(&self, block: usize, out: &mut [u32]) {
        let rows = self.widths[2 * block].min(32);
        let width = self.widths[2 * block + 1].min(32);
        if width == 0 {
            return out.fill(0);
        }
        let start = self.starts[block] as usize * UNIT + BitPacker4x::compressed_block_size(rows);
        match self
            .bytes
            .get(start..start + BitPacker4x::compressed_block_size(width))
        {
            Some(bytes) => {
                BitPacker4x::new().decompress(bytes, out, width);
            }
            None => out.fill(0),
        }
    }

    /// The block-max record of a full block.
    #[inline]
    pub(super) fn record(&self, block: usize) -> &Record {
        self.records[WORDS * block..]
            .first_chunk()
            .expect("there is a record for each block")
    }

    /// Calls `each` with the rows of the tail and the codes of their values.
    pub(super) fn tail(&self, mut each: impl FnMut(u32, u32)) {
        self.read_tail(|row, code| each(row as u32, code));
    }

    fn read_tail(&self, mut each: impl FnMut(u64, u32)) -> Source<'_> {
        let mut source = self.tail;
        let mut next = self.lasts.last().map_or(0, |&last| u64::from(last) + 1);
        for _ in 0..self.tail_len {
            let word = source.varint();
            let (gap, code) = match self.values {
                SparseValues::Products => (word, source.word()),
                SparseValues::Frequencies if word & 1 == 0 => (word >> 1, 0),
                SparseValues::Frequencies => (word >> 1, source.varint() as u32),
            };
            let row = next.saturating_add(gap);
            each(row, code);
            next = row.saturating_add(1);
        }
        source
    }

    fn is_sound(&self, len: usize, rows: &mut [u32]) -> bool {
        for block in 0..self.lasts.len() {
            let a = self.widths[2 * block];
            let b = self.widths[2 * block + 1];
            let bytes = (usize::from(a) + usize::from(b)) * UNIT;
            let end = self.starts[block] as usize * UNIT + bytes;
            if a > 32 || b > 32 || end > self.bytes.len() {
                return false;
            }
            let rows = &mut rows[..BLOCK];
            self.rows(block, rows);
            let after = block.checked_sub(1).map(|before| self.lasts[before]);
            let ascending =
                rows.windows(2).all(|w| w[0] < w[1]) && after.is_none_or(|after| after < rows[0]);
            if !ascending || rows[BLOCK - 1] != self.lasts[block] {
                return false;
            }
        }
        let mut last = self.lasts.last().map_or(0, |&last| u64::from(last));
        let rest = self.read_tail(|row, _| last = row);
        last < len as u64 && rest.is_at_end()
    }
}

impl Dense<'_> {
    /// The code of the value of a row. `None` if the row is not in the list.
    #[inline]
    pub(super) fn code_of(&self, row: u32) -> Option<u32> {
        let word = row as usize / 64;
        let bits = *self.words.get(word)?;
        let bit = row % 64;
        if bits >> bit & 1 == 0 {
            return None;
        }
        let range = word / RANGE_WORDS;
        let before: u32 = self.words[range * RANGE_WORDS..word]
            .iter()
            .map(|word| word.count_ones())
            .sum();
        let here = (bits & ((1 << bit) - 1)).count_ones();
        Some(self.code(self.width, (self.ranks[range] + before + here) as usize))
    }

    /// The code of the value at a position among the postings.
    #[inline(always)]
    fn code(&self, width: u8, at: usize) -> u32 {
        let byte = |at: usize| self.values.get(at).copied().map_or(0, u32::from);
        match width {
            0 => 0,
            2 => byte(at / 4) >> (at % 4 * 2) & 3,
            4 => byte(at / 2) >> (at % 2 * 4) & 15,
            8 => byte(at),
            _ => (self.values.get(at * 4..))
                .and_then(|rest| rest.first_chunk())
                .map_or(0, |word| u32::from_le_bytes(*word)),
        }
    }

    /// Number of ranges.
    #[inline]
    pub(super) fn ranges(&self) -> usize {
        self.ranks.len()
    }

    /// The rows of a range and the codes of their values. Returns how many there are.
    #[inline]
    pub(super) fn read(&self, range: usize, rows: &mut [u32], codes: &mut [u32]) -> usize {
        let mut count = 0;
        let words = &self.words[range * RANGE_WORDS..(range + 1) * RANGE_WORDS];
        for (i, &word) in words.iter().enumerate() {
            let mut rest = word;
            let base = (range * RANGE + i * 64) as u32;
            while rest != 0 {
                rows[count] = base + rest.trailing_zeros();
                rest &= rest - 1;
                count += 1;
            }
        }
        let first = self.ranks[range] as usize;
        let codes = codes[..count].iter_mut().zip(first..);
        // One loop per value width, so that the width is checked only once.
        match self.width {
            0 => codes.for_each(|(code, _)| *code = 0),
            2 => codes.for_each(|(code, i)| *code = self.code(2, i)),
            4 => codes.for_each(|(code, i)| *code = self.code(4, i)),
            8 => codes.for_each(|(code, i)| *code = self.code(8, i)),
            _ => codes.for_each(|(code, i)| *code = self.code(32, i)),
        }
        count
    }

    /// The block-max record of a range of rows.
    #[inline]
    pub(super) fn record(&self, range: usize) -> &Record {
        self.records[WORDS * range..]
            .first_chunk()
            .expect("there is a record for each range")
    }

    fn is_sound(&self, count: usize, len: usize) -> bool {
        let mut before = 0;
        for (range, &rank) in self.ranks.iter().enumerate() {
            if rank != before {
                return false;
            }
            let words = &self.words[range * RANGE_WORDS..(range + 1) * RANGE_WORDS];
            before += words.iter().map(|word| word.count_ones()).sum::<u32>();
        }
        let past_end =
            (len..self.words.len() * 64).any(|row| self.words[row / 64] >> (row % 64) & 1 == 1);
        before as usize == count && !past_end && matches!(self.width, 0 | 2 | 4 | 8 | 32)
    }
}
