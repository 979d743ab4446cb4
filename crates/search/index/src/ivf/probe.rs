//! Chooses and scans lists, and keeps the rows that can be hits. It reads no vector.
//!
//! The error of an estimate is close to normal, with a known deviation. So each row has an interval that
//! very likely contains its distance. A row whose interval starts after `k` others have ended is not a
//! candidate.

use std::{collections::BinaryHeap, ops::Bound};

use holdfast_types::Metric;

use super::{
    calibrate::{Position, evidence},
    index::IvfIndex,
    kmeans::{Size, code_query, decode},
    ranking::RankedLists,
    search::IvfSearch,
    write::{List, REFINED_TAIL},
};
use crate::{
    allow::AllowedRows,
    calibration::{JUDGED, Next, RecallTarget, Rule, step_of, width_at},
    estimates::Estimate,
    kernel::{
        codes::CodeQuery,
        floats,
        floats::square,
        greater,
        lookup::{Bounds, LookupQuery, ROWS, TAIL},
        ones, prefetch, with_wide_vectors,
    },
    ranges::ReadError,
    reused::Reused,
    rows::{float_query, normalise},
    search::{Cancel, Cancelled, DistanceRange, Neighbor, TopK},
    vectors::QueryVector,
};

/// Half the width of a distance interval, in standard deviations. It loses 0.6 % of the hits at the
/// last hit's distance, and hardly any nearer hits.
const DEVIATIONS: f32 = 2.5;
/// Replaces [`DEVIATIONS`] where no row should be lost: when all lists are requested, and in a
/// range with a lower bound. The latter may be a page of an iterator, whose later pages never
/// return missed rows.
const DEVIATIONS_SAFE: f32 = 6.0;
/// Replaces [`DEVIATIONS`] for a recall target above [`RECALL_HIGH`].
const DEVIATIONS_HIGH: f32 = 3.5;
const RECALL_HIGH: f32 = 0.99;
/// Variance of an estimate, for a factor of 1 and a query at distance 1 from the centroid: `1 - 2/π`.
const CODE_VARIANCE: f32 = 0.364;
/// The weight of the variance from quantizing the query. That error is the same for all rows with
/// the same code, so it could lose a whole list.
const QUERY_WEIGHT: f32 = 4.0;
/// Allowance for rounding, relative to the squares that an estimate is made of.
const ROUNDING: f32 = 4e-6;
/// Maximum number of times that a search doubles its list count because the farther lists still had
/// a hit.
const DOUBLINGS: usize = 2;
/// A search estimates at least this number of allowed rows for each hit.
const ROWS_PER_HIT: usize = 8;
/// When 8-bit codes must be fetched, those of at least this many further candidates are fetched too.
const REFINED_AHEAD: usize = 64;

/// How thoroughly a search collects candidates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    /// Use the `nprobe` or recall target of the request.
    Asked,
    /// Every row that can be in the range is a candidate.
    Exhaustive,
}

/// The rows that can be hits.
pub(super) struct Candidates {
    /// Data rows with their intervals, in any order.
    pub(super) rows: Vec<Estimate>,
    /// Whether rows were left out because `k` others seemed to be in the range and nearer.
    pub(super) is_pruned: bool,
    /// Number of estimates.
    pub(super) estimates: u64,
}

impl Candidates {
    /// Returns the rows with the lower bounds of their distances, in ascending order.
    pub(super) fn starts(&self) -> Vec<Neighbor> {
        let at_start = |x: &Estimate| Neighbor {
            row: x.row,
            // If both the distance and the margin have overflowed, there is no lower bound.
            distance: start(x).max(f32::NEG_INFINITY),
        };
        let mut starts: Vec<Neighbor> = self.rows.iter().map(at_start).collect();
        starts.sort_unstable();
        starts
    }
}

/// Returns an estimate that can never rule out `row`.
pub(super) fn unknown(row: u32) -> Estimate {
    Estimate {
        row,
        distance: f32::NEG_INFINITY,
        margin: 0.0,
    }
}

