//! Reuses the graphs of merged segments to speed up a build.
//!
//! Each source segment of a merge has a graph. The rows of the largest graph keep their links.
//! Other rows are inserted, but each search starts at the row's old neighbours that are already in
//! the graph, and so takes a fraction of the steps.

use std::cmp::Reverse;

use crate::hnsw::HnswIndex;

/// Stands for a row that is not in the new index.
const GONE: u32 = u32::MAX;
/// The largest old graph keeps its links if at most `1 / GONE_SHARE` of its rows were dropped.
/// Beyond that, too many links are broken.
const GONE_SHARE: usize = 4;

/// The index of a merge's source segment, for [`super::HnswBuild::merged`].
#[derive(Clone, Debug)]
pub struct MergedIndex<'a> {
    /// The index, built by the same metric and with the same parameters.
    pub index: &'a HnswIndex,
    /// For each row of the source segment, its row in the new segment. `None` if the row was
    /// dropped.
    pub rows: Vec<Option<u32>>,
}

/// A row's old graph, and its node in that graph.
#[derive(Clone, Copy)]
struct Place {
    graph: u32,
    node: u32,
}

/// The graphs of a merge's source segments, mapped to the rows of the new index.
pub(super) struct OldGraphs<'a> {
    /// The old graphs, largest first.
    graphs: Vec<OldGraph<'a>>,
    /// The old location of each new data row. Its graph is [`GONE`] if the row was in no old graph.
    places: Vec<Place>,
    keeps_largest: bool,
}

struct OldGraph<'a> {
    index: &'a HnswIndex,
    /// The new data row of each node, or [`GONE`].
    rows: Vec<u32>,
    /// Number of nodes whose rows are in the new index.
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

    /// Whether the row keeps the links that it had in its old graph.
    pub(super) fn keeps(&self, row: u32) -> bool {
        self.keeps_largest
            && self
                .places
                .get(row as usize)
                .is_some_and(|place| place.graph == 0)
    }

    /// Fills `out` with a row's neighbours in its old graph. A dropped neighbour is replaced by its
    /// own neighbours, so `out` may contain duplicates and `row` itself.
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
