//! Chooses between a walk and a scan, and says what each costs (docs/internals/search-methods.md).
//!
//! The choice depends only on a [`SearchShape`], never on what is cached, so it is the same on every
//! replica. Costs are nanoseconds on a Xeon of 2 GHz. `benches/methods` checks them.

use crate::{
    search::SearchMethod,
    sign_scan::{CENTRE_SAMPLE, SIGN_DIMS, bits_for},
};

/// A search among fewer rows than this compares their vectors.
const INDEXED_ROWS_MIN: usize = 128;
/// A search is exact if the graph has at most this many rows for each slot of its beam.
const EXACT_ROWS_PER_SLOT: usize = 4;
/// Maximum beam width. In a wider beam, making room for a node takes longer than finding it.
pub(crate) const WIDTH_MAX: usize = 8_192;
/// For each hit beyond this number, a filtered ranked walk with a fixed beam needs two slots.
const HITS_RANKED_WELL: usize = 10;
/// From this fixed beam width on, a filtered walk over links is faster than a ranked one of the same recall.
const RANKED_WIDTH_END: usize = 96;

/// Comparing a vector, among others that are read in order.
const VECTOR: Price = Price(20.0, 0.53);
/// Comparing a vector that is far from the one before.
const SCATTERED_VECTOR: Price = Price(60.0, 0.6);
/// Comparing an 8-bit code, among others that are read in order.
const CODE: Price = Price(6.0, 0.08);
/// Comparing an 8-bit code that is far from the one before.
const SCATTERED_CODE: Price = Price(10.0, 0.1);
/// Estimating a row from its 1-bit code in a stored block.
const SIGNS: Price = Price(1.6, 0.012);
/// Preparing a query for 8-bit codes.
const CODE_QUERY: Price = Price(2_000.0, 2.0);
/// Preparing a query for 1-bit codes.
const SIGN_QUERY: Price = Price(2_000.0, 4.0);
/// Choosing and comparing the first rows of a scan of 1-bit codes.
const SIGN_SCAN: Price = Price(10_000.0, 10.0);
/// One slot in the beam of each kind of walk.
const RANKED_SLOT: Price = Price(600.0, 0.9);
const CODE_SLOT: Price = Price(450.0, 1.3);
const VECTOR_SLOT: Price = Price(800.0, 8.0);
/// The way from the entry of a graph to the query costs as much as this many slots.
const APPROACH_SLOTS: f64 = 12.0;
/// With a filter, a 1-bit code costs this many times as much: between reading it from the blocks that
/// a repeated filter gets, and gathering it.
const FILTERED_SIGNS: f64 = 1.5;
/// For each hit, 1-bit codes leave about this many times the square root of the scanned rows per bit.
const KEPT_PER_HIT: f64 = 4.0;
/// A scan of 1-bit codes takes this many times as long without a recall target, because its wider
/// allowance leaves more rows.
const WIDE_ALLOWANCE: f64 = 1.5;
/// A slot costs this many times as much in a walk that is widened in steps, and judged after each.
const WIDENING: f64 = 1.25;
/// A slot costs this many times as much in a walk over links that keeps passing nodes apart.
const FILTERING: f64 = 1.3;
/// About how many more vectors than hits are compared after a search by codes.
const RESCORED_EXTRA: usize = 8;
/// About how many vectors are compared for each hit of IVF lists.
const RESCORED_PER_LIST_HIT: f64 = 4.0;

/// Nanoseconds for one operation: a fixed part, and a part for each dimension.
#[derive(Clone, Copy)]
struct Price(f64, f64);

impl Price {
    fn at(self, dim: usize) -> f64 {
        self.0 + self.1 * dim as f64
    }
}

/// What a graph has besides its links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GraphCodes {
    /// There is no graph. A scan by 1-bit codes compares the vectors of the rows that remain.
    NoGraph,
    /// Nothing, so searches compare vectors.
    None,
    /// The 8-bit codes of the rows.
    Bytes,
    /// Also blocks, with the 1-bit codes of each row's neighbours.
    Blocks,
}

/// The effort of a walk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BeamWidth {
    /// The width that the client has asked for.
    Fixed(usize),
    /// The width at which a walk is expected to reach its recall target. Its beam also holds the rows
    /// that fail the filter.
    Expected(usize),
}

/// All that decides the method of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SearchShape {
    pub(crate) rows: usize,
    /// Number of rows that pass the filter. `None` without a filter.
    pub(crate) passing: Option<usize>,
    /// Number of hits.
    pub(crate) limit: usize,
    pub(crate) dim: usize,
    pub(crate) codes: GraphCodes,
    pub(crate) width: BeamWidth,
    pub(crate) forced: Option<Forced>,
}

