//! How a graph is laid out, and the change from one layout to the other.

use bytes::Bytes;
use holdfast_types::Metric;

use super::{
    blocks::{self, Encoded},
    index::HnswIndex,
    write::{meta, tag},
};
use crate::{
    error::BuildError,
    file::{Kind, Reader, Writer, le_bytes},
    kernel::lookup::bits_for,
    rows::FloatRows,
    search::Cancel,
    vectors::VectorData,
};

/// Number of rows that are sampled to estimate the typical norm of a hit.
const LENGTH_SAMPLE: usize = 10_000;

/// How a graph is laid out in its file, and so in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HnswLayout {
    /// Links and 8-bit codes.
    Compact,
    /// The compact layout, plus the 1-bit codes of each node's neighbours, stored together. Several
    /// times as large, and several times as fast.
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
    let encoded = encode(&graph, data, cancel)?;
    drop(graph);
    let Some((bits, length, encoded)) = encoded else {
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
            set(meta::NEIGHBOUR_BITS, bits as u32);
            set(meta::QUERY_LENGTH, length.to_bits());
        }
        writer.section(tag, section);
    }
    writer.section(tag::SIGNS, le_bytes(&encoded.signs));
    writer.section(tag::BLOCK_OFFSETS, le_bytes(&encoded.offsets));
    writer.finish_with(tag::BLOCKS, &encoded.words)
}

fn encode(
    graph: &HnswIndex,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Option<(usize, f32, Encoded)>, BuildError> {
    let Some(codes) = graph
        .codes()
        .filter(|_| graph.layout() == HnswLayout::Compact)
    else {
        return Ok(None);
    };
    let (Some(bits), Some(rows)) = (bits_for(graph.dim()), FloatRows::new(*data, graph.metric()))
    else {
        return Ok(None);
    };
    let length = if graph.metric() == Metric::Ip {
        length_of_hits(&rows)
    } else {
        1.0
    };
    if !length.is_normal() {
        return Ok(None);
    }
    let encoded = blocks::encode(
        &rows,
        graph.order(),
        graph.base(),
        codes.mean.get(),
        bits,
        cancel,
    )?;
    Ok(encoded.map(|encoded| (bits, length, encoded)))
}

/// Estimates the 95th percentile of the rows' norms from a sample.
///
/// The length of a query does not change which rows have the largest inner products. But estimates
/// are best if the query is near the hits, and these are among the longest rows. So queries are
/// scaled to this length.
fn length_of_hits(rows: &FloatRows<'_>) -> f32 {
    let step = rows.len().div_ceil(LENGTH_SAMPLE).max(1);
    let mut row = vec![0.0; rows.dim()];
    let mut lengths: Vec<f32> = (0..rows.len())
        .step_by(step)
        .map(|i| {
            rows.read(i, &mut row);
            row.iter().map(|x| x * x).sum::<f32>().sqrt()
        })
        .collect();
    if lengths.is_empty() {
        return 1.0;
    }
    let at = lengths.len() * 19 / 20;
    *lengths.select_nth_unstable_by(at, f32::total_cmp).1
}

#[cfg(test)]
mod tests;
