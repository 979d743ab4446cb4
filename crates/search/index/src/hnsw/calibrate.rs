//! Calibrates a graph: compares each step of the walks for sample queries with their exact answers.

use std::{cell::Cell, ops::RangeInclusive};

use super::{
    blind_spots::BlindSpots,
    distances::CodeDistances,
    evidence::Judge,
    index::HnswIndex,
    tuning::{RowDistances, Without},
    walk::{Candidate, NodeDistance},
    widening::Widening,
};
use crate::{
    allow::AllowedRows,
    calibration::{
        self, Calibration, JUDGED, Observed, ROWS_MIN, Sample, Samples, Trace, step_of, width_at,
    },
    error::BuildError,
    file::Kind,
    flat_search_batch,
    method::WIDTH_MAX,
    rows::{FloatRows, float_query},
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod},
    vectors::VectorData,
};

/// Maximum number of sample queries. More would hardly change the rules.
const SAMPLES_MAX: usize = 1_024;
/// The work budget of a calibration, in full code scans per unit of `efConstruction`. It keeps
/// calibration below a tenth of the build time.
const SCANS_PER_EF: f32 = 1.25;
/// The cost of a query's exact answer within a batch, as a fraction of a code scan.
const EXACT_COST: f32 = 0.3;
/// Below this dimension, [`EXACT_COST`] shrinks in proportion: exact answers get cheaper, and scans
/// do not.
const EXACT_COST_DIM: f32 = 384.0;
/// The work that the budget counts for a slot of a beam, in rows of a code scan. A sample's walk ends
/// when it has done the work of one scan.
const WORK_PER_SLOT: usize = 36;
/// Exact answers have this many more rows than the limit, because codes order the last ones differently.
const SPARE_HITS: usize = 6;

/// Calibrates a graph that was just built over `data` and laid out. Returns the file with the
/// calibration added.
///
/// # Errors
/// [`BuildError::Cancelled`].
///
/// # Panics
/// If `data` does not fit the index ([`HnswIndex::fits`]).
pub fn calibrate_hnsw(
    file: Vec<u8>,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    if data.len() < ROWS_MIN {
        return Ok(file);
    }
    calibration::add_to_file(file, Kind::Hnsw, |bytes| {
        let index = HnswIndex::open(bytes).map_err(|e| calibration::unreadable(&e))?;
        Ok(measure(&index, data, cancel)?)
    })
}

impl HnswIndex {
    /// Whether the index still needs [`Self::calibrate`]. Until then, searches with a recall target
    /// use conservative rules.
    #[must_use]
    pub fn needs_calibration(&self) -> bool {
        self.calibration.get().is_none() && self.len() >= ROWS_MIN
    }

    /// Calibrates an index whose file has no calibration. Searches may go on meanwhile.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]).
    pub fn calibrate(&self, data: &VectorData<'_>, cancel: &Cancel) -> Result<(), Cancelled> {
        if self.needs_calibration() {
            let measured = measure(self, data, cancel)?;
            self.calibration.get_or_init(|| measured);
        }
        Ok(())
    }
}

fn measure(
    index: &HnswIndex,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Calibration, Cancelled> {
    assert!(index.fits(data), "the vectors are not those of the index");
    let Some((mut samples, rows)) = Samples::of(data).zip(FloatRows::new(*data, index.metric()))
    else {
        return Ok(Calibration::cautious());
    };
    let walks = Walks {
        index,
        rows,
        blind_spots: index.blind_spots(data, &drop),
        method: if index.neighbours().is_some() && index.tuning(data, &drop).blocks_serve {
            SearchMethod::RankedWalk
        } else {
            SearchMethod::CodeWalk
        },
        steps: step_of(JUDGED)..=step_of((index.len() / WORK_PER_SLOT).min(WIDTH_MAX)),
        cancel,
    };
    let mut scans_left = SCANS_PER_EF * index.ef_construction as f32;
    let exact_cost = EXACT_COST * (index.dim() as f32 / EXACT_COST_DIM).min(1.0);
    let mut traces = Vec::new();
    let batch_size = 2 * Samples::BATCH;
    for _ in 0..SAMPLES_MAX / batch_size {
        let mut batch: Vec<Sample> = samples.by_ref().take(batch_size).collect();
        batch.sort_by_key(|sample| sample.limit);
        let mut scans = 0.0;
        for alike in batch.chunk_by(|a, b| a.limit == b.limit) {
            let queries: Vec<_> = alike.iter().map(|sample| sample.query.clone()).collect();
            let k = alike[0].limit + SPARE_HITS;
            let all = &DistanceRange::ALL;
            let exact = flat_search_batch(
                data,
                &queries,
                index.metric(),
                AllowedRows::All,
                k,
                all,
                cancel,
            )?;
            for (sample, exact) in alike.iter().zip(exact) {
                let width = walks.trace(sample, &exact, &mut traces)?;
                scans += exact_cost + ((width + k) * WORK_PER_SLOT) as f32 / index.len() as f32;
            }
        }
        scans_left -= scans;
        if scans_left < scans / 2.0 {
            break;
        }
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
    /// Widens a walk until it has the exact answer. Adds its traces to `all`, and returns its last width.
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
        let mut judge = Judge::new(index, query);
        let mut traces = Trace::all_of(sample);
        let mut width = 0;
        for step in self.steps.clone() {
            width = width_at(step);
            let beam = walk.widen(width, self.cancel)?;
            judge.look_at(beam);
            let mut is_complete = true;
            for trace in &mut traces {
                let evidence = judge.evidence(beam, trace.limit);
                let found = found_in(beam, trace.limit);
                trace.steps.push(Observed { evidence, found });
                is_complete &= found == trace.limit;
            }
            if is_complete {
                break;
            }
        }
        all.append(&mut traces);
        Ok(width)
    }
}