/// What a test or a benchmark makes an index use, whatever it costs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forced {
    /// The kind of walk that the search would use.
    Walk,
    /// This method, if the index has the codes for it.
    Method(SearchMethod),
}

/// The method of a search, and what it is expected to cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The method with which the search begins. A walk may give up, and is then followed by a scan.
    pub method: SearchMethod,
    /// The time for one query vector, in nanoseconds.
    pub nanos: u64,
}

/// Whether a search for `limit` hits among `passing` rows compares all their vectors, whatever its
/// index. An index would save little, since the rows are few or half of them are hits.
#[must_use]
pub fn is_too_small_for_index(passing: usize, limit: usize) -> bool {
    passing < INDEXED_ROWS_MIN || limit >= passing / 2
}

/// The time of a search that ranks `lists` IVF lists and then scans `rows` of their rows, in nanoseconds.
#[must_use]
pub fn lists_nanos(dim: usize, lists: usize, rows: usize, limit: usize) -> u64 {
    let estimates = lists as f64 * CODE.at(dim) + rows as f64 * SIGNS.at(bits_for(dim));
    let rescored = RESCORED_PER_LIST_HIT * limit as f64 * SCATTERED_VECTOR.at(dim);
    (SIGN_QUERY.at(dim) + estimates + rescored) as u64
}

/// The cost of an exact scan that rules out most of `rows` rows by [their codes](crate::FlatCodes), as the
/// number of vectors that a scan without codes compares in the same time.
#[must_use]
pub fn flat_codes_cost(dim: usize, rows: usize) -> usize {
    ((CODE_QUERY.at(dim) + rows as f64 * CODE.at(dim)) / VECTOR.at(dim)) as usize
}

/// All that decides how rows without an index are scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanShape {
    /// The dimension of the vectors, which are neither binary nor sparse.
    pub dim: usize,
    /// The number of allowed rows.
    pub passing: usize,
    /// The number of hits.
    pub k: usize,
}

impl ScanShape {
    /// Whether the scan rules out rows by their 1-bit codes. Otherwise it is exact. That does not
    /// depend on the rows that are not allowed, whose number in a growing segment changes with time.
    #[must_use]
    pub fn uses_signs(&self) -> bool {
        self.among(2 * self.passing).choose().method == SearchMethod::SignScan
    }

    /// The time of the scan by derived 1-bit codes in a column of `rows` rows, in nanoseconds.
    #[must_use]
    pub fn nanos(&self, rows: usize) -> u64 {
        self.among(rows).by(SearchMethod::SignScan).nanos
    }

    fn among(&self, rows: usize) -> SearchShape {
        SearchShape {
            rows,
            passing: Some(self.passing),
            limit: self.k,
            dim: self.dim,
            codes: GraphCodes::NoGraph,
            width: BeamWidth::Expected(0),
            forced: None,
        }
    }
}

impl SearchShape {
    /// The cheapest method that serves this search.
    pub(crate) fn choose(&self) -> Choice {
        let width = match self.width {
            BeamWidth::Fixed(width) => width,
            BeamWidth::Expected(_) => self.limit,
        };
        if is_too_small_for_index(self.passing(), self.limit)
            || self.rows <= width.saturating_mul(EXACT_ROWS_PER_SLOT)
        {
            return self.by(SearchMethod::ExactScan);
        }
        let scan = self.scan();
        let walk = self.by(self.walk());
        let is_cheaper = match (self.forced, self.width) {
            (_, BeamWidth::Expected(width)) if width > WIDTH_MAX.min(self.rows) => false,
            (Some(Forced::Method(method)), _) => method.is_walk(),
            (Some(Forced::Walk), _) => true,
            (None, _) => walk.nanos < scan.nanos,
        };
        if is_cheaper && self.can_use(walk.method) {
            walk
        } else {
            scan
        }
    }

    /// The cheapest scan.
    pub(crate) fn scan(&self) -> Choice {
        use SearchMethod::{CodeScan, ExactScan, SignScan};
        if let Some(scan) = self.forced_method().filter(|it| !it.is_walk()) {
            return self.by(scan);
        }
        let others = [CodeScan, SignScan].into_iter();
        let others = others.filter(|&it| self.can_use(it)).map(|it| self.by(it));
        others.fold(self.by(ExactScan), |best, other| {
            std::cmp::min_by_key(best, other, |it| it.nanos)
        })
    }

