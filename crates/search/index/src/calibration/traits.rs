//! Describes a query by a few numbers that its search has at hand.

use super::JUDGED;

/// The number of traits.
pub(super) const TRAITS: usize = 6;
/// The position of the remoteness among the traits.
pub(super) const REMOTENESS: usize = 0;
/// A hit is a copy of the query if its squared distance is below this share of that of the last hit. A
/// stored row finds its copy, and is otherwise a query like any other row.
const COPY_SHARE: f32 = 0.1;
/// Squared distances below this share of the query's squared distance from the centre count as equal.
const NEGLIGIBLE: f32 = 1e-4;

/// What a search has seen around its query. All distances are squared. With inner products, they are
/// those between directions.
pub(crate) struct Neighbourhood<'a> {
    /// The distances from the query to its nearest rows, ascending.
    pub(crate) hits: &'a [f32],
    /// The distance from the query to the centre, which is the mean of all rows.
    pub(crate) from_centre: f32,
    /// The mean distance from the nearest rows to the centre. NaN if the index does not know it.
    pub(crate) hits_from_centre: f32,
    /// The distances of the nearest rows from the query, divided by those from their neighbours. NaN
    /// if the index does not know these.
    pub(crate) remoteness: f32,
}

/// The logarithms of the ratios in which kinds of queries differ. They do not say how hard a query is,
/// only which samples it resembles.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Traits(pub(super) [f32; TRAITS]);

impl Traits {
    pub(crate) fn of(seen: &Neighbourhood<'_>) -> Self {
        let least = (NEGLIGIBLE * seen.from_centre).max(f32::MIN_POSITIVE);
        let hits = seen.hits.iter().take(JUDGED).map(|hit| hit.max(least));
        let last = hits.clone().next_back().unwrap_or(f32::NAN);
        let others = hits.filter(|hit| *hit >= COPY_SHARE * last);
        let mut shares = others.map(|hit| hit / last);
        let first = shares.next().unwrap_or(1.0);
        let (product, count) = shares.fold((1.0, 0), |all, it| (all.0 * it, all.1 + 1));
        let log_of_root = |square: f32| square.ln() / 2.0;
        let traits = [
            seen.remoteness.ln(),
            // A mean of rows lies nearer to the centre than its hits do, and a row with noise farther.
            log_of_root(seen.from_centre),
            log_of_root(seen.from_centre / seen.hits_from_centre),
            log_of_root(last / seen.from_centre),
            // How much nearer than the last hit the first one is, and the others are. The small terms
            // keep the logarithms finite where hits tie.
            (0.005 - log_of_root(first)).ln(),
            (0.002 - log_of_root(product) / (count - 1).max(1) as f32).ln(),
        ];
        Self(traits.map(|it| if it.is_finite() { it } else { 0.0 }))
    }
}
