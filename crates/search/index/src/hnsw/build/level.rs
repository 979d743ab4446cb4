//! The link lists of one level, in flat arrays.

use super::neighbours::{Chosen, Link};
use crate::{
    aligned::Aligned,
    kernel::{prefetch, prefetch_line},
};

/// The link lists of one graph level, with at most `width` links each. Distances are stored
/// separately from target rows, because searches read only the rows.
pub(super) struct Level {
    width: usize,
    lengths: Vec<u16>,
    /// [`Chosen::diverse`] of each list.
    diverse: Vec<u16>,
    rows: Aligned<u32>,
    distances: Vec<f32>,
}

impl Level {
    /// Creates `lists` empty link lists. `width` is at most 510, twice the largest M.
    pub(super) fn new(lists: usize, width: usize) -> Self {
        Self {
            width,
            lengths: vec![0; lists],
            diverse: vec![0; lists],
            rows: Aligned::zeros(lists * width),
            distances: vec![0.0; lists * width],
        }
    }

    /// Number of rows on this level.
    pub(super) fn rows(&self) -> usize {
        self.lengths.len()
    }

    /// Maximum number of links in a list.
    pub(super) fn width(&self) -> usize {
        self.width
    }

    #[inline(always)]
    fn range(&self, list: usize) -> std::ops::Range<usize> {
        let start = list * self.width;
        start..start + usize::from(self.lengths[list])
    }

    /// The rows in a list.
    #[inline(always)]
    pub(super) fn links(&self, list: usize) -> &[u32] {
        &self.rows[self.range(list)]
    }

    /// Prefetches what [`Self::links`] will read.
    #[inline(always)]
    pub(super) fn prefetch(&self, list: usize) {
        prefetch_line(&self.lengths[list]);
        prefetch(&self.rows[list * self.width..][..self.width]);
    }

    /// The links of a list with their distances.
    pub(super) fn iter(&self, list: usize) -> impl Iterator<Item = Link> {
        let range = self.range(list);
        let rows = self.rows[range.clone()].iter();
        let links = rows.zip(&self.distances[range]);
        links.map(|(&row, &distance)| Link { distance, row })
    }

    /// Number of leading links of a list that are known not to make each other redundant.
    pub(super) fn diverse(&self, list: usize) -> usize {
        self.diverse[list].into()
    }

    /// Replaces a list. There are at most `width` links.
    pub(super) fn set(&mut self, list: usize, chosen: &Chosen) {
        self.diverse[list] = chosen.diverse as u16;
        self.lengths[list] = 0;
        let fits = self.extend(list, chosen.links.iter().copied());
        assert!(fits, "more links than a list can have");
    }

    /// Appends to a list. Returns `false`, and changes nothing, if the links do not fit.
    pub(super) fn extend(
        &mut self,
        list: usize,
        links: impl ExactSizeIterator<Item = Link>,
    ) -> bool {
        let end = self.range(list).end;
        let length = usize::from(self.lengths[list]) + links.len();
        if length > self.width {
            return false;
        }
        for (at, link) in (end..).zip(links) {
            self.rows[at] = link.row;
            self.distances[at] = link.distance;
        }
        self.lengths[list] = length as u16;
        true
    }
}
