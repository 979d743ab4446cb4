//! Tells the queries that resemble the rows from all others, by their [`Traits`].
//!
//! For each harder family of samples, Fisher's linear discriminant gives the direction in which its traits
//! differ most from those of the rows. A query is the stranger the farther it lies in one of these
//! directions. One that lies far from the rows in any direction resembles no sample, and is strange too.

use std::array::from_fn;

use super::traits::{REMOTENESS, TRAITS, Traits};

/// The number of families of samples besides the rows.
pub(super) const OTHER_FAMILIES: usize = 4;
/// A query is half strange at most this many standard deviations from the rows, however far a family is from
/// them. Real queries may lie in between.
const MIDDLE_MAX: f32 = 3.1;
/// From this Mahalanobis distance from the rows on, a query is strange.
const DISTANCE_MAX: f32 = 6.0;
/// Lower limit of the standard deviation of a trait. Smaller differences are noise.
const DEVIATION_MIN: f32 = 0.005;
/// The rules of releases up to 0.7.0 are strictest at this many deviations of remoteness.
pub(super) const REMOTENESS_MAX: f32 = 2.5;

type Vector = [f32; TRAITS];
type Matrix = [Vector; TRAITS];

/// Where strangeness rises from 0 to 1 on the way from the rows to another family.
#[derive(Clone, Copy)]
pub(super) struct Border {
    /// The border's middle is this many of the family's standard deviations before the family's mean.
    pub(super) margin: f32,
    /// Its width, in standard deviations of the rows.
    pub(super) width: f32,
}

/// What the traits of queries that resemble the rows are like.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Likeness {
    /// The mean traits of the rows.
    mean: Vector,
    /// The direction of each other family. Strangeness rises by 1 for each unit along it.
    directions: [Vector; OTHER_FAMILIES],
    /// Maps the differences from `mean` that are not strange into the unit ball.
    whitening: Matrix,
    /// How far along each direction strangeness begins.
    thresholds: [f32; OTHER_FAMILIES],
}

impl Likeness {
    /// The number of f32 in the stored form.
    pub(super) const NUMBERS: usize = (1 + OTHER_FAMILIES + TRAITS) * TRAITS + OTHER_FAMILIES;

    /// Fits the traits of the rows, of which there is at least one, and of the other families.
    pub(super) fn fit(
        rows: &[Traits],
        others: &[Vec<Traits>; OTHER_FAMILIES],
        border: Border,
    ) -> Self {
        let (mean, spread) = mean_and_covariance(rows);
        let direction_and_threshold = |family: &Vec<Traits>| {
            if family.is_empty() {
                return ([0.0; TRAITS], 0.0);
            }
            let (own_mean, own_spread) = mean_and_covariance(family);
            let offset = difference(&own_mean, &mean);
            let both = whitening(&from_fn(|i| from_fn(|j| spread[i][j] + own_spread[i][j])));
            let white = times(&both, &offset);
            let direction: Vector = from_fn(|j| dot(&from_fn(|i| both[i][j]), &white));
            let unit = (border.width * deviation(&spread, &direction)).max(f32::MIN_POSITIVE);
            let direction = direction.map(|x| x / unit);
            let middle =
                dot(&direction, &offset) - border.margin * deviation(&own_spread, &direction);
            (
                direction,
                (middle.min(MIDDLE_MAX / border.width) - 0.5).max(0.0),
            )
        };
        let fitted = others.each_ref().map(direction_and_threshold);
        Self {
            mean,
            directions: fitted.map(|it| it.0),
            whitening: whitening(&spread).map(|row| row.map(|x| x / DISTANCE_MAX)),
            thresholds: fitted.map(|it| it.1),
        }
    }

    /// What releases up to 0.7.0 know of the rows: the median and the deviation of their remoteness.
    pub(super) fn of_remoteness(median: f32, deviation: f32) -> Self {
        let mut likeness = Self::default();
        likeness.mean[REMOTENESS] = median;
        likeness.directions[0][REMOTENESS] =
            (REMOTENESS_MAX * deviation.max(DEVIATION_MIN)).recip();
        likeness
    }

