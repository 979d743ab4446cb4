//! Tells kinds of queries apart by a few numbers that each answer gives for free.
//!
//! These *traits* do not say how hard a query is. But queries that have other traits than the measured
//! ones may need another effort, and that shows after a few queries, long before samples would show it.

use std::array::from_fn;

/// The number of traits.
pub(super) const TRAITS: usize = 4;
/// The trait that is the logarithm of the distance from the centre.
pub(super) const RADIUS: usize = 0;
/// The number of queries whose mean is the centre.
pub(super) const CENTRE_QUERIES: usize = 64;
/// The approximate number of queries that a profile remembers.
const WINDOW: f32 = 1_024.0;
/// A profile of fewer queries is too vague to compare with.
const QUERIES_MIN: f32 = 32.0;
/// The least standard deviation of a trait. Traits are logarithms, so this is a ratio.
const DEVIATION_MIN: f32 = 0.01;
/// One query counts as at most this many standard deviations from a profile.
const OUTLIER: f32 = 3.0;
/// Queries whose traits are on average this many standard deviations from a profile still belong to it.
const SHIFT_TOLERATED: f32 = 0.35;
/// Queries have left a profile when their excess over [`SHIFT_TOLERATED`] adds up to this. It happens
/// by chance once in several thousand queries.
const DRIFT_MAX: f32 = 12.0;
/// Two profiles are alike if no mean differs by more than this many standard deviations.
const SHIFT_ALIKE: f32 = 0.5;

/// What a query and its answer look like.
pub(super) type Traits = [f32; TRAITS];

/// The traits of a query, from its squared distances to the centre, its first hit and its last hit.
/// `None` if one of them is not finite.
pub(super) fn traits(centre: f32, first: f32, last: f32) -> Option<Traits> {
    let log = |square: f32| (square.abs() + 1e-12).ln() / 2.0;
    let contrast = ((last - first) / (last.abs() + 1e-12) + 0.01).ln();
    let traits = [log(centre), log(last), log(last) - log(centre), contrast];
    traits.iter().all(|it| it.is_finite()).then_some(traits)
}

/// The mean of the first queries of a class. Means of several rows lie near it, and queries from
/// another model lie far from it.
#[derive(Default)]
pub(super) struct Centre {
    mean: Vec<f32>,
    queries: usize,
}

impl Centre {
    /// The squared distance of `query` times `scale` from the centre. `None` for the queries that make up the centre.
    pub(super) fn distance(&mut self, query: &[f32], scale: f32) -> Option<f32> {
        if self.queries < CENTRE_QUERIES {
            self.queries += 1;
            self.mean.resize(query.len(), 0.0);
            for (mean, x) in self.mean.iter_mut().zip(query) {
                *mean += scale * x / CENTRE_QUERIES as f32;
            }
            return None;
        }
        Some(square_of(query, &self.mean, |x, mean| scale * x - mean))
    }
}

/// The sum of the squares of `term` over two vectors. Separate sums let the compiler use SIMD.
pub(super) fn square_of(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    const LANES: usize = 16;
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        sums = from_fn(|i| sums[i] + term(a[i], b[i]).powi(2));
    }
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b).powi(2));
    rest.chain(sums).sum()
}

/// The mean and the variance of the traits of recent queries.
#[derive(Clone, Debug, Default)]
pub(super) struct Profile {
    queries: f32,
    mean: Traits,
    variance: Traits,
}

impl Profile {
    pub(super) fn add(&mut self, traits: &Traits) {
        self.queries = (self.queries + 1.0).min(WINDOW);
        for (i, value) in traits.iter().enumerate() {
            let before = value - self.mean[i];
            self.mean[i] += before / self.queries;
            self.variance[i] += (before * (value - self.mean[i]) - self.variance[i]) / self.queries;
        }
    }

    pub(super) fn queries(&self) -> usize {
        self.queries as usize
    }

    /// How far the queries of `other` are from these, in standard deviations. `None` if they are of
    /// another kind.
    pub(super) fn shift_to(&self, other: &Self) -> Option<f32> {
        let shifts = self.deviations(&other.mean).map(f32::abs);
        let shift = shifts.into_iter().fold(0.0, f32::max);
        (shift <= SHIFT_ALIKE).then_some(shift)
    }

    fn deviations(&self, traits: &Traits) -> Traits {
        let deviation = |i: usize| self.variance[i].sqrt().max(DEVIATION_MIN);
        from_fn(|i| (traits[i] - self.mean[i]) / deviation(i))
    }
}

/// Cumulative sums (CUSUM) of how far a caller's queries lie above and below a profile.
#[derive(Clone, Debug, Default)]
pub(super) struct Drift([[f32; 2]; TRAITS]);

impl Drift {
    /// Adds a query. Returns whether the queries have left `profile`.
    pub(super) fn add(&mut self, profile: &Profile, traits: &Traits) -> bool {
        if profile.queries < QUERIES_MIN {
            return false;
        }
        for ([above, below], deviation) in self.0.iter_mut().zip(profile.deviations(traits)) {
            let deviation = deviation.clamp(-OUTLIER, OUTLIER);
            *above = (*above + deviation - SHIFT_TOLERATED).max(0.0);
            *below = (*below - deviation - SHIFT_TOLERATED).max(0.0);
        }
        self.0.as_flattened().iter().any(|sum| *sum > DRIFT_MAX)
    }
}
