//! What a search did in each segment, for clients that ask for an explanation.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_index::SearchMethod;
use holdfast_types::SegmentId;
use parking_lot::Mutex;

/// How a segment found the nearest rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// No row passed the filter.
    Skipped,
    /// The inverted lists of a sparse or MinHash index.
    InvertedLists,
    /// A walk over the graph.
    Graph,
    /// The 1-bit codes of the nearest lists of an IVF index, then the vectors of the nearest rows.
    IvfLists,
    /// The 8-bit codes of all passing rows, then the vectors of the nearest.
    CodeScan,
    /// The vectors of all passing rows.
    ExactScan,
}

impl Method {
    /// Every method.
    pub const ALL: [Self; 6] = [
        Self::Skipped,
        Self::InvertedLists,
        Self::Graph,
        Self::IvfLists,
        Self::CodeScan,
        Self::ExactScan,
    ];

    /// The name that clients see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::InvertedLists => "inverted lists",
            Self::Graph => "graph",
            Self::IvfLists => "clustered lists",
            Self::CodeScan => "code scan",
            Self::ExactScan => "exact scan",
        }
    }
}

impl From<SearchMethod> for Method {
    fn from(method: SearchMethod) -> Self {
        match method {
            SearchMethod::Graph => Self::Graph,
            SearchMethod::IvfLists => Self::IvfLists,
            SearchMethod::CodeScan => Self::CodeScan,
            SearchMethod::ExactScan => Self::ExactScan,
        }
    }
}

/// The work of a search in one segment, for all its query vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SearchWork {
    /// The segment.
    pub segment: SegmentId,
    /// Whether the segment is in the memory of a stream-node.
    pub is_growing: bool,
    /// If the query vectors differ in this, the most expensive one.
    pub method: Method,
    /// Rows of the segment, dead ones included.
    pub rows: u64,
    /// Visible rows that passed the filter.
    pub passed: u64,
    /// Distances that were computed or estimated. Not counted for inverted lists.
    pub distances: u64,
    /// Set by the caller: segments read no clock.
    pub time: Duration,
}

/// Collects the work of one search. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Explanation(Arc<Mutex<BTreeMap<(SegmentId, bool), SearchWork>>>);

impl Explanation {
    /// Adds work to what the same segment has done for this search.
    pub fn add(&self, work: SearchWork) {
        let mut all = self.0.lock();
        all.entry((work.segment, work.is_growing))
            .and_modify(|sum| {
                sum.method = sum.method.max(work.method);
                sum.passed = sum.passed.max(work.passed);
                sum.distances = sum.distances.saturating_add(work.distances);
                sum.time = sum.time.saturating_add(work.time);
            })
            .or_insert(work);
    }

    /// The work so far, by segment.
    #[must_use]
    pub fn segments(&self) -> Vec<SearchWork> {
        self.0.lock().values().copied().collect()
    }
}
