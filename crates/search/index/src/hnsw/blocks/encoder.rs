//! Encodes the neighbours of a node. It needs only the links and the 8-bit codes of a graph.

use std::sync::Arc;

use holdfast_types::Metric;
use rayon::prelude::*;

use crate::{
    aligned::Aligned,
    hnsw::index::Codes,
    kernel::{
        floats,
        gather::{CHUNK_BITS, Chunk, gather},
        greater_i16,
        lookup::{BITS_STEP, ROWS, TAIL},
        prefetch, with_wide_vectors,
    },
    rotation::{random_signs, rotate},
    search::{Cancel, Cancelled},
};

/// The length of a rotated row whose 8-bit codes all have the largest value. With it, the difference
/// of two rows fits 16 bits, and its square 32 bits.
const LENGTH_MAX: f32 = 16_000.0;
/// Number of rows that are prefetched ahead of the one that is being encoded.
const ROWS_AHEAD: usize = 3;
/// Number of rows that are sampled to estimate the typical length of a hit.
const LENGTH_SAMPLE: usize = 10_000;

/// Writes the blocks of one graph.
#[derive(Clone)]
pub(in crate::hnsw) struct Encoder {
    metric: Metric,
    dim: usize,
    /// Number of bits of a code. They are the signs of the first elements of a rotated row.
    pub(in crate::hnsw) bits: usize,
    /// Number of elements of a rotated row.
    pub(super) width: usize,
    /// The signs of the rotation.
    pub(in crate::hnsw) signs: Arc<[f32]>,
    /// The elements of a rotated row are multiples of this.
    unit: f32,
    /// The number of units in one step of an 8-bit code.
    units_per_step: f32,
}

/// A row minus the mean, and rotated.
#[derive(Clone, Copy)]
pub(in crate::hnsw) struct RotatedRow<'a> {
    pub(super) values: &'a [i16],
    /// The squared length of the row, before the mean was subtracted.
    pub(super) square: f32,
}

/// The [`RotatedRow`] of every node.
pub(in crate::hnsw) struct RotatedRows {
    width: usize,
    values: Aligned<i16>,
    squares: Vec<f32>,
}

/// The buffers of one thread.
#[derive(Default)]
pub(in crate::hnsw) struct Scratch {
    /// The nodes that get a slot in the block.
    neighbours: Vec<u32>,
    /// The code of each, followed by its addend, factor and node.
    table: Vec<Chunk>,
    block: Vec<[u32; CHUNK_BITS]>,
}

/// Inner products, where `o` is a neighbour's vector minus the node's, and `b` is the code of `o`.
struct Products {
    /// `<o, o>`
    square: i32,
    /// `<b, o>`
    size: i32,
    /// `<b, c>`, where `c` is the node.
    centre: i32,
}

impl Encoder {
    pub(in crate::hnsw) fn new(metric: Metric, dim: usize, bits: usize, codes: &Codes) -> Self {
        let width = Self::width(dim, bits);
        let units_per_step = LENGTH_MAX / (128.0 * (dim as f32).sqrt());
        Self {
            metric,
            dim,
            bits,
            width,
            signs: random_signs(width).into(),
            unit: codes.scale / units_per_step,
            units_per_step,
        }
    }

    /// Number of elements of a rotated row.
    fn width(dim: usize, bits: usize) -> usize {
        dim.next_multiple_of(BITS_STEP).max(bits)
    }

    /// The memory that [`RotatedRows`] take for each node.
    pub(in crate::hnsw) fn bytes_per_node(dim: usize, bits: usize) -> usize {
        2 * Self::width(dim, bits) + 4
    }

    /// Rotates the row of a node by way of `floats`. Returns its [`RotatedRow::square`].
    pub(super) fn rotate(
        &self,
        codes: &Codes,
        node: u32,
        floats: &mut [f32],
        rotated: &mut [i16],
    ) -> f32 {
        with_wide_vectors(
            #[inline(always)]
            || {
                let (row, padding) = floats.split_at_mut(self.dim);
                padding.fill(0.0);
                for (x, &code) in row.iter_mut().zip(codes.of(node)) {
                    *x = f32::from((code ^ 0x80).cast_signed());
                }
                let element = |code: f32, mean: f32| (mean + codes.scale * code).powi(2);
                let square = floats::sum_of(row, codes.mean.get(), element);
                rotate(floats, &self.signs);
                for (rotated, x) in rotated.iter_mut().zip(&*floats) {
                    *rotated = floats::round_small(x * self.units_per_step);
                }
                square
            },
        )
    }

    /// Rotates the rows of all `nodes`, on the current rayon pool.
    pub(in crate::hnsw) fn rotate_all(
        &self,
        codes: &Codes,
        nodes: usize,
        cancel: &Cancel,
    ) -> Result<RotatedRows, Cancelled> {
        let width = self.width;
        let mut values = Aligned::<i16>::zeros(nodes * width);
        let mut squares = vec![0.0; nodes];
        let rows = values.par_chunks_mut(width).zip(&mut squares).enumerate();
        rows.try_for_each_init(
            || vec![0.0_f32; width],
            |floats, (node, (rotated, square))| {
                cancel.check()?;
                *square = self.rotate(codes, node as u32, floats, rotated);
                Ok(())
            },
        )?;
        Ok(RotatedRows {
            width,
            values,
            squares,
        })
    }

