//! Finds the cheapest rules with which the sample queries reach each recall, by replaying their searches.

use std::ops::RangeInclusive;

use super::{
    CONFIDENCE_PER_WIDTH, Calibration, Evidence, JUDGED, LIMITS, MISSED, Next, Rule, STEP,
    samples::{Family, Sample},
    step_of, width_at,
};

/// The values of [`Rule::caution`] that are tried. None is zero, because real queries may be more remote
/// than any sample.
const CAUTIONS: [f32; 4] = [0.15, 0.35, 0.55, 0.75];
/// The range in which a rule's confidence is sought. At the low end every search stops at once, and
/// at the high end none does.
const CONFIDENCES: (f32, f32) = (-5.0, 11.0);
/// Number of bisection steps over [`CONFIDENCES`].
const BISECTIONS: usize = 10;
/// Queries that are the mean of two rows may exceed the target miss rate by this factor. Meeting
/// the target for them would double the cost of all queries.
const PAIR_TOLERANCE: f32 = 2.5;
/// Recall may be this much below its target if the samples were easier than real queries by chance.
const TOLERANCE: f32 = 0.008;
/// The weight of queries that are indexed rows in a rule's cost, relative to other sample queries.
const ROW_WEIGHT: f32 = 3.0;
/// Lower limit of the deviation of remoteness. Smaller differences are noise.
const DEVIATION_MIN: f32 = 0.03;

/// The state of a sample search after one widening step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub(crate) evidence: Evidence,
    /// How many of the true nearest rows the search has found.
    pub(crate) found: usize,
}

/// The recorded steps of the search for one sample query and limit.
pub(crate) struct Trace {
    family: Family,
    pub(crate) limit: usize,
    /// The state after each step, from the first on. The list may end early once all nearest rows
    /// are found.
    pub(crate) steps: Vec<Observed>,
}

impl Trace {
    /// Creates an empty trace for each limit of a sample.
    pub(crate) fn all_of(sample: &Sample) -> Vec<Self> {
        let limits = LIMITS.into_iter().filter(|&limit| limit <= sample.limit);
        limits
            .map(|limit| Self {
                family: sample.family,
                limit,
                steps: Vec::new(),
            })
            .collect()
    }

    fn after(&self, steps: usize) -> Observed {
        let known = steps.min(self.steps.len() - 1);
        let mut observed = self.steps[known];
        observed.evidence.confidence += (steps - known) as f32 * STEP * CONFIDENCE_PER_WIDTH;
        observed
    }
}

impl Calibration {
    /// Fits rules to `traces`, for searches that can take `steps`. The last step costs as much as a
    /// scan. `is_beam` is true for graphs, whose beam must hold all hits, and whose work a later
    /// scan can't reuse.
    pub(crate) fn fit(traces: &[Trace], steps: RangeInclusive<usize>, is_beam: bool) -> Self {
        let of_limit = |limit| traces.iter().filter(move |trace| trace.limit == limit);
        let rows = of_limit(JUDGED).filter(|trace| trace.family == Family::Row);
        let last_steps = rows.filter_map(|trace| trace.steps.last());
        let mut remoteness: Vec<f32> = last_steps.map(|it| it.evidence.remoteness).collect();
        let mut fitted = Self::cautious();
        if remoteness.is_empty() {
            return fitted;
        }
        fitted.remoteness = quantile(&mut remoteness, 0.5);
        fitted.deviation = (quantile(&mut remoteness, 0.84) - fitted.remoteness).max(DEVIATION_MIN);
        for (at, limit) in LIMITS.into_iter().enumerate() {
            let replay = Replay {
                calibration: &fitted,
                traces: of_limit(limit).collect(),
                steps: steps.clone(),
                is_beam,
            };
            if replay.traces.iter().any(|it| it.family == Family::Row) {
                let first = if is_beam { step_of(limit) } else { 0 };
                fitted.rules[at] = replay.cheapest_rules(first.max(*steps.start()));
            }
        }
        fitted
    }
}

/// Replays the recorded searches of one limit under candidate rules.
struct Replay<'a> {
    calibration: &'a Calibration,
    traces: Vec<&'a Trace>,
    steps: RangeInclusive<usize>,
    is_beam: bool,
}

