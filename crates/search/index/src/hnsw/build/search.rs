//! Finds the links of a new row.

use super::{
    graph::{Graph, RowDistances},
    neighbours::{Chooser, Chosen, Link},
};
use crate::{
    hnsw::{pool::Pool, visited::Visited, walk::Candidate},
    kernel::ones,
};

/// Searches a graph under construction. Kept between searches, so that they do not allocate.
#[derive(Default)]
pub(super) struct Searcher {
    pool: Vec<Link>,
    fresh: Vec<u32>,
    distances: Vec<f32>,
    chooser: Chooser,
}

/// Rows are expanded until this number of their neighbours wait to be compared, so that the memory of
/// most can be prefetched in time.
const COMPARED_TOGETHER: usize = 20;
/// How many positions ahead in the pool the links of rows are prefetched.
const LINKS_AHEAD: usize = 3;
/// All neighbours are compared for the nearest `1 / STRONG_SHARE` of the pool. For the rest, a
/// neighbour is compared only if two expanded rows link to it: most rows are seen just once, and
/// few of those are near.
const STRONG_SHARE: usize = 6;
/// Minimum number of nearest pool entries whose neighbours are all compared.
const STRONG_MIN: usize = 32;
/// `efConstruction` is divided by this for a row whose old neighbours are already in the graph.
const KNOWN_PLACE_SHARE: usize = 4;

impl Searcher {
    /// Descends greedily through the levels above `own`, the row's highest level. Returns the
    /// nearest row found on each level, and a link to the last of those rows.
    pub(super) fn approach<D: RowDistances>(
        &mut self,
        graph: &Graph<'_, D>,
        row: u32,
        own: usize,
    ) -> (Vec<u32>, Link) {
        let mut nearest = Link {
            distance: graph.distances.distance(row, graph.entry()),
            row: graph.entry(),
        };
        let mut path = Vec::new();
        if own > 0 || !graph.old.keeps(row) {
            for level in (own + 1..=graph.top()).rev() {
                nearest = self.descend(graph, level, row, nearest);
                path.push(nearest.row);
            }
        }
        (path, nearest)
    }

    /// The links of a new row whose highest level is `own`, for each level from the base up. There are none for the base
    /// if the row keeps its old ones. `start` comes from [`Self::approach`].
    pub(super) fn find_links<D: RowDistances>(
        &mut self,
        graph: &Graph<'_, D>,
        row: u32,
        own: usize,
        start: Link,
    ) -> Vec<Chosen> {
        let mut found = vec![Chosen::default(); own + 1];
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
        let mut nearest = start;
        for level in (usize::from(keeps_base)..=own).rev() {
            self.pool.clear();
            self.pool.push(nearest);
            self.walk(graph, level, row, graph.params.ef_construction);
            nearest = self.pool[0];
            found[level] = self.choose_links(graph, level, row);
        }
        found
    }

    /// Seeds the pool with the row's old neighbours that are already in the graph. Returns whether
    /// there are any.
    fn start_at_old_neighbours<D: RowDistances>(&mut self, graph: &Graph<'_, D>, row: u32) -> bool {
        graph.old_neighbours(row, &mut self.fresh);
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
    ) -> Chosen {
        self.chooser.candidates.clone_from(&self.pool);
        if let (Some(first), Some(last)) = (self.pool.first(), self.pool.last())
            && graph.distances.means_equal(last.distance)
        {
            self.add_links_of_equal(graph, level, row, first.row);
        }
        let links = graph.links_min(level);
        self.chooser.choose(graph.distances, links, links, 0)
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

    /// Runs a beam search from the rows in the pool (Algorithm 2 of arXiv:1603.09320). Afterwards
    /// the pool has the `ef` nearest rows found, nearest first.
    fn walk<D: RowDistances>(&mut self, graph: &Graph<'_, D>, level: usize, row: u32, ef: usize) {
        let mut pool = Pool::new(ef.min(graph.rows()));
        let mut visited = Visited::take(graph.rows());
        for &Link {
            distance,
            row: node,
        } in &self.pool
        {
            visited.insert(node);
            pool.insert(Candidate { distance, node });
        }
        let strong = (ef / STRONG_SHARE).max(STRONG_MIN);
        loop {
            self.fresh.clear();
            while self.fresh.len() < COMPARED_TOGETHER
                && let Some(next) = pool.choose()
            {
                // Prefetch the links of a row that will probably be expanded soon.
                if let Some(ahead) = pool.nodes_from(pool.rank() + LINKS_AHEAD).next() {
                    graph.prefetch_links(level, ahead.node);
                }
                let weak = pool.rank() >= strong;
                visited.follow(graph.links(level, next), |_| weak, &mut self.fresh);
            }
            if self.fresh.is_empty() {
                break;
            }
            graph
                .distances
                .distances(row, &self.fresh, &mut self.distances);
            let soon = pool
                .nodes_from(pool.rank() + LINKS_AHEAD)
                .next()
                .map_or(f32::INFINITY, |c| c.distance);
            for (nodes, distances) in self.fresh.chunks(32).zip(self.distances.chunks(32)) {
                // Written without a branch, which the processor could not predict.
                let admitted = distances
                    .iter()
                    .rfold(0, |bits, &d| 2 * bits + u32::from(pool.admits(d)));
                for i in ones(admitted) {
                    let node = nodes[i];
                    let distance = distances[i];
                    if distance < soon {
                        graph.prefetch_links(level, node);
                    }
                    pool.insert(Candidate { distance, node });
                }
            }
        }
        self.pool.clear();
        self.pool.extend(pool.nodes_from(0).map(
            |Candidate {
                 distance,
                 node: row,
             }| Link { distance, row },
        ));
    }
}
