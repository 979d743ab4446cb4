//! The first three steps of a Hadamard transform, which combine the elements of one register.
//!
//! On x86, the compiler vectorises the plain loop by transposing eight groups, which takes longer than
//! the rest of a [rotation](crate::rotation).

/// Multiplies each group by `scale`, and replaces it by its Hadamard transform.
#[inline(always)]
pub(crate) fn transform_eights(groups: &mut [[f32; 8]], scale: f32) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx") {
        // SAFETY: AVX is present.
        return unsafe { avx(groups, scale) };
    }
    plain(groups, scale);
}

fn plain(groups: &mut [[f32; 8]], scale: f32) {
    for group in groups {
        let [a, b, c, d, e, f, g, h] = group.map(|x| x * scale);
        let (a, b, c, d) = (a + b, a - b, c + d, c - d);
        let (e, f, g, h) = (e + f, e - f, g + h, g - h);
        let (a, b, c, d) = (a + c, b + d, a - c, b - d);
        let (e, f, g, h) = (e + g, f + h, e - g, f - h);
        *group = [a + e, b + f, c + g, d + h, a - e, b - f, c - g, d - h];
    }
}

/// Gives the same bits as [`plain`], so that an index file does not depend on the processor.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx")]
fn avx(groups: &mut [[f32; 8]], scale: f32) {
    use std::arch::x86_64::{
        _mm256_add_ps, _mm256_loadu_ps, _mm256_mul_ps, _mm256_permute_ps, _mm256_permute2f128_ps,
        _mm256_set1_ps, _mm256_setr_ps, _mm256_storeu_ps, _mm256_xor_ps,
    };
    // The first element of a pair is added to its partner, and the second is subtracted from it.
    let step = |own, partners, signs| _mm256_add_ps(partners, _mm256_xor_ps(own, signs));
    let signs = [
        _mm256_setr_ps(0.0, -0.0, 0.0, -0.0, 0.0, -0.0, 0.0, -0.0),
        _mm256_setr_ps(0.0, 0.0, -0.0, -0.0, 0.0, 0.0, -0.0, -0.0),
        _mm256_setr_ps(0.0, 0.0, 0.0, 0.0, -0.0, -0.0, -0.0, -0.0),
    ];
    for group in groups {
        // SAFETY: a group has eight elements.
        let x = unsafe { _mm256_loadu_ps(group.as_ptr()) };
        let x = _mm256_mul_ps(x, _mm256_set1_ps(scale));
        let x = step(x, _mm256_permute_ps::<0b10_11_00_01>(x), signs[0]);
        let x = step(x, _mm256_permute_ps::<0b01_00_11_10>(x), signs[1]);
        let x = step(x, _mm256_permute2f128_ps::<1>(x, x), signs[2]);
        // SAFETY: a group has eight elements.
        unsafe { _mm256_storeu_ps(group.as_mut_ptr(), x) };
    }
}

#[cfg(test)]
mod tests {
    use proptest::{array::uniform8, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn the_kernel_gives_the_bits_of_the_plain_loop(
            group in uniform8(prop_oneof![-1e6..1e6_f32, Just(0.0), Just(-0.0), Just(1.0)]),
            scale in 0.01..1.0_f32,
        ) {
            let mut actual = [group];
            let mut expected = [group];
            transform_eights(&mut actual, scale);
            plain(&mut expected, scale);
            prop_assert_eq!(actual[0].map(f32::to_bits), expected[0].map(f32::to_bits));
        }
    }
}
