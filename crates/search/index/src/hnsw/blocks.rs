//! Blocks hold the neighbours of a node, with their 1-bit codes next to their node ids.
//!
//! A walk that expands a node reads its block from start to end and gets an estimated distance to
//! each neighbour. So it reads one place in memory per expanded node, not one per neighbour
//! (SymphonyQG, arXiv:2411.12229). Blocks are [derived in memory](derived), or stored in a file of
//! the [fast layout](super::layout).
//!
//! With `c` the vector of the node and `x` that of a neighbour, the code has the signs of the
//! rotated `o = x - c`. The inner product of `o` and any vector `v` is estimated as `r * <b, v>`,
//! where `b` has +1 and -1 for the bits, and `r = <o, o> / <b, o>` (RaBitQ, arXiv:2405.12497). That
//! also holds if `b` covers only the first elements, and is 0 for the others. With `m` the mean of
//! the rows, and everything rotated:
//!
//! ```text
//! |q - x|² ≈ |q - c|² + |o|² + 2 r <b, c - m> - 2 r <b, q - m>
//! -<q, x>  ≈ -<q, c> - <c, o> +   r <b, c - m> -   r <b, q - m>
//! ```
//!
//! The first term is the distance to the node. The next two do not depend on the query: they are the
//! neighbour's addend. The last one is its factor times `<b, q - m>`.

mod derived;
mod encoder;

use std::{cell::Cell, sync::Arc};

use holdfast_types::Metric;

pub(super) use self::{
    derived::Records,
    encoder::{Encoder, Scratch},
};
use super::write::{meta, tag};
use crate::{
    aligned::Aligned,
    error::DamagedIndex,
    file::{Reader, Section},
    kernel::{
        floats,
        lookup::{BITS_MAX, BITS_STEP, LookupQuery, ROWS, TAIL},
        prefetch_line,
    },
    rotation::{PASSES, rotate},
};

/// The 1-bit codes of the neighbours of each node.
#[derive(Clone)]
pub(super) struct NeighbourCodes {
    bits: usize,
    /// The length to which queries are scaled, if the metric is IP.
    query_length: f32,
    /// The signs of the rotation.
    signs: Arc<[f32]>,
    place: Place,
}

#[derive(Clone)]
enum Place {
    File {
        offsets: Section<u32>,
        words: Section<u32>,
    },
    Memory(Arc<Records>),
}

/// A query that is prepared for estimating distances from 1-bit codes.
pub(super) struct EstimateQuery {
    pub(super) lookup: LookupQuery,
    /// Estimates are this many times as large as distances.
    pub(super) scale: f32,
    /// Number of estimates so far.
    pub(super) estimates: Cell<u64>,
}

impl NeighbourCodes {
    /// Opens the blocks of a file of the fast layout, which has `len` nodes.
    pub(super) fn open(
        file: &Reader,
        head: &Section<u32>,
        len: usize,
    ) -> Result<Self, DamagedIndex> {
        let word = |i: usize| head.get()[i];
        let bits = word(meta::NEIGHBOUR_BITS) as usize;
        if !bits.is_multiple_of(BITS_STEP)
            || !(BITS_STEP..=BITS_MAX).contains(&bits)
            || bits < word(meta::DIM) as usize
        {
            return Err(head.damaged(
                meta::NEIGHBOUR_BITS,
                format!("{bits} bits are not possible"),
            ));
        }
        let query_length = f32::from_bits(word(meta::QUERY_LENGTH));
        if !query_length.is_normal() || query_length < 0.0 {
            return Err(head.damaged(
                meta::QUERY_LENGTH,
                format!("{query_length} is not a valid length"),
            ));
        }
        let signs = file.array::<f32>(tag::SIGNS, "signs", PASSES * bits)?;
        if let Some(at) = signs.get().iter().position(|x| x.abs() != 1.0) {
            return Err(signs.damaged(at, "neither +1 nor -1"));
        }
        let offsets = file.array::<u32>(tag::BLOCK_OFFSETS, "block offsets", len + 1)?;
        let words = file.array_of_any_length::<u32>(tag::BLOCKS, "blocks")?;
        let stride = bits + TAIL;
        if !words.get().len().is_multiple_of(stride) {
            return Err(words.damaged(0, format!("not a multiple of {stride} words")));
        }
        offsets.check_offsets(words.get().len() / stride)?;
        for (i, block) in words.get().chunks_exact(stride).enumerate() {
            let nodes = &block[stride - ROWS..];
            if let Some(at) = nodes.iter().position(|&x| x as usize >= len) {
                return Err(words.damaged((i + 1) * stride - ROWS + at, format!("not below {len}")));
            }
        }
        Ok(Self {
            bits,
            query_length,
            signs: signs.get().into(),
            place: Place::File { offsets, words },
        })
    }

