//! The 1-bit codes of a column of vectors.
//!
//! Files do not hold these codes. Each scan derives a few, so that no search waits long, and
//! [`SignCodes::derive`] derives the rest. They take spare memory.

use std::sync::{
    Arc, Mutex, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use holdfast_types::Metric;

use super::{blocks::BlockCache, encoder::SignEncoder};
use crate::{
    aligned::Aligned,
    kernel::{
        gather::{CHUNK_BITS, Chunk, gather},
        prefetch_line,
    },
    search::{Cancel, Cancelled, SpareMemory, SparePriority},
    vectors::VectorData,
};

/// Codes are derived for this many rows at a time, in a tenth of a millisecond.
const DERIVED_MIN: usize = 64;

/// The 1-bit codes of one column, for each metric by which it has been scanned. Clones share them.
#[derive(Clone, Default)]
pub struct SignCodes(Arc<[OnceLock<Box<MetricCodes>>; 3]>);

/// The codes for one metric, or as many of them as have been derived.
pub(super) struct MetricCodes {
    encoder: Arc<SignEncoder>,
    table: OnceLock<Table>,
    /// The table of codes while it is incomplete, and the number of rows derived so far.
    partial: Mutex<Option<(Reserved, usize)>>,
    lacks_memory: AtomicBool,
}

/// The codes of all rows.
pub(super) struct Table {
    /// Number of chunks per row.
    stride: usize,
    /// One array, so that it gets huge pages.
    rows: Reserved,
    pub(super) blocks: BlockCache,
}

/// An array together with its reservation in the memory budget.
pub(super) struct Reserved {
    pub(super) words: Aligned<u32>,
    _memory: SpareMemory,
}

impl Reserved {
    /// Allocates a zeroed array, and also reserves `other_bytes` for data that its owner keeps with it.
    /// `None` if the budget has no spare memory.
    pub(super) fn zeros(
        words: usize,
        other_bytes: usize,
        priority: SparePriority,
        cancel: &Cancel,
    ) -> Option<Self> {
        let memory = cancel.reserve_spare(words * size_of::<u32>() + other_bytes, priority)?;
        Some(Self {
            words: Aligned::zeros(words),
            _memory: memory,
        })
    }
}

impl std::fmt::Debug for SignCodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SignCodes").finish_non_exhaustive()
    }
}

impl SignCodes {
    /// The encoder of the column's codes for a metric. The first call gets it from `make`.
    pub fn encoder(&self, metric: Metric, make: impl FnOnce() -> SignEncoder) -> &Arc<SignEncoder> {
        let new = || MetricCodes::new(Arc::new(make()));
        &self.slot(metric).get_or_init(new).encoder
    }

    /// The encoder for a metric, if [`Self::encoder`] has made one.
    #[must_use]
    pub fn known_encoder(&self, metric: Metric) -> Option<&Arc<SignEncoder>> {
        self.slot(metric).get().map(|it| &it.encoder)
    }

    /// Whether the codes of all rows are there.
    #[must_use]
    pub fn are_derived(&self, metric: Metric) -> bool {
        self.table(metric).is_some()
    }

    /// Whether the last scan got no memory for the codes. The next one asks again.
    #[must_use]
    pub fn lacks_memory(&self, metric: Metric) -> bool {
        let codes = self.slot(metric).get();
        codes.is_some_and(|it| it.lacks_memory.load(Relaxed))
    }

    /// Whether a scan has missed codes that [`Self::derive`] can make.
    #[must_use]
    pub fn are_missed(&self, metric: Metric) -> bool {
        self.slot(metric).get().is_some() && !self.are_derived(metric) && !self.lacks_memory(metric)
    }

    /// Derives all codes that scans have missed, if there is spare memory and no scan is doing so.
    /// `data` are the column's vectors.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    pub fn derive(
        &self,
        data: &VectorData<'_>,
        metric: Metric,
        cancel: &Cancel,
    ) -> Result<(), Cancelled> {
        if let Some(codes) = self.slot(metric).get() {
            codes.derive(data, data.len(), cancel)?;
        }
        Ok(())
    }

    /// The codes that `encoder` makes.
    pub(super) fn by(&self, encoder: &Arc<SignEncoder>) -> &MetricCodes {
        let new = || MetricCodes::new(Arc::clone(encoder));
        self.slot(encoder.metric()).get_or_init(new)
    }

    /// Returns the complete table, or `None` until the codes of all rows are derived.
    pub(super) fn table(&self, metric: Metric) -> Option<&Table> {
        self.slot(metric).get()?.table.get()
    }

    fn slot(&self, metric: Metric) -> &OnceLock<Box<MetricCodes>> {
        let [l2, cosine, other] = &*self.0;
        match metric {
            Metric::L2 => l2,
            Metric::Cosine => cosine,
            _ => other,
        }
    }
}

impl MetricCodes {
    fn new(encoder: Arc<SignEncoder>) -> Box<Self> {
        Box::new(Self {
            encoder,
            table: OnceLock::new(),
            partial: Mutex::default(),
            lacks_memory: AtomicBool::new(false),
        })
    }

    /// Derives the codes of about `rows` more rows, unless another scan is doing so. Returns the
    /// table once it is complete.
    pub(super) fn derive(
        &self,
        data: &VectorData<'_>,
        rows: usize,
        cancel: &Cancel,
    ) -> Result<Option<&Table>, Cancelled> {
        let stride = self.encoder.stride();
        let is_partial = || self.table.get().is_none();
        if is_partial()
            && let Ok(mut partial) = self.partial.try_lock()
            && is_partial()
        {
            if partial.is_none() {
                let words = data.len() * stride * 4;
                *partial = Reserved::zeros(words, 0, SparePriority::High, cancel).map(|it| (it, 0));
                self.lacks_memory.store(partial.is_none(), Relaxed);
            }
            let Some((Reserved { words, .. }, done)) = &mut *partial else {
                return Ok(None);
            };
            let missing =
                words.as_chunks_mut().0[*done * stride..].chunks_mut(DERIVED_MIN * stride);
            for codes in missing.take(1 + rows / DERIVED_MIN) {
                cancel.check()?;
                self.encoder.encode(data, *done, codes);
                *done += codes.len() / stride;
            }
            if let Some((rows, _)) = partial.take_if(|(_, done)| *done == data.len()) {
                self.table.get_or_init(|| Table {
                    stride,
                    rows,
                    blocks: BlockCache::default(),
                });
            }
        }
        Ok(self.table.get())
    }
}

impl Table {
    /// The code of one row.
    pub(super) fn code(&self, row: usize) -> &[Chunk] {
        &self.rows.words.as_chunks().0[row * self.stride..][..self.stride]
    }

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
