//! Tunes an index by searching for a sample of its own rows. This runs once, after the index is
//! opened.

use std::cell::{Cell, RefCell};

use holdfast_types::Metric;

use super::{
    distances::CodeDistances,
    index::HnswIndex,
    target::HnswEffort,
    walk::{Candidate, NodeDistance, nearest},
    widening::Widening,
};
use crate::{
    calibration::SharedDirection,
    kernel::{dense, floats, ordered},
    rows::{FloatRows, float_query},
    search::{Cancel, Cancelled, SearchMethod},
    vectors::{QueryVector, VectorData},
};

/// Number of rows that serve as queries.
const QUERIES: usize = 96;
/// Number of hits of each sample query.
const HITS: usize = 10;
/// Beam width of the sample walks whose recall is measured.
const NARROW: usize = 16;
/// Beam width of the reference walk that serves as ground truth.
const WIDE: usize = 96;
/// The acceptable miss rate. Up to it, a graph with more links would gain less than 0.02 in recall.
const MISSED_MAX: f64 = 0.05;
/// A beam is far too narrow if it would have to be this many times as wide.
const FAR_TOO_NARROW: usize = 4;
/// Blocks are not used if their walks' miss rate exceeds that of walks over links by this much.
const BLOCKS_LOSS_MAX: f64 = 0.025;
/// A query is far from the rows if the squared distance to its first hit is this many times that of a
/// typical link.
const FAR_FACTOR: f32 = 4.0;
/// With a smaller relative deviation of the rows' lengths, inner products order rows as angles do.
const LENGTH_VARIATION_MIN: f32 = 0.02;

/// How searches adapt to the rows of an index.
pub(super) struct Tuning {
    metric: Metric,
    /// The beam width at which walks miss about [`MISSED_MAX`].
    enough: usize,
    /// Whether the estimates of blocks can guide a walk. They cannot in clusters that are far
    /// from the mean, or among rows of very different lengths.
    pub(super) blocks_serve: bool,
    /// A query counts as far from the rows if its first hit is beyond this distance. For inner
    /// products, it applies to a query of unit length.
    far: f32,
    /// The mean and the typical length of the rows, if their lengths differ and the metric is IP.
    direction: Option<(Vec<f32>, f32)>,
}

impl Tuning {
    pub(super) fn measure(
        index: &HnswIndex,
        data: &VectorData<'_>,
        read_ahead: &dyn Fn(u32),
    ) -> Self {
        let metric = index.metric();
        let rows = FloatRows::new(*data, metric).filter(|_| index.len() > WIDE);
        let measured = rows.and_then(|rows| Self::of_sample(index, &rows, read_ahead).ok());
        measured.unwrap_or(Self {
            metric,
            enough: 0,
            blocks_serve: true,
            far: f32::INFINITY,
            direction: None,
        })
    }

    fn of_sample(
        index: &HnswIndex,
        rows: &FloatRows<'_>,
        read_ahead: &dyn Fn(u32),
    ) -> Result<Self, Cancelled> {
        let metric = index.metric();
        let row = |node: u32| {
            let data_row = index.order()[node as usize];
            read_ahead(data_row);
            rows.to_vec(data_row as usize)
        };
        let mut by_links = 0;
        let mut by_blocks = 0;
        let mut links = Vec::new();
        let mut length = 0.0;
        let mut mean = vec![0.0; rows.dim()];
        let mut mean_square = 0.0;
        for i in 0..QUERIES {
            let node = ((2 * i + 1) * index.len() / (2 * QUERIES)) as u32;
            let query = row(node);
            let missed = missed_by_walks(index, rows, node, &query)?;
            by_links += missed.0;
            by_blocks += missed.1;
            let neighbours = index.base().of(node as usize).iter();
            links.extend(neighbours.map(|&to| dense::l2_f32(&query, &row(to))));
            length += floats::dot(&query, &query).sqrt() / QUERIES as f32;
            mean_square += floats::dot(&query, &query) / QUERIES as f32;
            for (mean, x) in mean.iter_mut().zip(&query) {
                *mean += x / QUERIES as f32;
            }
        }
        let lengths_differ = mean_square > length * length * (1.0 + LENGTH_VARIATION_MIN.powi(2));
        links.sort_unstable_by(f32::total_cmp);
        let far = FAR_FACTOR * links.get(links.len() / 2).unwrap_or(&f32::INFINITY);
        let share = |missed: usize| missed as f64 / (QUERIES * HITS) as f64;
        Ok(Self {
            metric,
            direction: (metric == Metric::Ip && lengths_differ).then_some((mean, length)),
            // The share that is missed falls at least as fast as the beam grows.
            enough: (NARROW as f64 * share(by_links) / MISSED_MAX) as usize,
            blocks_serve: share(by_blocks) <= share(by_links) + BLOCKS_LOSS_MAX,
            far: match metric {
                Metric::L2 => far,
                Metric::Cosine => far / 2.0 - 1.0,
                _ => far / (2.0 * length) - length,
            },
        })
    }

