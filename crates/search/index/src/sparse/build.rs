//! Builds a sparse index in version 2 of the file format.

use bitpacking::{BitPacker, BitPacker4x};

use super::{
    bounds::{self, Frontier, Record, WORDS},
    bytes::write_varint,
    lists::{BLOCK, RANGE, RANGE_WORDS, SparseValues, UNIT, tag},
    scoring::Bm25,
};
use crate::{
    error::BuildError,
    file::{Kind, Writer, le_bytes},
    search::Cancel,
    vectors::SparseRows,
};

/// The file format version that has block posting lists.
const VERSION: u32 = 2;
/// A dimension that at least one row in this many has gets a dense list.
const DENSE_SHARE: usize = 8;
/// Entries that are sorted at a time, unless a group of dimensions has more.
const ENTRIES: usize = 1 << 23;
/// Groups of dimensions that are sorted at a time.
const GROUPS: usize = 1 << 16;
/// Rows or lists between two checks of the cancel flag.
const PER_POLL: usize = 1 << 12;
/// Frequencies and lengths up to here are exact as f32.
const LARGEST_FREQUENCY: f32 = 16_777_216.0;

/// One entry of a row.
#[derive(Clone, Copy, Default)]
struct Entry {
    dim: u32,
    row: u32,
    code: u32,
}

/// The maximum memory that building an index takes, in bytes, besides the rows themselves: for the
/// entries that are sorted at a time, and for the file.
#[must_use]
pub fn sparse_build_memory(rows: u64, entries: u64) -> u64 {
    let sorted = entries.min((ENTRIES as u64).max(rows));
    // The file is in memory twice when its sections are put together. A posting takes up to 9 bytes, and a
    // dimension that a single row has up to 16 more.
    sorted * size_of::<Entry>() as u64 + 2 * (25 * entries + 8 * rows)
}

/// Builds inverted lists and returns the file's bytes, for [`super::SparseIndex::open`]. `row_numbers[i]`
/// is the segment row of data row `i`. Without it, the two are the same.
///
/// # Errors
/// [`BuildError::Column`] when `row_numbers` has a different length, when the dimensions of a row
/// do not ascend, or when a value is not a frequency although `values` says so.
/// [`BuildError::TooLarge`] beyond 2^32 rows or 4 GiB of short lists, [`BuildError::Cancelled`].
pub fn build_sparse(
    rows: &SparseRows<'_>,
    values: SparseValues,
    row_numbers: Option<&[u32]>,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    if row_numbers.is_some_and(|numbers| numbers.len() != rows.len()) {
        return Err(column(
            "the number of row numbers is not that of the vectors".to_owned(),
        ));
    }
    let count = u32::try_from(rows.len()).map_err(|_| BuildError::TooLarge { what: "rows" })?;
    let survey = Survey::new(rows, values, cancel)?;
    let mut lists = ListWriter::new(count as usize, values, &survey.lengths);
    for groups in survey.passes() {
        let entries = survey.sorted(rows, values, groups, cancel)?;
        for (i, list) in entries.chunk_by(|a, b| a.dim == b.dim).enumerate() {
            if i % PER_POLL == 0 {
                cancel.check()?;
            }
            lists.add(list)?;
        }
    }
    lists.finish(row_numbers)
}

fn column(problem: String) -> BuildError {
    BuildError::Column { problem }
}

/// Encodes a posting's value for storage.
fn code_of(values: SparseValues, value: f32) -> u32 {
    match values {
        SparseValues::Products => value.to_bits(),
        SparseValues::Frequencies => value as u32 - 1,
    }
}

/// The result of a first pass over all rows.
struct Survey {
    /// A dimension belongs to the group `dim >> shift`.
    shift: u32,
    /// Number of entries in each group.
    groups: Vec<usize>,
    /// The sum of each row's frequencies. Empty for products.
    lengths: Vec<u32>,
}

