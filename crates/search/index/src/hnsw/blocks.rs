//! Blocks hold the neighbours of a node, with their 1-bit codes next to their node ids.
//!
//! A walk that expands a node reads its block from start to end and gets an estimated distance to
//! each neighbour. So it reads one place in memory per expanded node, not one per neighbour
//! (SymphonyQG, arXiv:2411.12229). A file of the [fast layout](super::layout) stores its blocks. One of
//! the derived layout stores only their [`back_links`]. Its blocks are [`derived`] in memory, or else each
//! walk encodes them [`on_demand`].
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

mod back_links;
mod derived;
mod encoder;
mod on_demand;

use std::{cell::Cell, slice::ChunksExact, sync::Arc};

use holdfast_types::Metric;

pub use self::derived::DerivedBytes;
use self::on_demand::OnDemand;
pub(super) use self::{
    back_links::NodeLists,
    derived::{Records, bits_for as derived_bits},
    encoder::{Encoder, Scratch},
};
use super::{
    index::{Codes, HnswIndex},
    walk::Links,
    write::{meta, tag},
};
use crate::{
    aligned::ReusedAligned,
    error::DamagedIndex,
    file::{Reader, Section},
    kernel::{
        floats,
        lookup::{BITS_MAX, BITS_STEP, LookupQuery, ROWS, TAIL},
    },
    reused::reused,
    rotation::{PASSES, rotate},
};

/// The standard deviation of the error of `<b, v>`, for a vector of length 1. It is the root of `1 - 2 / π`.
const RELATIVE_ERROR: f32 = 0.6;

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
    /// The blocks are nowhere, and follow from the file.
    OnDemand(BackLinks),
}

/// What a file of the derived layout has in place of blocks.
#[derive(Clone)]
pub(super) struct BackLinks {
    offsets: Section<u32>,
    nodes: Section<u32>,
    encoder: Encoder,
}

impl BackLinks {
    /// The nodes in the block of `node`.
    fn neighbours<'a>(
        &'a self,
        links: Links<'a>,
        node: u32,
    ) -> impl Iterator<Item = u32> + Clone + 'a {
        let back_links = Links {
            offsets: self.offsets.get(),
            links: self.nodes.get(),
        };
        let all = links_in_block(links, node).iter();
        all.chain(back_links.of(node as usize)).copied().take(ROWS)
    }
}

/// The links of a node that fit into its one derived block. Those are the last, because the few links
/// that a build adds beyond a block's size are the only ones to their nodes.
#[inline(always)]
pub(super) fn links_in_block(links: Links<'_>, node: u32) -> &[u32] {
    let links = links.of(node as usize);
    &links[links.len().saturating_sub(ROWS)..]
}

/// Reads the length to which queries are scaled.
fn query_length(head: &Section<u32>) -> Result<f32, DamagedIndex> {
    let length = f32::from_bits(head.get()[meta::QUERY_LENGTH]);
    if !length.is_normal() || length < 0.0 {
        let problem = format!("{length} is not a valid length");
        return Err(head.damaged(meta::QUERY_LENGTH, problem));
    }
    Ok(length)
}

/// A query that is prepared for estimating distances from 1-bit codes.
pub(super) struct EstimateQuery {
    pub(super) lookup: LookupQuery,
    /// Estimates are this many times as large as distances.
    pub(super) scale: f32,
    /// The squared length of the scaled query, unless the metric is L2.
    square: Option<f32>,
    /// Number of estimates so far.
    pub(super) estimates: Cell<u64>,
}

impl EstimateQuery {
    /// A distance on the scale of estimates, and shifted so that it is near 0 for a row that equals the query.
    /// An f32 is most precise there.
    #[inline(always)]
    pub(super) fn comparable(&self, distance: f32) -> f32 {
        distance * self.scale + self.square.unwrap_or(0.0)
    }

    /// The standard deviation of a neighbour's estimate, divided by its factor. It grows with the length of
    /// `q - c`, which follows from the node's [`Self::comparable`] distance if the node is as long as the query.
    #[inline(always)]
    pub(super) fn deviation_per_factor(&self, node: f32) -> f32 {
        RELATIVE_ERROR * self.square.map_or(node, |_| 2.0 * node).abs().sqrt()
    }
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
        let query_length = query_length(head)?;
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

    /// Opens the back links of a file that has `len` nodes. `None` unless it has the derived layout.
    pub(super) fn open_derived(
        file: &Reader,
        head: &Section<u32>,
        len: usize,
        encoder: impl FnOnce() -> Encoder,
    ) -> Result<Option<Self>, DamagedIndex> {
        const OFFSETS: &str = "back link offsets";
        if file.place(tag::BACK_LINK_OFFSETS, OFFSETS).is_err() {
            return Ok(None);
        }
        let offsets = file.array::<u32>(tag::BACK_LINK_OFFSETS, OFFSETS, len + 1)?;
        let nodes = file.array_of_any_length::<u32>(tag::BACK_LINKS, "back links")?;
        offsets.check_offsets(nodes.get().len())?;
        nodes.check_below(len)?;
        let encoder = encoder();
        Ok(Some(Self {
            bits: encoder.bits,
            query_length: query_length(head)?,
            signs: Arc::clone(&encoder.signs),
            place: Place::OnDemand(BackLinks {
                offsets,
                nodes,
                encoder,
            }),
        }))
    }

