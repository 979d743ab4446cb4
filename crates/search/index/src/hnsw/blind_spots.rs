//! The nodes that a walk can miss however near they are: near-duplicates and outliers.
//!
//! Rows with almost the same codes all link to the same few of their group, which have no space to link
//! back. And the codes of a row that was clipped say little about it. Both kinds are found in the opened
//! index, so files need not list them.

use holdfast_types::Metric;

use super::{
    index::{Codes, HnswIndex},
    quantizer::{OUTLIER_FACTOR, OUTLIERS_MAX},
    walk::Links,
};
use crate::{
    allow::BitSet,
    kernel::{floats, prefetch_line, with_wide_vectors},
    rows::FloatRows,
    vectors::VectorData,
};

/// Maximum mean squared difference between the codes of near-duplicates. Above it, rounding is
/// small compared with the differences, and links are as good as those between other rows.
const MEAN_SQUARE_MAX: usize = 8;
/// How many links to near-duplicates are kept per node, each in both directions. Half come from the
/// start of its list and half from the end, because the first links may all lead to rows with
/// identical codes.
pub(super) const LINKS_KEPT: usize = 4;
/// Clipping matters once its error reaches one quantization step per this many dimensions.
const DIMENSIONS_PER_STEP: f32 = 6.0;
/// The largest error of a rounded value, in quantization steps.
const ROUNDING_STEPS: f32 = 0.5;
/// The stored forms of the codes -127 and 127, which clipped values get.
const CLIPPED: [u8; 2] = [1, 255];

/// The near-duplicates and outliers that a search must check besides the nodes that its walk finds.
pub(super) struct BlindSpots {
    /// The start of each node's near-duplicates in `links`. Empty if the index has no
    /// near-duplicates.
    offsets: Vec<u32>,
    links: Vec<u32>,
    outliers: Vec<u32>,
    /// The nodes whose codes have lost more by clipping than rounding takes from a value.
    clipped: BitSet,
}

impl BlindSpots {
    /// Finds the near-duplicates and outliers of an index. Reads all codes, and the vectors of rows
    /// that may have been clipped. Without codes, reads all vectors, and only equal vectors count
    /// as near-duplicates.
    pub(super) fn find(index: &HnswIndex, data: &VectorData<'_>, read_ahead: &dyn Fn(u32)) -> Self {
        let Some(codes) = index.codes() else {
            let row = |node: u32| data.row_bytes(index.order()[node as usize] as usize);
            return Self::of_near_duplicates(index, |a, b| row(a) == row(b));
        };
        let all = codes.codes.get();
        let stride = codes.stride;
        let row = |node: u32| &all[node as usize * stride..][..stride];
        let limit = MEAN_SQUARE_MAX * index.dim();
        let are_near = |a, b| differ_by_at_most(row(a), row(b), limit);
        let (outliers, clipped) = outliers_and_clipped(index, codes, data, read_ahead);
        Self {
            outliers,
            clipped,
            ..Self::of_near_duplicates(index, are_near)
        }
    }

    fn of_near_duplicates(index: &HnswIndex, are_near: impl Fn(u32, u32) -> bool) -> Self {
        let mut pairs: Vec<(u32, u32)> = Vec::new();
        for node in 0..index.len() as u32 {
            let links = index.base().of(node as usize);
            // The first link leads to the nearest row. By inner products, that may be a longer one.
            if index.metric() == Metric::Ip || links.first().is_some_and(|&to| are_near(node, to)) {
                let mut near = links.iter().filter(|&&to| are_near(node, to));
                pairs.extend(near.by_ref().take(LINKS_KEPT / 2).map(|&to| (node, to)));
                pairs.extend(near.rev().take(LINKS_KEPT / 2).map(|&to| (node, to)));
            }
        }
        // Offsets have 32 bits.
        pairs.truncate(u32::MAX as usize / 2);
        let mut offsets = vec![0_u32; if pairs.is_empty() { 0 } else { index.len() + 1 }];
        let both_ways = || pairs.iter().flat_map(|&(a, b)| [(a, b), (b, a)]);
        for (from, _) in both_ways() {
            offsets[from as usize] += 1;
        }
        // Each offset is first the end of its list, and moves to the start while that is filled.
        for i in 1..offsets.len() {
            offsets[i] += offsets[i - 1];
        }
        let mut links = vec![0; 2 * pairs.len()];
        for (from, to) in both_ways() {
            offsets[from as usize] -= 1;
            links[offsets[from as usize] as usize] = to;
        }
        Self {
            offsets,
            links,
            outliers: Vec::new(),
            clipped: BitSet::new(index.len()),
        }
    }