/// A query, mapped into the index's centred, scaled and rotated space.
struct Query {
    point: Reused<Vec<f32>>,
    lookup: LookupQuery,
    codes: CodeQuery,
    size: Size,
    /// Added to every estimate: the squared length of the query is not part of an inner product.
    shift: f32,
    /// Distances are this many times as large as estimates.
    unit: f64,
    position: Position,
}

impl Query {
    /// Maps a query into the index's space. `None` if it is too long or not finite, or if it is
    /// zero and the metric needs a direction.
    fn new(index: &IvfIndex, query: &QueryVector) -> Option<Self> {
        let space = &index.space;
        let metric = index.metric();
        let mut point = float_query(query, metric);
        let scale = f64::from(space.scale);
        let mut unit = 1.0 / (scale * scale);
        let mut shift = 0.0;
        if metric != Metric::L2 {
            // Errors grow with the distance between query and centroid, so scale the query to a
            // typical row's length.
            unit = square(&point).sqrt() / scale / 2.0;
            shift = -1.0;
            normalise(&mut point);
            point.iter_mut().for_each(|x| *x /= space.scale);
        }
        point.resize(space.bits(), 0.0);
        space.place(&mut point).filter(|_| unit.is_normal())?;
        let mut codes = vec![0; point.len()];
        Some(Self {
            size: Size::encode(&point, &mut codes),
            codes: code_query(&codes),
            lookup: LookupQuery::new(&point),
            position: Position {
                from_centre: floats::dot(&point, &point),
                addend: -2.0 * shift,
            },
            point,
            shift,
            unit,
        })
    }

    /// The sum of `term` over the elements of the point and the values of stored codes.
    #[inline(always)]
    fn sum_with(&self, codes: &[u8], term: impl Fn(f32, f32) -> f32) -> f32 {
        let mut sums = [0.0; 16];
        let points = self.point.as_chunks::<16>().0;
        for (point, codes) in points.iter().zip(codes.as_chunks::<16>().0) {
            for i in 0..16 {
                sums[i] += term(point[i], decode(codes[i]));
            }
        }
        sums.iter().sum()
    }
}

/// A row that was not ruled out when its list was scanned.
struct Candidate {
    estimate: Estimate,
    /// The row's position among the slots of all blocks.
    slot: usize,
    list: NearList,
    /// Number of lists that were scanned before this row's list.
    rank: u32,
}

/// A list's distance from the query, and the error bounds of its estimates.
#[derive(Clone, Copy)]
struct NearList {
    /// Squared distance from the query to the centroid.
    square: f32,
    /// Standard deviation of an estimate, for a factor of 1.
    spread: f32,
    /// Allowance for rounding.
    slack: f32,
}

/// A row that was a candidate at some time of [`scan_all`].
pub(super) struct Scanned {
    pub(super) row: u32,
    /// Number of lists that were scanned before this row's list.
    pub(super) rank: u32,
    /// The lower bound of the row's distance.
    pub(super) start: f32,
    pub(super) end: f32,
    /// The upper bound of the row's distance, in the unit of estimates.
    pub(super) end_of_estimate: f32,
}

/// The state of one search. All distances are in the unit of estimates.
struct Probe<'a> {
    index: &'a IvfIndex,
    search: &'a IvfSearch<'a>,
    query: Query,
    cancel: &'a Cancel,
    /// A row is ruled out once this many intervals end before its own interval starts.
    k: usize,
    deviations: f32,
    from: f32,
    /// Whether `from` rules out any distance.
    has_start: bool,
    /// No hit is farther than this.
    bound: f32,
    /// The `k` smallest upper bounds of distances. Each `row` is the rank of the candidate's list.
    ends: BinaryHeap<Neighbor>,
    candidates: Vec<Candidate>,
    /// Number of allowed rows in the lists so far.
    seen: usize,
}

