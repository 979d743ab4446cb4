//! Chooses the links of a row among its nearest neighbours: Algorithm 4 of arXiv:1603.09320.

use std::cmp::Ordering;

use super::graph::RowDistances;

/// An outgoing link: its target row and its distance.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Link {
    pub(super) distance: f32,
    pub(super) row: u32,
}

impl Link {
    /// The order of links: by distance, then row.
    pub(super) fn nearer(&self, other: &Self) -> Ordering {
        let by_distance = self.distance.total_cmp(&other.distance);
        by_distance.then((self.row & !KNOWN).cmp(&(other.row & !KNOWN)))
    }
}

/// At most `1 / EQUAL_SHARE` of a row's links may lead to equal rows. Otherwise a large group of
/// equal rows would have no links that lead out of it.
const EQUAL_SHARE: usize = 4;

/// A flag bit in a candidate's row number, set if an earlier selection found the link diverse. Real
/// row numbers never have this bit.
const KNOWN: u32 = 1 << 31;

/// The links of a row.
#[derive(Clone, Default)]
pub(super) struct Chosen {
    pub(super) links: Vec<Link>,
    /// The number of leading links that are diverse: none of them makes another redundant.
    pub(super) diverse: usize,
}

/// Selects a row's links from candidates. It is reused between rows to avoid allocations.
#[derive(Default)]
pub(super) struct Chooser {
    /// The candidate links to choose from.
    pub(super) candidates: Vec<Link>,
    passed_over: Vec<Link>,
    /// The chosen rows, roughly in the order of how often they make another one unnecessary.
    tried: Vec<u32>,
    /// The rows of `tried` that lack the [`KNOWN`] flag.
    tried_new: Vec<u32>,
}

impl Chooser {
    /// All candidates, nearest first, if there are at most `max`. Otherwise as [`Self::choose_diverse`].
    pub(super) fn choose<D: RowDistances>(
        &mut self,
        distances: &D,
        min: usize,
        max: usize,
        known: usize,
    ) -> Chosen {
        if self.candidates.len() <= max {
            self.candidates.sort_unstable_by(Link::nearer);
            return Chosen {
                links: self.candidates.clone(),
                diverse: 0,
            };
        }
        self.choose_diverse(distances, min, max, known)
    }

    /// At most `max` of the candidates, nearest first.
    ///
    /// A candidate is skipped if it is nearer to a chosen one than to the row: it can be reached
    /// through that one. So links lead in different directions, and far ones remain. If fewer than
    /// `min` are left, the nearest of those that were skipped are added.
    ///
    /// The first `known` candidates are the diverse ones of an earlier choice, and are not compared with each other again.
    pub(super) fn choose_diverse<D: RowDistances>(
        &mut self,
        distances: &D,
        min: usize,
        max: usize,
        known: usize,
    ) -> Chosen {
        for candidate in &mut self.candidates[..known] {
            candidate.row |= KNOWN;
        }
        self.candidates.sort_unstable_by(Link::nearer);
        self.passed_over.clear();
        self.tried.clear();
        self.tried_new.clear();
        let mut links = Vec::with_capacity(max);
        let equal_max = max.div_ceil(EQUAL_SHARE);
        for (i, &Link { distance, row }) in self.candidates.iter().enumerate() {
            if let Some(ahead) = self.candidates.get(i + 3) {
                distances.prefetch(ahead.row & !KNOWN);
            }
            if links.len() >= equal_max && distances.means_equal(distance) {
                continue;
            }
            let known = row & KNOWN != 0;
            let row = row & !KNOWN;
            let tried = if known {
                &mut self.tried_new
            } else {
                &mut self.tried
            };
            if let Some(at) = tried
                .iter()
                .position(|&other| distances.is_shortcut(row, other, distance))
            {
                tried.swap(at, at / 2);
                self.passed_over.push(Link { distance, row });
                continue;
            }
            self.tried.push(row);
            if !known {
                self.tried_new.push(row);
            }
            links.push(Link { distance, row });
            if links.len() == max {
                break;
            }
        }
        let diverse = links.len();
        links.extend(self.passed_over.iter().take(min.saturating_sub(diverse)));
        Chosen { links, diverse }
    }
}