    /// Prepares a query for estimates.
    pub(super) fn query(&self, query: &[f32], mean: &[f32], metric: Metric) -> EstimateQuery {
        let length = || Some(floats::dot(query, query).sqrt()).filter(|it| it.is_normal());
        let length = (metric == Metric::Ip).then(length).flatten();
        let scale = length.map_or(1.0, |length| self.query_length / length);
        let mut rotated = Aligned::<f32>::zeros(self.signs.len() / PASSES);
        for ((x, q), m) in rotated.iter_mut().zip(query).zip(mean) {
            *x = q * scale - m;
        }
        rotate(&mut rotated, &self.signs);
        EstimateQuery {
            lookup: LookupQuery::new(&rotated[..self.bits]),
            estimates: Cell::new(0),
            scale,
        }
    }

    /// The records of the nodes, if the blocks were derived.
    pub(super) fn records(&self) -> Option<&Records> {
        match &self.place {
            Place::File { .. } => None,
            Place::Memory(records) => Some(records),
        }
    }

    pub(super) fn blocks(&self) -> Blocks<'_> {
        let stride = self.bits + TAIL;
        match &self.place {
            Place::File { offsets, words } => Blocks {
                offsets: Some(offsets.get()),
                words: words.get(),
                stride,
                pitch: stride,
            },
            Place::Memory(records) => Blocks {
                offsets: None,
                words: &records.words,
                stride,
                pitch: records.pitch,
            },
        }
    }
}

/// All blocks of an index, in the order of its nodes.
#[derive(Clone, Copy)]
pub(super) struct Blocks<'a> {
    /// In a file, the blocks of node `i` are those from `offsets[i]` to `offsets[i + 1]`. In memory,
    /// each node has one record, which ends with its only block.
    offsets: Option<&'a [u32]>,
    words: &'a [u32],
    /// Size of a block, in 32-bit words.
    pub(super) stride: usize,
    /// Size of a record, or of a block in a file.
    pitch: usize,
}

impl<'a> Blocks<'a> {
    /// Number of nodes.
    pub(super) fn nodes(&self) -> usize {
        match self.offsets {
            Some(offsets) => offsets.len() - 1,
            None => self.words.len() / self.pitch,
        }
    }

    /// The blocks of a node.
    #[inline(always)]
    pub(super) fn of(&self, node: u32) -> &'a [u32] {
        &self.memory_of(node)[self.pitch - self.stride..]
    }

    /// The blocks of a node, with the rest of its record if it has one.
    #[inline(always)]
    pub(super) fn memory_of(&self, node: u32) -> &'a [u32] {
        let node = node as usize;
        let (from, to) = match self.offsets {
            Some(offsets) => (offsets[node] as usize, offsets[node + 1] as usize),
            None => (node, node + 1),
        };
        &self.words[from * self.pitch..to * self.pitch]
    }

    /// Whether [`Self::memory_of`] includes the node's own 8-bit codes.
    #[inline(always)]
    pub(super) fn has_records(&self) -> bool {
        self.offsets.is_none()
    }

    /// Prefetches what tells where the blocks of a node are.
    #[inline(always)]
    pub(super) fn prefetch_offset(&self, node: u32) {
        if let Some(offsets) = self.offsets {
            prefetch_line(&offsets[node as usize]);
        }
    }
}