/// The candidates of a search. `None` if the query cannot be estimated.
pub(super) fn candidates(
    index: &IvfIndex,
    query: &QueryVector,
    search: &IvfSearch<'_>,
    effort: Effort,
    cancel: &Cancel,
) -> Result<Option<Candidates>, ReadError> {
    let target = search
        .recall
        .filter(|_| search.nprobe.is_none() && effort == Effort::Asked)
        .map(|target| RecallTarget {
            recall: index.target_for(query, target.recall),
            ..target
        });
    let Some(query) = Query::new(index, query) else {
        return Ok(None);
    };
    let scaled = |bound, unbounded| match bound {
        Bound::Included(x) | Bound::Excluded(x) => (f64::from(x) / query.unit) as f32,
        Bound::Unbounded => unbounded,
    };
    let from = scaled(search.within.from, f32::NEG_INFINITY);
    let to = scaled(search.within.to, f32::INFINITY);
    let all = index.nlist.min(index.lists());
    let has_start = from > f32::NEG_INFINITY;
    let rule = target.map(|target| index.rule(target, search.passing));
    // A range search may have too few hits for the stopping rule, so it starts with a fixed number
    // of lists.
    let (rule, default) = match rule {
        Some(rule) if *search.within == DistanceRange::ALL => {
            (Some(rule), width_at(rule.first_step()))
        }
        Some(rule) => (None, rule.typical_width().max(index.nprobe_default())),
        None => (None, index.nprobe_default()),
    };
    let usual = if has_start {
        DEVIATIONS_SAFE
    } else if target.is_some_and(|it| it.recall > RECALL_HIGH) {
        DEVIATIONS_HIGH
    } else {
        DEVIATIONS
    };
    let (k, nprobe, deviations) = match (effort, search.nprobe) {
        (Effort::Exhaustive, _) => (usize::MAX, usize::MAX, DEVIATIONS_SAFE),
        (Effort::Asked, Some(n)) if n >= all => (search.k, usize::MAX, DEVIATIONS_SAFE),
        (Effort::Asked, n) => (search.k, n.unwrap_or(default), usual),
    };
    let mut probe = Probe {
        k: rule.map_or(k, |_| k.max(JUDGED)),
        deviations,
        from,
        has_start,
        bound: to,
        ..Probe::new(index, search, query, cancel)
    };
    with_wide_vectors(
        #[inline(always)]
        || probe.scan_lists(nprobe, rule),
    )?;
    probe.k = k;
    let mut estimates = (index.lists() + probe.seen) as u64;
    let bound = probe.bound;
    let mut found = std::mem::take(&mut probe.candidates);
    found.retain(|c| start(&c.estimate) <= bound);
    let mut rows = if index.is_refined {
        with_wide_vectors(
            #[inline(always)]
            || probe.refine(found, &mut estimates),
        )?
    } else {
        found.iter().map(|c| c.estimate).collect()
    };
    let unscaled = |x: f32| (f64::from(x) * probe.query.unit) as f32;
    for row in &mut rows {
        row.distance = unscaled(row.distance);
        row.margin = unscaled(row.margin);
    }
    let outliers = index.outliers.get().iter().copied();
    rows.extend(outliers.filter(|&row| search.allows(row)).map(unknown));
    Ok(Some(Candidates {
        rows,
        is_pruned: probe.bound < to,
        estimates,
    }))
}

/// Scans all lists of an index that is not read by ranges. `None` if the query cannot be estimated.
pub(super) fn scan_all(
    index: &IvfIndex,
    query: &QueryVector,
    search: &IvfSearch<'_>,
    cancel: &Cancel,
) -> Result<Option<(Vec<Scanned>, Position)>, Cancelled> {
    let Some(query) = Query::new(index, query) else {
        return Ok(None);
    };
    let mut probe = Probe::new(index, search, query, cancel);
    let scanned = with_wide_vectors(
        #[inline(always)]
        || probe.scan_lists(usize::MAX, None),
    );
    scanned.map_err(|_| Cancelled)?;
    let unscaled = |x: f32| (f64::from(x) * probe.query.unit) as f32;
    let scanned = |Candidate { estimate, rank, .. }: &Candidate| Scanned {
        row: estimate.row,
        rank: *rank,
        start: unscaled(start(estimate)),
        end: unscaled(estimate.distance + estimate.margin),
        end_of_estimate: estimate.distance + estimate.margin,
    };
    let scanned = probe.candidates.iter().map(scanned).collect();
    Ok(Some((scanned, probe.query.position)))
}