    /// Prepares a query for estimates.
    pub(super) fn query(&self, query: &[f32], mean: &[f32], metric: Metric) -> EstimateQuery {
        let length = || Some(floats::dot(query, query).sqrt()).filter(|it| it.is_normal());
        let length = (metric == Metric::Ip).then(length).flatten();
        let scale = length.map_or(1.0, |length| self.query_length / length);
        let mut rotated = ReusedAligned::zeros_in(reused!(Vec<f32>), self.signs.len() / PASSES);
        for ((x, q), m) in rotated.iter_mut().zip(query).zip(mean) {
            *x = q * scale - m;
        }
        rotate(&mut rotated, &self.signs);
        EstimateQuery {
            lookup: LookupQuery::new(&rotated[..self.bits]),
            estimates: Cell::new(0),
            scale,
            square: (metric != Metric::L2).then(|| self.query_length.powi(2)),
        }
    }

    /// Whether the blocks are in the file.
    pub(super) fn are_stored(&self) -> bool {
        matches!(self.place, Place::File { .. })
    }

    /// The back links from which the blocks can be derived. `None` if the blocks exist.
    pub(super) fn underived(&self) -> Option<&BackLinks> {
        match &self.place {
            Place::OnDemand(back_links) => Some(back_links),
            Place::File { .. } | Place::Memory(_) => None,
        }
    }

    /// The records of the nodes, if the blocks were derived.
    pub(super) fn records(&self) -> Option<&Records> {
        match &self.place {
            Place::File { .. } | Place::OnDemand(_) => None,
            Place::Memory(records) => Some(records),
        }
    }

    /// The blocks of `index` for one walk.
    pub(super) fn blocks<'a>(&'a self, index: &'a HnswIndex, codes: &'a Codes) -> Blocks<'a> {
        let stride = self.bits + TAIL;
        let source = match &self.place {
            Place::File { offsets, words } => Source::File {
                offsets: offsets.get(),
                words: words.get(),
            },
            Place::Memory(records) => Source::Records {
                words: &records.words,
                pitch: records.pitch,
            },
            Place::OnDemand(back_links) => {
                Source::OnDemand(Box::new(OnDemand::new(index, codes, back_links)))
            }
        };
        Blocks {
            source,
            nodes: index.len(),
            stride,
        }
    }
}

/// The blocks of an index, as one walk reads them.
pub(super) struct Blocks<'a> {
    source: Source<'a>,
    /// Number of nodes.
    pub(super) nodes: usize,
    /// Size of a block, in 32-bit words.
    stride: usize,
}

enum Source<'a> {
    /// The blocks of node `i` are those from `offsets[i]` to `offsets[i + 1]`.
    File {
        offsets: &'a [u32],
        words: &'a [u32],
    },
    /// Each node has one record of `pitch` words, which ends with its only block.
    Records {
        words: &'a [u32],
        pitch: usize,
    },
    OnDemand(Box<OnDemand<'a>>),
}

impl<'a> Blocks<'a> {
    /// The blocks of a node.
    #[inline(always)]
    pub(super) fn of(&mut self, node: u32) -> ChunksExact<'_, u32> {
        let memory = self.memory_of(node);
        let words = match &mut self.source {
            Source::File { .. } => memory,
            Source::Records { pitch, .. } => &memory[*pitch - self.stride..],
            Source::OnDemand(encoder) => encoder.block_of(node),
        };
        words.chunks_exact(self.stride)
    }

    /// The memory that is worth prefetching for a node: its blocks, with the rest of its record if it
    /// has one.
    #[inline(always)]
    pub(super) fn memory_of(&self, node: u32) -> &'a [u32] {
        let node = node as usize;
        match self.source {
            Source::File { offsets, words } => {
                let stride = self.stride;
                &words[offsets[node] as usize * stride..offsets[node + 1] as usize * stride]
            }
            Source::Records { words, pitch } => &words[node * pitch..][..pitch],
            Source::OnDemand(_) => &[],
        }
    }

    /// Whether [`Self::memory_of`] includes the node's own 8-bit codes.
    #[inline(always)]
    pub(super) fn has_records(&self) -> bool {
        matches!(self.source, Source::Records { .. })
    }

    /// The offsets that tell where the blocks of each node are. Empty unless they are in a file.
    #[inline(always)]
    pub(super) fn offsets(&self) -> &'a [u32] {
        match self.source {
            Source::File { offsets, .. } => offsets,
            Source::Records { .. } | Source::OnDemand(_) => &[],
        }
    }
}
