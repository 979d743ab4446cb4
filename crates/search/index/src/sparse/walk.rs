//! Finds the best rows in several lists, without reading most of them: block-max MaxScore.
//!
//! The lists are in the order in which their contributions are added. Once `k` hits are known, a
//! row must exceed the lowest of their scores. Trailing lists whose upper bounds together can't
//! reach that score are only probed for rows that other lists produce. The other lists, called
//! **essential**, are read in row order, skipping blocks whose upper bound is too low.
//!
//! Leaving out a row needs a bound that holds after rounding. Sums of f32 in the same order are monotonic, so a
//! sum of largest parts bounds a score exactly if nothing was added in another order. Where that is
//! not so, `slack` covers all rounding.

use super::{cursor::Cursor, lists::RANGE, scores::Scores};
use crate::{
    allow::AllowedRows,
    kernel::{ordered, with_wide_vectors},
    search::{Cancel, Cancelled, DistanceRange, Neighbor, TopK},
};
use std::ops::Bound;

/// Maximum size of a window: the rows whose scores are accumulated at a time.
const WINDOW: usize = 1 << 15;
/// The window size if the rows have many postings. Its sums fit the L1 cache.
const DENSE_WINDOW: usize = 1 << 11;
/// The first window is small, so that a score threshold for pruning is known early.
const FIRST_WINDOW: usize = 1 << 9;
/// Windows grow until they have this many postings.
const POSTINGS: usize = 256;
/// If at least one row in this many has a posting, it is faster to look at all sums than to remember which rows have
/// one.
const MANY: usize = 32;
/// Maximum number of lists for which bounds are recomputed per row range. With more lists, that
/// costs more than it saves.
const FEW_LISTS: usize = 8;

/// The parameters of a search in the posting lists.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) k: usize,
    pub(super) allow: AllowedRows<'a>,
    pub(super) within: &'a DistanceRange,
    pub(super) cancel: &'a Cancel,
    /// Data row to segment row, if they differ.
    pub(super) segment_rows: Option<&'a [u32]>,
    /// Number of data rows.
    pub(super) len: usize,
}

impl Request<'_> {
    #[inline]
    pub(super) fn allows(&self, row: u32) -> bool {
        match (self.allow, self.segment_rows) {
            (AllowedRows::All, _) => true,
            (AllowedRows::Bits(bits), None) => bits.get(row as usize),
            (AllowedRows::Bits(bits), Some(rows)) => {
                (rows.get(row as usize)).is_some_and(|&row| bits.get(row as usize))
            }
        }
    }
}

/// Whether a score of at most `bound` may exceed `floor`. True if either is NaN: a NaN `floor`
/// admits everything, and a NaN score ranks last but is still a hit.
#[inline(always)]
fn may_exceed(bound: f32, floor: f32) -> bool {
    bound > floor || bound.is_nan() || floor.is_nan()
}

/// A row with its partial score from the essential lists.
#[derive(Clone, Copy)]
struct Candidate {
    row: u32,
    score: f32,
}

/// Upper bounds on what groups of posting lists can add to a row's score.
#[derive(Default)]
struct Limits {
    /// For each list, the upper bound on a score that comes only from this list and later lists.
    alone: Vec<f32>,
    /// For each list, the upper bound on what this list and later lists add to an existing partial
    /// score.
    rest: Vec<f32>,
    /// For each list, the upper bound on the contribution of all other lists.
    others: Vec<f32>,
}

impl Limits {
    /// Recomputes the bounds from `largest`, the maximum contribution of each list. `slack` covers
    /// rounding.
    fn set(&mut self, largest: &[f32], slack: f32) {
        let lists = largest.len();
        self.alone.clear();
        self.alone.resize(lists + 1, 0.0);
        self.rest.clone_from(&self.alone);
        let mut sum = 0.0;
        for list in (0..lists).rev() {
            sum += largest[list];
            let later = lists - list;
            // Two numbers have the same sum in either order.
            self.alone[list] = if later > 2 { sum + slack } else { sum };
            self.rest[list] = if later > 1 { sum + slack } else { sum };
        }
        self.others.clear();
        self.others.extend((0..lists).map(|list| match lists {
            1 => 0.0,
            2 => largest[1 - list],
            _ => sum - largest[list] + slack,
        }));
    }

    /// Returns the number of essential lists, counted from the first. A row that occurs only in
    /// later lists can't exceed `floor`.
    fn essential(&self, floor: f32) -> usize {
        let is_enough = |&bound: &f32| !may_exceed(bound, floor);
        let lists = self.alone.len() - 1;
        self.alone[..lists]
            .iter()
            .position(is_enough)
            .unwrap_or(lists)
    }
}

struct Walk<'a, S> {
    request: Request<'a>,
    cursors: Vec<Cursor<'a, S>>,
    /// Score bounds that hold for all rows.
    all: Limits,
    /// Tighter score bounds for the range of rows that is being read.
    near: Limits,
    /// An allowance for the rounding error of a whole score.
    slack: f32,
    top: TopK,
    /// The score that a row must exceed to be a hit. NaN until there is such a threshold.
    floor: f32,
    candidates: Vec<Candidate>,
}

