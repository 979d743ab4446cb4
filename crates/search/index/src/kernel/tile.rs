//! Compares 6 rows with 16 query vectors at a time, as the inner loop of a matrix product does.
//!
//! The 96 sums fill twelve AVX2 registers, so each number that is loaded is used many times. That
//! is several times as fast as one distance after the other.

/// Number of query vectors in a tile.
pub(crate) const LANES: usize = 16;
/// Number of rows in a tile.
pub(crate) const ROWS: usize = 6;

/// One number for each query vector of a tile.
#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(C, align(64))]
pub(crate) struct Lanes(pub(crate) [f32; LANES]);

/// Returns each row's inner products with the query vectors, or with `L2` its squared distances
/// from them. `panel[d]` holds element `d` of every query vector.
///
/// # Panics
/// If a row has another length than the panel.
pub(crate) fn sums<const L2: bool>(panel: &[Lanes], rows: [&[f32]; ROWS]) -> [Lanes; ROWS] {
    assert!(
        rows.iter().all(|row| row.len() == panel.len()),
        "rows and queries of different dimensions"
    );
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: NEON is present, and the lengths are equal (asserted).
        return unsafe { neon::<L2>(panel, rows) };
    }
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx512f") {
        // SAFETY: AVX-512F is present, and the lengths are equal (asserted).
        return unsafe { avx512::<L2>(panel, rows) };
    }
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma") {
        // SAFETY: AVX2 and FMA are present, and the lengths are equal (asserted).
        return unsafe { avx2::<L2>(panel, rows) };
    }
    plain::<L2>(panel, rows)
}

fn plain<const L2: bool>(panel: &[Lanes], rows: [&[f32]; ROWS]) -> [Lanes; ROWS] {
    rows.map(|row| {
        let mut sums = [0.0; LANES];
        for (queries, x) in panel.iter().zip(row) {
            for (sum, q) in sums.iter_mut().zip(queries.0) {
                *sum += if L2 { (q - x) * (q - x) } else { q * x };
            }
        }
        Lanes(sums)
    })
}

/// # Safety
/// The processor has AVX2 and FMA, and no row is shorter than the panel.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,fma")]
unsafe fn avx2<const L2: bool>(panel: &[Lanes], rows: [&[f32]; ROWS]) -> [Lanes; ROWS] {
    use std::{
        arch::x86_64::{__m256, _mm256_fmadd_ps, _mm256_set1_ps, _mm256_setzero_ps, _mm256_sub_ps},
        mem::transmute,
    };
    let mut sums = [[_mm256_setzero_ps(); 2]; ROWS];
    for (at, queries) in panel.iter().enumerate() {
        // SAFETY: both types are 16 f32, and any bits are valid for them.
        let halves = unsafe { transmute::<Lanes, [__m256; 2]>(*queries) };
        for row in 0..ROWS {
            // SAFETY: `at` is below the length of the panel, and so below that of the row.
            let x = _mm256_set1_ps(unsafe { *rows[row].get_unchecked(at) });
            for (sum, q) in sums[row].iter_mut().zip(halves) {
                *sum = if L2 {
                    let difference = _mm256_sub_ps(q, x);
                    _mm256_fmadd_ps(difference, difference, *sum)
                } else {
                    _mm256_fmadd_ps(q, x, *sum)
                };
            }
        }
    }
    // SAFETY: both types are six times 16 f32, and any bits are valid for them.
    unsafe { transmute::<[[__m256; 2]; ROWS], [Lanes; ROWS]>(sums) }
}