    /// Returns some near-duplicates of a node. Following them transitively reaches the rest of the
    /// group.
    #[inline]
    pub(super) fn near_duplicates(&self, node: u32) -> &[u32] {
        if self.offsets.is_empty() {
            return &[];
        }
        let offsets = &self.offsets[..];
        let links = &self.links[..];
        Links { offsets, links }.of(node as usize)
    }

    /// Prefetches what [`Self::near_duplicates`] reads first.
    #[inline]
    pub(super) fn prefetch(&self, node: u32) {
        if let Some(offset) = self.offsets.get(node as usize) {
            prefetch_line(offset);
        }
    }

    /// The nodes with values outside of the range of codes.
    pub(super) fn outliers(&self) -> &[u32] {
        &self.outliers
    }

    /// Whether a node's codes may be farther off than rounding explains.
    #[inline]
    pub(super) fn is_clipped(&self, node: u32) -> bool {
        self.clipped.get(node as usize)
    }
}

/// Whether the squared distance between two rows of stored codes is at most `limit`. For most rows, the
/// first few codes tell.
fn differ_by_at_most(a: &[u8], b: &[u8], limit: usize) -> bool {
    let mut sum = 0;
    let mut parts = a.as_chunks::<16>().0.iter().zip(b.as_chunks::<16>().0);
    parts.all(|(a, b)| {
        let differences = a.iter().zip(b).map(|(&a, &b)| u16::from(a.abs_diff(b)));
        sum += differences.map(|d| u32::from(d * d)).sum::<u32>() as usize;
        sum <= limit
    })
}

/// Returns the outliers, and all clipped nodes. Every node with a value far outside the quantizer's
/// range is an outlier. If there are few, so are the most heavily clipped of the other nodes.
fn outliers_and_clipped(
    index: &HnswIndex,
    codes: &Codes,
    data: &VectorData<'_>,
    read_ahead: &dyn Fn(u32),
) -> (Vec<u32>, BitSet) {
    let mut clipped = BitSet::new(index.len());
    let Some(rows) = FloatRows::new(*data, index.metric()) else {
        return (Vec::new(), clipped);
    };
    let mut row = vec![0.0; index.dim()];
    let mut far = Vec::new();
    let mut others = Vec::new();
    for (node, stored) in (0_u32..).zip(codes.codes.get().chunks_exact(codes.stride)) {
        let has_extreme_code = with_wide_vectors(
            #[inline(always)]
            || {
                let [low, high] = CLIPPED;
                let at_limit = stored.iter().map(|&code| (code == low) | (code == high));
                at_limit.fold(false, |a, b| a | b)
            },
        );
        if !has_extreme_code {
            continue;
        }
        let data_row = index.order()[node as usize];
        read_ahead(data_row);
        rows.read(data_row as usize, &mut row);
        floats::centre(&mut row, codes.mean.get());
        let lost = |x: f32, _| (x.abs() / codes.scale - 127.0).max(0.0).powi(2);
        let error = floats::sum_of(&row, &row, lost).sqrt();
        if error > ROUNDING_STEPS {
            clipped.set(node as usize);
        }
        if floats::largest(&row) > OUTLIER_FACTOR * 127.0 * codes.scale {
            far.push(node);
        } else if error > index.dim() as f32 / DIMENSIONS_PER_STEP {
            others.push((error, node));
        }
    }
    others.sort_by(|a, b| b.0.total_cmp(&a.0));
    others.truncate(OUTLIERS_MAX.saturating_sub(far.len()));
    far.extend(others.iter().map(|&(_, node)| node));
    (far, clipped)
}