impl Replay<'_> {
    fn cheapest_rules(&self, first: usize) -> [Rule; MISSED.len()] {
        let rule = |caution| Rule {
            caution,
            first: first as f32,
            ..Rule::default()
        };
        // Use one caution for all targets. Choosing it per target would overfit the samples.
        let cost_with = |caution| {
            let cost = |missed| {
                let rule = self.loosest(rule(caution), missed);
                let cost = |family| mean(&self.costs(&rule, family)).ln();
                ROW_WEIGHT * cost(Family::Row) + cost(Family::Mean)
            };
            (cost(MISSED[1]) + cost(MISSED[2]), caution)
        };
        let tried = CAUTIONS.into_iter().filter(|_| self.is_beam).map(cost_with);
        let caution = tried
            .min_by(|a, b| a.0.total_cmp(&b.0))
            .map_or(0.0, |it| it.1);
        MISSED.map(|missed| {
            let mut rule = self.loosest(rule(caution), missed);
            // Skip the early steps, after which hardly any search stops.
            let early = quantile(&mut self.costs(&rule, Family::Row), 0.25);
            rule.first = step_of(early as usize).min(*self.steps.end()).max(first) as f32;
            rule = self.loosest(rule, missed);
            rule.typical = mean(&self.costs(&rule, Family::Row)).ln() / STEP;
            rule
        })
    }

    /// Returns `rule` with the lowest confidence at which every query family meets the miss rate
    /// `missed`.
    fn loosest(&self, mut rule: Rule, missed: f32) -> Rule {
        let (mut low, mut high) = CONFIDENCES;
        for _ in 0..BISECTIONS {
            rule.confidence = f32::midpoint(low, high);
            // IVF indexes need most of the tolerance for rows that are lost to estimation errors,
            // which traces do not show.
            let tolerated = missed + TOLERANCE / if self.is_beam { 1.0 } else { 4.0 };
            let is_enough = self.missed(&rule, Family::Mean, 1.7) <= tolerated
                && self.missed(&rule, Family::Row, 2.5) <= tolerated
                && self.missed(&rule, Family::Row, 0.5) <= missed
                && self.missed(&rule, Family::Noisy, 0.0) <= tolerated
                && self.missed(&rule, Family::Centre, 0.5) <= tolerated
                && self.missed(&rule, Family::Pair, -0.5) <= PAIR_TOLERANCE * missed;
            *(if is_enough { &mut high } else { &mut low }) = rule.confidence;
        }
        // If the first step is enough for the samples, it need not be for queries with less evidence.
        let at_first = |trace: &Trace| trace.after(rule.first_step() - self.steps.start());
        let rows = self
            .of(Family::Row)
            .map(|trace| at_first(trace).evidence.confidence);
        let least = quantile(&mut rows.collect::<Vec<_>>(), 0.05) - rule.caution;
        Rule {
            confidence: high.max(least),
            ..rule
        }
    }

    /// Returns a query family's mean miss rate under `rule`, plus `errors` standard errors.
    fn missed(&self, rule: &Rule, family: Family, errors: f32) -> f32 {
        let mut count = 0.0_f32;
        let mut sum = 0.0;
        let mut squares = 0.0;
        for trace in self.of(family) {
            let found = self.run(rule, trace).1.unwrap_or(trace.limit);
            let missed = 1.0 - found as f32 / trace.limit as f32;
            count += 1.0;
            sum += missed;
            squares += missed * missed;
        }
        let count = count.max(1.0);
        (sum + errors * (squares - sum * sum / count).max(0.0).sqrt()) / count
    }

    /// Returns the cost of each search of a query family under `rule`, expressed as a search width.
    fn costs(&self, rule: &Rule, family: Family) -> Vec<f32> {
        let scan = width_at(*self.steps.end());
        let cost = |trace| match self.run(rule, trace) {
            (step, Some(_)) => width_at(step),
            (step, None) if self.is_beam => width_at(step) + scan,
            (_, None) => scan,
        };
        self.of(family).map(|trace| cost(trace) as f32).collect()
    }

    /// Replays a search under `rule`. Returns its last step, and the number of true hits found,
    /// which is `None` if it ends with a scan.
    fn run(&self, rule: &Rule, trace: &Trace) -> (usize, Option<usize>) {
        let mut step = rule.first_step();
        let last = *self.steps.end();
        while step <= last {
            let observed = trace.after(step - self.steps.start());
            match self.calibration.next(rule, observed.evidence, step, last) {
                Next::Stop => return (step, Some(observed.found)),
                Next::Widen(next) => step = next,
                Next::Scan => break,
            }
        }
        (step, None)
    }

    fn of(&self, family: Family) -> impl Iterator<Item = &Trace> {
        self.traces
            .iter()
            .copied()
            .filter(move |trace| trace.family == family)
    }
}

fn mean(values: &[f32]) -> f32 {
    values.iter().sum::<f32>() / values.len() as f32
}

/// Returns the `share` quantile of `values`, which must not be empty.
fn quantile(values: &mut [f32], share: f32) -> f32 {
    let at = (values.len() as f32 * share) as usize;
    *values.select_nth_unstable_by(at, f32::total_cmp).1
}