impl Survey {
    fn new(
        rows: &SparseRows<'_>,
        values: SparseValues,
        cancel: &Cancel,
    ) -> Result<Self, BuildError> {
        let mut lengths = Vec::new();
        let mut largest = 0;
        for row in 0..rows.len() {
            if row % PER_POLL == 0 {
                cancel.check()?;
            }
            let mut next = 0;
            let mut length = 0.0;
            for (dim, value) in rows.row(row) {
                if u64::from(dim) < next {
                    return Err(column(format!("row {row}: dimensions do not ascend")));
                }
                next = u64::from(dim) + 1;
                length += f64::from(value);
                let fits = (1.0..=LARGEST_FREQUENCY).contains(&value) && value.fract() == 0.0;
                if values == SparseValues::Frequencies && !fits {
                    return Err(column(format!("row {row}: {value} is no term frequency")));
                }
            }
            largest = next.max(largest);
            if values == SparseValues::Frequencies {
                if length > f64::from(LARGEST_FREQUENCY) {
                    return Err(column(format!("row {row}: {length} terms are too many")));
                }
                lengths.push(length as u32);
            }
        }
        let bits = u64::BITS - largest.saturating_sub(1).leading_zeros();
        let shift = bits.saturating_sub(GROUPS.ilog2());
        let mut groups = vec![0; GROUPS];
        for row in 0..rows.len() {
            if row % PER_POLL == 0 {
                cancel.check()?;
            }
            for (dim, _) in rows.row(row) {
                groups[(dim >> shift) as usize] += 1;
            }
        }
        Ok(Self {
            shift,
            groups,
            lengths,
        })
    }

    /// Ranges of groups that are sorted at a time.
    fn passes(&self) -> Vec<std::ops::Range<usize>> {
        let mut passes = Vec::new();
        let mut from = 0;
        let mut entries = 0;
        for (group, &count) in self.groups.iter().enumerate() {
            if entries > 0 && entries + count > ENTRIES {
                passes.push(from..group);
                from = group;
                entries = 0;
            }
            entries += count;
        }
        passes.push(from..self.groups.len());
        passes
    }

    /// The entries of some groups, ordered by dimension, then row.
    fn sorted(
        &self,
        rows: &SparseRows<'_>,
        values: SparseValues,
        groups: std::ops::Range<usize>,
        cancel: &Cancel,
    ) -> Result<Vec<Entry>, BuildError> {
        let mut ends = Vec::with_capacity(groups.len());
        let mut total = 0;
        for &count in &self.groups[groups.clone()] {
            ends.push(total);
            total += count;
        }
        let mut entries = vec![Entry::default(); total];
        let count = rows.len();
        for row in 0..count {
            if row % PER_POLL == 0 {
                cancel.check()?;
            }
            for (dim, value) in rows.row(row) {
                let group = (dim >> self.shift) as usize;
                if groups.contains(&group) {
                    let end = &mut ends[group - groups.start];
                    entries[*end] = Entry {
                        dim,
                        row: row as u32,
                        code: code_of(values, value),
                    };
                    *end += 1;
                }
            }
        }
        if self.shift > 0 {
            let mut from = 0;
            for (i, &end) in ends.iter().enumerate() {
                if i % PER_POLL == 0 {
                    cancel.check()?;
                }
                // A stable sort keeps the rows in order.
                entries[from..end].sort_by_key(|entry| entry.dim);
                from = end;
            }
        }
        Ok(entries)
    }
}

/// Appends posting lists to the sections of an index file.
struct ListWriter<'a> {
    len: usize,
    values: SparseValues,
    lengths: &'a [u32],
    typical: Bm25,
    dims: Vec<u32>,
    head_offsets: Vec<u32>,
    heads: Vec<u8>,
    lasts: Vec<u32>,
    starts: Vec<u32>,
    widths: Vec<u8>,
    records: Vec<u32>,
    packed: Vec<u8>,
    bitmaps: Vec<u64>,
    ranks: Vec<u32>,
    range_records: Vec<u32>,
    dense_values: Vec<u8>,
}

