//! Calibrates a graph: compares each step of the walks for sample queries with their exact answers.

use std::{cell::Cell, ops::RangeInclusive, sync::Arc};

use bytes::Bytes;

use super::{
    blind_spots::BlindSpots,
    distances::CodeDistances,
    evidence::Judge,
    index::HnswIndex,
    layout::{open_built, with_back_links},
    target::HnswEffort,
    tuning::{RowDistances, Without},
    walk::{Candidate, NodeDistance},
    widening::Widening,
};
use crate::{
    allow::AllowedRows,
    calibration::{
        self, Calibration, JUDGED, LIMITS, Observed, ROWS_MIN, RecallTarget, Sample, Samples,
        Trace, step_of, width_at,
    },
    error::BuildError,
    file::Kind,
    method::{BeamWidth, SearchShape, WIDTH_MAX},
    rows::{FloatRows, float_query},
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod},
    vectors::VectorData,
};

/// Maximum number of sample queries. More would hardly change the rules.
const SAMPLES_MAX: usize = 40 * Samples::BATCH;
/// Minimum number of sample queries.
const SAMPLES_MIN: usize = 4 * Samples::BATCH;
/// The work budget of a calibration for each row and each unit of `efConstruction`, in the nanoseconds
/// of [`crate::method`]. It keeps calibration below a tenth of the build time.
const NANOS_PER_ROW_AND_EF: u64 = 110;
/// A sample's walk ends at a beam that has one slot for this many rows.
const ROWS_PER_SLOT: usize = 36;
/// A sample's walk ends earlier if a search would scan instead, but not below this width.
const LAST_WIDTH_MIN: usize = 512;
/// Exact answers have this many more rows than the limit, because codes order the last ones differently.
const SPARE_HITS: usize = 6;

/// Calibrates a graph that was just built over `data` and laid out. Returns the file with the
/// calibration added.
///
/// # Errors
/// [`BuildError::Column`] if the vectors are not those of the index; [`BuildError::Cancelled`].
pub fn calibrate_hnsw(
    file: Vec<u8>,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    if data.len() < ROWS_MIN {
        return Ok(file);
    }
    calibration::add_to_file(file, Kind::Hnsw, |bytes| {
        Ok(measure(&open_built(bytes, data)?, data, cancel)?)
    })
}

/// Like [`calibrate_hnsw`], and changes a compact graph to the derived layout if blocks can guide its
/// walks. [`HnswIndex::layout`] tells which layout the file has.
///
/// Runs on the current rayon pool.
///
/// # Errors
/// As [`calibrate_hnsw`].
pub fn lay_out_derived_and_calibrate(
    file: Vec<u8>,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    let compact = Bytes::from(file);
    if let Some(file) = with_back_links(&compact, data, cancel)?.map(Bytes::from)
        && let Some(index) = open_built(file.clone(), data)?.with_derived_blocks(cancel)?
        && index.tuning(data, &drop).blocks_serve
    {
        let calibrate = move |_| Ok(measure(&index, data, cancel)?);
        return calibration::add_to_file(file, Kind::Hnsw, calibrate);
    }
    calibrate_hnsw(compact.into(), data, cancel)
}

impl HnswIndex {
    /// The same index with a calibration, if its file is from a release that stored none. The result
    /// depends only on the file and on `data`. Without it, searches with a recall target use
    /// conservative rules.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]).
    pub fn calibrated(mut self, data: &VectorData<'_>, cancel: &Cancel) -> Result<Self, Cancelled> {
        if self.calibration.is_none() && self.len() >= ROWS_MIN {
            self.calibration = Some(Arc::new(measure(&self, data, cancel)?));
        }
        Ok(self)
    }
}

