//! The terms of a row, which a BM25 function has computed, in about half their size.
//!
//! Term ids are hashes, so a general codec finds little to save in one row. But they ascend, and most
//! frequencies are 1. So a row stores the gaps between its ids, and its frequencies, in as few bits as
//! the largest of them needs. Unpacking takes about as long as scoring the row.
//!
//! ```text
//! byte 0   bits of a gap, 8 to 32
//! byte 1   bits of a frequency, 0 to 24
//! then     for each term, its gap and its frequency minus 1, the lowest bit first
//! ```
//! A row without terms has no bytes.

use arrow_schema::Field;
use holdfast_types::{DataType, FieldSchema};

use super::{CODEC_KEY, codec_of, with_entries};
use crate::{DamagedSegment, SegmentError, file::blocks::damaged};

const CODEC: &str = "packed-terms";
/// Bytes of an entry of a sparse vector: a `u32` and an `f32`.
const ENTRY_BYTES: usize = 8;
/// The padding at the end of a row is shorter than this, so it can't be mistaken for a term.
const GAP_BITS_MIN: u32 = 8;
/// An `f32` holds every integer of this many bits.
const FREQUENCY_BITS_MAX: u32 = 24;

/// Marks the field of a file as one with packed terms.
pub(crate) fn packed_field(field: &Field) -> Field {
    let entries = [(CODEC_KEY, CODEC.to_owned())];
    with_entries(field, field.data_type().clone(), entries)
}

/// Whether the column of `field`, which is `stored` in a file, has packed terms.
pub(crate) fn is_packed(
    file: &str,
    stored: &Field,
    field: &FieldSchema,
) -> Result<bool, DamagedSegment> {
    match codec_of(stored) {
        None => Ok(false),
        Some(CODEC) if field.data_type == DataType::SPARSE_VECTOR => Ok(true),
        Some(other) => {
            let name = &field.name;
            let problem = format!("the column of {name} can't have the compression {other:?}");
            Err(damaged(file, 0, problem))
        }
    }
}

/// Appends the packed form of a sparse vector to `out`.
///
/// # Errors
/// [`SegmentError::Internal`] unless the ids ascend and the values are positive integers.
pub(crate) fn pack(vector: &[u8], out: &mut Vec<u8>) -> Result<(), SegmentError> {
    let (mut gaps, mut repeats) = (0, 0);
    for entry in gaps_and_repeats(vector) {
        let (gap, repeat) = entry.ok_or_else(|| {
            SegmentError::Internal("the output of a BM25 function is not a count of terms".into())
        })?;
        gaps |= gap;
        repeats |= repeat;
    }
    if vector.is_empty() {
        return Ok(());
    }
    let gap_bits = (u32::BITS - gaps.leading_zeros()).max(GAP_BITS_MIN);
    let frequency_bits = u32::BITS - repeats.leading_zeros();
    out.extend([gap_bits as u8, frequency_bits as u8]);
    let (mut pending, mut pending_bits) = (0_u64, 0);
    for (gap, repeat) in gaps_and_repeats(vector).flatten() {
        pending |= (u64::from(gap) | u64::from(repeat) << gap_bits) << pending_bits;
        pending_bits += gap_bits + frequency_bits;
        let whole_bytes = pending_bits / 8;
        out.extend_from_slice(&pending.to_le_bytes()[..whole_bytes as usize]);
        pending >>= whole_bytes * 8;
        pending_bits %= 8;
    }
    out.extend((pending_bits > 0).then_some(pending as u8));
    Ok(())
}

/// For each entry, the difference between its id and the one before, and its frequency minus 1.
/// `None` for an entry that can't be packed.
fn gaps_and_repeats(vector: &[u8]) -> impl Iterator<Item = Option<(u32, u32)>> {
    let mut previous = None;
    vector.chunks(ENTRY_BYTES).map(move |entry| {
        let id = u32::from_le_bytes(*entry.first_chunk()?);
        let frequency = f32::from_le_bytes(entry[4..].try_into().ok()?);
        let gap = match previous.replace(id) {
            None => id,
            Some(previous) => id.checked_sub(previous).filter(|gap| *gap > 0)?,
        };
        let count = frequency as u32;
        let is_count = (1..=1 << FREQUENCY_BITS_MAX).contains(&count)
            && (count as f32).to_bits() == frequency.to_bits();
        is_count.then(|| (gap, count - 1))
    })
}

/// The widths of a packed row, and its bits.
struct Packed<'a> {
    gap_bits: u32,
    frequency_bits: u32,
    bits: &'a [u8],
}

impl<'a> Packed<'a> {
    fn of(file: &str, row: &'a [u8]) -> Result<Self, DamagedSegment> {
        let (gap_bits, frequency_bits, bits) = match *row {
            [] => (GAP_BITS_MIN, 0, row),
            [gap, frequency, ref bits @ ..] => (gap.into(), frequency.into(), bits),
            [_] => return Err(invalid(file)),
        };
        if !(GAP_BITS_MIN..=u32::BITS).contains(&gap_bits) || frequency_bits > FREQUENCY_BITS_MAX {
            return Err(invalid(file));
        }
        Ok(Self {
            gap_bits,
            frequency_bits,
            bits,
        })
    }

