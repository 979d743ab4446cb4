//! How much memory a build needs, so that it can be reserved first.

use super::{GraphBuilder, HnswParams};
use crate::{
    hnsw::{blocks::DerivedBytes, layout::HnswLayout},
    kernel::{
        codes::PAD,
        lookup::{ROWS, TAIL, bits_for},
    },
};

/// Bytes of a list on the heap, besides its elements: its header, and what the allocator adds.
const LIST: u64 = 40;
/// Bytes of a build that do not depend on the number of rows, mostly for the samples of its calibration.
const FIXED: u64 = 2 << 20;
/// Bytes that `hnsw_rs` keeps per row besides its links: mainly a list for each of 16 possible
/// levels.
const POINT: u64 = 640;
/// Bytes per link in `hnsw_rs`: an allocation with a distance, and a pointer to it in a list with
/// spare capacity.
const LINK: u64 = 60;
/// Bytes that `hnsw_rs` keeps per row for each level above the row's own: a list with one link.
const LEVEL_ABOVE: u64 = 96;

/// An upper estimate of the peak bytes that [`super::HnswBuild::run`] and then
/// [`crate::lay_out_fast`] allocate. It excludes the input vectors.
#[must_use]
pub fn build_bytes(
    rows: u64,
    dim: usize,
    params: HnswParams,
    layout: HnswLayout,
    builder: GraphBuilder,
) -> u64 {
    let dim = dim as u64;
    let m = params.m as u64;
    let links = 4 * 2 * m;
    // A build keeps 8-bit codes and their sums, or f32 values if codes are too coarse. Only the
    // vectors tell which, so the estimate is the larger of both cases.
    let codes = dim.next_multiple_of(PAD as u64) + 8;
    let floats = 4 * dim;
    let graph = match builder {
        GraphBuilder::Holdfast => 2 * links + 2 * links / m + 16,
        GraphBuilder::HnswRs => {
            let levels = u64::from(rows.max(1).ilog(m.max(2)) + 1).min(16);
            POINT + 2 * (m + 1) * LINK + levels * LEVEL_ABOVE
        }
    };
    let lists = 2 * LIST + links + links / m;
    let file = links + links / m + 24;
    // The graph is copied into link lists, the lists into file sections, and the sections into the
    // file.
    let way = |values: u64, stored: u64| {
        let building = values + graph + lists;
        let writing = values + lists + 2 * links + 2 * (file + stored);
        building.max(writing)
    };
    let stored = codes - 4;
    let compact = way(codes, stored).max(way(floats, 0));
    let row = match (layout, bits_for(dim as usize)) {
        (HnswLayout::Derived, _) => {
            // The calibration walks over the blocks, while the file exists with and without back links.
            let DerivedBytes { kept, passing } = DerivedBytes::of(1, dim as usize);
            compact.max(2 * (file + stored) + links + (kept + passing) as u64)
        }
        (HnswLayout::Compact, _) | (HnswLayout::Fast, None) => compact,
        (HnswLayout::Fast, Some(bits)) => {
            let per_block = 4 * (bits + TAIL) as u64;
            let blocks = per_block * (2 * m).div_ceil(ROWS as u64);
            let old = file + stored;
            let rotated = 2 * bits as u64 + 8;
            let encoding = old + rotated + 2 * links + 16 + blocks;
            let writing = 3 * (old + blocks);
            compact.max(encoding).max(writing)
        }
    };
    rows.saturating_mul(row).saturating_add(FIXED)
}