fn measure(
    index: &HnswIndex,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Calibration, Cancelled> {
    assert!(index.fits(data), "the vectors are not those of the index");
    let samples = Samples::of(data).filter(|_| data.len() >= ROWS_MIN);
    let Some((samples, rows)) = samples.zip(FloatRows::new(*data, index.metric())) else {
        return Ok(Calibration::cautious());
    };
    let blind_spots = index.blind_spots(data, &drop);
    index.tuning(data, &drop);
    let scan_for = |k| HnswEffort::Recall(RecallTarget::new(RecallTarget::SCAN, k));
    let shape_for = |k| index.shape(k, k, scan_for(k), None);
    let largest = shape_for(LIMITS[LIMITS.len() - 1]);
    let method = largest.walk();
    let last_width = (largest.width_max(method).max(LAST_WIDTH_MIN))
        .min(index.len() / ROWS_PER_SLOT)
        .min(WIDTH_MAX);
    let walks = Walks {
        index,
        rows,
        blind_spots,
        method,
        steps: step_of(JUDGED)..=step_of(last_width),
        cancel,
    };
    let scanned = index.of_data_rows();
    let budget = NANOS_PER_ROW_AND_EF * index.len() as u64 * u64::from(index.ef_construction);
    let mut spent = 0;
    let mut traces = Vec::new();
    for (at, sample) in samples.take(SAMPLES_MAX).enumerate() {
        if spent > budget && at >= SAMPLES_MIN && at.is_multiple_of(Samples::BATCH) {
            break;
        }
        let k = sample.limit + SPARE_HITS;
        let all = (&DistanceRange::ALL, None);
        let (query, allow) = (&sample.query, AllowedRows::All);
        let found =
            scanned.search_reading_ahead(data, query, k, scan_for(k), allow, all, cancel)?;
        scanned.signs.derive(data, index.metric(), cancel)?;
        let width = BeamWidth::Expected(walks.trace(&sample, &found.0, &mut traces)?);
        let shape = SearchShape {
            width,
            ..shape_for(k)
        };
        spent += shape.scan().nanos + shape.by(method).nanos;
    }
    Ok(Calibration::fit(&traces, walks.steps, true))
}

/// What the walks of all samples have in common.
struct Walks<'a> {
    index: &'a HnswIndex,
    rows: FloatRows<'a>,
    blind_spots: &'a BlindSpots,
    method: SearchMethod,
    steps: RangeInclusive<usize>,
    cancel: &'a Cancel,
}

impl Walks<'_> {
    /// Widens a walk until it has the exact answer. Adds its traces to `all`, and returns its [cost](Widening::cost).
    fn trace(
        &self,
        sample: &Sample,
        exact: &[Neighbor],
        all: &mut Vec<Trace>,
    ) -> Result<usize, Cancelled> {
        let index = self.index;
        let count = Cell::new(0);
        let node_of = |row: u32| index.nodes()[row as usize];
        let query = &float_query(&sample.query, index.metric());
        let by_codes = CodeDistances::new(index, query, &count);
        let by_rows = RowDistances::new(index, &self.rows, query);
        let distance = &Without {
            node: sample.own_row.map_or(u32::MAX, node_of),
            distance: match &by_codes {
                Some(by_codes) => by_codes,
                None => &by_rows,
            },
        };
        let candidate = |node| Candidate {
            distance: distance.distance(node),
            node,
        };
        let mut nearest: Vec<_> = exact
            .iter()
            .map(|hit| candidate(node_of(hit.row)))
            .collect();
        nearest.sort_unstable();
        // Every search compares the outliers, whatever its walk finds.
        let is_outlier = |c: &Candidate| self.blind_spots.outliers().contains(&c.node);
        let outliers: Vec<_> = nearest.iter().copied().filter(is_outlier).collect();
        let found_in = |beam: &[Candidate], limit: usize| {
            let last = nearest.get(limit - 1).map_or(f32::INFINITY, |c| c.distance);
            let margin = 2.0 * distance.deviation(last);
            // A row that ties with an exact hit counts as found. So does a near-duplicate, which
            // leads to the rest of its group.
            let counts = |c: &&Candidate| {
                let is_in_group = || !self.blind_spots.near_duplicates(c.node).is_empty();
                c.distance <= last || (c.distance <= last + margin && is_in_group())
            };
            let others = beam.iter().take(limit).filter(|c| !outliers.contains(c));
            others.chain(&outliers).filter(counts).count().min(limit)
        };

        let mut walk = Widening::new(index, query, distance, self.method);
        walk.allow_excess();
        let mut judge = Judge::new(index, query);
        let mut traces = Trace::all_of(sample);
        for step in self.steps.clone() {
            walk.widen(width_at(step), self.cancel)?;
            let (beam, cost) = (walk.found(), walk.cost());
            judge.look_at(beam);
            let mut is_complete = true;
            for trace in &mut traces {
                let evidence = judge.evidence(beam, trace.limit).costing(cost);
                let found = found_in(beam, trace.limit);
                trace.steps.push(Observed { evidence, found });
                is_complete &= found == trace.limit;
            }
            if is_complete {
                break;
            }
        }
        for trace in &mut traces {
            trace.steps.shrink_to_fit();
        }
        all.append(&mut traces);
        Ok(walk.cost())
    }
}
