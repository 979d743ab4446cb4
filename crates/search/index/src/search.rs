//! What all searches have in common: hits, the range of distances, and cancellation.

use std::{
    cmp::Ordering,
    collections::BinaryHeap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use holdfast_types::{Code, Coded};

/// One hit. Ordered by distance, then row.
#[derive(Clone, Copy, Debug)]
pub struct Neighbor {
    /// The row.
    pub row: u32,
    /// Its distance from the query; smaller is closer. Never NaN, never -0.
    pub distance: f32,
}

impl Neighbor {
    /// One integer with the order of [`f32::total_cmp`] and then of rows. Sorting by it needs no branches.
    #[inline(always)]
    fn key(self) -> u64 {
        let bits = self.distance.to_bits();
        let flipped = (bits.cast_signed() >> 31).cast_unsigned() | 1 << 31;
        u64::from(bits ^ flipped) << 32 | u64::from(self.row)
    }
}

impl Ord for Neighbor {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Neighbor {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Neighbor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Neighbor {}

/// How a search found its hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchMethod {
    /// By a walk over the graph that ranks rows by their 1-bit codes.
    RankedWalk,
    /// By a walk that compares 8-bit codes.
    CodeWalk,
    /// By a walk that compares vectors, in a graph without codes.
    VectorWalk,
    /// By estimates for the rows of the nearest lists, and by comparing the nearest of them exactly.
    IvfLists,
    /// By estimates from the 1-bit codes of all allowed rows, and by comparing the nearest of them.
    SignScan,
    /// By comparing the 8-bit codes of all allowed rows, and the nearest of them exactly.
    CodeScan,
    /// By comparing all allowed rows exactly.
    ExactScan,
}

impl SearchMethod {
    /// Whether the method follows the links of a graph.
    #[must_use]
    pub fn is_walk(self) -> bool {
        matches!(self, Self::RankedWalk | Self::CodeWalk | Self::VectorWalk)
    }
}

/// What a search did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchStats {
    /// The method that gave the hits.
    pub method: SearchMethod,
    /// Distances computed or estimated, including those of a walk that was abandoned for a scan.
    pub distances: u64,
}

/// The range of distances that a search may return. Range searches use it, and iterators, which
/// continue after the last distance that they have returned.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DistanceRange {
    /// Nearest distance.
    pub from: Bound<f32>,
    /// Farthest distance.
    pub to: Bound<f32>,
}

impl DistanceRange {
    /// Every distance.
    pub const ALL: Self = Self {
        from: Bound::Unbounded,
        to: Bound::Unbounded,
    };

    /// The part of this range that is not beyond `bound`.
    #[must_use]
    pub fn up_to(mut self, bound: f32) -> Self {
        let end = match self.to {
            Bound::Included(end) | Bound::Excluded(end) => end,
            Bound::Unbounded => f32::INFINITY,
        };
        if bound < end {
            self.to = Bound::Included(bound);
        }
        self
    }

    /// Whether a hit at this distance may be returned.
    #[must_use]
    #[inline]
    pub fn contains(&self, distance: f32) -> bool {
        let after = match self.from {
            Bound::Unbounded => true,
            Bound::Included(from) => distance >= from,
            Bound::Excluded(from) => distance > from,
        };
        after
            && match self.to {
                Bound::Unbounded => true,
                Bound::Included(to) => distance <= to,
                Bound::Excluded(to) => distance < to,
            }
    }
}

impl Default for DistanceRange {
    fn default() -> Self {
        Self::ALL
    }
}

/// A flag that cancels searches and builds, which check it regularly. Clones share the flag.
///
/// The flag is passed to every part of a read, so it also carries the read's memory source.
#[derive(Clone, Debug, Default)]
pub struct Cancel(Arc<AtomicBool>, Option<Arc<dyn MemorySource>>);

/// A memory budget for work whose needs depend on the stored values, and so can't be reserved in
/// advance.
pub trait MemorySource: std::fmt::Debug + Send + Sync {
    /// Reserves `bytes` until the returned guard is dropped. This may block, so drop any earlier
    /// reservation first.
    ///
    /// # Errors
    /// A message that says why the bytes do not fit into the budget.
    fn reserve(&self, bytes: u64, cancel: &Cancel) -> Result<Box<dyn Send>, String>;

    /// Reserves memory for optional data that speeds up later searches. Returns `None` unless
    /// memory is plentiful. Never blocks.
    fn reserve_spare(&self, bytes: u64, priority: SparePriority) -> Option<Box<dyn Send + Sync>>;

    /// Like [`Self::reserve_spare`], for data that is too large for that. It must be freed by `recall`,
    /// which is called once other work needs the memory. By default, nothing is lent.
    fn lend(&self, _bytes: u64, _recall: Box<dyn FnOnce() + Send>) -> Option<Box<dyn Send + Sync>> {
        None
    }
}

