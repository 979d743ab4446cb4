//! What a search did in each segment, for clients that ask for an explanation.

use std::{collections::BTreeMap, io::Write, sync::Arc, time::Duration};

use holdfast_expr::Predicate;
use holdfast_index::SearchMethod;
use holdfast_types::{CollectionSchema, SegmentId};
use parking_lot::Mutex;

/// An explanation lists at most this many steps of a filter for each segment.
const FILTER_STEPS_MAX: usize = 16;
/// Maximum length of a condition's text in an explanation, in bytes. Longer texts are truncated.
const CONDITION_BYTES_MAX: usize = 120;

/// How a segment found the nearest rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    /// No row passed the filter.
    Skipped,
    /// The inverted lists of a sparse or MinHash index.
    InvertedLists,
    /// A walk over the graph, as reported by a node of a release that does not tell its kind.
    Graph,
    /// A walk that ranks rows by their 1-bit codes.
    RankedWalk,
    /// A walk that screens rows by their 1-bit codes, and ranks them by their 8-bit codes. Only nodes
    /// of release 0.6.0 report it.
    ScreenedWalk,
    /// A walk that compares 8-bit codes.
    CodeWalk,
    /// A walk that compares vectors, in a graph without codes.
    VectorWalk,
    /// The 1-bit codes of the nearest lists of an IVF index, then the vectors of the nearest rows.
    IvfLists,
    /// A scan of codes, as reported by a node of a release that does not tell their kind.
    Scan,
    /// The 1-bit codes of all passing rows, then the 8-bit codes or the vectors of the nearest.
    SignScan,
    /// The 8-bit codes of all passing rows, then the vectors of the nearest.
    CodeScan,
    /// The vectors of all passing rows.
    ExactScan,
}

impl Method {
    /// Every method.
    pub const ALL: [Self; 12] = [
        Self::Skipped,
        Self::InvertedLists,
        Self::Graph,
        Self::RankedWalk,
        Self::ScreenedWalk,
        Self::CodeWalk,
        Self::VectorWalk,
        Self::IvfLists,
        Self::Scan,
        Self::SignScan,
        Self::CodeScan,
        Self::ExactScan,
    ];

    /// The name that clients see. Programs and the nodes of other releases rely on these names, so
    /// a new method gets one of them, and a new [`Self::variant`].
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::InvertedLists => "inverted lists",
            Self::Graph
            | Self::RankedWalk
            | Self::ScreenedWalk
            | Self::CodeWalk
            | Self::VectorWalk => "graph",
            Self::IvfLists => "clustered lists",
            Self::Scan | Self::SignScan | Self::CodeScan => "code scan",
            Self::ExactScan => "exact scan",
        }
    }

    /// What tells the method from the others of its name.
    #[must_use]
    pub fn variant(self) -> Option<&'static str> {
        match self {
            Self::RankedWalk | Self::SignScan => Some("1-bit codes"),
            Self::ScreenedWalk => Some("1-bit and 8-bit codes"),
            Self::CodeWalk | Self::CodeScan => Some("8-bit codes"),
            Self::VectorWalk => Some("vectors"),
            Self::Skipped
            | Self::InvertedLists
            | Self::Graph
            | Self::IvfLists
            | Self::Scan
            | Self::ExactScan => None,
        }
    }

    /// The method of this name. A variant that this release does not know counts as none.
    #[must_use]
    pub fn named(name: &str, variant: &str) -> Option<Self> {
        let find = |variant| {
            let mut all = Self::ALL.into_iter();
            all.find(|it| it.name() == name && it.variant() == variant)
        };
        find(Some(variant)).or_else(|| find(None))
    }
}