impl<'a> Probe<'a> {
    /// A search for the nearest rows at any distance.
    fn new(
        index: &'a IvfIndex,
        search: &'a IvfSearch<'a>,
        query: Query,
        cancel: &'a Cancel,
    ) -> Self {
        Self {
            index,
            search,
            query,
            cancel,
            k: search.k,
            deviations: DEVIATIONS,
            from: f32::NEG_INFINITY,
            has_start: false,
            bound: f32::INFINITY,
            ends: BinaryHeap::new(),
            candidates: Vec::with_capacity(256),
            seen: 0,
        }
    }

    /// Scans the `nprobe` nearest lists, and continues while hits may be missing. `rule`, if given,
    /// decides when to stop.
    #[inline(always)]
    fn scan_lists(&mut self, nprobe: usize, rule: Option<Rule>) -> Result<(), ReadError> {
        let index = self.index;
        let mut ranked = RankedLists::new(index, &self.query.codes, self.query.size);
        let list_of = |ranked: &Neighbor| &index.lists.get()[ranked.row as usize];
        let mut read = Vec::new();
        let mut lists = nprobe.clamp(1, ranked.len().max(1));
        let mut rows = self.k.saturating_mul(ROWS_PER_HIT);
        if rule.is_none() && matches!(self.search.allow, AllowedRows::Bits(_)) {
            // The fewer rows pass the filter, the farther the hits are. Count passing rows instead
            // of lists, because they may all be far from the query.
            let passing = self.search.passing as f64;
            let share = lists as f64 / ranked.len() as f64;
            let widening = (self.index.len() as f64 / passing).cbrt();
            rows = rows.max((passing * share * widening) as usize);
        }
        // After the start of a range there may be no row in the nearest lists, however many are scanned.
        let mut doublings = if self.has_start {
            usize::MAX
        } else {
            DOUBLINGS
        };
        for rank in 0..ranked.len() {
            if self.seen >= self.search.passing {
                break;
            }
            if rank >= lists && self.seen >= rows && (!self.has_start || self.ends.len() >= self.k)
            {
                if let Some(rule) = &rule {
                    let seen = evidence(rank, self.ends.as_slice(), self.query.position);
                    let last = *index.steps().end();
                    lists = match index.rules().next(rule, seen, step_of(rank), last) {
                        Next::Stop => break,
                        Next::Widen(step) => width_at(step),
                        Next::Scan => ranked.len(),
                    };
                } else if doublings > 0 && self.expects_more_hits(&mut ranked, rank) {
                    lists = 2 * rank;
                    doublings -= 1;
                } else {
                    break;
                }
            }
            let list = ranked.at(rank);
            let blocks = match &index.ranged {
                None => {
                    let bits = self.query.point.len();
                    let blocks_of = |list| list_of(&list).part(index.blocks.get(), bits + TAIL);
                    // The hardware prefetches the rest of a list, but can't know where it begins.
                    prefetch(&blocks_of(ranked.at(rank + 1))[..bits + TAIL]);
                    blocks_of(list)
                }
                Some(ranged) => {
                    if !ranged.read_codes(list_of(&list), &mut read)? {
                        // Fetch generously: another round trip costs more than lists that turn out
                        // not to be needed.
                        let by_rows = 1.25 * rows as f64 / self.search.passing as f64;
                        let by_rows = (by_rows * ranked.len() as f64) as usize;
                        let typical = rule.map_or(0, |it| it.typical_width().min(ranked.len()));
                        let by_lists = lists.max(typical) * (1 + doublings.min(1));
                        let end = by_lists.max(by_rows).max(rank + rank / 2 + 1);
                        let next = &ranked.first(end)[rank..];
                        return Err(ReadError::Missing(
                            ranged.codes_of(next.iter().map(list_of)),
                        ));
                    }
                    &read[..]
                }
            };
            self.scan_list(list.row as usize, blocks, rank as u32)?;
        }
        Ok(())
    }

