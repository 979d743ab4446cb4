//! Stores each node's neighbours in blocks, with their 1-bit codes next to their node ids.
//!
//! A walk that expands a node reads its block from start to end and gets an estimated distance to
//! each neighbour. So it reads one place in memory per expanded node, not one per neighbour
//! (SymphonyQG, arXiv:2411.12229).
//!
//! With `c` the vector of the node and `x` that of a neighbour, the code has the signs of the
//! rotated `o = x - c`. The inner product of `o` and any vector `v` is estimated as `r * <b, v>`,
//! where `b` has +1 and -1 for the bits, and `r = <o, o> / <b, o>` (RaBitQ, arXiv:2405.12497). With
//! `m` the mean of the rows, and everything rotated:
//!
//! ```text
//! |q - x|² ≈ |q - c|² + |o|² + 2 r <b, c - m> - 2 r <b, q - m>
//! -<q, x>  ≈ -<q, c> - <c, o> +   r <b, c - m> -   r <b, q - m>
//! ```
//!
//! The first term is the distance to the node. The next two do not depend on the query: they are the
//! neighbour's addend. The last one is its factor times `<b, q - m>`.

use holdfast_types::Metric;
use rayon::prelude::*;

use super::walk::Links;
use crate::{
    aligned::Aligned,
    kernel::{
        lookup::{self, ROWS, TAIL},
        prefetch, prefetch_line, with_wide_vectors,
    },
    rotation::{PASSES, random_signs, rotate},
    rows::FloatRows,
    search::{Cancel, Cancelled},
};

/// All blocks of an index, in the order of its nodes.
#[derive(Clone, Copy)]
pub(super) struct Blocks<'a> {
    /// The blocks of node `i` are those from `offsets[i]` to `offsets[i + 1]`.
    pub(super) offsets: &'a [u32],
    pub(super) words: &'a [u32],
    /// Size of a block, in 32-bit words.
    pub(super) stride: usize,
}

impl<'a> Blocks<'a> {
    #[inline(always)]
    pub(super) fn of(&self, node: u32) -> &'a [u32] {
        let node = node as usize;
        let from = self.offsets[node] as usize;
        let to = self.offsets[node + 1] as usize;
        &self.words[from * self.stride..to * self.stride]
    }
}

/// The encoded neighbour blocks, ready to be written as file sections.
pub(super) struct Encoded {
    pub(super) signs: Vec<f32>,
    pub(super) offsets: Vec<u32>,
    pub(super) words: Vec<u32>,
}

