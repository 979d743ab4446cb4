//! How sparse rows are scored, exactly and in a fixed order.
//!
//! The contributions of the query's terms are added in f32, those of the largest weights first. Flat
//! search and the inverted lists both follow this order, so their scores are the same bit for bit.

/// How a sparse row is scored. Larger scores are closer; the distance is the negated score.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum SparseScoring {
    /// The sum of weight × value over the dimensions that query and row have in common.
    #[default]
    InnerProduct,
    /// Okapi BM25. A row has its terms' frequencies as values, and their sum is its length. The
    /// query has the terms' weights: their inverse document frequencies, times how often the query
    /// has them. The score is the sum of weight × f × (`k1` + 1) / (f + `k1` × (1 - `b` + `b` × length /
    /// `average_length`)) over the common terms.
    Bm25 {
        /// How much further occurrences of a term count; not negative.
        k1: f32,
        /// How much long rows are penalized, from 0 to 1.
        b: f32,
        /// The average length of the rows. If it is not positive, lengths have no influence.
        average_length: f32,
    },
}

/// The formula of BM25 with its constants worked out.
///
/// Each step of [`Self::weight`], [`Self::norm`] and [`Self::part`] is monotonic, rounding included: more
/// occurrences never lower a score, and a longer row never raises it. The lists rely on this for
/// their bounds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bm25 {
    scale: f32,
    base: f32,
    per_token: f32,
}

impl Bm25 {
    pub(crate) fn new(k1: f32, b: f32, average_length: f32) -> Self {
        let k1 = f64::from(k1);
        let b = f64::from(b);
        let average = f64::from(average_length);
        let (base, per_token) = if average > 0.0 {
            (k1 * (1.0 - b), k1 * b / average)
        } else {
            (k1, 0.0)
        };
        Self {
            scale: (k1 + 1.0) as f32,
            base: base as f32,
            per_token: per_token as f32,
        }
    }

    /// The weight of a term, with the constant factor of the formula.
    #[inline(always)]
    pub(crate) fn weight(&self, weight: f32) -> f32 {
        weight * self.scale
    }

    /// What a row's length adds to the divisor.
    #[inline(always)]
    pub(crate) fn norm(&self, length: f32) -> f32 {
        self.base + self.per_token * length
    }

    /// What a term adds to the score of a row. `weight` is that of [`Self::weight`], `inverse` is 1 divided by
    /// the term's frequency.
    #[inline(always)]
    pub(crate) fn part(weight: f32, inverse: f32, norm: f32) -> f32 {
        weight / (1.0 + norm * inverse)
    }
}

/// The order in which the terms of a query are added: positions in `query`, those of the largest
/// absolute weights first, then by dimension.
pub(crate) fn order_of_terms(query: &[(u32, f32)]) -> Vec<u32> {
    let mut order: Vec<u32> = (0..query.len() as u32).collect();
    let weight = |at: u32| query[at as usize].1.abs();
    order.sort_by(|&a, &b| weight(b).total_cmp(&weight(a)).then(a.cmp(&b)));
    order
}

/// Scores rows against one query.
pub(crate) struct RowScorer {
    /// Dimension and rank of each term, ascending by dimension. The rank is its position in the
    /// order of summation.
    terms: Vec<(u32, u32)>,
    /// The query's term weights, in the order of summation.
    weights: Vec<f32>,
    /// The values of the terms that a row has, by rank.
    values: Vec<f32>,
    /// A bit for each rank whose term the row has.
    found: Vec<u64>,
    bm25: Option<Bm25>,
}

impl RowScorer {
    /// `query` is ascending by dimension.
    pub(crate) fn new(query: &[(u32, f32)], scoring: SparseScoring) -> Self {
        let bm25 = match scoring {
            SparseScoring::InnerProduct => None,
            SparseScoring::Bm25 {
                k1,
                b,
                average_length,
            } => Some(Bm25::new(k1, b, average_length)),
        };
        let order = order_of_terms(query);
        let mut terms: Vec<(u32, u32)> = query.iter().map(|&(dim, _)| (dim, 0)).collect();
        for (rank, &at) in order.iter().enumerate() {
            terms[at as usize].1 = rank as u32;
        }
        let weight = |at: &u32| {
            let weight = query[*at as usize].1;
            bm25.map_or(weight, |bm25| bm25.weight(weight))
        };
        Self {
            terms,
            weights: order.iter().map(weight).collect(),
            values: vec![0.0; query.len()],
            found: vec![0; query.len().div_ceil(64)],
            bm25,
        }
    }

    /// The score of a row, whose entries ascend by dimension. It is 0 if the row has no term of the query.
    pub(crate) fn score(&mut self, row: impl Iterator<Item = (u32, f32)>) -> f32 {
        let mut rest = &self.terms[..];
        let mut length = 0.0_f64;
        for (dim, value) in row {
            length += f64::from(value);
            while let [(first, _), tail @ ..] = rest
                && *first < dim
            {
                rest = tail;
            }
            match rest {
                [] if self.bm25.is_none() => break,
                [(first, rank), ..] if *first == dim => {
                    let rank = *rank as usize;
                    self.values[rank] = value;
                    self.found[rank / 64] |= 1 << (rank % 64);
                }
                _ => {}
            }
        }
        let norm = self.bm25.map(|bm25| bm25.norm(length as f32));
        let mut sum = 0.0;
        for (word, found) in self.found.iter_mut().enumerate() {
            while *found != 0 {
                let rank = word * 64 + found.trailing_zeros() as usize;
                *found &= *found - 1;
                let weight = self.weights[rank];
                let value = self.values[rank];
                sum += match norm {
                    None => weight * value,
                    Some(norm) if value > 0.0 => Bm25::part(weight, 1.0 / value, norm),
                    Some(_) => 0.0,
                };
            }
        }
        sum
    }
}