    /// Whether the lists after the first `scanned` may have hits. A search that names no `nprobe` was not
    /// tuned to its data, and goes on more readily.
    fn expects_more_hits(&self, ranked: &mut RankedLists, scanned: usize) -> bool {
        let has_hit_from = |rank| self.ends.iter().any(|end| end.row as usize >= rank);
        match self.search.nprobe {
            Some(_) => has_hit_from(scanned / 2),
            None => has_hit_from(scanned / 3) || ranked.ends_in_ties(scanned, scanned << DOUBLINGS),
        }
    }

    #[inline(always)]
    fn scan_list(&mut self, number: usize, blocks: &[u32], rank: u32) -> Result<(), Cancelled> {
        let index = self.index;
        let bits = self.query.point.len();
        let list = &index.lists.get()[number];
        let mut known = None;
        let mut estimates = [0.0; ROWS];
        for (i, block) in blocks.chunks_exact(bits + TAIL).enumerate() {
            self.cancel.check()?;
            let rows = &block[bits + 2 * ROWS..][..(list.rows as usize - i * ROWS).min(ROWS)];
            let allowed = self.search.allowed_among(rows);
            if allowed == 0 {
                continue;
            }
            self.seen += allowed.count_ones() as usize;
            let near = match known {
                Some(near) => near,
                None => *known.insert(self.near_list(list, number)),
            };
            let margin_max = self.deviations * near.spread * list.factor_max + near.slack;
            let bounds = Bounds {
                base: near.square + self.query.shift,
                below: (self.bound + margin_max).next_up(),
            };
            let nearer = self.query.lookup.estimate(block, bounds, &mut estimates);
            if nearer & allowed == 0 {
                continue;
            }
            // Most rows have a smaller margin than the largest. Testing all at once is faster than
            // one branch for each.
            let factors = &block[bits + ROWS..][..ROWS];
            let mut deviations = [0.0; ROWS];
            let mut starts = [0.0; ROWS];
            for j in 0..ROWS {
                deviations[j] = near.spread * f32::from_bits(factors[j]).abs();
                starts[j] = estimates[j] - (self.deviations * deviations[j] + near.slack);
            }
            let beyond = greater(&starts, &[self.bound; ROWS]);
            for j in ones(nearer & allowed & !beyond) {
                let interval = self.interval(rows[j], estimates[j], deviations[j], near.slack);
                let Some((estimate, end)) = interval else {
                    continue;
                };
                self.candidates.push(Candidate {
                    estimate,
                    slot: (list.first_block as usize + i) * ROWS + j,
                    list: near,
                    rank,
                });
                if let Some(distance) = end {
                    let row = rank;
                    self.add_end(Neighbor { row, distance });
                }
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn near_list(&self, list: &List, number: usize) -> NearList {
        let query = &self.query;
        let bits = self.query.point.len();
        let codes = &self.index.centroids.get()[number * bits..][..bits];
        let square = query.sum_with(codes, |q, c| (q - c * list.step) * (q - c * list.step));
        let lengths = query.shift.abs() * (1.0 + list.length * list.length);
        let squares = query.size.square + list.square + list.radius * list.radius + lengths;
        NearList {
            square,
            spread: (CODE_VARIANCE * square + QUERY_WEIGHT * query.lookup.variance()).sqrt(),
            slack: ROUNDING * squares,
        }
    }

    /// Returns a row's estimate, or `None` if the row can't be a hit. Also returns the upper bound
    /// of its distance if the row is certainly not nearer than the search's range.
    #[inline(always)]
    fn interval(
        &self,
        row: u32,
        distance: f32,
        deviation: f32,
        slack: f32,
    ) -> Option<(Estimate, Option<f32>)> {
        let margin = self.deviations * deviation + slack;
        let safe = DEVIATIONS_SAFE * deviation + slack;
        let end = (distance - safe > self.from).then_some(distance + margin);
        let estimate = Estimate {
            row,
            distance,
            margin,
        };
        (start(&estimate) <= self.bound && distance + safe >= self.from).then_some((estimate, end))
    }

    #[inline(always)]
    fn add_end(&mut self, end: Neighbor) {
        if self.ends.len() < self.k {
            self.ends.push(end);
        } else if let Some(mut last) = self.ends.peek_mut()
            && end < *last
        {
            *last = end;
        }
        if let Some(last) = self.ends.peek().filter(|_| self.ends.len() >= self.k) {
            self.bound = self.bound.min(last.distance);
        }
    }

    /// Narrows the intervals by the 8-bit codes, and returns the rows that remain.
    #[inline(always)]
    fn refine(
        &mut self,
        mut found: Vec<Candidate>,
        estimates: &mut u64,
    ) -> Result<Vec<Estimate>, ReadError> {
        found.sort_unstable_by(|a, b| start(&a.estimate).total_cmp(&start(&b.estimate)));
        let bits = self.query.point.len();
        let stride = bits + REFINED_TAIL;
        let index = self.index;
        let refined = index.refined.get();
        let lists = index.lists.get();
        let in_place = |c: &Candidate| &refined[c.slot * stride..][..stride];
        let list_of = |c: &Candidate| {
            &lists[lists.partition_point(|list| list.first_block as usize * ROWS <= c.slot) - 1]
        };
        let mut read = Vec::new();
        let mut ends = TopK::new(self.k, found.len());
        let mut rows = Vec::new();
        // The bound of the 1-bit codes may be too near, and must not leave fewer than `k` rows here.
        let coarse = std::mem::replace(&mut self.bound, f32::INFINITY);
        for (i, candidate) in found.iter().enumerate() {
            self.cancel.check()?;
            if start(&candidate.estimate) > self.bound {
                break;
            }
            let record = match &index.ranged {
                None => {
                    if let Some(ahead) = found.get(i + 2) {
                        prefetch(in_place(ahead));
                    }
                    in_place(candidate)
                }
                Some(ranged) => {
                    if !ranged.read_refined(list_of(candidate), candidate.slot, &mut read) {
                        let next = found[i..].iter().take(i + self.search.k + REFINED_AHEAD);
                        let next = next.take_while(|c| start(&c.estimate) <= self.bound);
                        let next = std::iter::once(candidate).chain(next);
                        return Err(ReadError::Missing(ranged.refined_of(next.map(list_of))));
                    }
                    &read[..]
                }
            };
            *estimates += 1;
            let row = candidate.estimate.row;
            let near = candidate.list;
            let (codes, tail) = record.split_at(bits);
            let [addend, factor] = [0, 1].map(|i| f32::from_le_bytes(tail.as_chunks().0[i]));
            // Use the unquantized query: near a centroid, its rounding error would resemble that of
            // the rows.
            let dot = self.query.sum_with(codes, |q, code| q * code);
            let distance = near.square + self.query.shift + addend + factor * dot;
            // Rounding to a step has a variance of a twelfth. Twice that deviation costs next to nothing.
            let deviation = factor.abs() * (near.square / 3.0).sqrt();
            if let Some((estimate, end)) = self.interval(row, distance, deviation, near.slack) {
                rows.push(estimate);
                if let Some(distance) = end {
                    ends.offer(Neighbor { row, distance });
                    self.bound = ends.farthest().unwrap_or(self.bound);
                }
            }
        }
        rows.retain(|row| start(row) <= self.bound);
        self.bound = self.bound.min(coarse);
        Ok(rows)
    }
}

#[inline(always)]
fn start(estimate: &Estimate) -> f32 {
    estimate.distance - estimate.margin
}