/// Encodes the neighbours of every node. `order[node]` is the row of a node, and `mean` has as many
/// elements as a row. `None` if a number is too large for f32.
///
/// A block costs the same with any number of neighbours. So the free slots of a node's last block
/// go to the nearest nodes that link to it, and to which it has no link: recall grows, and the time
/// of a search does not.
pub(super) fn encode(
    rows: &FloatRows<'_>,
    order: &[u32],
    links: Links<'_>,
    mean: &[f32],
    bits: usize,
    cancel: &Cancel,
) -> Result<Option<Encoded>, Cancelled> {
    let signs = random_signs(bits);
    let rotated = RotatedRows::new(rows, order, mean, &signs, cancel)?;
    let (sources, source_offsets) = reversed(links);
    let sources = Links {
        offsets: &source_offsets,
        links: &sources,
    };
    let mut offsets = vec![0];
    let mut lists: Vec<(u32, &[u32])> = Vec::with_capacity(order.len());
    for node in 0..order.len() {
        lists.extend(links.of(node).chunks(ROWS).map(|list| (node as u32, list)));
        offsets.push(lists.len() as u32);
    }
    let mut words = vec![0; lists.len() * (bits + TAIL)];
    let finite = words
        .par_chunks_mut(bits + TAIL)
        .zip(&lists)
        .try_fold(
            || true,
            |finite, (block, &(node, list))| {
                cancel.check()?;
                let mut neighbours = list.to_vec();
                if neighbours.len() < ROWS {
                    let mut offset = Vec::new();
                    let linked = links.of(node as usize);
                    let mut more: Vec<(f32, u32)> = sources
                        .of(node as usize)
                        .iter()
                        .filter(|x| !linked.contains(x))
                        .map(|&x| (rotated.offset(node, x, &mut offset).square, x))
                        .collect();
                    more.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
                    let free = ROWS - neighbours.len();
                    neighbours.extend(more.iter().take(free).map(|&(_, x)| x));
                }
                Ok(rotated.encode(node, &neighbours, rows.metric(), block) && finite)
            },
        )
        .try_reduce(|| true, |a, b| Ok(a && b))?;
    Ok(finite.then_some(Encoded {
        signs,
        offsets,
        words,
    }))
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

/// All rows in the order of the nodes, minus the mean and rotated. They have 16 bits per element and
/// a scale per row, which takes half the memory of f32.
struct RotatedRows {
    bits: usize,
    values: Aligned<i16>,
    scales: Vec<Scale>,
}

#[derive(Clone, Copy, Default)]
struct Scale {
    /// The scale factor of the row's 16-bit elements.
    unit: f32,
    /// Squared length of the original row, before the mean was subtracted.
    norm: f32,
}

/// The inner products needed to encode a neighbour, where `o` is the neighbour's vector minus the
/// node's.
struct Offset {
    /// `<o, o>`
    square: f32,
    /// `<b, o>`, with +1 and -1 in `b` for the signs of `o`.
    size: f32,
    /// `<b, c>`, where `c` is the node.
    centre: f32,
}

impl RotatedRows {
    fn new(
        rows: &FloatRows<'_>,
        order: &[u32],
        mean: &[f32],
        signs: &[f32],
        cancel: &Cancel,
    ) -> Result<Self, Cancelled> {
        let bits = signs.len() / PASSES;
        let mut values = Aligned::<i16>::zeros(order.len() * bits);
        let mut scales = vec![Scale::default(); order.len()];
        let targets = values.par_chunks_mut(bits).zip(&mut scales).zip(order);
        targets.try_for_each_init(
            || vec![0.0; bits],
            |row, ((values, scale), &from)| {
                cancel.check()?;
                row.fill(0.0);
                rows.read(from as usize, &mut row[..mean.len()]);
                scale.norm = row.iter().map(|x| x * x).sum();
                for (x, m) in row.iter_mut().zip(mean) {
                    *x -= m;
                }
                rotate(row, signs);
                let largest = row.iter().fold(0.0_f32, |a, x| a.max(x.abs()));
                scale.unit = largest / 32767.0;
                let inverse = 1.0 / scale.unit;
                if scale.unit.is_normal() && inverse.is_normal() {
                    for (value, x) in values.iter_mut().zip(row) {
                        *value = (*x * inverse) as i16;
                    }
                }
                Ok(())
            },
        )?;
        Ok(Self {
            bits,
            values,
            scales,
        })
    }

    /// Compares two rows. The first half of `offset` gets their difference.
    fn offset(&self, node: u32, neighbour: u32, offset: &mut Vec<f32>) -> Offset {
        offset.resize(2 * self.bits, 0.0);
        with_wide_vectors(
            #[inline(always)]
            || self.offset_by_any(node as usize, neighbour as usize, offset),
        )
    }

    #[inline(always)]
    fn offset_by_any(&self, node: usize, neighbour: usize, scratch: &mut [f32]) -> Offset {
        let values = |row: usize| &self.values[row * self.bits..][..self.bits];
        let unit = self.scales[node].unit;
        let other_unit = self.scales[neighbour].unit;
        let (offset, signed) = scratch.split_at_mut(self.bits);
        let rows = values(node).iter().zip(values(neighbour));
        for ((o, signed), (&own, &other)) in offset.iter_mut().zip(&mut *signed).zip(rows) {
            let c = f32::from(own) * unit;
            *o = f32::from(other) * other_unit - c;
            *signed = if *o > 0.0 { c } else { -c };
        }
        // Eight sums each, so that the compiler can use vector instructions.
        let mut squares = [0.0_f32; 8];
        let mut sizes = [0.0_f32; 8];
        let mut centres = [0.0_f32; 8];
        for (o, signed) in offset
            .as_chunks::<8>()
            .0
            .iter()
            .zip(signed.as_chunks::<8>().0)
        {
            for j in 0..8 {
                squares[j] += o[j] * o[j];
                sizes[j] += o[j].abs();
                centres[j] += signed[j];
            }
        }
        // Otherwise the compiler pairs up the three totals, and splits the registers above to match.
        let [square, size, centre] =
            std::hint::black_box([squares, sizes, centres]).map(|sums| sums.iter().sum());
        Offset {
            square,
            size,
            centre,
        }
    }

    /// Writes one block. Returns whether all its numbers are finite.
    fn encode(&self, node: u32, neighbours: &[u32], metric: Metric, block: &mut [u32]) -> bool {
        let own = self.scales[node as usize].norm;
        let mut finite = own.is_finite();
        let mut offset = Vec::new();
        for i in 0..ROWS {
            // An empty slot is infinitely far, so that no walk goes there.
            let mut addend = f32::INFINITY;
            let mut factor = 0.0;
            let mut to = node;
            if let Some(&neighbour) = neighbours.get(i) {
                if let Some(&next) = neighbours.get(i + 1) {
                    prefetch(&self.values[next as usize * self.bits..][..self.bits]);
                    prefetch_line(&self.scales[next as usize]);
                }
                to = neighbour;
                let o = self.offset(node, to, &mut offset);
                lookup::store(block, i, &offset[..self.bits]);
                let ratio = if o.size > 0.0 { o.square / o.size } else { 0.0 };
                (addend, factor) = match metric {
                    Metric::L2 => (o.square + 2.0 * ratio * o.centre, -2.0 * ratio),
                    _ => {
                        // Compute <c, o> from the squared lengths of the node, the neighbour and
                        // their difference.
                        let along = (self.scales[to as usize].norm - own - o.square) / 2.0;
                        (ratio * o.centre - along, -ratio)
                    }
                };
                finite &= addend.is_finite() && factor.is_finite();
            }
            block[self.bits + i] = addend.to_bits();
            block[self.bits + ROWS + i] = factor.to_bits();
            block[self.bits + 2 * ROWS + i] = to;
        }
        finite
    }
}