    /// The beam width for `k` hits and `ef`.
    ///
    /// Our graphs have fewer links than those of other engines, so a walk with the same beam compares
    /// fewer rows. Where that costs recall, the beam is up to a third wider, and by half where it is
    /// far too narrow.
    pub(super) fn width(&self, k: usize, ef: usize) -> usize {
        let ef = ef.max(k);
        // Each further hit takes a slot in the beam.
        let enough = self.enough.saturating_add(k.saturating_sub(HITS));
        let extra = if enough / FAR_TOO_NARROW >= ef {
            ef / 2
        } else {
            ef / 3
        };
        ef.max(ef.saturating_add(extra).min(enough))
    }

    /// Adjusts `effort` so that `query` gets the recall that a query resembling the rows would get.
    pub(super) fn effort_for(&self, query: &QueryVector, mut effort: HnswEffort) -> HnswEffort {
        if let (HnswEffort::Recall(target), Some((mean, row_length))) =
            (&mut effort, &self.direction)
        {
            let direction = SharedDirection {
                mean,
                row_length: *row_length,
            };
            target.recall = direction.target_for(&float_query(query, self.metric), target.recall);
        }
        effort
    }

    /// Whether the query is far from all rows, judged by the distance of its first hit. Links
    /// connect rows that are near each other, and the hits of a far query are not.
    pub(super) fn is_far(&self, query: &[f32], first: f32) -> bool {
        match self.metric {
            Metric::Ip if first < 0.0 && self.far >= 0.0 => false,
            Metric::Ip => first > self.far * floats::dot(query, query).sqrt(),
            _ => first > self.far,
        }
    }
}

/// How many of the nearest rows to a node are missed by a narrow walk over links, and by one over blocks.
fn missed_by_walks(
    index: &HnswIndex,
    rows: &FloatRows<'_>,
    node: u32,
    query: &[f32],
) -> Result<(usize, usize), Cancelled> {
    let count = Cell::new(0);
    let cancel = &Cancel::new();
    let by_codes = CodeDistances::new(index, query, &count);
    let by_rows = RowDistances::new(index, rows, query);
    let distance = &Without {
        node,
        distance: match &by_codes {
            Some(by_codes) => by_codes,
            None => &by_rows,
        },
    };
    let start = index.start(distance);
    let wide = nearest(index.base(), start, WIDE, distance, cancel)?;
    let last = wide.get(HITS - 1).map_or(f32::INFINITY, |c| c.distance);
    let missed = |found: &[Candidate]| {
        let hits = found.iter().take(HITS).filter(|c| c.distance <= last);
        HITS - hits.count()
    };
    let by_links = missed(&nearest(index.base(), start, NARROW, distance, cancel)?);
    // A file gets the derived layout only if its blocks serve, so that need not be tried without them.
    if index.neighbours().is_none_or(|it| it.underived().is_some()) {
        return Ok((by_links, 0));
    }
    let mut walk = Widening::new(index, query, distance, SearchMethod::RankedWalk);
    Ok((by_links, missed(walk.widen(NARROW, cancel)?)))
}

/// Distances as if a node were not in the graph: its own links would lead straight to its hits.
pub(super) struct Without<'a> {
    pub(super) node: u32,
    pub(super) distance: &'a dyn NodeDistance,
}

impl NodeDistance for Without<'_> {
    fn distance(&self, node: u32) -> f32 {
        if node == self.node {
            f32::INFINITY
        } else {
            self.distance.distance(node)
        }
    }

    fn prefetch(&self, node: u32) {
        self.distance.prefetch(node);
    }

    fn deviation(&self, distance: f32) -> f32 {
        self.distance.deviation(distance)
    }
}

/// Distances from one of the rows, in an index without codes.
pub(super) struct RowDistances<'a> {
    order: &'a [u32],
    rows: &'a FloatRows<'a>,
    query: &'a [f32],
    row: RefCell<Vec<f32>>,
}

impl<'a> RowDistances<'a> {
    pub(super) fn new(index: &'a HnswIndex, rows: &'a FloatRows<'a>, query: &'a [f32]) -> Self {
        Self {
            order: index.order(),
            rows,
            query,
            row: RefCell::new(vec![0.0; query.len()]),
        }
    }
}

impl NodeDistance for RowDistances<'_> {
    fn distance(&self, node: u32) -> f32 {
        let row = &mut *self.row.borrow_mut();
        self.rows.read(self.order[node as usize] as usize, row);
        ordered(match self.rows.metric() {
            Metric::L2 => dense::l2_f32(self.query, row),
            _ => -dense::dot_f32(self.query, row),
        })
    }

    fn prefetch(&self, _node: u32) {}
}
