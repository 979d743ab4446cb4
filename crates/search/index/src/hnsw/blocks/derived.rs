//! Blocks that are derived in memory, from the links and the 8-bit codes of a file.
//!
//! Each place in memory that a walk reads costs it far more than further bytes at the same place. So
//! all that it needs of a node is in one record:
//!
//! ```text
//! header: one cache line | a copy of the node's 8-bit codes | one block
//! ```

use std::sync::Arc;

use rayon::prelude::*;

use super::{Encoder, NeighbourCodes, Place, Scratch};
use crate::{
    aligned::Aligned,
    file::as_bytes,
    hnsw::{
        evidence::Surroundings,
        index::{Codes, HnswIndex},
    },
    kernel::lookup::{BITS_STEP, ROWS, TAIL},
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
fn bits_for(dim: usize) -> usize {
    let most = (dim / 2).clamp(512, 1_024);
    dim.clamp(128, most).next_multiple_of(BITS_STEP)
}

fn pitch_for(dim: usize, codes: &Codes) -> usize {
    header::WORDS + codes.stride / 4 + bits_for(dim) + TAIL
}

impl NeighbourCodes {
    /// The bytes that [`Self::derive`] keeps, and those that it needs besides while it runs.
    pub(in crate::hnsw) fn derived_bytes(index: &HnswIndex, codes: &Codes) -> (usize, usize) {
        let dim = index.dim();
        let links = index.base().links.len().div_ceil(index.len().max(1));
        let passing = Encoder::bytes_per_node(dim, bits_for(dim), links);
        (
            index.len() * 4 * pitch_for(dim, codes),
            index.len() * passing,
        )
    }

    /// Derives the blocks of a graph, on the current rayon pool. `None` if a number is too large for f32.
    pub(in crate::hnsw) fn derive(
        index: &HnswIndex,
        codes: &Codes,
        cancel: &Cancel,
    ) -> Result<Option<Self>, Cancelled> {
        let bits = bits_for(index.dim());
        let encoder = Encoder::new(index, codes, bits, cancel)?;
        let Some(query_length) = encoder.query_length() else {
            return Ok(None);
        };
        let pitch = pitch_for(index.dim(), codes);
        let mut words = Aligned::<u32>::zeros(index.len() * pitch);
        let write = |scratch: &mut Scratch, (node, record): (usize, &mut [u32])| {
            cancel.check()?;
            // The few links that a build adds beyond a block's size are the only ones to their nodes.
            let links = index.base().of(node);
            let links = &links[links.len().saturating_sub(ROWS)..];
            let (head, rest) = record.split_at_mut(header::WORDS);
            let (own, block) = rest.split_at_mut(codes.stride / 4);
            let surroundings = Surroundings::measure(index, codes, node as u32);
            let addend = codes.addends.as_ref().map_or(0.0, |it| it.get()[node]);
            head[header::ADDEND] = addend.to_bits();
            head[header::DATA_ROW] = index.order()[node];
            head[header::LINKS] = links.len() as u32;
            head[header::LINK_SQUARE] = surroundings.link_square.to_bits();
            head[header::CODE_SQUARE] = surroundings.code_square.to_bits();
            for (word, bytes) in own.iter_mut().zip(codes.of(node as u32).as_chunks().0) {
                *word = u32::from_ne_bytes(*bytes);
            }
            Ok(encoder.encode(node as u32, links, block, scratch))
        };
        let records = words.par_chunks_mut(pitch).enumerate();
        let is_finite = records
            .map_init(Scratch::default, write)
            .try_reduce(|| true, |a, b| Ok(a && b))?;
        Ok(is_finite.then(|| Self {
            bits,
            query_length,
            signs: encoder.signs.into(),
            place: Place::Memory(Arc::new(Records { words, pitch })),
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
