//! Encodes the neighbours of a node. It needs only the links and the 8-bit codes of a graph.

use holdfast_types::Metric;
use rayon::prelude::*;

use crate::{
    aligned::Aligned,
    hnsw::{
        index::{Codes, HnswIndex},
        walk::Links,
    },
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
pub(in crate::hnsw) struct Encoder<'a> {
    metric: Metric,
    links: Links<'a>,
    /// The incoming links of all nodes, and the offsets of each node's part.
    incoming: (Vec<u32>, Vec<u32>),
    /// Number of bits of a code. They are the signs of the first elements of a rotated row.
    bits: usize,
    /// Number of elements of a rotated row.
    width: usize,
    /// The signs of the rotation.
    pub(in crate::hnsw) signs: Vec<f32>,
    /// All rows in the order of the nodes, minus the mean and rotated, in multiples of `unit`.
    rotated: Aligned<i16>,
    unit: f32,
    /// The squared length of each row, before the mean was subtracted.
    squares: Vec<f32>,
}

/// The buffers of one thread.
#[derive(Default)]
pub(in crate::hnsw) struct Scratch {
    /// The nodes that may get a slot in the block.
    neighbours: Vec<u32>,
    /// The code of each, followed by its addend, factor and node.
    table: Vec<Chunk>,
    /// The squared distance of each, and its position.
    ranking: Vec<(i32, u32)>,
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

impl<'a> Encoder<'a> {
    /// Number of elements of a rotated row.
    fn width(dim: usize, bits: usize) -> usize {
        dim.next_multiple_of(BITS_STEP).max(bits)
    }

    /// The memory that an encoder takes for each node, if nodes have this many `links` on average.
    pub(in crate::hnsw) fn bytes_per_node(dim: usize, bits: usize, links: usize) -> usize {
        2 * Self::width(dim, bits) + 4 * links + 12
    }

    /// Rotates all rows, on the current rayon pool.
    pub(in crate::hnsw) fn new(
        index: &'a HnswIndex,
        codes: &Codes,
        bits: usize,
        cancel: &Cancel,
    ) -> Result<Self, Cancelled> {
        let dim = index.dim();
        let width = Self::width(dim, bits);
        let signs = random_signs(width);
        let units_per_step = LENGTH_MAX / (128.0 * (dim as f32).sqrt());
        let mut rotated = Aligned::<i16>::zeros(index.len() * width);
        let mut squares = vec![0.0; index.len()];
        let rows = rotated.par_chunks_mut(width).zip(&mut squares);
        let rows = rows.zip(codes.codes.get().par_chunks(codes.stride));
        rows.try_for_each_init(
            || vec![0.0_f32; width],
            |row, ((rotated, square), stored)| {
                cancel.check()?;
                with_wide_vectors(
                    #[inline(always)]
                    || {
                        row[dim..].fill(0.0);
                        for (x, &code) in row[..dim].iter_mut().zip(stored) {
                            *x = f32::from((code ^ 0x80).cast_signed());
                        }
                        let element = |code: f32, mean: f32| (mean + codes.scale * code).powi(2);
                        *square = floats::sum_of(&row[..dim], codes.mean.get(), element);
                        rotate(row, &signs);
                        for (rotated, x) in rotated.iter_mut().zip(&*row) {
                            *rotated = floats::round_small(x * units_per_step);
                        }
                    },
                );
                Ok(())
            },
        )?;
        Ok(Self {
            metric: index.metric(),
            links: index.base(),
            incoming: reversed(index.base()),
            bits,
            width,
            signs,
            rotated,
            unit: codes.scale / units_per_step,
            squares,
        })
    }

    /// The length to which queries are scaled if the metric is IP, and otherwise 1. `None` if it is
    /// too large or too small for f32.
    ///
    /// The length of a query does not change which rows have the largest inner products. But
    /// estimates are best if the query is near the hits, and these are among the longest rows. So
    /// this is the 95th percentile of the rows' lengths.
    pub(in crate::hnsw) fn query_length(&self) -> Option<f32> {
        if self.metric != Metric::Ip || self.squares.is_empty() {
            return Some(1.0);
        }
        let step = self.squares.len().div_ceil(LENGTH_SAMPLE);
        let mut sample = Vec::from_iter(self.squares.iter().copied().step_by(step));
        let at = sample.len() * 19 / 20;
        let square = *sample.select_nth_unstable_by(at, f32::total_cmp).1;
        Some(square.sqrt()).filter(|length| length.is_normal())
    }

