//! Opens the file of an IVF index, and validates it.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::{Metric, VectorType};

use super::{
    ranged::RangedLists,
    space::Space,
    write::{List, REFINED_TAIL, meta, tag},
};
use crate::{
    allow::BitSet,
    calibration::Calibration,
    error::DamagedIndex,
    file::{Kind, Reader, Section, as_bytes, metric_of},
    kernel::lookup::{BITS_MAX, BITS_STEP, ROWS, TAIL},
    ranges::{MissingBlocks, RangedFile, ReadError, read_unverified},
    rotation::PASSES,
    vectors::VectorData,
};

/// The header and the section table are within this many bytes.
const TABLE_BYTES: usize = 4 << 10;

/// An IVF index, read in place or by ranges.
pub struct IvfIndex {
    metric: Metric,
    data_type: VectorType,
    len: usize,
    /// The number of lists that the build aimed for.
    pub(super) nlist: usize,
    pub(super) space: Space,
    /// Rows that are in no list. Every search compares them.
    pub(super) outliers: Section<u32>,
    pub(super) lists: Section<List>,
    pub(super) centroids: Section<u8>,
    /// Whether the index also has 8-bit codes.
    pub(super) is_refined: bool,
    /// The 8-bit codes of each slot of each block. Empty if there are none.
    pub(super) refined: Section<u8>,
    pub(super) blocks: Section<u32>,
    /// Replaces `refined` and `blocks` if the index is read by ranges.
    pub(super) ranged: Option<RangedLists>,
    /// The rules for recall targets, read from the file or computed by [`Self::calibrate`].
    pub(super) calibration: Option<Calibration>,
}

impl std::fmt::Debug for IvfIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IvfIndex")
            .field("metric", &self.metric)
            .field("data_type", &self.data_type)
            .field("len", &self.len)
            .field("lists", &self.lists())
            .finish_non_exhaustive()
    }
}

impl IvfIndex {
    /// Opens an index. Nothing large is copied: if the bytes are a memory map, searches read from the map.
    ///
    /// # Errors
    /// [`DamagedIndex`] if a checksum, a length, an offset or a row number is wrong. A search in an
    /// index that was opened never reads out of bounds.
    pub fn open(bytes: Bytes) -> Result<Self, DamagedIndex> {
        Self::read(&Reader::open(bytes, Kind::Ivf)?, None)
    }

    /// Opens an index of which only the head is kept in memory. Searches read the lists that they scan,
    /// and check each of them.
    ///
    /// # Errors
    /// The file's head is not cached yet, or is damaged.
    pub fn open_by_ranges(file: &Arc<dyn RangedFile>) -> Result<Self, ReadError> {
        let damaged = |damage| ReadError::Damaged {
            file: file.name().to_owned(),
            damage,
        };
        let first = |len: usize| {
            let bytes = read_unverified(file, 0..len).map_err(ReadError::Missing)?;
            Reader::open_head(bytes.into(), file.size(), Kind::Ivf).map_err(damaged)
        };
        let table = first(TABLE_BYTES.min(file.size()))?;
        let (head_bytes, _) = table.place(tag::REFINED, "8-bit codes").map_err(damaged)?;
        let head = if head_bytes <= TABLE_BYTES {
            table
        } else {
            first(head_bytes)?
        };
        Self::read(&head, Some(file)).map_err(damaged)
    }

    fn read(file: &Reader, ranged: Option<&Arc<dyn RangedFile>>) -> Result<Self, DamagedIndex> {
        let head = file.array::<u32>(tag::META, "meta", meta::WORDS)?;
        let word = |i: usize| head.get()[i];
        let metric = metric_of(word(meta::METRIC))
            .ok_or_else(|| head.damaged(meta::METRIC, "unknown metric"))?;
        let data_type = VectorType::from_wire(word(meta::DATA_TYPE).cast_signed())
            .filter(|&t| metric.applies_to(t) && t != VectorType::Sparse)
            .ok_or_else(|| {
                head.damaged(meta::DATA_TYPE, "the metric does not apply to this type")
            })?;
        let space = open_space(file, &head)?;
        let bits = space.bits();
        let lists = file.array_of_any_length::<List>(tag::LISTS, "lists")?;
        let mut blocks = 0;
        for (i, list) in lists.get().iter().enumerate() {
            if list.first_block as usize != blocks || list.rows == 0 {
                return Err(lists.damaged(i, format!("no rows that start at block {blocks}")));
            }
            blocks = list.blocks().end;
        }
        let refined_stride = match word(meta::REFINED) {
            0 => 0,
            1 => ROWS * (bits + REFINED_TAIL),
            other => {
                return Err(head.damaged(meta::REFINED, format!("the flag is {other}, not 0 or 1")));
            }
        };
        let refined_bytes = blocks * refined_stride;
        let words = blocks * (bits + TAIL);
        let mut index = Self {
            metric,
            data_type,
            len: word(meta::ROWS) as usize,
            nlist: word(meta::NLIST) as usize,
            space,
            outliers: file.array_of_any_length(tag::OUTLIERS, "outliers")?,
            centroids: file.array(tag::CENTROIDS, "centroids", lists.get().len() * bits)?,
            is_refined: refined_stride > 0,
            refined: Section::empty(),
            blocks: Section::empty(),
            ranged: None,
            calibration: Calibration::read(file)?,
            lists,
        };
        let listed = index.lists.get().iter().map(|list| list.rows as usize);
        let rows = listed.sum::<usize>() + index.outliers.get().len();
        if rows != index.len {
            return Err(head.damaged(meta::ROWS, format!("the lists have {rows} rows")));
        }
        if let Some(ranged) = ranged {
            index.outliers.check_below(rows)?;
            index.ranged = Some(RangedLists {
                file: Arc::clone(ranged),
                bits,
                rows,
                refined_at: file.place_of_array::<u8>(
                    tag::REFINED,
                    "8-bit codes",
                    refined_bytes,
                )?,
                blocks_at: file.place_of_array::<u32>(tag::BLOCKS, "blocks", words)?,
            });
        } else {
            index.refined = file.array(tag::REFINED, "8-bit codes", refined_bytes)?;
            index.blocks = file.array(tag::BLOCKS, "blocks", words)?;
            index.check_lists(refined_stride)?;
        }
        Ok(index)
    }

