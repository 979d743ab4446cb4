//! Calibrates an IVF index: scans all lists for sample queries, and sees which of them had the hits.

use std::{borrow::Cow, ops::RangeInclusive};

use holdfast_types::Metric;

use super::{index::IvfIndex, probe, search::IvfSearch};
use crate::{
    allow::AllowedRows,
    calibration::{
        self, Calibration, Evidence, JUDGED, LIMITS, Neighbourhood, Observed, ROWS_MIN,
        RecallTarget, Rule, Sample, Samples, SharedDirection, Trace, Traits, step_of, width_at,
    },
    error::BuildError,
    file::Kind,
    flat::Rescore,
    kernel::with_distance,
    rows::float_query,
    search::{Cancel, Cancelled, DistanceRange, Neighbor},
    vectors::{QueryVector, VectorData},
};

/// Minimum number of lists that a search for a recall target scans. Fewer say nothing about how the
/// hits are spread.
const LISTS_MIN: usize = 4;
/// Number of samples for a very large index. That keeps a calibration below a tenth of the build.
const SAMPLES_MAX: usize = 384;
/// Besides its scan, a sample costs as much as a scan of this many rows.
const SAMPLE_COST_ROWS: usize = 40_000;

/// Calibrates an IVF index that was just built over `data`. Returns the file with the calibration
/// added.
///
/// # Errors
/// [`BuildError::Cancelled`].
///
/// # Panics
/// If `data` does not fit the index ([`IvfIndex::fits`]).
pub fn calibrate_ivf(
    file: Vec<u8>,
    data: &VectorData<'_>,
    cancel: &Cancel,
) -> Result<Vec<u8>, BuildError> {
    if data.len() < ROWS_MIN {
        return Ok(file);
    }
    calibration::add_to_file(file, Kind::Ivf, |bytes| {
        let index = IvfIndex::open(bytes).map_err(|e| calibration::unreadable(&e))?;
        Ok(index.measure(data, cancel)?)
    })
}

/// What the traits of a query need besides its hits.
#[derive(Clone, Copy)]
pub(super) struct Position {
    /// The squared distance from the query to the mean of the rows, in the index's space.
    pub(super) from_centre: f32,
    /// What makes an estimate a squared distance in that space.
    pub(super) addend: f32,
}

/// Computes the evidence after `scanned` lists: the earlier the best rows were found, the fewer
/// remain. In `best`, each `row` is the rank of that row's list, and each distance the upper end of
/// its estimate.
pub(super) fn evidence(scanned: usize, best: &[Neighbor], query: Position) -> Evidence {
    let ranks: f32 = best.iter().map(|end| end.row as f32 + 1.0).sum();
    let mut hits = Vec::from_iter(best.iter().map(|end| end.distance + query.addend));
    hits.sort_unstable_by(f32::total_cmp);
    let traits = Traits::of(&Neighbourhood {
        hits: &hits,
        from_centre: query.from_centre,
        hits_from_centre: f32::NAN,
        remoteness: f32::NAN,
    });
    Evidence::new(scanned, (scanned * best.len()) as f32 / ranks, traits)
}

impl IvfIndex {
    /// About how many lists a search among `passing` rows scans to reach a target.
    #[must_use]
    pub fn typical_lists(&self, target: RecallTarget, passing: usize) -> usize {
        self.rule(target, passing).typical_width().min(self.lists())
    }

    /// Returns the raised target that a search for `query` must use to really reach `recall`.
    pub(super) fn target_for(&self, query: &QueryVector, recall: f32) -> f32 {
        // The scale is the inverse of a typical length. Unit vectors are ordered as by their angles.
        if self.metric() != Metric::Ip || (self.space.scale - 1.0).abs() < 1e-3 {
            return recall;
        }
        let direction = SharedDirection {
            mean: &self.space.mean,
            row_length: self.space.scale.recip(),
        };
        direction.target_for(&float_query(query, Metric::Ip), recall)
    }

    pub(super) fn rule(&self, target: RecallTarget, passing: usize) -> Rule {
        // Cap the depth: the lists needed grow more slowly than the hits, and the evidence shows
        // when more lists are needed.
        let depth = target.limit.saturating_mul(self.len()) / passing.max(1);
        self.rules()
            .rule(target.recall, depth.min(LIMITS[LIMITS.len() - 1]))
    }

    pub(super) fn rules(&self) -> Cow<'_, Calibration> {
        Calibration::or_cautious(self.calibration.as_ref())
    }

    /// The steps that a search can take.
    pub(super) fn steps(&self) -> RangeInclusive<usize> {
        step_of(LISTS_MIN)..=step_of(self.lists().max(LISTS_MIN))
    }

    fn measure(&self, data: &VectorData<'_>, cancel: &Cancel) -> Result<Calibration, Cancelled> {
        assert!(self.fits(data), "the vectors are not those of the index");
        let count = SAMPLES_MAX * self.len() / (self.len() + SAMPLE_COST_ROWS);
        let mut traces = Vec::new();
        for sample in Samples::of(data)
            .into_iter()
            .flatten()
            .take(count.max(Samples::BATCH))
        {
            traces.extend(self.trace(&sample, data, cancel)?);
        }
        Ok(Calibration::fit(&traces, self.steps(), false))
    }

    fn trace(
        &self,
        sample: &Sample,
        data: &VectorData<'_>,
        cancel: &Cancel,
    ) -> Result<Vec<Trace>, Cancelled> {
        let k = sample.limit + 1;
        let within = &DistanceRange::ALL;
        let search = IvfSearch {
            k,
            nprobe: None,
            recall: None,
            allow: AllowedRows::All,
            passing: self.len(),
            rows: None,
            within,
        };
        let Some((scanned, position)) = probe::scan_all(self, &sample.query, &search, cancel)?
        else {
            return Ok(Vec::new());
        };
        let others = scanned.iter().filter(|it| Some(it.row) != sample.own_row);
        let mut others: Vec<_> = others.collect();
        others.sort_unstable_by(|a, b| a.end.total_cmp(&b.end));
        let bound = others.get(sample.limit).map_or(f32::INFINITY, |it| it.end);
        let mut possible: Vec<_> = others.iter().filter(|it| it.start <= bound).collect();
        let starts = possible.iter().map(|it| Neighbor {
            row: it.row,
            distance: it.start,
        });
        let mut starts: Vec<_> = starts.collect();
        starts.sort_unstable();
        let rescore = Rescore {
            data,
            candidates: &starts,
            k,
            within,
            cancel,
        };
        let exact = with_distance(data, &sample.query, self.metric(), rescore)?;
        possible.sort_unstable_by_key(|it| it.row);
        let rank_of =
            |hit: &Neighbor| possible[possible.partition_point(|it| it.row < hit.row)].rank;
        let ranks: Vec<u32> = exact.iter().map(rank_of).collect();

        let mut traces = Trace::all_of(sample);
        for lists in self.steps().map(width_at) {
            let so_far = others
                .iter()
                .filter(|it| (it.rank as usize) < lists)
                .take(sample.limit);
            let best: Vec<_> = so_far
                .map(|it| Neighbor {
                    row: it.rank,
                    distance: it.end_of_estimate,
                })
                .collect();
            for trace in &mut traces {
                let missed = ranks
                    .iter()
                    .take(trace.limit)
                    .filter(|&&rank| rank as usize >= lists);
                trace.steps.push(Observed {
                    evidence: evidence(
                        lists,
                        &best[..trace.limit.max(JUDGED).min(best.len())],
                        position,
                    ),
                    found: trace.limit - missed.count(),
                });
            }
        }
        Ok(traces)
    }
}