    /// Writes the block for up to 32 `links` of a node. Returns whether all its numbers are finite.
    ///
    /// A block costs the same with any number of neighbours. So its free slots go to the nearest
    /// nodes that link to the node, and to which it has no link: recall grows, and the time of a
    /// search does not.
    pub(in crate::hnsw) fn encode(
        &self,
        node: u32,
        links: &[u32],
        block: &mut [u32],
        scratch: &mut Scratch,
    ) -> bool {
        scratch.neighbours.clear();
        scratch.neighbours.extend(links);
        if links.len() < ROWS {
            let (sources, offsets) = &self.incoming;
            let incoming = Links {
                offsets,
                links: sources,
            };
            let linked = self.links.of(node as usize);
            let incoming = incoming.of(node as usize).iter();
            let others = incoming.filter(|from| !linked.contains(from));
            scratch.neighbours.extend(others);
        }
        let is_finite = with_wide_vectors(
            #[inline(always)]
            || self.fill_table(node, scratch),
        );
        if scratch.ranking.len() > ROWS {
            scratch.ranking[links.len()..].sort_unstable();
        }
        let empty = scratch.neighbours.len() as u32;
        let slots = std::array::from_fn(|slot| scratch.ranking.get(slot).map_or(empty, |it| it.1));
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
    fn fill_table(&self, node: u32, scratch: &mut Scratch) -> bool {
        let Scratch {
            neighbours,
            table,
            ranking,
            ..
        } = scratch;
        let chunks = self.bits.div_ceil(CHUNK_BITS);
        table.clear();
        table.resize((neighbours.len() + 1) * (chunks + 1), [0; 4]);
        ranking.clear();
        for &ahead in neighbours.iter().take(ROWS_AHEAD) {
            prefetch(self.row(ahead));
        }
        let own = self.squares[node as usize];
        let area = self.unit * self.unit;
        let mut is_finite = own.is_finite();
        for (at, (&to, entry)) in neighbours
            .iter()
            .zip(table.chunks_exact_mut(chunks + 1))
            .enumerate()
        {
            if let Some(&ahead) = neighbours.get(at + ROWS_AHEAD) {
                prefetch(self.row(ahead));
            }
            let code = &mut entry.as_flattened_mut()[..self.bits / 32];
            let products = compare(self.row(node), self.row(to), code);
            ranking.push((products.square, at as u32));
            let square = products.square as f32 * area;
            let ratio = products.square as f32 / products.size.max(1) as f32 * self.unit;
            let centre = products.centre as f32 * self.unit;
            let (addend, factor) = if self.metric == Metric::L2 {
                (square + 2.0 * ratio * centre, -2.0 * ratio)
            } else {
                // This is <c, o>, by the squared lengths of the neighbour, the node and their difference.
                let along = (self.squares[to as usize] - own - square) / 2.0;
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

    #[inline(always)]
    fn row(&self, node: u32) -> &[i16] {
        &self.rotated[node as usize * self.width..][..self.width]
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

/// Returns the incoming links of every node, as one concatenated list and the offsets of each
/// node's part.
fn reversed(links: Links<'_>) -> (Vec<u32>, Vec<u32>) {
    let nodes = links.offsets.len() - 1;
    let mut offsets = vec![0_u32; nodes + 1];
    for &to in links.links {
        offsets[to as usize + 1] += 1;
    }
    for i in 0..nodes {
        offsets[i + 1] += offsets[i];
    }
    let mut next = offsets.clone();
    let mut sources = vec![0; links.links.len()];
    for node in 0..nodes {
        for &to in links.of(node) {
            sources[next[to as usize] as usize] = node as u32;
            next[to as usize] += 1;
        }
    }
    (sources, offsets)
}
