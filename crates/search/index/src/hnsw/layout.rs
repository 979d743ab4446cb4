//! How a graph is laid out, and the change from one layout to the other.

use bytes::Bytes;
use rayon::prelude::*;

use super::{
    blocks::{Encoder, Scratch},
    index::HnswIndex,
    write::{meta, tag},
};
use crate::{
    error::BuildError,
    file::{Kind, Reader, Writer, le_bytes},
    kernel::lookup::{ROWS, TAIL, bits_for},
    search::{Cancel, Cancelled},
    vectors::VectorData,
};

/// How a graph is laid out in its file, and so in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HnswLayout {
    /// Links and 8-bit codes.
    Compact,
    /// The file of the compact layout, for which the blocks of the fast one are
    /// [derived in memory](HnswIndex::with_derived_blocks).
    Derived,
    /// The compact layout, plus the 1-bit codes of each node's neighbours, stored together. Several
    /// times as large, and up to twice as fast.
    Fast,
}

impl HnswLayout {
    /// Returns [`Self::Fast`] if `fast` is set, and otherwise [`Self::Compact`].
    #[must_use]
    pub fn of(fast: bool) -> Self {
        if fast { Self::Fast } else { Self::Compact }
    }
}

/// Changes an index that [`super::build_hnsw`] has built to the fast layout. `data` are the vectors
/// that it was built over.
///
/// The index stays as it is if the fast layout cannot serve it: if it has no codes
/// ([`HnswIndex::is_quantized`]), more than 4,096 dimensions, or values whose squares are too large
/// for f32. [`HnswIndex::layout`] tells which one a file has.
///
/// Runs on the current rayon pool.
///
/// # Errors
/// [`BuildError::Column`] if the vectors are not those of the index; [`BuildError::Cancelled`].
pub fn lay_out_fast(
    index: Vec<u8>,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    let bytes = Bytes::from(index);
    let damaged = |e: crate::DamagedIndex| BuildError::Column {
        problem: e.to_string(),
    };
    let graph = HnswIndex::open(bytes.clone()).map_err(damaged)?;
    if !graph.fits(data) {
        return Err(BuildError::Column {
            problem: "the vectors are not those of the index".to_owned(),
        });
    }
    let encoded = encode(&graph, cancel)?;
    drop(graph);
    let Some(encoded) = encoded else {
        return Ok(bytes.into());
    };
    let old = Reader::open(bytes, Kind::Hnsw).map_err(damaged)?;
    let mut writer = Writer::with_version(Kind::Hnsw, 2);
    for (tag, section) in old.sections() {
        let mut section = section.to_vec();
        if tag == tag::META {
            let mut set = |word: usize, value: u32| {
                section[word * 4..][..4].copy_from_slice(&value.to_le_bytes());
            };
            set(meta::NEIGHBOUR_BITS, encoded.bits as u32);
            set(meta::QUERY_LENGTH, encoded.query_length.to_bits());
        }
        writer.section(tag, section);
    }
    writer.section(tag::SIGNS, le_bytes(&encoded.signs));
    writer.section(tag::BLOCK_OFFSETS, le_bytes(&encoded.offsets));
    writer.finish_with(tag::BLOCKS, &encoded.words)
}

/// What the fast layout adds to a file.
struct Encoded {
    bits: usize,
    query_length: f32,
    signs: Vec<f32>,
    offsets: Vec<u32>,
    words: Vec<u32>,
}

/// Encodes the neighbours of every node. `None` if the fast layout can't serve the graph.
fn encode(graph: &HnswIndex, cancel: &Cancel) -> Result<Option<Encoded>, Cancelled> {
    let codes = graph.codes();
    let codes = codes.filter(|_| graph.layout() == HnswLayout::Compact);
    let Some((codes, bits)) = codes.zip(bits_for(graph.dim())) else {
        return Ok(None);
    };
    let encoder = Encoder::new(graph, codes, bits, cancel)?;
    let Some(query_length) = encoder.query_length() else {
        return Ok(None);
    };
    let mut offsets = vec![0];
    let mut lists: Vec<(u32, &[u32])> = Vec::with_capacity(graph.len());
    for node in 0..graph.len() {
        let links = graph.base().of(node).chunks(ROWS);
        lists.extend(links.map(|links| (node as u32, links)));
        offsets.push(lists.len() as u32);
    }
    let mut words = vec![0; lists.len() * (bits + TAIL)];
    let is_finite = words
        .par_chunks_mut(bits + TAIL)
        .zip(&lists)
        .map_init(Scratch::default, |scratch, (block, &(node, links))| {
            cancel.check()?;
            Ok(encoder.encode(node, links, block, scratch))
        })
        .try_reduce(|| true, |a, b| Ok(a && b))?;
    Ok(is_finite.then_some(Encoded {
        bits,
        query_length,
        signs: encoder.signs,
        offsets,
        words,
    }))
}

#[cfg(test)]
mod tests;
