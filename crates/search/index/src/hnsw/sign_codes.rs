//! 1-bit codes of the rows, which spare a filtered scan most of the 8-bit ones.
//!
//! The estimate and its error are those of RaBitQ (Gao and Long, arXiv:2405.12497). A row is ruled out
//! if its estimate is [`DEVIATIONS`] beyond the distance of rows that were compared.
//!
//! Files do not hold these codes. Each filtered scan derives a few from the 8-bit codes, until all are
//! there. So no search waits long, and an index that is never scanned takes no memory for them.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering},
};

use super::{
    distances::CodeDistances,
    index::{Codes, HnswIndex},
    pool::Pool,
    search::Search,
    walk::{Candidate, NodeDistance, nearest_of},
};
use crate::{
    aligned::Aligned,
    kernel::{
        codes, floats, prefetch,
        signs::{SignQuery, with_popcount, word_of},
        with_wide_vectors,
    },
    rotation::{random_signs, rotate},
    rows::normalise,
    search::{Cancel, Cancelled},
};

/// A row at the distance of the last hit is lost once in 30,000 times, and nearer ones far less often.
const DEVIATIONS: f32 = 4.0;
/// The allowance for the error of 8-bit codes, in their standard deviations.
const CODE_DEVIATIONS: f32 = 8.0;
/// With fewer dimensions, estimates rule out too little.
const DIM_MIN: usize = 256;
/// Number of rows whose codes are derived together, in a third of a millisecond.
const BLOCK_ROWS: usize = 256;
/// A scan derives one block for this many of its rows.
const SCANNED_PER_BLOCK: usize = 2048;
/// Number of rows that give the centre.
const CENTRE_SAMPLE: usize = 256;
/// This many rows are estimated in the time in which one is compared by its 8-bit codes.
const ESTIMATES_PER_CODE: usize = 4;
/// About how many rows are not ruled out, for each hit.
const KEPT_PER_HIT: usize = 20;
/// Preparing a query takes as long as comparing this many rows.
const PREPARATION_ROWS: usize = 100;
/// The rows with the best estimates are compared first: this many more than twice the hits.
const FIRST_EXTRA: usize = 12;
/// Number of rows that are prefetched ahead.
const ROWS_AHEAD: usize = 24;
/// Rows estimated between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 4096;
/// The share of the squared length of scaled signs that is error, if elements are normally distributed.
const ERROR_SHARE: f32 = 1.0 - std::f32::consts::FRAC_2_PI;

/// The codes of an index, in the order of its data rows.
pub(super) struct SignCodes {
    /// The mean of the 8-bit codes. Signs are those of a row's rotated difference from it.
    centre: Vec<f32>,
    /// The direction of the mean of the rows themselves, with length one. Zero if there is none.
    axis: Vec<f32>,
    rotation: Vec<f32>,
    /// For each row its [`Factors`], then its signs.
    blocks: Vec<OnceLock<Aligned<u64>>>,
    /// Number of blocks that some scan has begun to derive.
    begun: AtomicUsize,
}

/// What an estimate needs of a row besides its signs.
struct Factors {
    /// The signs times this stand for the difference from the centre.
    scale: f32,
    /// The root mean square of the error in that.
    error: f32,
    /// The inner product of the difference with the axis.
    along_axis: f32,
    /// That of the 8-bit codes.
    addend: f32,
}

impl Factors {
    const WORDS: usize = 2;

    fn to_words(&self) -> [u64; Self::WORDS] {
        [(self.scale, self.error), (self.along_axis, self.addend)]
            .map(|(low, high)| u64::from(low.to_bits()) | u64::from(high.to_bits()) << 32)
    }

    #[inline(always)]
    fn from_words(words: &[u64]) -> Self {
        let half = |i: usize| f32::from_bits((words[i / 2] >> (i % 2 * 32)) as u32);
        Self {
            scale: half(0),
            error: half(1),
            along_axis: half(2),
            addend: half(3),
        }
    }
}

/// A query for estimates. Its part along the axis is handled exactly: the embeddings of many models
/// all point almost the same way.
struct Query {
    /// The part at right angles to the axis.
    across: SignQuery,
    along_axis: f32,
    /// The distance of the centre.
    base: f32,
    /// An estimate may be too large by this times [`Factors::error`].
    margin: f32,
}

