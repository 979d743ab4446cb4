//! Puts the 1-bit codes of any 32 rows into a block for [`super::lookup`].
//!
//! A selective filter leaves few rows of a stored block. Transposing the codes of those that pass, and looking
//! them up, is faster than counting their bits row by row.

use super::lookup::{ROWS, row_of};

/// Four numbers of a row, or 128 bits of its code: bit `i` of word `w` belongs to element `32 * w + i`.
pub(crate) type Chunk = [u32; 4];
/// The bits of a [`Chunk`], and so the words that the chunks of 32 rows take in a block.
pub(crate) const CHUNK_BITS: usize = 128;
/// The chunks of 32 rows in a block.
type Part = [u32; CHUNK_BITS];

/// Fills a block with these `rows` of `table`. A row has one chunk per part of the block: its code,
/// and then a chunk of four numbers. The numbers are transposed, so the block has all 32 first
/// numbers, then all 32 second numbers, and so on.
///
/// # Panics
/// If one of the rows does not exist, or the block is empty.
#[inline(always)]
pub(crate) fn gather(table: &[Chunk], rows: &[u32; ROWS], block: &mut [Part]) {
    let count = u32::try_from(table.len() / block.len()).unwrap_or(u32::MAX);
    // Unlike `all`, this is vectorised.
    let all_exist = rows.iter().fold(true, |all, &row| all & (row < count));
    assert!(all_exist, "the table has only {count} rows");
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 is present, and all rows exist (asserted).
        return unsafe { avx2(table, rows, block) };
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: NEON is present.
        return portable(table, rows, block, |chunks| unsafe { neon(chunks) });
    }
    portable(table, rows, block, plain);
}

#[inline(always)]
fn portable(
    table: &[Chunk],
    rows: &[u32; ROWS],
    block: &mut [Part],
    codes: impl Fn(&[Chunk; ROWS]) -> Part,
) {
    let stride = block.len();
    for (at, part) in block.iter_mut().enumerate() {
        let chunks = rows.map(|row| table[row as usize * stride + at]);
        *part = if at + 1 < stride {
            codes(&chunks)
        } else {
            std::array::from_fn(|i| chunks[i % ROWS][i / ROWS])
        };
    }
}

fn plain(chunks: &[Chunk; ROWS]) -> Part {
    let mut part = [0; CHUNK_BITS];
    for (group, words) in part.as_chunks_mut::<4>().0.iter_mut().enumerate() {
        let bits = |row: usize| chunks[row][group / 8] >> (group % 8 * 4) & 15;
        for byte in 0..16 {
            let row = row_of(byte);
            words[byte / 4] |= (bits(row) | bits(row + 16) << 4) << (byte % 4 * 8);
        }
    }
    part
}

/// Transposes 16 x 16 bytes. `zip` interleaves the bytes of two rows. The even and the odd rows meet only
/// in the last step, so that each half stays in registers.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
#[inline(always)]
fn transpose<T: Copy>(
    row: impl Fn(usize) -> T,
    zip: impl Fn(T, T) -> [T; 2],
    mut column: impl FnMut(usize, T),
) {
    #[inline(always)]
    fn half<T: Copy>(
        first: usize,
        row: &impl Fn(usize) -> T,
        zip: &impl Fn(T, T) -> [T; 2],
    ) -> [[T; 2]; 4] {
        let [a, b] = zip(row(first), row(first + 8));
        let [c, d] = zip(row(first + 2), row(first + 10));
        let [e, f] = zip(row(first + 4), row(first + 12));
        let [g, h] = zip(row(first + 6), row(first + 14));
        let [[a, b], [c, d], [e, f], [g, h]] = [zip(a, e), zip(b, f), zip(c, g), zip(d, h)];
        [zip(a, e), zip(b, f), zip(c, g), zip(d, h)]
    }
    let even = half(0, &row, &zip);
    let odd = half(1, &row, &zip);
    for i in 0..8 {
        let [first, second] = zip(even[i / 2][i % 2], odd[i / 2][i % 2]);
        column(2 * i, first);
        column(2 * i + 1, second);
    }
}

