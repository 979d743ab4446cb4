//! Decides how wide a search must be to reach a recall target (docs/internals/recall.md).
//!
//! A search for a [`RecallTarget`] widens in steps: more slots in its beam, or more lists. After a step it
//! judges its hits, and a rule says whether that is enough. The rules of an index are fitted to
//! searches whose exact answers are known, and are stored in its file.
//!
//! | module      | what it does                                                       |
//! |-------------|--------------------------------------------------------------------|
//! | `samples`   | makes queries from the rows                                        |
//! | `traits`    | describes a query by what its search has seen                      |
//! | `likeness`  | tells queries like the rows from others, which get a stricter rule |
//! | `fit`       | finds the cheapest rules that reach a recall                       |
//! | `direction` | raises the target of queries that point away from all rows         |
//! | `stored`    | the section of an index file                                       |

mod direction;
mod fit;
mod likeness;
mod samples;
mod stored;
mod traits;

use std::{array::from_fn, borrow::Cow};

use self::likeness::Likeness;
pub(crate) use self::{
    direction::SharedDirection,
    fit::{Observed, Trace},
    samples::{Sample, Samples},
    stored::{add_to_file, unreadable},
    traits::{Neighbourhood, Traits},
};

/// Minimum number of rows for calibration. Scanning the codes of a smaller index is as cheap as any
/// search.
pub(crate) const ROWS_MIN: usize = 1_024;
/// The numbers of hits for which rules are fitted.
pub(crate) const LIMITS: [usize; 3] = [3, 10, 100];
/// The miss rates (1 − recall) for which rules are fitted. The samples have too few misses to
/// measure lower rates.
const MISSED: [f32; 5] = [0.01, 0.02, 0.05, 0.1, 0.3];
/// A search is judged by at least this many of its nearest rows.
pub(crate) const JUDGED: usize = 10;
/// The natural logarithm of the factor by which a step widens a search. Three steps double it.
const STEP: f32 = std::f32::consts::LN_2 / 3.0;
/// A step number whose search width exceeds any index, and so forces a scan.
const SCAN_STEP: f32 = 96.0;
/// The approximate gain in confidence per unit of the logarithm of the search width.
const CONFIDENCE_PER_WIDTH: f32 = 0.7;
/// The approximate gain in the logarithm of the coverage per unit of that of the search width.
const COVERAGE_PER_WIDTH: f32 = 0.45;
/// The approximate extra confidence that lowers the miss rate by a factor of e.
const CONFIDENCE_PER_MISSED: f32 = 0.45;
/// At a fixed recall, the search width grows roughly as the number of hits raised to this power.
const WIDTH_PER_LIMIT: f32 = 0.8;

/// The share of the nearest rows that searches should find, on average.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RecallTarget {
    /// The target recall, strictly between 0 and 1.
    pub recall: f32,
    /// The `k` of recall@k: the number of nearest rows that count.
    pub limit: usize,
}

impl RecallTarget {
    /// From this recall on, an index compares the codes of all its rows. That also finds the rows to
    /// which a graph has no good links.
    pub const SCAN: f32 = 0.999_95;

    /// The target of reaching `recall` among the `limit` nearest rows.
    #[must_use]
    pub const fn new(recall: f32, limit: usize) -> Self {
        Self { recall, limit }
    }
}

/// The beam width or the number of lists at a step.
pub(crate) fn width_at(step: usize) -> usize {
    (step as f32 * STEP).exp().round() as usize
}

/// Returns the widening step whose beam width or list count is nearest to `width`.
pub(crate) fn step_of(width: usize) -> usize {
    ((width as f32).ln() / STEP).round() as usize
}

/// What a search can tell about its hits without knowing the exact answer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    log_width: f32,
    log_coverage: f32,
    traits: Traits,
    /// The logarithm of the factor by which the search has cost more than the price of its width.
    log_excess: f32,
}

impl Evidence {
    /// Computes the evidence of a search at `width`. `coverage` measures how much of its hits'
    /// neighbourhood the search has seen, as a ratio on any scale.
    pub(crate) fn new(width: usize, coverage: f32, traits: Traits) -> Self {
        Self {
            log_width: (width as f32).ln(),
            log_coverage: coverage.max(0.1).ln(),
            traits,
            log_excess: 0.0,
        }
    }

    /// The same evidence of a search that has cost the price of a larger `width`.
    pub(crate) fn costing(self, width: usize) -> Self {
        let log_excess = ((width as f32).ln() - self.log_width).max(0.0);
        Self { log_excess, ..self }
    }

    /// The last step of this search, if that of a search without excess cost is `usual`.
    fn last_step(&self, usual: usize) -> usize {
        usual.saturating_sub((self.log_excess / STEP) as usize)
    }
}

/// How much the coverage counts in a search's confidence, from 0 to 1. Its width counts for the rest, so
/// that widening gains the same confidence with any weight.
#[derive(Clone, Copy, Debug, PartialEq)]
struct CoverageWeight(f32);

impl CoverageWeight {
    const FULL: Self = Self(1.0);

    fn of_width(self) -> f32 {
        CONFIDENCE_PER_WIDTH - self.0 * COVERAGE_PER_WIDTH
    }

    /// A score of how complete the hits are. Higher means that fewer true neighbours are missing.
    fn confidence(self, seen: &Evidence) -> f32 {
        self.0 * seen.log_coverage + self.of_width() * seen.log_width
    }
}

/// What a search does after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Stop,
    /// Widen the search to this step.
    Widen(usize),
    /// Scan all rows, because that is cheaper than the width that the search would need.
    Scan,
}