/// # Safety
/// The processor has AVX-512F, and no row is shorter than the panel.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f")]
unsafe fn avx512<const L2: bool>(panel: &[Lanes], rows: [&[f32]; ROWS]) -> [Lanes; ROWS] {
    use std::{
        arch::x86_64::{
            __m512, _mm512_add_ps, _mm512_fmadd_ps, _mm512_set1_ps, _mm512_setzero_ps,
            _mm512_sub_ps,
        },
        mem::transmute,
    };
    let add = |sums: &mut [__m512; ROWS], at: usize| {
        // SAFETY: both types are 16 f32, and any bits are valid for them.
        let q = unsafe { transmute::<Lanes, __m512>(panel[at]) };
        for (sum, row) in sums.iter_mut().zip(&rows) {
            // SAFETY: `at` is below the length of the panel, and so below that of the row.
            let x = _mm512_set1_ps(unsafe { *row.get_unchecked(at) });
            *sum = if L2 {
                let difference = _mm512_sub_ps(q, x);
                _mm512_fmadd_ps(difference, difference, *sum)
            } else {
                _mm512_fmadd_ps(q, x, *sum)
            };
        }
    };
    // With only six sums, each addition would wait for the one before.
    let [mut even, mut odd] = [[_mm512_setzero_ps(); ROWS]; 2];
    for pair in 0..panel.len() / 2 {
        add(&mut even, 2 * pair);
        add(&mut odd, 2 * pair + 1);
    }
    if panel.len() % 2 == 1 {
        add(&mut even, panel.len() - 1);
    }
    for (even, odd) in even.iter_mut().zip(odd) {
        *even = _mm512_add_ps(*even, odd);
    }
    // SAFETY: both types are six times 16 f32.
    unsafe { transmute::<[__m512; ROWS], [Lanes; ROWS]>(even) }
}

/// # Safety
/// The processor has NEON, and no row is shorter than the panel.
#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
unsafe fn neon<const L2: bool>(panel: &[Lanes], rows: [&[f32]; ROWS]) -> [Lanes; ROWS] {
    use std::{
        arch::aarch64::{float32x4_t, vdupq_n_f32, vfmaq_f32, vsubq_f32},
        mem::transmute,
    };
    let mut sums = [[vdupq_n_f32(0.0); 4]; ROWS];
    for (at, queries) in panel.iter().enumerate() {
        // SAFETY: both types are 16 f32, and any bits are valid for them.
        let quarters = unsafe { transmute::<Lanes, [float32x4_t; 4]>(*queries) };
        for row in 0..ROWS {
            // SAFETY: `at` is below the length of the panel, and so below that of the row.
            let x = vdupq_n_f32(unsafe { *rows[row].get_unchecked(at) });
            for (sum, q) in sums[row].iter_mut().zip(quarters) {
                *sum = if L2 {
                    let difference = vsubq_f32(q, x);
                    vfmaq_f32(*sum, difference, difference)
                } else {
                    vfmaq_f32(*sum, q, x)
                };
            }
        }
    }
    // SAFETY: both types are six times 16 f32.
    unsafe { transmute::<[[float32x4_t; 4]; ROWS], [Lanes; ROWS]>(sums) }
}

#[cfg(test)]
mod tests {
    use std::array::from_fn;

    use super::*;

    #[test]
    fn the_processor_s_kernel_gives_the_sums_of_plain_loops() {
        // Small integers, whose sums are exact however they are rounded.
        let number = |a: usize, b: usize| ((a * 7 + b * b * 3) % 11) as f32 - 5.0;
        for dim in [1, 7, 128] {
            let panel = (0..dim).map(|at| Lanes(from_fn(|lane| number(at, lane))));
            let panel: Vec<Lanes> = panel.collect();
            let rows: [Vec<f32>; ROWS] =
                from_fn(|row| (0..dim).map(|at| number(row, at)).collect());
            let rows = rows.each_ref().map(Vec::as_slice);
            assert_eq!(sums::<false>(&panel, rows), plain::<false>(&panel, rows));
            assert_eq!(sums::<true>(&panel, rows), plain::<true>(&panel, rows));
            #[cfg(target_arch = "x86_64")]
            if is_x86_feature_detected!("avx512f") {
                // SAFETY: such a processor has AVX2 and FMA too, and the lengths are equal.
                let found = unsafe { [avx2::<false>(&panel, rows), avx2::<true>(&panel, rows)] };
                assert_eq!(
                    found,
                    [plain::<false>(&panel, rows), plain::<true>(&panel, rows)]
                );
            }
        }
    }
}
