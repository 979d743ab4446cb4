//! Finds the links of a new row.

use super::{
    graph::{Graph, RowDistances},
    neighbours::{Chooser, Link},
};
use crate::{hnsw::visited::Visited, kernel::prefetch};

/// Searches a graph under construction. Kept between searches, so that they do not allocate.
#[derive(Default)]
pub(super) struct Searcher {
    pool: Vec<Link>,
    fresh: Vec<u32>,
    distances: Vec<f32>,
    chooser: Chooser,
}

/// This bit of a row's number is set in the pool once its links have been followed. Row numbers are smaller.
const EXPANDED: u32 = 1 << 31;
/// If old neighbours of a row are in the graph, this part of `efConstruction` is enough.
const KNOWN_PLACE_SHARE: usize = 4;

impl Searcher {
    /// The links of a new row whose highest level is `own`, for each level from the base up. There are none for the base
    /// if the row keeps its old ones.
    pub(super) fn find_links<D: RowDistances>(
        &mut self,
        graph: &Graph<'_, D>,
        row: u32,
        own: usize,
    ) -> Vec<Vec<Link>> {
        let mut found = vec![Vec::new(); own + 1];
        let keeps_base = graph.old.keeps(row);
        if own == 0 {
            if keeps_base {
                return found;
            }
            if self.start_at_old_neighbours(graph, row) {
                let ef = graph.params.ef_construction.div_ceil(KNOWN_PLACE_SHARE);
                self.walk(graph, 0, row, ef);
                found[0] = self.choose_links(graph, 0, row);
                return found;
            }
        }
        let entry = graph.entry();
        let mut nearest = Link {
            distance: graph.distances.distance(row, entry),
            row: entry,
        };
        for level in (own + 1..=graph.top()).rev() {
            nearest = self.descend(graph, level, row, nearest);
        }
        for level in (usize::from(keeps_base)..=own).rev() {
            self.pool.clear();
            self.pool.push(nearest);
            self.walk(graph, level, row, graph.params.ef_construction);
            nearest = self.pool[0];
            found[level] = self.choose_links(graph, level, row);
        }
        found
    }

    /// Puts those old neighbours of the row into the pool that are in the graph. Returns whether there are any.
    fn start_at_old_neighbours<D: RowDistances>(&mut self, graph: &Graph<'_, D>, row: u32) -> bool {
        graph.old.neighbours(row, &mut self.fresh);
        self.fresh.retain(|&neighbour| graph.is_in_base(neighbour));
        graph
            .distances
            .distances(row, &self.fresh, &mut self.distances);
        self.pool.clear();
        let links = self.fresh.iter().zip(&self.distances);
        self.pool
            .extend(links.map(|(&row, &distance)| Link { distance, row }));
        self.pool.sort_unstable_by(Link::nearer);
        !self.pool.is_empty()
    }

    /// Chooses links among the pool.
    fn choose_links<D: RowDistances>(
        &mut self,
        graph: &Graph<'_, D>,
        level: usize,
        row: u32,
    ) -> Vec<Link> {
        self.chooser.candidates.clone_from(&self.pool);
        if let (Some(first), Some(last)) = (self.pool.first(), self.pool.last())
            && graph.distances.means_equal(last.distance)
        {
            self.add_links_of_equal(graph, level, row, first.row);
        }
        let links = graph.links_min(level);
        self.chooser.choose(graph.distances, links, links).to_vec()
    }

    /// Adds the links of an equal row to the candidates. If all rows that were found are equal to the new one, none of
    /// them leads away.
    fn add_links_of_equal<D: RowDistances>(
        &mut self,
        graph: &Graph<'_, D>,
        level: usize,
        row: u32,
        equal: u32,
    ) {
        let links = graph.links(level, equal);
        graph.distances.distances(row, links, &mut self.distances);
        for (&row, &distance) in links.iter().zip(&self.distances) {
            if !graph.distances.means_equal(distance) {
                self.chooser.candidates.push(Link { distance, row });
            }
        }
    }

    /// Moves from `nearest` to the nearest neighbour until none is nearer.
    fn descend<D: RowDistances>(
        &mut self,
        graph: &Graph<'_, D>,
        level: usize,
        row: u32,
        mut nearest: Link,
    ) -> Link {
        loop {
            let links = graph.links(level, nearest.row);
            graph.distances.distances(row, links, &mut self.distances);
            let before = nearest.row;
            for (&row, &distance) in links.iter().zip(&self.distances) {
                if distance < nearest.distance {
                    nearest = Link { distance, row };
                }
            }
            if nearest.row == before {
                return nearest;
            }
        }
    }

    /// Walks from the rows in the pool. Afterwards it has the `ef` nearest rows that were found, nearest first:
    /// Algorithm 2.
    fn walk<D: RowDistances>(&mut self, graph: &Graph<'_, D>, level: usize, row: u32, ef: usize) {
        let pool = &mut self.pool;
        pool.truncate(ef);
        let mut visited = Visited::take(graph.rows());
        for start in pool.iter() {
            visited.insert(start.row);
        }
        let mut at = 0;
        while at < pool.len() {
            if pool[at].row & EXPANDED != 0 {
                at += 1;
                continue;
            }
            let links = graph.links(level, pool[at].row);
            pool[at].row |= EXPANDED;
            // Probably the next ones: while this row's neighbours are compared, their links arrive.
            for next in pool.iter().skip(at + 1).take(2) {
                prefetch(graph.links(level, next.row & !EXPANDED));
            }
            // Written without a branch, which the processor could not predict.
            self.fresh.resize(links.len(), 0);
            let mut fresh = 0;
            for &row in links {
                self.fresh[fresh] = row;
                fresh += usize::from(visited.insert(row));
            }
            let fresh = &self.fresh[..fresh];
            graph.distances.distances(row, fresh, &mut self.distances);
            let mut lowest = at + 1;
            for (&row, &distance) in fresh.iter().zip(&self.distances) {
                if pool.len() == ef {
                    if distance >= pool[ef - 1].distance {
                        continue;
                    }
                    pool.pop();
                }
                let place = pool.partition_point(|link| link.distance < distance);
                pool.insert(place, Link { distance, row });
                lowest = lowest.min(place);
                if place <= at + 1 {
                    prefetch(graph.links(level, row));
                }
            }
            at = lowest;
        }
        for link in pool {
            link.row &= !EXPANDED;
        }
    }
}