    /// The length to which queries are scaled if the metric is IP, and otherwise 1. `None` if it is
    /// too large or too small for f32.
    ///
    /// The length of a query does not change which rows have the largest inner products. But
    /// estimates are best if the query is near the hits, and these are among the longest rows. So
    /// this is the 95th percentile of the rows' lengths.
    pub(in crate::hnsw) fn query_length(&self, codes: &Codes, nodes: usize) -> Option<f32> {
        if self.metric != Metric::Ip || nodes == 0 {
            return Some(1.0);
        }
        let mut floats = vec![0.0; self.width];
        let mut rotated = vec![0; self.width];
        let sampled = (0..nodes as u32).step_by(nodes.div_ceil(LENGTH_SAMPLE));
        let squares = sampled.map(|node| self.rotate(codes, node, &mut floats, &mut rotated));
        let mut squares = Vec::from_iter(squares);
        let at = squares.len() * 19 / 20;
        let square = *squares.select_nth_unstable_by(at, f32::total_cmp).1;
        Some(square.sqrt()).filter(|length| length.is_normal())
    }

    /// Writes the block for the first 32 `neighbours` of a node. Returns whether all its numbers are finite.
    pub(in crate::hnsw) fn encode<'r>(
        &self,
        node: u32,
        neighbours: impl Iterator<Item = u32>,
        row_of: impl Fn(u32) -> RotatedRow<'r>,
        block: &mut [u32],
        scratch: &mut Scratch,
    ) -> bool {
        scratch.neighbours.clear();
        scratch.neighbours.extend(neighbours.take(ROWS));
        let is_finite = with_wide_vectors(
            #[inline(always)]
            || self.fill_table(node, row_of, scratch),
        );
        let empty = scratch.neighbours.len();
        let slots = std::array::from_fn(|slot| slot.min(empty) as u32);
        let chunks = self.bits.div_ceil(CHUNK_BITS);
        scratch.block.resize(chunks + 1, [0; CHUNK_BITS]);
        gather(&scratch.table, &slots, &mut scratch.block);
        let (codes, tail) = block.split_at_mut(self.bits);
        codes.copy_from_slice(&scratch.block.as_flattened()[..self.bits]);
        tail.copy_from_slice(&scratch.block[chunks][..TAIL]);
        is_finite
    }

    /// Encodes all neighbours of `scratch`, and then an empty slot. Returns whether all numbers are finite.
    #[inline(always)]
    fn fill_table<'r>(
        &self,
        node: u32,
        row_of: impl Fn(u32) -> RotatedRow<'r>,
        scratch: &mut Scratch,
    ) -> bool {
        let Scratch {
            neighbours, table, ..
        } = scratch;
        let chunks = self.bits.div_ceil(CHUNK_BITS);
        table.clear();
        table.resize((neighbours.len() + 1) * (chunks + 1), [0; 4]);
        for &ahead in neighbours.iter().take(ROWS_AHEAD) {
            prefetch(row_of(ahead).values);
        }
        let own = row_of(node);
        let area = self.unit * self.unit;
        let mut is_finite = own.square.is_finite();
        for (at, (&to, entry)) in neighbours
            .iter()
            .zip(table.chunks_exact_mut(chunks + 1))
            .enumerate()
        {
            if let Some(&ahead) = neighbours.get(at + ROWS_AHEAD) {
                prefetch(row_of(ahead).values);
            }
            let other = row_of(to);
            let code = &mut entry.as_flattened_mut()[..self.bits / 32];
            let products = compare(own.values, other.values, code);
            let square = products.square as f32 * area;
            let ratio = products.square as f32 / products.size.max(1) as f32 * self.unit;
            let centre = products.centre as f32 * self.unit;
            let (addend, factor) = if self.metric == Metric::L2 {
                (square + 2.0 * ratio * centre, -2.0 * ratio)
            } else {
                // This is <c, o>, by the squared lengths of the neighbour, the node and their difference.
                let along = (other.square - own.square - square) / 2.0;
                (ratio * centre - along, -ratio)
            };
            is_finite &= addend.is_finite() && factor.is_finite();
            entry[chunks] = [addend.to_bits(), factor.to_bits(), to, 0];
        }
        // An empty slot is infinitely far, so that no walk goes there.
        let last = table.len() - 1;
        table[last] = [f32::INFINITY.to_bits(), 0, node, 0];
        is_finite
    }
}

impl RotatedRows {
    #[inline(always)]
    pub(in crate::hnsw) fn of(&self, node: u32) -> RotatedRow<'_> {
        RotatedRow {
            values: &self.values[node as usize * self.width..][..self.width],
            square: self.squares[node as usize],
        }
    }
}

/// Compares the rotated rows of a node and a neighbour, and writes the `code` of their difference.
#[inline(always)]
fn compare(own: &[i16], other: &[i16], code: &mut [u32]) -> Products {
    let mut square = 0_i32;
    for (&c, &x) in own.iter().zip(other) {
        let o = i32::from(x.wrapping_sub(c));
        square = square.wrapping_add(o.wrapping_mul(o));
    }
    let mut size = 0_i32;
    let mut centre = 0_i32;
    for (&c, &x) in own[..32 * code.len()].iter().zip(other) {
        let o = x.wrapping_sub(c);
        let sign = i32::from(if o > 0 { 1_i16 } else { -1 });
        size = size.wrapping_add(i32::from(o).wrapping_mul(sign));
        centre = centre.wrapping_add(i32::from(c).wrapping_mul(sign));
    }
    let rows = own.as_chunks().0.iter().zip(other.as_chunks().0);
    for (word, (own, other)) in code.iter_mut().zip(rows) {
        *word = greater_i16(other, own);
    }
    Products {
        square,
        size,
        centre,
    }
}
