//! Orders the lists by how likely each is to have hits of a query.

use holdfast_types::Metric;

use super::{index::IvfIndex, kmeans::Size};
use crate::{
    kernel::{codes::CodeQuery, ordered},
    search::Neighbor,
};

/// Minimum number of lists that are sorted at a time.
const SORTED_MIN: usize = 48;
/// Each sorting step makes the sorted part this many times as long.
const SORTED_GROWTH: usize = 4;
/// Lists tie if their distances differ by less than this share of what a wider search would add.
const TIE: f32 = 0.02;

/// The lists of an index, each as its number and its distance from a query. Most searches scan only a
/// few lists, so they are sorted as they are asked for.
pub(super) struct RankedLists {
    lists: Vec<Neighbor>,
    /// The number of lists that have their final places.
    sorted: usize,
}

impl RankedLists {
    /// Ranks the lists for a query, which is given as a quantized point.
    #[inline(always)]
    pub(super) fn new(index: &IvfIndex, query: &CodeQuery, size: Size) -> Self {
        let centroids = index.centroids.get().chunks_exact(query.stride());
        let mut lists = Vec::with_capacity(index.lists());
        for ((list, codes), row) in index.lists.get().iter().zip(centroids).zip(0..) {
            let dot = query.dot(codes) as f32 * size.step * list.step;
            let square = size.square + list.square - 2.0 * dot;
            let product = (1.0 + list.length * list.length - square) / 2.0;
            let distance = ordered(match index.metric() {
                Metric::Cosine => -product / list.length,
                Metric::Ip => -product,
                _ => square,
            });
            lists.push(Neighbor { row, distance });
        }
        if index.metric() == Metric::Ip {
            advance_wide_lists(&mut lists, index);
        }
        Self { lists, sorted: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.lists.len()
    }

    /// The first `count` lists in order, or all if there are fewer.
    pub(super) fn first(&mut self, count: usize) -> &[Neighbor] {
        let count = count.min(self.len());
        if count > self.sorted {
            let end = count.max(SORTED_GROWTH * self.sorted).max(SORTED_MIN);
            let end = end.min(self.len());
            let rest = &mut self.lists[self.sorted..];
            let step = end - self.sorted;
            if step < rest.len() {
                rest.select_nth_unstable(step);
            }
            rest[..step].sort_unstable();
            self.sorted = end;
        }
        &self.lists[..count]
    }

    /// The list with this rank, or the last one if there are too few. There must be a list.
    #[inline(always)]
    pub(super) fn at(&mut self, rank: usize) -> Neighbor {
        let rank = rank.min(self.len() - 1);
        self.first(rank + 1)[rank]
    }

    /// Whether the last quarter of the first `scanned` lists are all about equally far, compared with the
    /// lists up to rank `widest`. They then hold one large group of near-duplicates, and their lack of
    /// hits says nothing about the lists behind it.
    pub(super) fn ends_in_ties(&mut self, scanned: usize, widest: usize) -> bool {
        let [before, last, farthest] =
            [scanned * 3 / 4, scanned, widest].map(|rank| self.at(rank).distance);
        last - before < TIE * (farthest - last)
    }
}

/// Interleaves two orders of the lists: by the inner product with their centroid, and by the
/// highest product that their best row may have. The first alone would miss long rows. The second
/// alone would put every list with one long row before the list around the query.
fn advance_wide_lists(ranked: &mut [Neighbor], index: &IvfIndex) {
    // About how much of a list's radius its best row has in the direction of a query.
    let reach = (3.0 / (index.space.mean.len() as f32).sqrt()).min(1.0);
    ranked.sort_unstable();
    let best_row = |(list, place): (&Neighbor, u32)| Neighbor {
        row: place,
        distance: ordered(list.distance - reach * index.lists.get()[list.row as usize].radius),
    };
    let mut by_best_row: Vec<_> = ranked.iter().zip(0..).map(best_row).collect();
    by_best_row.sort_unstable();
    for (list, place) in by_best_row.iter().zip(0..) {
        ranked[list.row as usize].distance = list.row.min(place) as f32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_come_in_order_however_they_are_asked_for() {
        let list = |row: u32| Neighbor {
            row,
            distance: (row * 7_919 % 211) as f32 - 100.0,
        };
        let lists: Vec<_> = (0..1_000).map(list).collect();
        let mut expected = lists.clone();
        expected.sort_by(|a, b| a.distance.total_cmp(&b.distance));
        let mut ranked = RankedLists { lists, sorted: 0 };
        for count in [0, 1, SORTED_MIN, SORTED_MIN + 1, 700, 999, 1_000] {
            assert_eq!(ranked.first(count), &expected[..count]);
        }
        assert_eq!(ranked.at(5_000), expected[999]);
    }
}