    /// The kind of walk that is the fastest for its recall.
    pub(crate) fn walk(&self) -> SearchMethod {
        if let Some(walk) = self.forced_method().filter(|it| it.is_walk()) {
            return walk;
        }
        match (self.codes, self.width) {
            (GraphCodes::NoGraph | GraphCodes::None, _) => SearchMethod::VectorWalk,
            (GraphCodes::Bytes, _) => SearchMethod::CodeWalk,
            (GraphCodes::Blocks, BeamWidth::Fixed(width)) if self.passing.is_some() => {
                // The more hits, the closer together the last of them are, and the more of them are
                // estimated too far.
                let can_rank = width.saturating_add(HITS_RANKED_WELL) / 2 >= self.limit;
                if can_rank && width < RANKED_WIDTH_END {
                    SearchMethod::RankedWalk
                } else {
                    SearchMethod::CodeWalk
                }
            }
            (GraphCodes::Blocks, _) => SearchMethod::RankedWalk,
        }
    }

    fn forced_method(&self) -> Option<SearchMethod> {
        match self.forced? {
            Forced::Method(method) => self.can_use(method).then_some(method),
            Forced::Walk => None,
        }
    }

    /// Whether the index has what a method needs for this search.
    fn can_use(&self, method: SearchMethod) -> bool {
        let has_codes = matches!(self.codes, GraphCodes::Bytes | GraphCodes::Blocks);
        let has_blocks = self.codes == GraphCodes::Blocks;
        match method {
            SearchMethod::RankedWalk => has_blocks,
            SearchMethod::CodeWalk | SearchMethod::CodeScan => has_codes,
            SearchMethod::VectorWalk => self.codes == GraphCodes::None,
            SearchMethod::SignScan => {
                // The encoder of a growing segment comes from its first rows.
                self.codes != GraphCodes::None
                    && SIGN_DIMS.contains(&self.dim)
                    && self.passing() >= CENTRE_SAMPLE
            }
            SearchMethod::ExactScan => true,
            SearchMethod::IvfLists => false,
        }
    }

    /// The beam width at which a walk of this kind costs as much as the cheapest scan.
    pub(crate) fn width_max(&self, walk: SearchMethod) -> usize {
        match self.forced {
            Some(Forced::Method(method)) if !method.is_walk() => return 0,
            Some(_) => return (self.rows / EXACT_ROWS_PER_SLOT).min(WIDTH_MAX),
            None => {}
        }
        let slots = (self.scan().nanos as f64 - self.overhead(walk)) / self.slot(walk);
        ((slots - APPROACH_SLOTS) as usize).min(WIDTH_MAX)
    }

    /// The cost of the search by this method.
    pub(crate) fn by(&self, method: SearchMethod) -> Choice {
        let passing = self.passing() as f64;
        // The fewer rows pass, the less a scan gains from reading them in order.
        let per_row = |in_order, scattered| {
            self.share() * self.of(in_order) + (1.0 - self.share()) * self.of(scattered)
        };
        let nanos = match method {
            SearchMethod::ExactScan | SearchMethod::IvfLists => {
                passing * per_row(VECTOR, SCATTERED_VECTOR)
            }
            SearchMethod::CodeScan => passing * per_row(CODE, SCATTERED_CODE),
            SearchMethod::SignScan => {
                let read = (FILTERED_SIGNS * passing).min(self.rows as f64);
                let bits = bits_for(self.dim);
                let per_hit = KEPT_PER_HIT * (passing / bits as f64).sqrt();
                let kept = (per_hit * self.limit as f64).min(passing);
                let allowance = match self.width {
                    BeamWidth::Fixed(_) => WIDE_ALLOWANCE,
                    BeamWidth::Expected(_) => 1.0,
                };
                let compared = match self.codes {
                    GraphCodes::NoGraph => SCATTERED_VECTOR,
                    _ => SCATTERED_CODE,
                };
                self.of(SIGN_SCAN) + allowance * read * SIGNS.at(bits) + kept * self.of(compared)
            }
            walk => (APPROACH_SLOTS + self.slots(walk)) * self.slot(walk),
        };
        Choice {
            method,
            nanos: (nanos + self.overhead(method)) as u64,
        }
    }

    /// What a method spends on preparing the query, and on comparing its best rows exactly.
    fn overhead(&self, method: SearchMethod) -> f64 {
        let rescored = self.limit.saturating_add(RESCORED_EXTRA) as f64;
        let by_codes = self.of(CODE_QUERY) + rescored * self.of(SCATTERED_VECTOR);
        match method {
            SearchMethod::ExactScan | SearchMethod::IvfLists | SearchMethod::VectorWalk => 0.0,
            SearchMethod::SignScan if self.codes == GraphCodes::NoGraph => self.of(SIGN_QUERY),
            SearchMethod::CodeWalk | SearchMethod::CodeScan => by_codes,
            SearchMethod::RankedWalk | SearchMethod::SignScan => by_codes + self.of(SIGN_QUERY),
        }
    }

