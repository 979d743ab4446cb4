//! Blocks that are derived in memory, from the links, the back links and the 8-bit codes of a file.
//!
//! Each place in memory that a walk reads costs it far more than further bytes at the same place. So
//! all that it needs of a node is in one record:
//!
//! ```text
//! header: one cache line | a copy of the node's 8-bit codes | one block
//! ```

use std::sync::Arc;

use rayon::prelude::*;

use super::{BackLinks, Encoder, NeighbourCodes, Place, Scratch, links_in_block};
use crate::{
    aligned::Aligned,
    file::as_bytes,
    hnsw::{
        evidence::Surroundings,
        index::{Codes, HnswIndex},
    },
    kernel::{
        codes::PAD,
        lookup::{BITS_STEP, ROWS, TAIL},
    },
    search::{Cancel, Cancelled},
};

/// Positions in the header of a record, which is an array of u32.
mod header {
    /// The addend of the node's 8-bit codes.
    pub(super) const ADDEND: usize = 0;
    pub(super) const DATA_ROW: usize = 1;
    /// Number of the node's links, which are the first nodes of its block.
    pub(super) const LINKS: usize = 2;
    pub(super) const LINK_SQUARE: usize = 3;
    pub(super) const CODE_SQUARE: usize = 4;
    pub(super) const WORDS: usize = 16;
}

/// The records of all nodes.
pub(in crate::hnsw) struct Records {
    pub(super) words: Aligned<u32>,
    /// Size of a record, in 32-bit words.
    pub(super) pitch: usize,
}

/// Number of bits of a code for rows of `dim` dimensions: one for each dimension up to 512, and then
/// fewer. Further bits would cost more time to fetch than their better estimates save.
pub(in crate::hnsw) fn bits_for(dim: usize) -> usize {
    let most = (dim / 2).clamp(512, 1_024);
    dim.clamp(128, most).next_multiple_of(BITS_STEP)
}

fn pitch_for(dim: usize) -> usize {
    header::WORDS + dim.next_multiple_of(PAD) / 4 + bits_for(dim) + TAIL
}

/// The memory for derived blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DerivedBytes {
    /// What the blocks take.
    pub kept: usize,
    /// What deriving them takes besides, until it ends.
    pub passing: usize,
}

impl DerivedBytes {
    /// The memory for a graph of `rows` vectors with `dim` dimensions.
    #[must_use]
    pub fn of(rows: usize, dim: usize) -> Self {
        Self {
            kept: rows.saturating_mul(4 * pitch_for(dim)),
            passing: rows.saturating_mul(Encoder::bytes_per_node(dim, bits_for(dim))),
        }
    }
}

impl NeighbourCodes {
    /// Derives all blocks of a graph, on the current rayon pool. `None` if a number is too large for f32.
    pub(in crate::hnsw) fn derive(
        &self,
        index: &HnswIndex,
        codes: &Codes,
        back_links: &BackLinks,
        cancel: &Cancel,
    ) -> Result<Option<Self>, Cancelled> {
        let encoder = &back_links.encoder;
        let rows = encoder.rotate_all(codes, index.len(), cancel)?;
        let pitch = pitch_for(index.dim());
        let mut words = Aligned::<u32>::zeros(index.len() * pitch);
        let write = |scratch: &mut Scratch, (node, record): (usize, &mut [u32])| {
            cancel.check()?;
            let (head, rest) = record.split_at_mut(header::WORDS);
            let (own, block) = rest.split_at_mut(codes.stride / 4);
            let addend = codes.addends.as_ref().map_or(0.0, |it| it.get()[node]);
            head[header::ADDEND] = addend.to_bits();
            head[header::DATA_ROW] = index.order()[node];
            let node = node as u32;
            let surroundings = Surroundings::measure(index, codes, node);
            head[header::LINKS] = links_in_block(index.base(), node).len() as u32;
            head[header::LINK_SQUARE] = surroundings.link_square.to_bits();
            head[header::CODE_SQUARE] = surroundings.code_square.to_bits();
            for (word, bytes) in own.iter_mut().zip(codes.of(node).as_chunks().0) {
                *word = u32::from_ne_bytes(*bytes);
            }
            let neighbours = back_links.neighbours(index.base(), node);
            Ok(encoder.encode(node, neighbours, |it| rows.of(it), block, scratch))
        };
        let records = words.par_chunks_mut(pitch).enumerate();
        let is_finite = records
            .map_init(Scratch::default, write)
            .try_reduce(|| true, |a, b| Ok(a && b))?;
        Ok(is_finite.then(|| Self {
            place: Place::Memory(Arc::new(Records { words, pitch })),
            ..self.clone()
        }))
    }
}

impl Records {
    #[inline(always)]
    fn of(&self, node: u32) -> &[u32] {
        &self.words[node as usize * self.pitch..][..self.pitch]
    }

    /// The header of a node's record with its 8-bit codes, which have `stride` bytes.
    #[inline(always)]
    pub(in crate::hnsw) fn head(&self, node: u32, stride: usize) -> &[u32] {
        &self.of(node)[..header::WORDS + stride / 4]
    }

    /// The 8-bit codes of a node, which have `stride` bytes, and their addend.
    #[inline(always)]
    pub(in crate::hnsw) fn codes(&self, node: u32, stride: usize) -> (&[u8], f32) {
        let head = self.head(node, stride);
        let addend = f32::from_bits(head[header::ADDEND]);
        (as_bytes(&head[header::WORDS..]), addend)
    }

    #[inline(always)]
    pub(in crate::hnsw) fn data_row(&self, node: u32) -> u32 {
        self.of(node)[header::DATA_ROW]
    }

    #[inline(always)]
    pub(in crate::hnsw) fn links(&self, node: u32) -> &[u32] {
        let record = self.of(node);
        &record[self.pitch - ROWS..][..record[header::LINKS] as usize]
    }

    #[inline(always)]
    pub(in crate::hnsw) fn surroundings(&self, node: u32) -> Surroundings {
        let record = self.of(node);
        Surroundings {
            link_square: f32::from_bits(record[header::LINK_SQUARE]),
            code_square: f32::from_bits(record[header::CODE_SQUARE]),
        }
    }
}