    /// Whether the index was opened by [`Self::open_by_ranges`].
    #[must_use]
    pub fn is_read_by_ranges(&self) -> bool {
        self.ranged.is_some()
    }

    /// Returns the file blocks of all lists, without their 8-bit codes. Empty unless the index is
    /// read by ranges.
    #[must_use]
    pub fn blocks_of_lists(&self) -> MissingBlocks {
        let ranged = self.ranged.as_ref();
        ranged.map_or_else(MissingBlocks::default, |r| {
            r.codes_of(self.lists.get().iter())
        })
    }

    /// The memory of the head of an index that is read by ranges, in bytes. Otherwise 0.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.ranged.as_ref().map_or(0, |ranged| ranged.refined_at)
    }

    /// The metric that the index was built for.
    #[must_use]
    pub fn metric(&self) -> Metric {
        self.metric
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Number of lists.
    #[must_use]
    pub fn lists(&self) -> usize {
        self.lists.get().len()
    }

    /// Whether `data` has the same row count, type and dimension as the indexed vectors.
    #[must_use]
    pub fn fits(&self, data: &VectorData<'_>) -> bool {
        self.fits_vectors(data.len(), data.dim(), data.data_type())
    }

    /// Like [`Self::fits`], for vectors that are not loaded.
    #[must_use]
    pub fn fits_vectors(&self, len: usize, dim: usize, data_type: VectorType) -> bool {
        len == self.len
            && (self.is_empty() || dim == self.space.mean.len())
            && data_type == self.data_type
    }

    /// Checks each list against its checksums, and that no row occurs twice.
    fn check_lists(&self, refined_stride: usize) -> Result<(), DamagedIndex> {
        let stride = self.space.bits() + TAIL;
        let mut seen = BitSet::new(self.len);
        let mut check = |section: &Section<u32>, at: usize| {
            let row = section.get()[at] as usize;
            if row >= self.len || seen.get(row) {
                let problem = format!("row {row} occurs twice, or is not below {}", self.len);
                return Err(section.damaged(at, problem));
            }
            seen.set(row);
            Ok(())
        };
        (0..self.outliers.get().len()).try_for_each(|at| check(&self.outliers, at))?;
        for (i, list) in self.lists.get().iter().enumerate() {
            let blocks = as_bytes(list.part(self.blocks.get(), stride));
            let refined = list.part(self.refined.get(), refined_stride);
            if [blocks, refined].map(crc32c::crc32c) != [list.checksum, list.refined_checksum] {
                return Err(self.lists.damaged(i, "checksum mismatch"));
            }
            for slot in 0..list.rows as usize {
                let block = list.first_block as usize + slot / ROWS;
                check(&self.blocks, (block + 1) * stride - ROWS + slot % ROWS)?;
            }
        }
        Ok(())
    }
}

fn open_space(file: &Reader, head: &Section<u32>) -> Result<Space, DamagedIndex> {
    let [bits, dim] = [meta::BITS, meta::DIM].map(|i| head.get()[i] as usize);
    if !bits.is_multiple_of(BITS_STEP) || !(dim.max(BITS_STEP)..=BITS_MAX).contains(&bits) {
        let problem = format!("{bits} bits are not possible for {dim} dimensions");
        return Err(head.damaged(meta::BITS, problem));
    }
    let scale = f32::from_bits(head.get()[meta::SCALE]);
    if !scale.is_normal() || scale < 0.0 {
        return Err(head.damaged(meta::SCALE, format!("{scale} is not a valid scale")));
    }
    let signs = file.array::<f32>(tag::SIGNS, "signs", PASSES * bits)?;
    if let Some(at) = signs.get().iter().position(|x| x.abs() != 1.0) {
        return Err(signs.damaged(at, "neither +1 nor -1"));
    }
    Ok(Space {
        scale,
        mean: file.array::<f32>(tag::MEAN, "mean", dim)?.get().to_vec(),
        signs: signs.get().to_vec(),
    })
}
