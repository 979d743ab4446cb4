//! The inner product of a query with the signs of single rows, by counting bits.
//!
//! [`super::lookup`] is faster for 32 neighbouring rows, but a filter leaves only a few of those.

use super::floats;

/// Bits of an element of the query.
const PLANES: usize = 3;
/// Elements are rounded to the odd numbers up to this one.
const LEVEL_MAX: i32 = (1 << PLANES) - 1;
/// The best distance between eight levels for a normal distribution, in standard deviations.
const STEP: f32 = 0.586;

/// Bit `i` is set if `holds` is true for element `i`.
#[inline(always)]
pub(crate) fn word_of<T: Copy>(elements: &[T; 64], holds: impl Fn(T) -> bool) -> u64 {
    let add = |word: u64, (i, &x): (usize, &T)| word | u64::from(holds(x)) << i;
    elements.iter().enumerate().fold(0, add)
}

/// Runs `work`, compiled for the instruction that counts bits. Every Arm processor has one.
#[inline(always)]
pub(crate) fn with_popcount<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "popcnt")]
        fn counting<T>(work: impl FnOnce() -> T) -> T {
            work()
        }
        if is_x86_feature_detected!("popcnt") {
            // SAFETY: the instruction is present.
            return unsafe { counting(work) };
        }
    }
    work()
}

/// A query whose elements are rounded to three bits.
pub(crate) struct SignQuery {
    /// For each 64 elements, their lowest, middle and highest bits.
    planes: Vec<[u64; PLANES]>,
    unit: f32,
    /// Squared length of what the rounding has changed.
    pub(crate) error: f32,
}

impl SignQuery {
    /// The length of `query` is a multiple of 64. `None` if it is zero or not finite.
    #[inline(always)]
    pub(crate) fn new(query: &[f32]) -> Option<Self> {
        let square = Some(floats::dot(query, query)).filter(|it| it.is_normal())?;
        let inverse = 1.0 / (STEP * (square / query.len() as f32).sqrt());
        let middle = LEVEL_MAX as f32 / 2.0;
        let level = |x: &f32| floats::round_within(x * inverse + middle, LEVEL_MAX as i8).max(0);
        let levels: Vec<i8> = query.iter().map(level).collect();
        let odd = levels.iter().map(|&it| 2.0 * (f32::from(it) - middle));
        let odd: Vec<f32> = odd.collect();
        // With this unit the change is at right angles to the query, so near rows are not underrated.
        let unit = square / floats::dot(&odd, query);
        let mut planes = vec![[0; PLANES]; query.len() / 64];
        for (planes, levels) in planes.iter_mut().zip(levels.as_chunks().0) {
            for (bit, plane) in planes.iter_mut().enumerate() {
                *plane = word_of(levels, |level| level & (1 << bit) != 0);
            }
        }
        Some(Self {
            planes,
            unit,
            error: floats::sum_of(&odd, query, |odd, x| (unit * odd - x) * (unit * odd - x)),
        })
    }

    /// The inner product with a vector whose set bits stand for +1, and the others for -1.
    #[inline(always)]
    pub(crate) fn dot(&self, signs: &[u64]) -> f32 {
        let mut differing = 0;
        for ([low, middle, high], signs) in self.planes.iter().zip(signs) {
            let count = |plane: &u64| (plane ^ signs).count_ones();
            differing += count(low) + 2 * (count(middle) + 2 * count(high));
        }
        let most = LEVEL_MAX * 64 * self.planes.len() as i32;
        self.unit * (most - 2 * differing.cast_signed()) as f32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counting_bits_gives_the_sum_of_a_plain_loop() {
        // About normally distributed, so they are the levels themselves.
        let sizes = [1.0, 1.0, 1.0, 1.0, 3.0, 3.0, 5.0, 7.0];
        let sign = |i: usize, period: usize| if i * i % period < 3 { 1.0 } else { -1.0 };
        let query: Vec<f32> = (0..192).map(|i| sizes[i % 8] * sign(i, 7)).collect();
        let row: Vec<f32> = (0..192).map(|i| sign(i, 11)).collect();
        let words = row.as_chunks().0.iter();
        let signs: Vec<u64> = words.map(|it| word_of(it, |x| x > 0.0)).collect();
        let rounded = SignQuery::new(&query).unwrap();
        assert_eq!(rounded.error, 0.0);
        assert_eq!(rounded.dot(&signs), floats::dot(&query, &row));
        assert_eq!(with_popcount(|| rounded.dot(&signs)), rounded.dot(&signs));
    }
}