/// The stopping rule of a widening search, for one recall target.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rule {
    /// The confidence at which a search stops, for a query that resembles the indexed rows.
    confidence: f32,
    /// The extra confidence that a query needs if it does not resemble them.
    caution: f32,
    /// The step with which searches begin.
    first: f32,
    /// The step whose width matches the average cost of a search with an indexed row as its query.
    typical: f32,
}

impl Rule {
    pub(crate) fn first_step(&self) -> usize {
        self.first.round() as usize
    }

    pub(crate) fn typical_width(&self) -> usize {
        ((self.typical * STEP).exp().round() as usize).max(1)
    }

    fn numbers(self) -> [f32; 4] {
        [self.confidence, self.caution, self.first, self.typical]
    }

    fn of_numbers([confidence, caution, first, typical]: [f32; 4]) -> Self {
        Self {
            confidence,
            caution,
            first,
            typical,
        }
    }

    fn towards(self, other: Self, part: f32) -> Self {
        let from = self.numbers();
        let to = other.numbers();
        Self::of_numbers(from_fn(|i| from[i] + part * (to[i] - from[i])))
    }

    /// Extrapolates the rule to a miss rate that is `fewer` times lower, and a limit that is `more`
    /// times higher.
    fn extrapolated(self, fewer: f32, more: f32, weight: CoverageWeight) -> Self {
        let stricter = CONFIDENCE_PER_MISSED * fewer.ln();
        let steps = (stricter / CONFIDENCE_PER_WIDTH + WIDTH_PER_LIMIT * more.ln()) / STEP;
        Self {
            confidence: self.confidence + stricter + weight.of_width() * more.ln(),
            caution: self.caution,
            first: self.first + steps,
            typical: self.typical + steps,
        }
    }

    /// Decides whether to stop, widen or scan after `step`, which has brought a query of this
    /// [strangeness](Likeness::strangeness) to `confidence`. `last_step` costs as much as a scan.
    fn next(&self, confidence: f32, strangeness: f32, step: usize, last_step: usize) -> Next {
        let needed = self.confidence + self.caution * strangeness;
        if confidence >= needed {
            return Next::Stop;
        }
        // Take only a part of the expected steps, because overshooting can't be undone.
        let expected = (needed - confidence) / (CONFIDENCE_PER_WIDTH * STEP);
        let next = step.saturating_add(((0.7 * expected) as usize).max(1));
        if next > last_step {
            Next::Scan
        } else {
            Next::Widen(next)
        }
    }
}

/// The stopping rules that were fitted for an index, by limit and recall target.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Calibration {
    likeness: Likeness,
    weight: CoverageWeight,
    rules: [[Rule; MISSED.len()]; LIMITS.len()],
    /// Whether the rules were fitted to searches that [may cost more](Evidence::costing) than the price of
    /// their width. Under other rules, such searches would go further than their target needs.
    pub(crate) counts_excess: bool,
}

impl Calibration {
    /// Returns conservative rules for an index that is not calibrated. They search wider than
    /// most data needs.
    pub(crate) fn cautious() -> Self {
        let strictest = Rule::of_numbers([3.4, 0.0, 17.0, 21.0]);
        let weight = CoverageWeight::FULL;
        let of_limit = |limit: usize| {
            let more = (limit as f32 / JUDGED as f32).max(1.0);
            MISSED.map(|missed| strictest.extrapolated(MISSED[0] / missed, more, weight))
        };
        Self {
            likeness: Likeness::default(),
            weight,
            rules: LIMITS.map(of_limit),
            counts_excess: false,
        }
    }

    pub(crate) fn or_cautious(measured: Option<&Self>) -> Cow<'_, Self> {
        measured.map_or_else(|| Cow::Owned(Self::cautious()), Cow::Borrowed)
    }

    /// The rule for reaching `recall` among the `depth` nearest rows. With a filter, those are more
    /// than the hits.
    pub(crate) fn rule(&self, recall: f32, depth: usize) -> Rule {
        if recall >= RecallTarget::SCAN {
            return Rule::of_numbers([0.0, 0.0, SCAN_STEP, SCAN_STEP]);
        }
        let missed = (1.0 - recall).max(f32::EPSILON);
        let limit = depth as f32;
        let limits = LIMITS.map(|limit| limit as f32);
        let (row, down) = locate(&limits, limit);
        let (column, right) = locate(&MISSED, missed);
        let in_row =
            |row: usize| self.rules[row][column].towards(self.rules[row][column + 1], right);
        let fewer = MISSED[0] / missed;
        let more = limit / limits[LIMITS.len() - 1];
        let rule = in_row(row).towards(in_row(row + 1), down);
        rule.extrapolated(fewer.max(1.0), more.max(1.0), self.weight)
    }

    /// Decides whether to stop, widen or scan after `step`. `last_step` is the step that costs as
    /// much as a scan.
    pub(crate) fn next(&self, rule: &Rule, seen: Evidence, step: usize, last_step: usize) -> Next {
        let strangeness = self.likeness.strangeness(&seen.traits);
        let confidence = self.weight.confidence(&seen);
        rule.next(confidence, strangeness, step, seen.last_step(last_step))
    }
}

/// The interval of an ascending grid that is nearest to `x`, and how far into it `x` is on a logarithmic scale.
fn locate(grid: &[f32], x: f32) -> (usize, f32) {
    let at = grid[1..grid.len() - 1].partition_point(|&point| point < x);
    let part = (x / grid[at]).ln() / (grid[at + 1] / grid[at]).ln();
    (at, part.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests;
