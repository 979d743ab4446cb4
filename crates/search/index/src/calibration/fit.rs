//! Finds the cheapest rules with which the sample queries reach each recall, by replaying their searches.

use std::ops::RangeInclusive;

use super::{
    CONFIDENCE_PER_WIDTH, Calibration, CoverageWeight, Evidence, JUDGED, LIMITS, MISSED, Next,
    Rule, STEP,
    likeness::{Border, Likeness},
    samples::{Family, Sample},
    step_of, width_at,
};

/// The values of [`Rule::caution`] that are tried. None is zero, because real queries may be stranger
/// than any sample.
const CAUTIONS: [f32; 7] = [0.4, 0.8, 1.2, 1.6, 2.1, 2.8, 3.7];
/// The values of [`Border::margin`] that are tried.
const MARGINS: [f32; 3] = [-0.5, 0.5, 1.5];
/// The values of [`Border::width`] that are tried.
const BORDER_WIDTHS: [f32; 2] = [1.5, 3.0];
/// The weights of the coverage that are tried. Where hard queries have as much coverage as easy ones, a lower
/// weight saves the long searches of those easy ones that have little by chance.
const WEIGHTS: [CoverageWeight; 2] = [CoverageWeight::FULL, CoverageWeight(0.6)];
/// Families are told apart by their traits after this many steps, when a rule must decide. The traits of a
/// mean of rows change once its search has found all their neighbourhoods.
const TRAITS_STEP: usize = 2;
/// Fewer rows than this do not show how the traits of rows are spread. All queries then get the same rule.
const LIKENESS_ROWS_MIN: usize = 32;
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
const ROW_WEIGHT: f32 = 6.0;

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
}

/// The state of a sample search after one widening step, as a rule sees it.
#[derive(Clone, Copy)]
struct Judged {
    confidence: f32,
    strangeness: f32,
    /// The share of the true nearest rows that the search has not found.
    missed: f32,
    /// The step that costs this search as much as a scan.
    last_step: usize,
    /// The factor by which the search has cost more than the price of its width.
    excess: f32,
}

/// The steps of one sample search, as a rule sees them.
struct Walk(Vec<Judged>);

impl Walk {
    fn of(trace: &Trace, likeness: &Likeness, weight: CoverageWeight, last_step: usize) -> Self {
        let judge = |observed: &Observed| Judged {
            confidence: weight.confidence(&observed.evidence),
            strangeness: likeness.strangeness(&observed.evidence.traits),
            missed: 1.0 - observed.found as f32 / trace.limit as f32,
            last_step: observed.evidence.last_step(last_step),
            excess: observed.evidence.log_excess.exp(),
        };
        Self(trace.steps.iter().map(judge).collect())
    }

    fn after(&self, steps: usize) -> Judged {
        let known = steps.min(self.0.len() - 1);
        let mut judged = self.0[known];
        judged.confidence += (steps - known) as f32 * STEP * CONFIDENCE_PER_WIDTH;
        judged
    }
}

impl Calibration {
    /// Fits rules to `traces`, for searches that can take `steps`. The last step costs as much as a
    /// scan. `is_beam` is true for graphs, whose beam must hold all hits, and whose work a later
    /// scan can't reuse.
    pub(crate) fn fit(traces: &[Trace], steps: RangeInclusive<usize>, is_beam: bool) -> Self {
        let replay = |limit, likeness: &Likeness, weight| {
            let traces = traces.iter().filter(|trace| trace.limit == limit);
            let mut walks: [Vec<Walk>; _] = Default::default();
            for trace in traces {
                walks[trace.family as usize].push(Walk::of(trace, likeness, weight, *steps.end()));
            }
            let first = if is_beam { step_of(limit) } else { 0 };
            Replay {
                walks,
                first: first.max(*steps.start()),
                steps: steps.clone(),
                is_beam,
            }
        };
        // One likeness, weight and caution serve all targets and limits. More would overfit the samples.
        let mut best = (
            f32::INFINITY,
            Likeness::default(),
            CoverageWeight::FULL,
            0.0,
        );
        for likeness in likenesses(traces) {
            for weight in WEIGHTS {
                let replay = replay(JUDGED, &likeness, weight);
                for caution in CAUTIONS {
                    let cost = replay.cost_with(caution);
                    if cost < best.0 {
                        best = (cost, likeness.clone(), weight, caution);
                    }
                }
            }
        }
        let (_, likeness, weight, caution) = best;
        let mut rules = Self::cautious().rules;
        for (rules, limit) in rules.iter_mut().zip(LIMITS) {
            let replay = replay(limit, &likeness, weight);
            if !replay.of(Family::Row).is_empty() {
                *rules = MISSED.map(|missed| replay.cheapest_rule(caution, missed));
            }
        }
        Self {
            likeness,
            weight,
            rules,
            counts_excess: true,
        }
    }
}

