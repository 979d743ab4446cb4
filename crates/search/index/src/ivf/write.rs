//! Encodes the rows relative to their centroids, and writes the file.
//!
//! All vectors here are points of the [`Space`]. With `c` the centroid and `x` a row, the code has the
//! signs `b` of `o = x - c`. The inner product of `o` and any `v` is estimated as `r * <b, v>`, where
//! `r = <o, o> / <b, o>`:
//!
//! ```text
//! |q - x|² ≈ |q - c|² + (|o|² + 2 r <b, c>) - 2 r <b, q>
//! ```
//!
//! The part in brackets is the row's addend, and `-2 r` its factor. For inner products and cosines, the
//! addend also subtracts the squared length of the row, so that the estimate is `|q|²` minus twice the
//! product.

use holdfast_types::{DataType, Metric, VectorType};
use rayon::prelude::*;

use super::{
    kmeans::{Points, Size, decode},
    space::Space,
};
use crate::{
    error::BuildError,
    file::{Kind, Pod, Writer, as_bytes, le_bytes, metric_number},
    hnsw::BuildProgress,
    kernel::{
        floats,
        lookup::{self, ROWS, TAIL},
        with_wide_vectors,
    },
    rotation::rotate,
    rows::FloatRows,
    search::{Cancel, Cancelled},
};

/// Section tags.
pub(super) mod tag {
    pub(in crate::ivf) const META: u32 = 1;
    pub(in crate::ivf) const MEAN: u32 = 2;
    pub(in crate::ivf) const SIGNS: u32 = 3;
    pub(in crate::ivf) const OUTLIERS: u32 = 4;
    pub(in crate::ivf) const LISTS: u32 = 5;
    pub(in crate::ivf) const CENTROIDS: u32 = 6;
    pub(in crate::ivf) const REFINED: u32 = 7;
    pub(in crate::ivf) const BLOCKS: u32 = 8;
}

/// Positions of the words of the section `META`.
pub(super) mod meta {
    pub(in crate::ivf) const ROWS: usize = 0;
    pub(in crate::ivf) const DIM: usize = 1;
    pub(in crate::ivf) const METRIC: usize = 2;
    pub(in crate::ivf) const DATA_TYPE: usize = 3;
    pub(in crate::ivf) const BITS: usize = 4;
    pub(in crate::ivf) const NLIST: usize = 5;
    pub(in crate::ivf) const SCALE: usize = 6;
    pub(in crate::ivf) const REFINED: usize = 7;
    pub(in crate::ivf) const WORDS: usize = 8;
}

/// Bytes after the 8-bit codes of a row: its addend and its factor.
pub(super) const REFINED_TAIL: usize = 8;

/// What the head of the file says about a list.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub(super) struct List {
    pub(super) first_block: u32,
    pub(super) rows: u32,
    /// CRC32C of the list's blocks.
    pub(super) checksum: u32,
    /// CRC32C of the list's 8-bit codes.
    pub(super) refined_checksum: u32,
    /// The scale: the centroid is its codes times this factor.
    pub(super) step: f32,
    /// Squared length of the centroid as a point.
    pub(super) square: f32,
    /// Length of the centroid with the mean added again.
    pub(super) length: f32,
    /// Distance from the centroid to the farthest row.
    pub(super) radius: f32,
    /// The largest absolute estimation factor among the list's rows.
    pub(super) factor_max: f32,
}

// SAFETY: all fields have 4 bytes, so there is no padding, and every bit pattern is valid for them.
unsafe impl Pod for List {}

impl List {
    /// The range of the list's block numbers.
    pub(super) fn blocks(&self) -> std::ops::Range<usize> {
        let first = self.first_block as usize;
        first..first + (self.rows as usize).div_ceil(ROWS)
    }

    /// Returns the list's slice of a section that has `stride` elements per block.
    pub(super) fn part<'a, T>(&self, section: &'a [T], stride: usize) -> &'a [T] {
        let blocks = self.blocks();
        &section[blocks.start * stride..blocks.end * stride]
    }
}

/// The rows, divided into lists.
pub(super) struct Clusters {
    pub(super) space: Space,
    /// The number of lists that was aimed for.
    pub(super) nlist: usize,
    pub(super) lists: Vec<Vec<u32>>,
    pub(super) centroids: Points,
    /// The rows that are in no list, because they are too long or not finite.
    pub(super) outliers: Vec<u32>,
}