impl From<SearchMethod> for Method {
    fn from(method: SearchMethod) -> Self {
        match method {
            SearchMethod::RankedWalk => Self::RankedWalk,
            SearchMethod::CodeWalk => Self::CodeWalk,
            SearchMethod::VectorWalk => Self::VectorWalk,
            SearchMethod::IvfLists => Self::IvfLists,
            SearchMethod::SignScan => Self::SignScan,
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
    /// The search method. If the query vectors used different methods, the most expensive one.
    pub method: Method,
    /// Rows of the segment, dead ones included.
    pub rows: u64,
    /// Visible rows that passed the filter. With [`FilterMethod::PostFilter`], those that may pass it.
    pub passed: u64,
    /// Distances that were computed or estimated. Not counted for inverted lists.
    pub distances: u64,
    /// The time that the search took in this segment. The caller sets it, because segments read no
    /// clock.
    pub time: Duration,
}

/// How a segment evaluated a condition of a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterMethod {
    /// The ranges of the segment's values showed that no row passes.
    ValueRanges,
    /// An earlier read had the same filter.
    Cache,
    /// The primary keys or an index listed the rows.
    Index,
    /// A dictionary of the field or JSON path listed the rows.
    Dictionary,
    /// Only the nearest rows were tested, because many rows pass.
    PostFilter,
    /// The segment tested the condition on every row that had passed the earlier conditions.
    Scan,
}

impl FilterMethod {
    /// Every method.
    pub const ALL: [Self; 6] = [
        Self::ValueRanges,
        Self::Cache,
        Self::Index,
        Self::Dictionary,
        Self::PostFilter,
        Self::Scan,
    ];

    /// The name that clients see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ValueRanges => "value ranges",
            Self::Cache => "cache",
            Self::Index => "index",
            Self::Dictionary => "dictionary",
            Self::PostFilter => "post-filter",
            Self::Scan => "scan",
        }
    }
}

/// The evaluation of one condition in one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterStep {
    /// The segment.
    pub segment: SegmentId,
    /// Whether the segment is in the memory of a stream-node.
    pub is_growing: bool,
    /// How the condition was evaluated.
    pub method: FilterMethod,
    /// The text of the condition, or its beginning.
    pub condition: String,
}

/// Records the steps of a filter in one segment. The default records nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct FilterTrace<'a>(Option<(&'a Explanation, SegmentKey)>);

impl<'a> FilterTrace<'a> {
    /// The trace of a search in a sealed segment.
    pub(crate) fn sealed(spec: &'a crate::SearchSpec, segment: SegmentId) -> Self {
        Self(spec.explain.as_ref().map(|it| (it, (segment, false))))
    }

    /// The trace of a search in a growing segment.
    pub(crate) fn growing(spec: &'a crate::SearchSpec, segment: SegmentId) -> Self {
        Self(spec.explain.as_ref().map(|it| (it, (segment, true))))
    }

    /// Adds a step for each conjunct of `filter`, the cheapest first.
    pub(crate) fn add(self, method: FilterMethod, filter: &Predicate, schema: &CollectionSchema) {
        let Some((explanation, (segment, is_growing))) = self.0 else {
            return;
        };
        for condition in crate::filter::cheapest_first(filter.conjuncts()) {
            let mut text = std::io::Cursor::new([0; CONDITION_BYTES_MAX]);
            let is_cut = write!(text, "{}", condition.to_text(schema)).is_err();
            let text = String::from_utf8_lossy(&text.get_ref()[..text.position() as usize]);
            explanation.add_filter_step(FilterStep {
                segment,
                is_growing,
                method,
                condition: format!("{text}{}", if is_cut { "…" } else { "" }),
            });
        }
    }
}

/// A segment's id, and whether the segment is growing.
type SegmentKey = (SegmentId, bool);

/// Collects the work of one search. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Explanation(Arc<Mutex<Collected>>);

#[derive(Debug, Default)]
struct Collected {
    work: BTreeMap<SegmentKey, SearchWork>,
    filter_steps: BTreeMap<SegmentKey, Vec<FilterStep>>,
}

impl Explanation {
    /// Adds work to what the same segment has done for this search.
    pub fn add(&self, work: SearchWork) {
        let all = &mut self.0.lock().work;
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
        self.0.lock().work.values().copied().collect()
    }

    /// Appends a step to those of its segment, unless the segment has taken the same step before.
    pub fn add_filter_step(&self, step: FilterStep) {
        let all = &mut self.0.lock().filter_steps;
        let steps = all.entry((step.segment, step.is_growing)).or_default();
        // A search that visits a segment twice gets a cache hit for its own filter, which is not a
        // new step.
        let is_repeated = |earlier: &FilterStep| {
            earlier.condition == step.condition
                && (earlier.method == step.method || step.method == FilterMethod::Cache)
        };
        if steps.len() < FILTER_STEPS_MAX && !steps.iter().any(is_repeated) {
            steps.push(step);
        }
    }

    /// The steps of the filter in the segment that did this work, in their order.
    #[must_use]
    pub fn filter_steps(&self, work: &SearchWork) -> Vec<FilterStep> {
        let all = &self.0.lock().filter_steps;
        all.get(&(work.segment, work.is_growing))
            .cloned()
            .unwrap_or_default()
    }
}