/// The ways to tell the rows from other queries that are worth trying.
fn likenesses(traces: &[Trace]) -> Vec<Likeness> {
    let traits_of = |family| {
        let traces = traces.iter();
        let traces = traces.filter(|trace| trace.limit == JUDGED && trace.family == family);
        let early = traces.filter_map(|trace| trace.steps.get(TRAITS_STEP).or(trace.steps.last()));
        Vec::from_iter(early.map(|step| step.evidence.traits))
    };
    let rows = traits_of(Family::Row);
    if rows.len() < LIKENESS_ROWS_MIN {
        return Vec::new();
    }
    let others = Family::OTHERS.map(traits_of);
    let borders = BORDER_WIDTHS.map(|width| MARGINS.map(|margin| Border { margin, width }));
    let borders = borders.as_flattened().iter();
    let mut all = Vec::from_iter(borders.map(|border| Likeness::fit(&rows, &others, *border)));
    all.dedup();
    all
}

/// Replays the recorded searches of one limit under candidate rules.
struct Replay {
    /// The searches of each [`Family`].
    walks: [Vec<Walk>; 1 + Family::OTHERS.len()],
    /// The earliest step with which a search can begin.
    first: usize,
    steps: RangeInclusive<usize>,
    is_beam: bool,
}

impl Replay {
    /// A measure of what the usual targets cost with this caution.
    fn cost_with(&self, caution: f32) -> f32 {
        let cost = |missed| {
            let rule = self.loosest(self.earliest(caution), missed);
            let cost = |family| self.cost(&rule, family).ln();
            ROW_WEIGHT * cost(Family::Row) + cost(Family::Mean)
        };
        cost(MISSED[1]) + cost(MISSED[2])
    }

    fn cheapest_rule(&self, caution: f32, missed: f32) -> Rule {
        let mut rule = self.loosest(self.earliest(caution), missed);
        // Skip the early steps, after which hardly any search stops.
        let ends = self
            .of(Family::Row)
            .iter()
            .map(|it| self.run(&rule, it).0 as f32);
        rule.first = quantile(&mut Vec::from_iter(ends), 0.25)
            .min(*self.steps.end() as f32)
            .max(self.first as f32);
        rule = self.loosest(rule, missed);
        rule.typical = self.cost(&rule, Family::Row).ln() / STEP;
        rule
    }

    /// A rule that begins as early as possible, and has no confidence yet.
    fn earliest(&self, caution: f32) -> Rule {
        Rule {
            caution,
            first: self.first as f32,
            ..Rule::default()
        }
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
                && self.missed(&rule, Family::Noisy, 1.7) <= tolerated
                && self.missed(&rule, Family::Centre, 1.7) <= tolerated
                && self.missed(&rule, Family::Pair, -0.5) <= PAIR_TOLERANCE * missed;
            *(if is_enough { &mut high } else { &mut low }) = rule.confidence;
        }
        // If the first step is enough for the samples, it need not be for queries with less evidence.
        let at_first = |walk: &Walk| {
            walk.after(rule.first_step() - self.steps.start())
                .confidence
        };
        let rows = self.of(Family::Row).iter().map(at_first);
        let least = quantile(&mut Vec::from_iter(rows), 0.05) - CAUTIONS[0];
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
        for walk in self.of(family) {
            let missed = self.run(rule, walk).1.unwrap_or(0.0);
            count += 1.0;
            sum += missed;
            squares += missed * missed;
        }
        let count = count.max(1.0);
        (sum + errors * (squares - sum * sum / count).max(0.0).sqrt()) / count
    }

    /// Returns the mean cost of a query family's searches under `rule`, expressed as a search width.
    fn cost(&self, rule: &Rule, family: Family) -> f32 {
        let scan = width_at(*self.steps.end()) as f32;
        let cost = |walk: &Walk| {
            let (step, missed) = self.run(rule, walk);
            let searched = width_at(step) as f32 * walk.after(step - self.steps.start()).excess;
            match missed {
                Some(_) => searched,
                None if self.is_beam => searched + scan,
                None => scan,
            }
        };
        let walks = self.of(family);
        walks.iter().map(cost).sum::<f32>() / walks.len() as f32
    }

    /// Replays a search under `rule`. Returns its last step, and the share of the hits that it has
    /// missed, which is `None` if it ends with a scan.
    fn run(&self, rule: &Rule, walk: &Walk) -> (usize, Option<f32>) {
        let mut step = rule.first_step();
        while step <= *self.steps.end() {
            let seen = walk.after(step - self.steps.start());
            match rule.next(seen.confidence, seen.strangeness, step, seen.last_step) {
                Next::Stop => return (step, Some(seen.missed)),
                Next::Widen(next) => step = next,
                Next::Scan => break,
            }
        }
        (step, None)
    }

    fn of(&self, family: Family) -> &[Walk] {
        &self.walks[family as usize]
    }
}

/// Returns the `share` quantile of `values`, which must not be empty.
fn quantile(values: &mut [f32], share: f32) -> f32 {
    let at = (values.len() as f32 * share) as usize;
    *values.select_nth_unstable_by(at, f32::total_cmp).1
}