    fn entry_bits(&self) -> usize {
        (self.gap_bits + self.frequency_bits) as usize
    }

    fn terms(&self) -> usize {
        self.bits.len() * 8 / self.entry_bits()
    }

    /// At least 57 bits from this bit on, with zeros beyond the end of the row.
    fn bits_from(&self, first: usize) -> u64 {
        let rest = &self.bits[first / 8..];
        let word = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            word
        });
        u64::from_le_bytes(word) >> (first % 8)
    }
}

/// The size of a packed row as a sparse vector. It is at most eight times that of the row.
pub(crate) fn unpacked_bytes(file: &str, row: &[u8]) -> Result<usize, DamagedSegment> {
    Ok(Packed::of(file, row)?.terms() * ENTRY_BYTES)
}

/// Appends the sparse vector of a packed row to `out`.
pub(crate) fn unpack(file: &str, row: &[u8], out: &mut Vec<u8>) -> Result<(), DamagedSegment> {
    let packed = Packed::of(file, row)?;
    let start = out.len();
    out.resize(start + packed.terms() * ENTRY_BYTES, 0);
    let low = |bits: u64, count: u32| bits & ((1 << count) - 1);
    let mut id = 0_u64;
    let mut ascends = true;
    let (entries, _) = out[start..].as_chunks_mut::<ENTRY_BYTES>();
    for (at, entry) in entries.iter_mut().enumerate() {
        let bits = packed.bits_from(at * packed.entry_bits());
        let gap = low(bits, packed.gap_bits);
        let count = low(bits >> packed.gap_bits, packed.frequency_bits) as u32 + 1;
        ascends &= gap > 0 || at == 0;
        id += gap;
        entry[..4].copy_from_slice(&(id as u32).to_le_bytes());
        entry[4..].copy_from_slice(&(count as f32).to_le_bytes());
    }
    if !ascends || id > u64::from(u32::MAX) {
        return Err(invalid(file));
    }
    Ok(())
}

fn invalid(file: &str) -> DamagedSegment {
    let problem = "the checksums are correct, but the packed terms of a row are invalid";
    damaged(file, 0, problem)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn vector(entries: impl IntoIterator<Item = (u32, f32)>) -> Vec<u8> {
        let bytes = |(id, value): (u32, f32)| [id.to_le_bytes(), value.to_le_bytes()].concat();
        entries.into_iter().flat_map(bytes).collect()
    }

    fn packed(vector: &[u8]) -> Result<Vec<u8>, SegmentError> {
        let mut row = Vec::new();
        pack(vector, &mut row).map(|()| row)
    }

    #[test]
    fn the_format_does_not_change() {
        let terms = vector([(3, 1.0), (0x203, 2.0), (0x204, 4.0)]);
        assert_eq!(packed(&terms).unwrap(), [10, 2, 3, 0, 0x60, 1, 0x0c]);
    }

    #[test]
    fn only_counts_of_ascending_terms_are_packed() {
        for entries in [
            [(1, 1.0), (1, 1.0)],
            [(2, 1.0), (1, 1.0)],
            [(1, 1.0), (2, 1.5)],
            [(1, 1.0), (2, 0.0)],
            [(1, 1.0), (2, 3e7)],
        ] {
            assert!(packed(&vector(entries)).is_err(), "{entries:?}");
        }
    }

    #[test]
    fn invalid_rows_are_damage() {
        let too_large = [32, 0, 255, 255, 255, 255, 1, 0, 0, 0];
        for row in [&[8][..], &[7, 0, 1], &[8, 25, 1], &[8, 0, 5, 0], &too_large] {
            assert!(unpack("f", row, &mut Vec::new()).is_err(), "{row:?}");
        }
    }

    proptest! {
        #[test]
        fn terms_come_back_as_they_were(
            terms in prop::collection::btree_map(
                prop_oneof![any::<u32>(), 0..300_u32, Just(u32::MAX)],
                prop_oneof![8 => 1..4_u32, 1 => 1..=1_u32 << 24],
                0..40,
            )
        ) {
            let terms = vector(terms.into_iter().map(|(id, count)| (id, count as f32)));
            let row = packed(&terms).unwrap();
            let mut found = vec![7];
            unpack("f", &row, &mut found).unwrap();
            prop_assert_eq!(&found[1..], &terms[..]);
            prop_assert_eq!(unpacked_bytes("f", &row).unwrap(), terms.len());
        }

        #[test]
        fn any_bytes_are_refused_or_give_ascending_terms(
            widths in (0..40_u8, 0..30_u8),
            bits in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..30),
        ) {
            let row = [&[widths.0, widths.1][..], &bits].concat();
            let mut found = Vec::new();
            if unpack("f", &row, &mut found).is_ok() {
                prop_assert!(found.len() <= 8 * row.len());
                prop_assert!(packed(&found).is_ok());
            }
        }
    }
}