impl HnswIndex {
    /// Bytes of memory for 1-bit codes, from the first filtered scan that derives some.
    #[must_use]
    pub fn sign_bytes(&self) -> usize {
        self.signs.get().map_or(0, SignCodes::stride) * size_of::<u64>() * self.len()
    }

    /// The time of a scan for `k` hits among the rows that pass a filter, in comparisons of 8-bit codes.
    #[must_use]
    pub fn filtered_scan_cost(&self, passing: usize, k: usize) -> usize {
        if !self.is_quantized() || self.dim() < DIM_MIN {
            return passing;
        }
        let kept = k.min(passing) * KEPT_PER_HIT;
        passing.min(PREPARATION_ROWS + passing / ESTIMATES_PER_CODE + kept)
    }
}

/// Removes data rows that are too far to be hits of a search, if that saves time.
pub(super) fn rule_out(
    rows: &mut Vec<u32>,
    search: &Search<'_>,
    distance: &CodeDistances<'_>,
) -> Result<(), Cancelled> {
    let (index, k, count) = (search.index, search.k, rows.len());
    let saves_time = 3 * index.filtered_scan_cost(count, k) < 2 * count;
    let Some(codes) = index.codes().filter(|_| saves_time) else {
        return Ok(());
    };
    let signs = index.signs.get_or_init(|| SignCodes::new(index, codes));
    signs.derive(
        index,
        codes,
        count.div_ceil(SCANNED_PER_BLOCK),
        search.cancel,
    )?;
    let Some(query) = with_wide_vectors(
        #[inline(always)]
        || signs.query(distance),
    ) else {
        return Ok(());
    };
    let mut best = Pool::new(2 * k + FIRST_EXTRA);
    let mut least = with_popcount(
        #[inline(always)]
        || signs.least_distances(&query, rows, &mut best, search.cancel),
    )?;
    let mut first = Vec::with_capacity(2 * k + FIRST_EXTRA);
    for at in best.nodes_from(0).map(|it| it.node as usize) {
        least[at] = f32::NEG_INFINITY;
        first.push(index.nodes()[rows[at] as usize]);
    }
    // Their codes may seem much nearer than they are.
    first.retain(|node| !search.blind_spots.outliers().contains(node));
    if let Some(last) = nearest_of(&first, k, distance, search.cancel)?.get(k - 1) {
        let bound = last.distance + CODE_DEVIATIONS * distance.deviation(last.distance);
        let mut is_too_far = least.iter().map(|least| *least > bound);
        rows.retain(|_| is_too_far.next() == Some(false));
    }
    search
        .distances
        .update(|sum| sum + (count - rows.len()) as u64);
    Ok(())
}

impl SignCodes {
    fn new(index: &HnswIndex, codes: &Codes) -> Self {
        let (mut centre, mut row) = (vec![0.0; codes.stride], vec![0.0; index.dim()]);
        let sample = codes.codes.get().chunks_exact(codes.stride);
        let sample = sample.step_by(index.len().div_ceil(CENTRE_SAMPLE));
        let weight = 1.0 / sample.len() as f32;
        for stored in sample {
            codes::widen(stored, &mut row);
            for (centre, x) in centre.iter_mut().zip(&row) {
                *centre += weight * x;
            }
        }
        let mut axis = centre.clone();
        for (axis, mean) in axis.iter_mut().zip(codes.mean.get()) {
            *axis += mean / codes.scale;
        }
        normalise(&mut axis);
        let blocks = 0..index.len().div_ceil(BLOCK_ROWS);
        Self {
            centre,
            axis,
            rotation: random_signs(codes.stride),
            blocks: blocks.map(|_| OnceLock::new()).collect(),
            begun: AtomicUsize::new(0),
        }
    }

    /// Words of a row.
    #[inline(always)]
    fn stride(&self) -> usize {
        Factors::WORDS + self.centre.len() / 64
    }

