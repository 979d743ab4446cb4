//! How a graph is laid out, and the change from the compact layout to the others.

use bytes::Bytes;
use rayon::prelude::*;

use super::{
    blocks::{Encoder, NodeLists, Scratch, derived_bits},
    index::HnswIndex,
    write::{meta, tag},
};
use crate::{
    calibration::unreadable,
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
    /// The compact layout, plus the few links from which blocks like those of the fast layout are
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
    let graph = open_built(bytes.clone(), data)?;
    let encoded = encode(&graph, cancel)?;
    drop(graph);
    let Some(encoded) = encoded else {
        return Ok(bytes.into());
    };
    let words = [
        (meta::NEIGHBOUR_BITS, encoded.bits as u32),
        (meta::QUERY_LENGTH, encoded.query_length.to_bits()),
    ];
    let mut writer = copy_sections(bytes, 2, &words)?;
    writer.section(tag::SIGNS, le_bytes(&encoded.signs));
    writer.section(tag::BLOCK_OFFSETS, le_bytes(&encoded.offsets));
    writer.finish_with(tag::BLOCKS, &encoded.words)
}

/// The file of a compact index in the derived layout. `None` if the index has no codes, or rows whose
/// lengths are too large for f32.
pub(super) fn with_back_links(
    file: &Bytes,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Option<Vec<u8>>, BuildError> {
    let graph = open_built(file.clone(), data)?;
    let Some(codes) = graph
        .codes()
        .filter(|_| graph.layout() == HnswLayout::Compact)
    else {
        return Ok(None);
    };
    let encoder = Encoder::new(
        graph.metric(),
        graph.dim(),
        derived_bits(graph.dim()),
        codes,
    );
    let Some(query_length) = encoder.query_length(codes, graph.len()) else {
        return Ok(None);
    };
    let back_links = NodeLists::back_links(graph.base(), codes, cancel)?;
    let words = [(meta::QUERY_LENGTH, query_length.to_bits())];
    let mut writer = copy_sections(file.clone(), 1, &words)?;
    writer.section(tag::BACK_LINK_OFFSETS, le_bytes(&back_links.offsets));
    writer
        .finish_with(tag::BACK_LINKS, &back_links.nodes)
        .map(Some)
}

/// Opens a graph that was just built over `data`.
pub(super) fn open_built(file: Bytes, data: &VectorData<'_>) -> Result<HnswIndex, BuildError> {
    let graph = HnswIndex::open(file).map_err(|e| unreadable(&e))?;
    if !graph.fits(data) {
        return Err(BuildError::Column {
            problem: "the vectors are not those of the index".to_owned(),
        });
    }
    Ok(graph)
}

/// Begins a file of `version` with the sections of another. `words` are positions in the meta section,
/// with their new values.
fn copy_sections(file: Bytes, version: u32, words: &[(usize, u32)]) -> Result<Writer, BuildError> {
    let old = Reader::open(file, Kind::Hnsw).map_err(|e| unreadable(&e))?;
    let mut writer = Writer::with_version(Kind::Hnsw, version);
    for (tag, section) in old.sections() {
        let mut section = section.to_vec();
        if tag == tag::META {
            for (word, value) in words {
                section[word * 4..][..4].copy_from_slice(&value.to_le_bytes());
            }
        }
        writer.section(tag, section);
    }
    Ok(writer)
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
    let encoder = Encoder::new(graph.metric(), graph.dim(), bits, codes);
    let Some(query_length) = encoder.query_length(codes, graph.len()) else {
        return Ok(None);
    };
    let back_links = NodeLists::back_links(graph.base(), codes, cancel)?;
    let rows = encoder.rotate_all(codes, graph.len(), cancel)?;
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
            let neighbours = links.iter().chain(back_links.links().of(node as usize));
            Ok(encoder.encode(node, neighbours.copied(), |it| rows.of(it), block, scratch))
        })
        .try_reduce(|| true, |a, b| Ok(a && b))?;
    Ok(is_finite.then_some(Encoded {
        bits,
        query_length,
        signs: encoder.signs.to_vec(),
        offsets,
        words,
    }))
}

#[cfg(test)]
mod tests;