impl<'a> ListWriter<'a> {
    fn new(len: usize, values: SparseValues, lengths: &'a [u32]) -> Self {
        let total: f64 = lengths.iter().map(|&length| f64::from(length)).sum();
        Self {
            len,
            values,
            lengths,
            typical: Bm25::new(1.2, 0.75, (total / len.max(1) as f64) as f32),
            dims: Vec::new(),
            head_offsets: Vec::new(),
            heads: Vec::new(),
            lasts: Vec::new(),
            starts: Vec::new(),
            widths: Vec::new(),
            records: Vec::new(),
            packed: Vec::new(),
            bitmaps: Vec::new(),
            ranks: Vec::new(),
            range_records: Vec::new(),
            dense_values: Vec::new(),
        }
    }

    /// Adds the list of the next dimension.
    fn add(&mut self, entries: &[Entry]) -> Result<(), BuildError> {
        self.dims.push(entries[0].dim);
        self.head_offsets.push(self.end_of_heads()?);
        if entries.len() >= BLOCK && entries.len() * DENSE_SHARE >= self.len {
            self.add_dense(entries)
        } else {
            self.add_packed(entries)
        }
    }

    fn end_of_heads(&self) -> Result<u32, BuildError> {
        u32::try_from(self.heads.len()).map_err(|_| BuildError::TooLarge {
            what: "short lists",
        })
    }

    fn record(&self, entries: &[Entry]) -> Record {
        match self.values {
            SparseValues::Products => {
                bounds::of_values(entries.iter().map(|entry| f32::from_bits(entry.code)))
            }
            SparseValues::Frequencies => {
                let mut frontier = Frontier::new();
                for entry in entries {
                    frontier.add(entry.code + 1, self.lengths[entry.row as usize]);
                }
                frontier.record(&self.typical)
            }
        }
    }

    fn write_record(&mut self, entries: &[Entry]) {
        for word in self.record(entries) {
            self.heads.extend(word.to_le_bytes());
        }
    }

    fn add_packed(&mut self, entries: &[Entry]) -> Result<(), BuildError> {
        write_varint(&mut self.heads, (entries.len() as u64) << 1);
        let (blocks, tail) = entries.as_chunks::<BLOCK>();
        let mut before = None;
        if !blocks.is_empty() {
            write_varint(&mut self.heads, self.lasts.len() as u64);
            self.write_record(entries);
            for block in blocks {
                self.add_block(before, block)?;
                before = Some(block[BLOCK - 1].row);
            }
        }
        let mut next = before.map_or(0, |row| row + 1);
        for &Entry { row, code, .. } in tail {
            let gap = u64::from(row - next);
            match self.values {
                SparseValues::Products => {
                    write_varint(&mut self.heads, gap);
                    self.heads.extend(code.to_le_bytes());
                }
                SparseValues::Frequencies => {
                    write_varint(&mut self.heads, gap << 1 | u64::from(code != 0));
                    if code != 0 {
                        write_varint(&mut self.heads, code.into());
                    }
                }
            }
            next = row + 1;
        }
        Ok(())
    }

    fn add_block(&mut self, before: Option<u32>, block: &[Entry; BLOCK]) -> Result<(), BuildError> {
        let packer = BitPacker4x::new();
        let rows = block.map(|entry| entry.row);
        let codes = block.map(|entry| entry.code);
        let row_width = packer.num_bits_strictly_sorted(before, &rows);
        let code_width = packer.num_bits(&codes);
        let start = self.packed.len();
        let units =
            u32::try_from(start / UNIT).map_err(|_| BuildError::TooLarge { what: "entries" })?;
        let middle = start + BitPacker4x::compressed_block_size(row_width);
        let end = middle + BitPacker4x::compressed_block_size(code_width);
        self.packed.resize(end, 0);
        packer.compress_strictly_sorted(before, &rows, &mut self.packed[start..middle], row_width);
        packer.compress(&codes, &mut self.packed[middle..], code_width);
        self.lasts.push(rows[BLOCK - 1]);
        self.starts.push(units);
        self.widths.extend([row_width, code_width]);
        let record = self.record(block);
        self.records.extend(record);
        Ok(())
    }

