//! Links that are known from indexes over some of the rows.
//!
//! When segments are merged, each of them has a graph. The rows of the largest keep their links. A row of another one is
//! inserted, but its old neighbours tell where: the search starts at those that are already in the graph, so it finds the
//! new neighbours in a fraction of the steps.

use std::cmp::Reverse;

use crate::hnsw::HnswIndex;

/// Stands for a row that is not in the new index.
const GONE: u32 = u32::MAX;
/// The rows of the largest index keep their links if at most this fraction of them is gone. With
/// more, too many links are.
const GONE_SHARE: usize = 4;

/// An index over some of the rows, for [`super::HnswBuild::merged`].
#[derive(Clone, Debug)]
pub struct MergedIndex<'a> {
    /// The index, built by the same metric and with the same parameters.
    pub index: &'a HnswIndex,
    /// For each row of its segment, the row in the new segment. `None` if the row was left out.
    pub rows: Vec<Option<u32>>,
}

/// Where a row was.
#[derive(Clone, Copy)]
struct Place {
    graph: u32,
    node: u32,
}

/// Graphs over some of the rows.
pub(super) struct OldGraphs<'a> {
    /// The largest one first.
    graphs: Vec<OldGraph<'a>>,
    /// By new data row. The graph is [`GONE`] if the row was in none.
    places: Vec<Place>,
    keeps_largest: bool,
}

struct OldGraph<'a> {
    index: &'a HnswIndex,
    /// By node, the new data row, or [`GONE`].
    rows: Vec<u32>,
    /// Number of nodes that are not gone.
    left: usize,
}

impl<'a> OldGraphs<'a> {
    /// `rows` is the number of new data rows. `segment_rows[i]` is the new segment row of data row `i`, as for
    /// [`super::HnswBuild::run`].
    pub(super) fn new(
        merged: &'a [MergedIndex<'a>],
        rows: usize,
        segment_rows: Option<&[u32]>,
    ) -> Self {
        let data_rows = segment_rows.map(|segment_rows| {
            let end = segment_rows
                .iter()
                .max()
                .map_or(0, |&last| last as usize + 1);
            let mut data_rows = vec![GONE; end];
            for (data_row, &segment_row) in (0..).zip(segment_rows) {
                data_rows[segment_row as usize] = data_row;
            }
            data_rows
        });
        let data_row = |segment_row: u32| match &data_rows {
            None if (segment_row as usize) < rows => segment_row,
            None => GONE,
            Some(data_rows) => data_rows.get(segment_row as usize).copied().unwrap_or(GONE),
        };
        let mut graphs: Vec<OldGraph<'a>> = merged
            .iter()
            .map(|merged| {
                let new_row = |&old: &u32| {
                    let old = merged.index.segment_row(old) as usize;
                    merged
                        .rows
                        .get(old)
                        .copied()
                        .flatten()
                        .map_or(GONE, data_row)
                };
                let rows: Vec<u32> = merged.index.order().iter().map(new_row).collect();
                let left = rows.iter().filter(|&&row| row != GONE).count();
                OldGraph {
                    index: merged.index,
                    rows,
                    left,
                }
            })
            .collect();
        graphs.sort_by_key(|graph| Reverse(graph.left));
        let mut places = vec![
            Place {
                graph: GONE,
                node: 0
            };
            rows
        ];
        for (graph, old) in (0..).zip(&graphs) {
            for (node, &row) in (0..).zip(&old.rows) {
                if row != GONE {
                    places[row as usize] = Place { graph, node };
                }
            }
        }
        let keeps_largest = graphs.first().is_some_and(|largest| {
            let gone = largest.rows.len() - largest.left;
            gone <= largest.rows.len() / GONE_SHARE
        });
        Self {
            graphs,
            places,
            keeps_largest,
        }
    }

    /// Whether the row keeps its links.
    pub(super) fn keeps(&self, row: u32) -> bool {
        self.keeps_largest
            && self
                .places
                .get(row as usize)
                .is_some_and(|place| place.graph == 0)
    }

    /// Replaces the content of `out` by the old neighbours of a row. Instead of a neighbour that is gone, its own
    /// neighbours are there, so rows may occur twice, and the row itself too.
    pub(super) fn neighbours(&self, row: u32, out: &mut Vec<u32>) {
        out.clear();
        let Some(&place) = self.places.get(row as usize) else {
            return;
        };
        let Some(old) = self.graphs.get(place.graph as usize) else {
            return;
        };
        let links = old.index.base();
        for &node in links.of(place.node as usize) {
            if old.rows[node as usize] == GONE {
                let next = links.of(node as usize).iter();
                out.extend(next.map(|&node| old.rows[node as usize]));
            } else {
                out.push(old.rows[node as usize]);
            }
        }
        out.retain(|&neighbour| neighbour != GONE);
    }
}
