//! The inner product of a query's 8-bit codes with stored 4-bit values, called nibbles.
//!
//! A row is stored in groups of 64 nibbles. Byte `i` of a group has element `i` in its low half, and
//! element `32 + i` in its high half.

/// The bytes of a group.
const GROUP_BYTES: usize = 32;
/// The elements of a group. Rows and queries are padded to a multiple of this.
pub(crate) const GROUP: usize = 2 * GROUP_BYTES;
/// Number of rows that are prefetched ahead of the one that is being multiplied.
pub(crate) const ROWS_AHEAD: usize = 12;

/// The bytes of a stored row of `dim` nibbles.
pub(crate) fn bytes_for(dim: usize) -> usize {
    dim.div_ceil(GROUP) * GROUP_BYTES
}

/// Stores one nibble for each of the padded `codes`. `nibble` returns values below 16.
#[inline(always)]
pub(crate) fn store(codes: &[i8], nibble: impl Fn(i8) -> u8, out: &mut [u8]) {
    let groups = out.as_chunks_mut::<GROUP_BYTES>().0.iter_mut();
    for (bytes, codes) in groups.zip(codes.as_chunks::<GROUP>().0) {
        *bytes = std::array::from_fn(|i| nibble(codes[i]) | nibble(codes[GROUP_BYTES + i]) << 4);
    }
}

/// Fills `out` with the exact inner products of a padded query and the first of these `rows` of
/// `table`. Further rows are only prefetched.
///
/// # Panics
/// If a row does not exist, or there are fewer `rows` than products.
pub(crate) fn dots(table: &[u8], rows: &[u32], query: &[i8], out: &mut [i32]) {
    assert!(out.len() <= rows.len(), "too few rows");
    let table = table.as_chunks().0;
    let query = query.as_chunks().0;
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 is present.
        return unsafe { avx2(table, rows, query, out) };
    }
    let stored = |row: u32| &table[row as usize * query.len()..][..query.len()];
    for (at, dot) in out.iter_mut().enumerate() {
        if let Some(&ahead) = rows.get(at + ROWS_AHEAD) {
            super::prefetch(stored(ahead));
        }
        *dot = portable(stored(rows[at]), query);
    }
}

/// Adds pairs of products in 16 bits, so that the compiler can use widening byte multiplications.
fn portable(stored: &[[u8; GROUP_BYTES]], query: &[[i8; GROUP]]) -> i32 {
    let mut sums = [0; GROUP_BYTES];
    for (bytes, query) in stored.iter().zip(query) {
        for i in 0..GROUP_BYTES {
            let low = i16::from(bytes[i] & 15) * i16::from(query[i]);
            let high = i16::from(bytes[i] >> 4) * i16::from(query[GROUP_BYTES + i]);
            sums[i] += i32::from(low + high);
        }
    }
    sums.iter().sum()
}

/// Handles four rows at a time, which share the loads of the query and the horizontal additions.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn avx2(table: &[[u8; GROUP_BYTES]], rows: &[u32], query: &[[i8; GROUP]], out: &mut [i32]) {
    use std::arch::x86_64::{
        __m128i, _mm_add_epi32, _mm256_add_epi16, _mm256_add_epi32, _mm256_and_si256,
        _mm256_castsi256_si128, _mm256_extracti128_si256, _mm256_hadd_epi32, _mm256_loadu_si256,
        _mm256_madd_epi16, _mm256_maddubs_epi16, _mm256_set1_epi8, _mm256_set1_epi16,
        _mm256_setzero_si256, _mm256_srli_epi16,
    };
    let mask = _mm256_set1_epi8(15);
    let ones = _mm256_set1_epi16(1);
    // The first groups of four rows. The last row stands in for those beyond the end.
    let starts = |first: usize| {
        let padded = || std::array::from_fn(|i| rows[(first + i).min(rows.len() - 1)]);
        let four = rows.get(first..).and_then(<[u32]>::first_chunk::<4>);
        let [a, b, c, d] = four.copied().unwrap_or_else(padded);
        let start = |row: u32| row as usize * query.len();
        [start(a), start(b), start(c), start(d)]
    };
    for (first, out) in (0..).step_by(4).zip(out.chunks_mut(4)) {
        let [a, b, c, d] = starts(first);
        let row_at = |start: usize| &table[start..][..query.len()];
        let stored = [row_at(a), row_at(b), row_at(c), row_at(d)];
        let ahead = starts(first + ROWS_AHEAD);
        let mut sums = [_mm256_setzero_si256(); 4];
        for (group, query) in query.iter().enumerate() {
            // SAFETY: a group of the query has 64 codes.
            let (for_low, for_high) = unsafe {
                (
                    _mm256_loadu_si256(query.as_ptr().cast()),
                    _mm256_loadu_si256(query.as_ptr().add(GROUP_BYTES).cast()),
                )
            };
            for i in 0..4 {
                super::prefetch_line(table.as_ptr().wrapping_add(ahead[i] + group));
                // SAFETY: a stored group has 32 bytes.
                let bytes = unsafe { _mm256_loadu_si256(stored[i][group].as_ptr().cast()) };
                let low = _mm256_and_si256(bytes, mask);
                let high = _mm256_and_si256(_mm256_srli_epi16::<4>(bytes), mask);
                let products = _mm256_add_epi16(
                    _mm256_maddubs_epi16(low, for_low),
                    _mm256_maddubs_epi16(high, for_high),
                );
                sums[i] = _mm256_add_epi32(sums[i], _mm256_madd_epi16(products, ones));
            }
        }
        let [a, b, c, d] = sums;
        let halves = _mm256_hadd_epi32(_mm256_hadd_epi32(a, b), _mm256_hadd_epi32(c, d));
        let dots = _mm_add_epi32(
            _mm256_castsi256_si128(halves),
            _mm256_extracti128_si256::<1>(halves),
        );
        // SAFETY: the register holds four integers.
        let dots = unsafe { std::mem::transmute::<__m128i, [i32; 4]>(dots) };
        match out.first_chunk_mut() {
            Some(all) => *all = dots,
            None => out.copy_from_slice(&dots[..out.len()]),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn inner_products_are_exact() {
        let mut rng = StdRng::seed_from_u64(3);
        for (nibbles, codes) in [(0..=15, -127..=127), (15..=15, -127..=-127)] {
            for dim in [64, 384, 32_768] {
                let values: Vec<i8> = (0..5 * dim)
                    .map(|_| rng.random_range(nibbles.clone()))
                    .collect();
                let query: Vec<i8> = (0..dim).map(|_| rng.random_range(codes.clone())).collect();
                let mut table = vec![0; 5 * bytes_for(dim)];
                store(&values, i8::cast_unsigned, &mut table);
                let exact = |row: u32| -> i32 {
                    let pairs = values[row as usize * dim..].iter().zip(&query);
                    pairs.map(|(&a, &b)| i32::from(a) * i32::from(b)).sum()
                };
                let rows = [4, 0, 3, 1, 2, 4];
                for count in 0..=rows.len() {
                    let mut found = vec![0; count];
                    dots(&table, &rows, &query, &mut found);
                    assert_eq!(found, rows.map(exact)[..count]);
                }
                assert_eq!(portable(table.as_chunks().0, query.as_chunks().0), exact(0));
            }
        }
    }
}