/// Encodes the clustered rows, and returns the bytes of the index file.
pub(super) fn write_index(
    rows: &FloatRows<'_>,
    data_type: VectorType,
    clusters: Clusters,
    refine: bool,
    progress: &BuildProgress,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    let space = &clusters.space;
    let bits = space.bits();
    let mut lists = Vec::new();
    let mut parts = Vec::new();
    let mut mean: Vec<f32> = space.mean.iter().map(|x| x * space.scale).collect();
    mean.resize(bits, 0.0);
    rotate(&mut mean, &space.signs);
    for (list, number) in clusters.lists.iter().zip(0..) {
        let Size { step, square } = clusters.centroids.size(number);
        let centroid = clusters.centroid(number);
        lists.push(List {
            first_block: parts.len() as u32,
            rows: list.len() as u32,
            checksum: 0,
            refined_checksum: 0,
            step,
            square,
            length: floats::sum_of(&centroid, &mean, |c, m| (c + m) * (c + m)).sqrt(),
            radius: 0.0,
            factor_max: 0.0,
        });
        parts.extend(list.chunks(ROWS).map(|part| (number, part)));
    }

    let refined_stride = usize::from(refine) * ROWS * (bits + REFINED_TAIL);
    let mut words = vec![0; parts.len() * (bits + TAIL)];
    let mut refined = vec![0; parts.len() * refined_stride];
    let mut refined_parts: Vec<_> = refined.chunks_mut(refined_stride.max(1)).collect();
    refined_parts.resize_with(parts.len(), Default::default);
    let targets = words.par_chunks_mut(bits + TAIL).zip(refined_parts);
    let extents = targets
        .zip(&parts)
        .map(|((block, refined), &(list, part))| {
            cancel.check()?;
            progress.add(part.len());
            Ok(with_wide_vectors(
                #[inline(always)]
                || encode(rows, space, &clusters.centroid(list), part, block, refined),
            ))
        });
    let extents: Vec<Extent> = extents.collect::<Result<_, Cancelled>>()?;
    for list in &mut lists {
        list.checksum = crc32c::crc32c(as_bytes(list.part(&words, bits + TAIL)));
        list.refined_checksum = crc32c::crc32c(list.part(&refined, refined_stride));
        for extent in list.part(&extents, 1) {
            list.radius = list.radius.max(extent.square.sqrt());
            list.factor_max = list.factor_max.max(extent.factor);
        }
    }

    let mut head = [0; meta::WORDS];
    head[meta::ROWS] = rows.len() as u32;
    head[meta::DIM] = rows.dim() as u32;
    head[meta::METRIC] = metric_number(rows.metric()).unwrap_or(0);
    head[meta::DATA_TYPE] = DataType::Vector(data_type).wire_number().cast_unsigned();
    head[meta::BITS] = bits as u32;
    head[meta::NLIST] = clusters.nlist as u32;
    head[meta::SCALE] = space.scale.to_bits();
    head[meta::REFINED] = u32::from(refine);
    let mut file = Writer::new(Kind::Ivf);
    file.section(tag::META, le_bytes(&head));
    file.section(tag::MEAN, le_bytes(&space.mean));
    file.section(tag::SIGNS, le_bytes(&space.signs));
    file.section(tag::OUTLIERS, le_bytes(&clusters.outliers));
    file.section(tag::LISTS, le_bytes(&lists));
    file.section(tag::CENTROIDS, clusters.centroids.codes);
    file.section(tag::REFINED, refined);
    file.finish_with(tag::BLOCKS, &words)
}

impl Clusters {
    /// The point that the stored codes of a centroid stand for. Rows are relative to this, so rounding
    /// the centroid adds no error.
    #[inline(always)]
    fn centroid(&self, list: u32) -> Vec<f32> {
        let codes = self.centroids.codes(list);
        let step = self.centroids.size(list).step;
        codes.iter().map(|&code| decode(code) * step).collect()
    }
}

/// The largest values among the rows of a block.
#[derive(Default)]
struct Extent {
    /// The largest squared distance from the centroid.
    square: f32,
    /// The largest absolute estimation factor.
    factor: f32,
}

/// Writes one block, and the 8-bit codes of its rows unless `refined` is empty.
#[inline(always)]
fn encode(
    rows: &FloatRows<'_>,
    space: &Space,
    centroid: &[f32],
    part: &[u32],
    block: &mut [u32],
    refined: &mut [u8],
) -> Extent {
    let bits = centroid.len();
    let mut extent = Extent::default();
    let mut offset = vec![0.0; bits];
    let mut records = refined.chunks_exact_mut(bits + REFINED_TAIL);
    for (i, &row) in part.iter().enumerate() {
        // Every row in a list has a point, unless its mapped file was lost during the build.
        // Callers check for that.
        let own = space.place_row(rows, row, &mut offset).unwrap_or(0.0);
        floats::centre(&mut offset, centroid);
        lookup::store(block, i, &offset);
        let square = floats::dot(&offset, &offset);
        let size = floats::sum_of(&offset, &offset, |o, _| o.abs());
        let centre = floats::sum_of(&offset, centroid, |o, c| if o > 0.0 { c } else { -c });
        let factor = if size > 0.0 { 2.0 * square / size } else { 0.0 };
        let fixed = if rows.metric() == Metric::L2 {
            square
        } else {
            square - own
        };
        block[bits + i] = (fixed + factor * centre).to_bits();
        block[bits + ROWS + i] = (-factor).to_bits();
        block[bits + 2 * ROWS + i] = row;
        extent.square = extent.square.max(square);
        extent.factor = extent.factor.max(factor);
        if let Some(record) = records.next() {
            let (codes, tail) = record.split_at_mut(bits);
            let factor = 2.0 * Size::encode(&offset, codes).step;
            for (o, &code) in offset.iter_mut().zip(&*codes) {
                *o = decode(code);
            }
            let addend = fixed + factor * floats::dot(&offset, centroid);
            tail.copy_from_slice(as_bytes(&[addend, -factor]));
        }
    }
    extent
}