    fn slot(&self, walk: SearchMethod) -> f64 {
        let widening = match self.width {
            BeamWidth::Fixed(_) => 1.0,
            BeamWidth::Expected(_) => WIDENING,
        };
        widening
            * self.of(match walk {
                SearchMethod::RankedWalk => RANKED_SLOT,
                SearchMethod::VectorWalk => VECTOR_SLOT,
                _ => CODE_SLOT,
            })
    }

    /// The beam width of a walk without a filter that costs as much as this one.
    pub(crate) fn slots(&self, walk: SearchMethod) -> f64 {
        let (BeamWidth::Fixed(width) | BeamWidth::Expected(width)) = self.width;
        if !self.walks_among_passing_rows() {
            width as f64
        } else if walk == SearchMethod::RankedWalk {
            let (passing, detour) = self.ranked_pool(width);
            passing as f64 + detour as f64 / self.share()
        } else {
            FILTERING * self.settled(width) as f64 / self.share()
        }
    }

    /// For a filtered ranked walk with the beam `width`: how many passing nodes it expands, and how many
    /// of them must be nearer than a failing node for that not to be expanded.
    pub(crate) fn ranked_pool(&self, width: usize) -> (usize, usize) {
        let passing = (width as f64 * (2.0 - self.share() / 2.0)) as usize;
        (passing, passing.div_ceil(3))
    }

    /// How many passing nodes a filtered walk over links must settle.
    ///
    /// A walk with beam width ef explores ef nodes around the query. If a share p of all nodes
    /// passes, then measurements show that ef * sqrt(p) passing nodes must be settled for the same
    /// recall.
    pub(crate) fn settled(&self, width: usize) -> usize {
        ((width as f64 * self.share().sqrt()).ceil() as usize).max(self.limit)
    }

    /// Whether the beam holds only rows that pass a filter.
    fn walks_among_passing_rows(&self) -> bool {
        self.passing.is_some() && matches!(self.width, BeamWidth::Fixed(_))
    }

    pub(crate) fn passing(&self) -> usize {
        self.passing.unwrap_or(self.rows)
    }

    fn share(&self) -> f64 {
        self.passing().max(1) as f64 / self.rows.max(1) as f64
    }

    fn of(&self, price: Price) -> f64 {
        price.at(self.dim)
    }
}

#[cfg(test)]
mod tests {
    use super::{SearchMethod::*, *};

    fn shape(rows: usize, dim: usize, width: BeamWidth) -> SearchShape {
        SearchShape {
            rows,
            passing: None,
            limit: 10,
            dim,
            codes: GraphCodes::Blocks,
            width,
            forced: None,
        }
    }

    #[test]
    fn a_narrower_filter_leads_from_a_walk_to_scans_and_costs_no_more_than_a_scan_of_all_rows() {
        let all = shape(100_000, 768, BeamWidth::Fixed(64));
        let choices = [100_000, 5_000, 200, 127].map(|passing| {
            let passing = Some(passing);
            SearchShape { passing, ..all }.choose()
        });
        let methods = choices.map(|it| it.method);
        assert_eq!(methods, [RankedWalk, SignScan, CodeScan, ExactScan]);
        assert!(choices.iter().all(|it| it.nanos < all.scan().nanos));
    }

    #[test]
    fn a_walk_gives_up_at_the_width_from_which_a_search_begins_with_a_scan() {
        for (rows, dim) in [(20_000, 32), (50_000, 128), (300_000, 1_536)] {
            let at = |width| shape(rows, dim, BeamWidth::Expected(width));
            let widest = at(10).width_max(RankedWalk);
            assert_eq!(at(widest - 1).choose().method, RankedWalk);
            assert!(!at(widest + 1).choose().method.is_walk());
        }
    }

    #[test]
    fn the_dimension_moves_the_point_from_which_a_scan_is_cheaper() {
        let method = |dim| shape(50_000, dim, BeamWidth::Expected(330)).choose().method;
        assert_eq!([128, 1_536].map(method), [SignScan, RankedWalk]);
    }

    #[test]
    fn a_search_that_is_promised_to_be_exact_is_so_whatever_it_costs() {
        let wide = shape(100_000, 768, BeamWidth::Fixed(25_000));
        let greedy = SearchShape {
            limit: 50_000,
            width: BeamWidth::Expected(usize::MAX),
            ..wide
        };
        for forced in [None, Some(Forced::Walk), Some(Forced::Method(SignScan))] {
            for shape in [wide, greedy] {
                assert_eq!(SearchShape { forced, ..shape }.choose().method, ExactScan);
            }
        }
    }
}