/// The best rows by the lists of `cursors`, as data rows, nearest first.
pub(super) fn search<S: Scores>(
    cursors: Vec<Cursor<'_, S>>,
    request: Request<'_>,
) -> Result<Vec<Neighbor>, Cancelled> {
    let mut walk = Walk::new(cursors, request);
    // Allocated lazily, because many searches need no window.
    let mut window = None;
    let mut size = FIRST_WINDOW / 2;
    let mut from = Some(0);
    while let Some(row) = from {
        request.cancel.check()?;
        from = match walk.all.essential(walk.floor) {
            0 => None,
            1 => walk.read_block(row),
            essential => {
                let window = window.get_or_insert_with(Window::new);
                size = (size * 2).min(walk.window_size(essential));
                walk.read_window(row, essential, size, window)
            }
        };
    }
    Ok(walk.top.into_sorted())
}

impl<'a, S: Scores> Walk<'a, S> {
    fn new(cursors: Vec<Cursor<'a, S>>, request: Request<'a>) -> Self {
        let lists = cursors.len();
        let magnitude: f32 = (cursors.iter())
            .map(|cursor| cursor.largest.max(-cursor.smallest))
            .sum();
        // Each addition is off by half a unit in the last place of a sum that is at most `magnitude`.
        let slack = magnitude * (lists + 2) as f32 * f32::EPSILON;
        let largest: Vec<f32> = cursors.iter().map(|cursor| cursor.largest).collect();
        let mut all = Limits::default();
        all.set(&largest, slack);
        let floor = match request.within.to {
            Bound::Unbounded => f32::NAN,
            Bound::Included(farthest) => (-farthest).next_down(),
            Bound::Excluded(farthest) => -farthest,
        };
        Self {
            top: TopK::new(request.k, request.len),
            request,
            cursors,
            all,
            near: Limits::default(),
            slack,
            floor,
            candidates: Vec::new(),
        }
    }

    /// Computes the score bounds for the rows `from..=last`, which are often much tighter than
    /// those for all rows.
    #[inline]
    fn look_near(&mut self, from: u32, last: u32) {
        let mut largest = [0.0; FEW_LISTS];
        let lists = self.cursors.len();
        if lists <= FEW_LISTS {
            for (largest, cursor) in largest.iter_mut().zip(&mut self.cursors) {
                *largest = cursor.largest_until(from, last);
            }
            self.near.set(&largest[..lists], self.slack);
        } else {
            self.near.alone.clone_from(&self.all.alone);
            self.near.rest.clone_from(&self.all.rest);
            self.near.others.clone_from(&self.all.others);
        }
    }

    /// Reads one block of the first list, the only essential one. Returns the row to continue from.
    fn read_block(&mut self, from: u32) -> Option<u32> {
        let mut row = from;
        while self.cursors[0].seek(row) {
            let last = self.cursors[0].last_row();
            let largest = self.cursors[0].block_largest();
            if may_exceed(largest + self.all.rest[1], self.floor) {
                self.look_near(row, last);
                if self.near.essential(self.floor) > 0 {
                    let rest = self.near.rest[1];
                    self.candidates.clear();
                    let (rows, parts) = self.cursors[0].postings(row);
                    for (&row, &score) in rows.iter().zip(parts) {
                        if may_exceed(score + rest, self.floor) && self.request.allows(row) {
                            self.candidates.push(Candidate { row, score });
                        }
                    }
                    self.complete(1);
                    return last.checked_add(1);
                }
            }
            row = last.checked_add(1)?;
        }
        None
    }

    /// Chooses how many rows the next window covers.
    fn window_size(&self, essential: usize) -> usize {
        let postings: usize = self.cursors[..essential].iter().map(Cursor::count).sum();
        let rows = POSTINGS * self.request.len / postings.max(1);
        rows.next_power_of_two().clamp(DENSE_WINDOW, WINDOW)
    }