    /// Derives up to this number of the missing blocks.
    fn derive(
        &self,
        index: &HnswIndex,
        codes: &Codes,
        blocks: usize,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        let next = |begun| (begun < self.blocks.len()).then_some(begun + 1);
        for _ in 0..blocks {
            cancel.check()?;
            let Ok(at) = (self.begun).fetch_update(Ordering::Relaxed, Ordering::Relaxed, next)
            else {
                break;
            };
            let nodes = &index.nodes()[at * BLOCK_ROWS..index.len().min((at + 1) * BLOCK_ROWS)];
            self.blocks[at].get_or_init(|| {
                with_wide_vectors(
                    #[inline(always)]
                    || self.block(nodes, codes, index.dim()),
                )
            });
        }
        Ok(())
    }

    #[inline(always)]
    fn block(&self, nodes: &[u32], codes: &Codes, dim: usize) -> Aligned<u64> {
        let mut block = Aligned::zeros(nodes.len() * self.stride());
        let mut row = vec![0.0; codes.stride];
        for (&node, words) in nodes.iter().zip(block.chunks_exact_mut(self.stride())) {
            let node = node as usize;
            row[dim..].fill(0.0);
            codes::widen(&codes.codes.get()[node * codes.stride..], &mut row[..dim]);
            floats::centre(&mut row, &self.centre);
            let (square, along_axis) = (floats::dot(&row, &row), floats::dot(&row, &self.axis));
            rotate(&mut row, &self.rotation);
            let scale = square / floats::sum_of(&row, &row, |x, _| x.abs()).max(f32::MIN_POSITIVE);
            let factors = Factors {
                scale,
                error: (scale * scale - square / row.len() as f32).max(0.0).sqrt(),
                along_axis,
                addend: codes.addends.as_ref().map_or(0.0, |it| it.get()[node]),
            };
            let (head, signs) = words.split_at_mut(Factors::WORDS);
            head.copy_from_slice(&factors.to_words());
            for (word, elements) in signs.iter_mut().zip(row.as_chunks().0) {
                *word = word_of(elements, |x| x > 0.0);
            }
        }
        block
    }

    #[inline(always)]
    fn query(&self, distance: &CodeDistances<'_>) -> Option<Query> {
        let (base, mut weights) = distance.query.as_linear();
        let at_centre = floats::dot(&weights, &self.centre);
        let along_axis = floats::dot(&weights, &self.axis);
        for (weight, axis) in weights.iter_mut().zip(&self.axis) {
            *weight -= along_axis * axis;
        }
        rotate(&mut weights, &self.rotation);
        let across = SignQuery::new(&weights)?;
        let variance = floats::dot(&weights, &weights) + across.error / ERROR_SHARE;
        Some(Query {
            across,
            along_axis,
            base: base + at_centre,
            margin: DEVIATIONS * variance.sqrt(),
        })
    }

    /// The least distance that each row can have. `best` gets the places in `rows` with the best estimates.
    #[inline(always)]
    fn least_distances(
        &self,
        query: &Query,
        rows: &[u32],
        best: &mut Pool,
        cancel: &Cancel,
    ) -> Result<Vec<f32>, Cancelled> {
        let stride = self.stride();
        let blocks = self.blocks.iter().map(|it| it.get().map(|block| &**block));
        let blocks: Vec<&[u64]> = blocks.map(Option::unwrap_or_default).collect();
        let words_of = |row: u32| {
            let at = row as usize % BLOCK_ROWS * stride;
            blocks[row as usize / BLOCK_ROWS].get(at..at + stride)
        };
        let mut least = vec![f32::NEG_INFINITY; rows.len()];
        let mut farthest = best.farthest();
        for (at, (&row, least)) in rows.iter().zip(&mut least).enumerate() {
            if at % ROWS_PER_POLL == 0 {
                cancel.check()?;
            }
            if let Some(ahead) = rows.get(at + ROWS_AHEAD).and_then(|row| words_of(*row)) {
                prefetch(ahead);
            }
            let Some(words) = words_of(row) else { continue };
            let (head, signs) = words.split_at(Factors::WORDS);
            let factors = Factors::from_words(head);
            let known = query.base + factors.addend + query.along_axis * factors.along_axis;
            let distance = known + factors.scale * query.across.dot(signs);
            *least = distance - query.margin * factors.error;
            if distance < farthest {
                let node = at as u32;
                best.insert(Candidate { distance, node });
                farthest = best.farthest();
            }
        }
        Ok(least)
    }
}

#[cfg(test)]
mod tests;