    /// 0 for a query that resembles the rows, 1 for one that does not, and in between near the border.
    pub(super) fn strangeness(&self, traits: &Traits) -> f32 {
        let offset = difference(&traits.0, &self.mean);
        let white = times(&self.whitening, &offset);
        if dot(&white, &white) > 1.0 {
            return 1.0;
        }
        let directions = self.directions.iter().zip(self.thresholds);
        let along = directions.map(|(direction, threshold)| dot(direction, &offset) - threshold);
        along.fold(0.0, f32::max).min(1.0)
    }

    /// The stored form.
    pub(super) fn numbers(&self) -> impl Iterator<Item = f32> {
        let vectors = [&self.mean].into_iter().chain(&self.directions);
        let vectors = vectors.chain(&self.whitening);
        vectors.flatten().copied().chain(self.thresholds)
    }

    pub(super) fn of_numbers(numbers: &[f32; Self::NUMBERS]) -> Self {
        let (vectors, rest) = numbers.as_chunks::<TRAITS>();
        Self {
            mean: vectors[0],
            directions: from_fn(|i| vectors[1 + i]),
            whitening: from_fn(|i| vectors[1 + OTHER_FAMILIES + i]),
            thresholds: from_fn(|i| rest[i]),
        }
    }
}

fn dot(a: &Vector, b: &Vector) -> f32 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn difference(a: &Vector, b: &Vector) -> Vector {
    from_fn(|i| a[i] - b[i])
}

fn times(matrix: &Matrix, vector: &Vector) -> Vector {
    matrix.each_ref().map(|row| dot(row, vector))
}

/// The standard deviation along a direction.
fn deviation(covariance: &Matrix, direction: &Vector) -> f32 {
    dot(direction, &times(covariance, direction)).sqrt()
}

/// The covariance is widened a little, so that it can be inverted even if traits are constant or equal.
fn mean_and_covariance(all: &[Traits]) -> (Vector, Matrix) {
    let count = all.len() as f32;
    let mean = from_fn(|i| all.iter().map(|it| it.0[i]).sum::<f32>() / count);
    let mut covariance: Matrix = from_fn(|i| {
        from_fn(|j| {
            let product = |it: &Traits| (it.0[i] - mean[i]) * (it.0[j] - mean[j]);
            all.iter().map(product).sum::<f32>() / count
        })
    });
    for (i, row) in covariance.iter_mut().enumerate() {
        row[i] += row[i] / 1_000.0 + DEVIATION_MIN.powi(2);
    }
    (mean, covariance)
}

/// The matrix that makes vectors with this covariance uncorrelated and of variance 1, by the Gram-Schmidt
/// process. Its transpose times itself is the inverse of the covariance.
fn whitening(covariance: &Matrix) -> Matrix {
    let mut rows = [[0.0; TRAITS]; TRAITS];
    for i in 0..TRAITS {
        let mut row: Vector = from_fn(|j| f32::from(i == j));
        for earlier in &rows[..i] {
            let shared = dot(earlier, &covariance[i]);
            row = from_fn(|j| row[j] - shared * earlier[j]);
        }
        let variance = dot(&row, &times(covariance, &row));
        rows[i] = row.map(|x| x / variance.sqrt().max(DEVIATION_MIN));
    }
    rows
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn a_query_is_strange_towards_another_family_and_far_from_all() {
        let mut rng = StdRng::seed_from_u64(1);
        // The second trait follows the first, and only their difference tells the families apart.
        let mut family = |apart: f32| {
            let draw = |_| {
                let mut traits: Vector = from_fn(|_| rng.random_range(-1.0..1.0));
                traits[1] = traits[0] + 0.05 * traits[1] + apart;
                Traits(traits)
            };
            Vec::from_iter((0..300).map(draw))
        };
        let others = [family(0.2), Vec::new(), Vec::new(), Vec::new()];
        let border = Border {
            margin: 0.0,
            width: 3.0,
        };
        let likeness = Likeness::fit(&family(0.0), &others, border);
        let mut strangeness = |apart| {
            let each = family(apart).into_iter();
            each.map(|it| likeness.strangeness(&it)).sum::<f32>() / 300.0
        };
        assert!(strangeness(0.0) < 0.01);
        assert!(strangeness(0.2) > 0.95);
        assert!(strangeness(-0.05) < 0.01);
        assert!(strangeness(-0.3) > 0.99);
    }
}