    /// Accumulates the scores of the next `size` rows from the first `essential` lists, skipping
    /// lists that can't matter for those rows. Returns the row to continue from.
    fn read_window(
        &mut self,
        from: u32,
        essential: usize,
        size: usize,
        window: &mut Window,
    ) -> Option<u32> {
        let cursors = &mut self.cursors[..essential];
        let from = cursors
            .iter_mut()
            .filter_map(|cursor| cursor.next(from))
            .min()?;
        // Whole ranges have tighter bounds. No row comes twice, because windows have whole ranges too.
        let from = from - from % RANGE as u32;
        let to = from.saturating_add(size as u32);
        self.look_near(from, to - 1);
        let floor = self.floor;
        let essential = self.near.essential(floor);
        let cursors = &mut self.cursors[..essential];
        let postings: usize = cursors.iter().map(Cursor::count).sum();
        // Rows without any posting have a sum of 0, which a scan of all sums must not mistake for a
        // score.
        let many = postings * MANY > self.request.len && floor >= 0.0 && self.slack.is_finite();
        for (cursor, &others) in cursors.iter_mut().zip(&self.near.others) {
            // If a list has no negative contributions, omitting one only lowers a row's score. So a
            // block whose rows can't reach the threshold may be skipped.
            let only_adds = cursor.smallest >= 0.0;
            let needed = |largest: f32| !only_adds || may_exceed(largest + others, floor);
            cursor.window(from, to, needed, |rows, parts| {
                if many {
                    window.add::<false>(from, rows, parts);
                } else {
                    window.add::<true>(from, rows, parts);
                }
            });
        }
        let request = &self.request;
        let candidates = &mut self.candidates;
        let rest = self.near.rest[essential];
        candidates.clear();
        let each = |at: u32, score: f32| {
            let row = from + at;
            if may_exceed(score + rest, floor) && request.allows(row) {
                candidates.push(Candidate { row, score });
            }
        };
        if essential == 0 {
            // Nothing was added.
        } else if many {
            window.take_all(size, |largest| may_exceed(largest + rest, floor), each);
        } else {
            window.take_touched(each);
            candidates.sort_unstable_by_key(|candidate| candidate.row);
            candidates.dedup_by(|again, first| {
                let same = again.row == first.row;
                if same {
                    first.score += again.score;
                }
                same
            });
        }
        self.complete(essential);
        (to < u32::MAX).then_some(to)
    }

    /// Completes the candidates' scores with the lists from `first` on, and keeps the best hits.
    fn complete(&mut self, first: usize) {
        let floor = self.floor;
        for (list, cursor) in self.cursors.iter_mut().enumerate().skip(first) {
            let rest = self.near.rest[list];
            let later = self.near.rest[list + 1];
            self.candidates.retain_mut(|candidate| {
                let Candidate { row, score } = *candidate;
                let needed = |part: f32| may_exceed(score + part + later, floor);
                let part = may_exceed(score + rest, floor)
                    .then(|| cursor.part_of(row, needed))
                    .flatten();
                candidate.score += part.unwrap_or(0.0);
                part.is_some()
            });
        }
        for &Candidate { row, score } in &self.candidates {
            if !may_exceed(score, self.floor) {
                continue;
            }
            let distance = ordered(-score);
            if distance != 0.0 && self.request.within.contains(distance) {
                self.top.offer(Neighbor { row, distance });
                if let Some(farthest) = self.top.farthest() {
                    // `max` ignores a NaN operand.
                    self.floor = self.floor.max(-farthest);
                }
            }
        }
    }
}

/// The score accumulators for a window of consecutive rows.
struct Window {
    sums: Box<[f32; WINDOW]>,
    /// Rows that have received a contribution. A row is listed twice if its sum returned to 0 in
    /// between.
    touched: Vec<u32>,
}

impl Window {
    fn new() -> Self {
        Self {
            sums: Box::new([0.0; WINDOW]),
            touched: Vec::new(),
        }
    }

    /// Adds the parts of `rows`, which are from `from` on and inside the window. With `TOUCH`, remembers the rows.
    #[inline]
    fn add<const TOUCH: bool>(&mut self, from: u32, rows: &[u32], parts: &[f32]) {
        for (row, part) in rows.iter().zip(parts) {
            let at = row.wrapping_sub(from) % WINDOW as u32;
            let sum = &mut self.sums[at as usize];
            if TOUCH && *sum == 0.0 {
                self.touched.push(at);
            }
            *sum += part;
        }
    }

    /// Calls `each` with the remembered rows, and clears the window. If a row comes twice, its sum is 0 the second time.
    #[inline]
    fn take_touched(&mut self, mut each: impl FnMut(u32, f32)) {
        for at in self.touched.drain(..) {
            each(at, std::mem::take(&mut self.sums[at as usize]));
        }
    }

    /// Scans the first `size` sums in groups of 64, and calls `each` for the rows of every group
    /// whose largest sum is `needed`. Clears the window. No sum may be NaN.
    #[inline]
    fn take_all(
        &mut self,
        size: usize,
        needed: impl Fn(f32) -> bool,
        mut each: impl FnMut(u32, f32),
    ) {
        const NEAR: usize = 64;
        let mut largest = [0.0; WINDOW / NEAR];
        let largest = &mut largest[..size / NEAR];
        with_wide_vectors(
            #[inline(always)]
            || {
                for (largest, sums) in largest.iter_mut().zip(self.sums.as_chunks::<NEAR>().0) {
                    let mut lanes = [f32::NEG_INFINITY; 8];
                    for sums in sums.as_chunks::<8>().0 {
                        for (lane, &sum) in lanes.iter_mut().zip(sums) {
                            *lane = if sum > *lane { sum } else { *lane };
                        }
                    }
                    *largest = lanes.into_iter().fold(f32::NEG_INFINITY, f32::max);
                }
            },
        );
        for (i, _) in largest.iter().enumerate().filter(|(_, sum)| needed(**sum)) {
            for at in i * NEAR..(i + 1) * NEAR {
                each(at as u32, self.sums[at]);
            }
        }
        self.sums[..size].fill(0.0);
    }
}