/// # Safety
/// AVX2 is present, and the table has all these rows.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
unsafe fn avx2(table: &[Chunk], rows: &[u32; ROWS], block: &mut [Part]) {
    use std::arch::x86_64::{
        _mm_loadu_si128, _mm256_and_si256, _mm256_andnot_si256, _mm256_broadcastsi128_si256,
        _mm256_or_si256, _mm256_set_m128i, _mm256_set1_epi8, _mm256_setr_epi64x, _mm256_sllv_epi64,
        _mm256_srlv_epi64, _mm256_storeu_si256, _mm256_unpackhi_epi8, _mm256_unpackhi_epi32,
        _mm256_unpacklo_epi8, _mm256_unpacklo_epi32,
    };
    let mut starts = [table.as_ptr(); ROWS];
    for (start, &row) in starts.iter_mut().zip(rows) {
        *start = start.wrapping_add(row as usize * block.len());
    }
    // SAFETY: the row exists, and `at` is that of a part of the block.
    let load = |row: usize, at: usize| unsafe { _mm_loadu_si128(starts[row].add(at).cast()) };
    let store = |part: &mut Part, at: usize, words| {
        // SAFETY: eight words are written.
        unsafe { _mm256_storeu_si256(part[at..at + 8].as_mut_ptr().cast(), words) }
    };
    let [codes @ .., numbers] = block else { return };
    let mask = _mm256_set1_epi8(15);
    for (at, part) in codes.iter_mut().enumerate() {
        let twice = |row| _mm256_broadcastsi128_si256(load(row, at));
        // The lower half of a register gets the even groups of two rows, and the upper half the odd ones.
        let pair = |byte| {
            let low = _mm256_srlv_epi64(twice(row_of(byte)), _mm256_setr_epi64x(0, 0, 4, 4));
            let high = _mm256_sllv_epi64(twice(row_of(byte) + 16), _mm256_setr_epi64x(4, 4, 0, 0));
            _mm256_or_si256(_mm256_and_si256(mask, low), _mm256_andnot_si256(mask, high))
        };
        let zip = |a, b| [_mm256_unpacklo_epi8(a, b), _mm256_unpackhi_epi8(a, b)];
        transpose(pair, zip, |i, groups| store(part, 8 * i, groups));
    }
    for first in (0..ROWS).step_by(8) {
        let pair = |i| {
            _mm256_set_m128i(
                load(first + i + 4, codes.len()),
                load(first + i, codes.len()),
            )
        };
        let zip = |a, b| [_mm256_unpacklo_epi32(a, b), _mm256_unpackhi_epi32(a, b)];
        let [a, b] = zip(pair(0), pair(2));
        let [c, d] = zip(pair(1), pair(3));
        for (i, &column) in [zip(a, c), zip(b, d)].as_flattened().iter().enumerate() {
            store(numbers, i * ROWS + first, column);
        }
    }
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn neon(chunks: &[Chunk; ROWS]) -> Part {
    use std::arch::aarch64::{vld1q_u8, vsliq_n_u8, vsriq_n_u8, vst1q_u8, vzip1q_u8, vzip2q_u8};
    let mut part = [0; CHUNK_BITS];
    // SAFETY: a chunk has 16 bytes.
    let load = |row: usize| unsafe { vld1q_u8(chunks[row].as_ptr().cast()) };
    let mut store = |group: usize, bytes| {
        // SAFETY: four words are written.
        unsafe { vst1q_u8(part[4 * group..][..4].as_mut_ptr().cast(), bytes) }
    };
    let zip = |a, b| [vzip1q_u8(a, b), vzip2q_u8(a, b)];
    let even = |byte| vsliq_n_u8::<4>(load(row_of(byte)), load(row_of(byte) + 16));
    transpose(even, zip, |i, bytes| store(2 * i, bytes));
    let odd = |byte| vsriq_n_u8::<4>(load(row_of(byte) + 16), load(row_of(byte)));
    transpose(odd, zip, |i, bytes| store(2 * i + 1, bytes));
    part
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::kernel::lookup::store;

    #[test]
    fn gathered_codes_are_those_of_a_stored_block() {
        let mut rng = StdRng::seed_from_u64(1);
        for stride in [2, 4, 33] {
            let table: Vec<Chunk> = (0..50 * stride).map(|_| rng.random()).collect();
            let rows = std::array::from_fn(|_| rng.random_range(0..50));
            let mut stored = vec![[0; CHUNK_BITS]; stride];
            for (at, &row) in rows.iter().enumerate() {
                let row = &table[row as usize * stride..][..stride];
                let element = |i: usize| (row.as_flattened()[i / 32] >> (i % 32) & 1) as f32;
                let elements: Vec<f32> = (0..(stride - 1) * CHUNK_BITS).map(element).collect();
                store(stored.as_flattened_mut(), at, &elements);
                for (i, number) in row[stride - 1].into_iter().enumerate() {
                    stored[stride - 1][i * ROWS + at] = number;
                }
            }
            let [mut fast, mut slow] = [7, 8].map(|word| vec![[word; CHUNK_BITS]; stride]);
            gather(&table, &rows, &mut fast);
            portable(&table, &rows, &mut slow, plain);
            assert_eq!([&fast, &slow], [&stored; 2]);
        }
    }
}
