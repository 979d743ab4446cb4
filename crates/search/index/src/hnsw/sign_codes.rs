//! 1-bit codes of the rows, which let a scan skip most of the 8-bit codes.
//!
//! The estimate and its error are those of RaBitQ (Gao and Long, arXiv:2405.12497).
//!
//! Files do not hold these codes. [`HnswIndex::derive_sign_codes`] derives them from the 8-bit codes.
//! Until that is called, or if it got no memory, each scan derives a few, so that no search waits long.

use std::sync::{
    Mutex, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use super::{
    distances::CodeDistances,
    index::{Codes, HnswIndex},
    sign_blocks::BlockCache,
};
use crate::{
    aligned::Aligned,
    kernel::{
        codes, floats,
        gather::{CHUNK_BITS, Chunk, gather},
        greater,
        lookup::{Bounds, LookupQuery, ROWS},
        prefetch, prefetch_line, with_wide_vectors,
    },
    rotation::{random_signs, rotate},
    rows::normalise,
    search::{Cancel, Cancelled, SpareMemory, SparePriority},
};

/// A scan derives the codes of at least this many rows, in a quarter of a millisecond.
const DERIVED_MIN: usize = 256;
/// Number of rows that are sampled to compute the centre.
const CENTRE_SAMPLE: usize = 256;
/// The share of the squared length of scaled signs that is error, if elements are normally distributed.
const ERROR_SHARE: f32 = 1.0 - std::f32::consts::FRAC_2_PI;

/// The 1-bit codes of an index, in the order of its data rows.
pub(super) struct SignCodes {
    /// The mean of the 8-bit codes. Signs are those of a row's rotated difference from it.
    centre: Vec<f32>,
    /// The direction of the mean of the rows themselves, with length one. Zero if there is none.
    axis: Vec<f32>,
    rotation: Vec<f32>,
    table: OnceLock<Table>,
    /// The table of codes while it is incomplete, and the number of rows derived so far.
    partial: Mutex<Option<(Reserved, usize)>>,
    lacks_memory: AtomicBool,
}

/// The codes of all rows.
pub(super) struct Table {
    /// Number of chunks per row.
    stride: usize,
    /// For each row its signs, then its [`Factors`]. One array, so that it gets huge pages.
    rows: Reserved,
    pub(super) blocks: BlockCache,
}

/// What an estimate needs of a row besides its signs.
struct Factors {
    /// The factor that scales the row's signs to approximate its difference from the centre.
    scale: f32,
    /// The root mean square error of approximating the row by its scaled signs.
    error: f32,
    /// The inner product of the axis with the row's difference from the centre.
    along_axis: f32,
    /// The row's addend from the 8-bit codes: the part of a distance that does not depend on the
    /// query.
    addend: f32,
}

impl Factors {
    /// Packs the factors into a chunk. The first two words are where [`LookupQuery`] expects them
    /// in a block.
    fn to_chunk(&self) -> Chunk {
        [self.addend, self.scale, self.along_axis, self.error].map(f32::to_bits)
    }
}

/// A query that is prepared for 1-bit estimates. Its component along the rows' mean direction is
/// handled exactly, because many models' embeddings all point almost the same way.
pub(super) struct Query {
    /// The query's component orthogonal to the axis.
    across: LookupQuery,
    along_axis: f32,
    /// The distance from the query to the centre.
    base: f32,
    /// An estimate may be too large by this times [`Factors::error`].
    margin: f32,
}

/// An array together with its reservation in the memory budget.
pub(super) struct Reserved {
    pub(super) words: Aligned<u32>,
    _memory: SpareMemory,
}

impl Reserved {
    /// Allocates a zeroed array, and also reserves `other_bytes` for data that its owner keeps with it.
    /// `None` if the budget has no spare memory.
    pub(super) fn zeros(words: usize, other_bytes: usize, cancel: &Cancel) -> Option<Self> {
        let bytes = words * size_of::<u32>() + other_bytes;
        let memory = cancel.reserve_spare(bytes, SparePriority::High)?;
        Some(Self {
            words: Aligned::zeros(words),
            _memory: memory,
        })
    }
}

impl SignCodes {
    pub(super) fn new(index: &HnswIndex, codes: &Codes) -> Self {
        let bits = index.dim().next_multiple_of(CHUNK_BITS);
        let mut centre = vec![0.0; bits];
        let mut row = vec![0.0; index.dim()];
        let sample = codes.codes.get().chunks_exact(codes.stride);
        let sample = sample.step_by(index.len().div_ceil(CENTRE_SAMPLE));
        let weight = 1.0 / sample.len() as f32;
        for stored in sample {
            codes::widen(stored, &mut row);
            for (centre, x) in centre.iter_mut().zip(&row) {
                *centre += weight * x;
            }
        }
        let mut axis = centre.clone();
        for (axis, mean) in axis.iter_mut().zip(codes.mean.get()) {
            *axis += mean / codes.scale;
        }
        normalise(&mut axis);
        Self {
            centre,
            axis,
            rotation: random_signs(bits),
            table: OnceLock::new(),
            partial: Mutex::default(),
            lacks_memory: AtomicBool::new(false),
        }
    }

    /// Whether the last scan got no memory for the codes. The next one asks again.
    pub(super) fn lacks_memory(&self) -> bool {
        self.lacks_memory.load(Relaxed)
    }

    /// Returns the complete table, or `None` until the codes of all rows are derived.
    pub(super) fn table(&self) -> Option<&Table> {
        self.table.get()
    }

    /// Number of chunks per row.
    #[inline(always)]
    fn stride(&self) -> usize {
        1 + self.centre.len() / CHUNK_BITS
    }

    /// Derives the codes of about `rows` more rows, unless another scan is doing so. Returns the
    /// table once it is complete.
    pub(super) fn derive(
        &self,
        index: &HnswIndex,
        codes: &Codes,
        rows: usize,
        cancel: &Cancel,
    ) -> Result<Option<&Table>, Cancelled> {
        let is_partial = || self.table.get().is_none();
        if is_partial()
            && let Ok(mut partial) = self.partial.try_lock()
            && is_partial()
        {
            if partial.is_none() {
                *partial =
                    Reserved::zeros(index.len() * self.stride() * 4, 0, cancel).map(|it| (it, 0));
                self.lacks_memory.store(partial.is_none(), Relaxed);
            }
            let Some((Reserved { words, .. }, done)) = &mut *partial else {
                return Ok(None);
            };
            let missing = index.nodes()[*done..].chunks(DERIVED_MIN);
            for nodes in missing.take(1 + rows / DERIVED_MIN) {
                cancel.check()?;
                let chunks = &mut words.as_chunks_mut().0[*done * self.stride()..];
                with_wide_vectors(
                    #[inline(always)]
                    || self.encode(nodes, codes, index.dim(), chunks),
                );
                *done += nodes.len();
            }
            if let Some((rows, _)) = partial.take_if(|(_, done)| *done == index.len()) {
                self.table.get_or_init(|| Table {
                    stride: self.stride(),
                    rows,
                    blocks: BlockCache::default(),
                });
            }
        }
        Ok(self.table.get())
    }

    #[inline(always)]
    fn encode(&self, nodes: &[u32], codes: &Codes, dim: usize, out: &mut [Chunk]) {
        let stored = |node: u32| &codes.codes.get()[node as usize * codes.stride..][..codes.stride];
        let mut row = vec![0.0; self.centre.len()];
        let rows = nodes.iter().zip(out.chunks_exact_mut(self.stride()));
        for (at, (&node, chunks)) in rows.enumerate() {
            if let Some(&next) = nodes.get(at + 1) {
                prefetch(stored(next));
            }
            row[dim..].fill(0.0);
            codes::widen(stored(node), &mut row[..dim]);
            floats::centre(&mut row, &self.centre);
            let square = floats::dot(&row, &row);
            let along_axis = floats::dot(&row, &self.axis);
            rotate(&mut row, &self.rotation);
            let scale = square / floats::sum_of(&row, &row, |x, _| x.abs()).max(f32::MIN_POSITIVE);
            let factors = Factors {
                scale,
                error: (scale * scale - square / row.len() as f32).max(0.0).sqrt(),
                along_axis,
                addend: codes
                    .addends
                    .as_ref()
                    .map_or(0.0, |it| it.get()[node as usize]),
            };
            chunks[self.stride() - 1] = factors.to_chunk();
            let signs = chunks.as_flattened_mut();
            for (word, elements) in signs.iter_mut().zip(row.as_chunks().0) {
                *word = greater(elements, &[0.0; 32]);
            }
        }
    }

    /// Prepares a query for 1-bit estimates. `None` if it is parallel to the axis, or is not
    /// finite.
    pub(super) fn query(&self, distance: &CodeDistances<'_>, deviations: f32) -> Option<Query> {
        let (base, mut weights) = distance.query.as_linear();
        weights.resize(self.centre.len(), 0.0);
        let at_centre = floats::dot(&weights, &self.centre);
        let along_axis = floats::dot(&weights, &self.axis);
        for (weight, axis) in weights.iter_mut().zip(&self.axis) {
            *weight -= along_axis * axis;
        }
        rotate(&mut weights, &self.rotation);
        let square = Some(floats::dot(&weights, &weights)).filter(|it| it.is_normal())?;
        let across = LookupQuery::new(&weights);
        let variance = square + across.variance() / ERROR_SHARE;
        Some(Query {
            across,
            along_axis,
            base: base + at_centre,
            margin: deviations * variance.sqrt(),
        })
    }
}

impl Table {
    /// Size of a block, in 32-bit words.
    #[inline(always)]
    pub(super) fn block_words(&self) -> usize {
        self.stride * CHUNK_BITS
    }

    /// Puts up to 32 rows into a block. Its other slots get the first row of the table.
    #[inline(always)]
    pub(super) fn gather(&self, rows: &[u32], block: &mut [u32]) {
        let rows = match rows.first_chunk() {
            Some(rows) => rows,
            None => &std::array::from_fn(|i| rows.get(i).copied().unwrap_or(0)),
        };
        gather(self.rows.words.as_chunks().0, rows, block.as_chunks_mut().0);
    }

    #[inline(always)]
    pub(super) fn prefetch(&self, rows: &[u32]) {
        // A row that does not fill its cache lines may reach into one more.
        let words = 4 * self.stride;
        let lines = self.stride.div_ceil(4) + self.stride % 4 / 3;
        for line in 0..lines {
            let first = self
                .rows
                .words
                .as_ptr()
                .wrapping_add((16 * line).min(words - 1));
            for &row in rows {
                prefetch_line(first.wrapping_add(row as usize * words));
            }
        }
    }
}

impl Query {
    /// Writes the estimated distances to a block's rows into `estimates`, and their lower bounds
    /// into `least`.
    #[inline(always)]
    pub(super) fn estimate(
        &self,
        block: &[u32],
        estimates: &mut [f32; ROWS],
        least: &mut [f32; ROWS],
    ) {
        let bounds = Bounds {
            base: self.base,
            below: f32::INFINITY,
        };
        self.across
            .estimate(&block[..block.len() - ROWS], bounds, estimates);
        let factors = &block[block.len() - 2 * ROWS..][..2 * ROWS];
        for i in 0..ROWS {
            estimates[i] += self.along_axis * f32::from_bits(factors[i]);
            least[i] = estimates[i] - self.margin * f32::from_bits(factors[ROWS + i]);
        }
    }
}