    fn add_dense(&mut self, entries: &[Entry]) -> Result<(), BuildError> {
        let ranges = self.len.div_ceil(RANGE);
        let largest = entries.iter().map(|entry| entry.code).max().unwrap_or(0);
        let width = match largest {
            0 => 0,
            1..4 => 2,
            4..16 => 4,
            16..256 => 8,
            _ => 32,
        };
        write_varint(&mut self.heads, (entries.len() as u64) << 1 | 1);
        write_varint(&mut self.heads, (self.ranks.len() / ranges) as u64);
        write_varint(&mut self.heads, width);
        write_varint(&mut self.heads, self.dense_values.len() as u64);
        self.write_record(entries);
        let first_word = self.bitmaps.len();
        self.bitmaps.resize(first_word + ranges * RANGE_WORDS, 0);
        for entry in entries {
            self.bitmaps[first_word + entry.row as usize / 64] |= 1 << (entry.row % 64);
        }
        let mut before = 0;
        for range in 0..ranges {
            let end = before
                + entries[before..]
                    .partition_point(|entry| (entry.row as usize) < (range + 1) * RANGE);
            self.ranks.push(before as u32);
            let record = if before < end {
                self.record(&entries[before..end])
            } else {
                [0; WORDS]
            };
            self.range_records.extend(record);
            before = end;
        }
        match width {
            0 => {}
            32 => (self.dense_values)
                .extend(entries.iter().flat_map(|entry| entry.code.to_le_bytes())),
            _ => {
                let per_byte = 8 / width as usize;
                self.dense_values
                    .extend(entries.chunks(per_byte).map(|chunk| {
                        let shifted =
                            |(i, entry): (usize, &Entry)| entry.code << (i * width as usize);
                        chunk.iter().enumerate().map(shifted).fold(0, |a, b| a | b) as u8
                    }));
            }
        }
        Ok(())
    }

    fn finish(mut self, row_numbers: Option<&[u32]>) -> Result<Vec<u8>, BuildError> {
        self.head_offsets.push(self.end_of_heads()?);
        let total: u64 = self.lengths.iter().map(|&length| u64::from(length)).sum();
        let longest = self.lengths.iter().copied().max().unwrap_or(0);
        let (bytes, lengths) = match longest {
            0..0x100 => (1, self.lengths.iter().map(|&length| length as u8).collect()),
            0x100..0x1_0000 => (
                2,
                (self.lengths.iter())
                    .flat_map(|&length| (length as u16).to_le_bytes())
                    .collect(),
            ),
            _ => (4, le_bytes(self.lengths)),
        };
        let is_frequencies = self.values == SparseValues::Frequencies;
        let meta = [
            self.len as u32,
            u32::from(row_numbers.is_some()),
            u32::from(is_frequencies),
            if is_frequencies { bytes } else { 0 },
            total as u32,
            (total >> 32) as u32,
            0,
            0,
        ];
        let mut writer = Writer::with_version(Kind::Sparse, VERSION);
        writer.section(tag::META, le_bytes(&meta));
        if let Some(numbers) = row_numbers {
            writer.section(tag::ROWS, le_bytes(numbers));
        }
        writer.section(tag::DIMS, le_bytes(&self.dims));
        writer.section(tag::HEAD_OFFSETS, le_bytes(&self.head_offsets));
        writer.section(tag::HEADS, self.heads);
        writer.section(tag::BLOCK_LASTS, le_bytes(&self.lasts));
        writer.section(tag::BLOCK_STARTS, le_bytes(&self.starts));
        writer.section(tag::BLOCK_WIDTHS, self.widths);
        writer.section(tag::BLOCK_RECORDS, le_bytes(&self.records));
        writer.section(tag::PACKED, self.packed);
        writer.section(tag::BITMAPS, le_bytes(&self.bitmaps));
        writer.section(tag::RANKS, le_bytes(&self.ranks));
        writer.section(tag::RANGE_RECORDS, le_bytes(&self.range_records));
        writer.section(tag::DENSE_VALUES, self.dense_values);
        if is_frequencies {
            writer.section(tag::LENGTHS, lengths);
        }
        writer.finish()
    }
}