/// How much optional data gains for the spare memory that it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SparePriority {
    /// Small data that saves much time, such as a dictionary.
    High,
    /// Large data that saves less, and so must leave room for data of high priority.
    Low,
}

/// A reservation of spare memory, which ends when this is dropped.
pub struct SpareMemory {
    /// `None` for work whose memory is not limited.
    _reservation: Option<Box<dyn Send + Sync>>,
}

impl std::fmt::Debug for SpareMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SpareMemory").finish_non_exhaustive()
    }
}

impl Cancel {
    /// A flag that is not set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Attaches the memory source from which the work must reserve its memory.
    #[must_use]
    pub fn with_memory(self, memory: Arc<dyn MemorySource>) -> Self {
        Self(self.0, Some(memory))
    }

    /// Returns the work's memory source; `None` if its memory is not limited.
    #[must_use]
    pub fn memory(&self) -> Option<&dyn MemorySource> {
        self.1.as_deref()
    }

    /// Like [`MemorySource::reserve_spare`]. Always succeeds if the work's memory is not limited.
    #[must_use]
    pub fn reserve_spare(&self, bytes: usize, priority: SparePriority) -> Option<SpareMemory> {
        Some(SpareMemory {
            _reservation: match self.memory() {
                Some(source) => Some(source.reserve_spare(bytes as u64, priority)?),
                None => None,
            },
        })
    }

    /// Like [`MemorySource::lend`]. Always succeeds if the work's memory is not limited.
    #[must_use]
    pub fn borrow_memory(
        &self,
        bytes: usize,
        recall: impl FnOnce() + Send + 'static,
    ) -> Option<SpareMemory> {
        Some(SpareMemory {
            _reservation: match self.memory() {
                Some(source) => Some(source.lend(bytes as u64, Box::new(recall))?),
                None => None,
            },
        })
    }

    /// Sets the flag. Work that uses it ends soon with [`Cancelled`].
    pub fn cancel(&self) {
        self.0.store(true, Relaxed);
    }

    /// Whether the flag is set.
    #[must_use]
    #[inline]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Returns an error if the flag is set, so that work can end with `?`.
    ///
    /// # Errors
    /// [`Cancelled`] if the flag is set.
    #[inline]
    pub fn check(&self) -> Result<(), Cancelled> {
        if self.is_cancelled() {
            Err(Cancelled)
        } else {
            Ok(())
        }
    }
}

/// The caller cancelled the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the search or build was cancelled")]
pub struct Cancelled;

impl Coded for Cancelled {
    fn code(&self) -> Code {
        Code::DeadlineExceeded
    }
}

/// The `k` nearest hits seen so far.
pub(crate) struct TopK {
    heap: BinaryHeap<Neighbor>,
    k: usize,
}

impl TopK {
    pub(crate) fn new(k: usize, rows: usize) -> Self {
        Self {
            heap: BinaryHeap::with_capacity(k.min(rows) + 1),
            k,
        }
    }

    #[inline]
    pub(crate) fn offer(&mut self, hit: Neighbor) {
        if self.heap.len() < self.k {
            self.heap.push(hit);
        } else if let Some(mut worst) = self.heap.peek_mut()
            && hit < *worst
        {
            *worst = hit;
        }
    }

    /// The distance of the farthest hit, or `None` until there are `k` hits.
    #[inline]
    pub(crate) fn farthest(&self) -> Option<f32> {
        let full = self.heap.len() >= self.k;
        self.heap.peek().filter(|_| full).map(|hit| hit.distance)
    }

    /// Returns the hits, nearest first.
    pub(crate) fn into_sorted(self) -> Vec<Neighbor> {
        self.heap.into_sorted_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ties_go_to_the_smaller_row() {
        let mut top = TopK::new(2, 10);
        for (row, distance) in [(3, 1.0), (1, 1.0), (2, 1.0), (4, 5.0)] {
            top.offer(Neighbor { row, distance });
        }
        let rows: Vec<u32> = top.into_sorted().iter().map(|h| h.row).collect();
        assert_eq!(rows, [1, 2]);
    }

    #[test]
    fn both_kinds_of_bound_are_respected() {
        let ring = DistanceRange {
            from: Bound::Excluded(1.0),
            to: Bound::Included(2.0),
        };
        assert!(
            !ring.contains(1.0) && ring.contains(1.1) && ring.contains(2.0) && !ring.contains(2.1)
        );
        assert!(
            DistanceRange::ALL.contains(f32::INFINITY)
                && DistanceRange::ALL.contains(f32::NEG_INFINITY)
        );
    }
}
