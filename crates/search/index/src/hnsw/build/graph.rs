//! Builds the graph: Algorithm 1 of arXiv:1603.09320, with rows inserted in batches.
//!
//! The rows of a batch search the graph as it was before the batch, in parallel and without locks. Then their links are
//! added. So a graph depends on the rows and parameters alone, not on the number of threads or on timing. Rows of one
//! batch do not find each other, which is why a batch is small compared with the graph, and why rows are inserted in
//! random order: neighbours are often stored next to each other.
//!
//! The first rows in this order are those of the upper levels. So the rows of a level are the first `n / M^level`, and the
//! first row of all is the entry.

use rayon::prelude::*;

use super::{
    HnswParams,
    copies::Copies,
    level::Level,
    neighbours::{Chooser, Chosen, Link},
    progress::BuildProgress,
    reuse::OldGraphs,
    search::Searcher,
};
use crate::{error::BuildError, hnsw::write::BuiltGraph, search::Cancel};

/// Number of rows whose data is prefetched ahead of the one that is being compared.
pub(super) const PREFETCH_AHEAD: usize = 6;
/// The pruning factor: a candidate gets no link if it is this many times nearer to a chosen
/// neighbour than to the row, by squared distance. Above 1, rows have more links, as in Vamana
/// (DiskANN). Not applicable to inner products.
pub(super) const DIVERSITY: f32 = 1.05;
/// A batch has at most `1 / BATCH_SHARE` as many rows as are already in the graph.
const BATCH_SHARE: usize = 32;
/// Maximum rows of a batch. Their links are kept until all have been found.
const BATCH_MAX: usize = 4096;
/// Maximum rows that a thread takes at a time. Kept small, because all threads wait for the last
/// task of a batch.
const ROWS_PER_TASK: usize = 8;

/// The distances by which a graph is built. They are never NaN.
pub(super) trait RowDistances: Sync {
    /// The distance between two rows.
    fn distance(&self, a: u32, b: u32) -> f32;
    /// The distances from one row to others. Replaces the content of `out`.
    fn distances(&self, from: u32, to: &[u32], out: &mut Vec<f32>);
    /// Prefetches what a distance to this row will read.
    fn prefetch(&self, row: u32);
    /// The bytes of the row's codes or vector, from which distances are computed.
    fn bytes(&self, row: u32) -> &[u8];
    /// Whether the distances are negative inner products. Otherwise they are squared Euclidean.
    fn by_inner_product(&self) -> bool;

    /// Whether a row that links to `b` can omit its link to `a`, because `a` is near enough to `b`.
    /// `distance` is the distance from that row to `a`.
    #[inline(always)]
    fn is_shortcut(&self, a: u32, b: u32, distance: f32) -> bool {
        let factor = if self.by_inner_product() {
            1.0
        } else {
            DIVERSITY
        };
        self.distance(a, b) * factor < distance
    }

    /// Whether two rows at this distance are equal. Always false for inner products, which can't
    /// show that.
    fn means_equal(&self, distance: f32) -> bool {
        !self.by_inner_product() && distance == 0.0
    }
}

/// A graph under construction.
pub(super) struct Graph<'a, D> {
    pub(super) distances: &'a D,
    pub(super) params: HnswParams,
    /// The graphs of merged segments, whose links can be reused.
    pub(super) old: &'a OldGraphs<'a>,
    copies: &'a Copies,
    /// Number of rows that searches of the current batch can find.
    inserted: usize,
    /// Rows in the order in which they are inserted.
    order: Vec<u32>,
    /// The position of each row in `order`. Past its end for rows that are not inserted.
    place: Vec<u32>,
    /// The levels from the base up.
    levels: Vec<Level>,
}

/// The links of a new row, for each of its levels from the base up.
type Found = Vec<Chosen>;

/// Builds a graph over the rows below `rows`, on the current rayon pool.
pub(super) fn build_graph<D: RowDistances>(
    distances: &D,
    rows: usize,
    params: HnswParams,
    old: &OldGraphs<'_>,
    copies: &Copies,
    progress: &BuildProgress,
    cancel: &Cancel,
) -> Result<BuiltGraph, BuildError> {
    if rows == 0 {
        return Ok(BuiltGraph::default());
    }
    let mut graph = Graph::new(distances, rows, params, old, copies);
    graph.keep_old_links(cancel)?;
    progress.add(1 + rows - graph.order.len());
    while graph.inserted < graph.order.len() {
        let batch = (graph.inserted / BATCH_SHARE).clamp(1, BATCH_MAX);
        let end = (graph.inserted + batch).min(graph.order.len());
        graph.insert(graph.inserted..end, cancel)?;
        progress.add(end - graph.inserted);
        graph.inserted = end;
    }
    graph.prune(cancel)?;
    let mut built = graph.finish();
    copies.link(&mut built);
    Ok(built)
}

impl<'a, D: RowDistances> Graph<'a, D> {
    fn new(
        distances: &'a D,
        rows: usize,
        params: HnswParams,
        old: &'a OldGraphs<'a>,
        copies: &'a Copies,
    ) -> Self {
        let mut order = shuffled(rows);
        order.retain(|&row| copies.inserted(row) == Some(row));
        // The entry must lead to the rows that keep their links.
        if let Some(kept) = order.iter().position(|&row| old.keeps(row)) {
            order.swap(0, kept);
        }
        let mut place = vec![u32::MAX; rows];
        for (at, &row) in (0_u32..).zip(&order) {
            place[row as usize] = at;
        }
        let mut levels = vec![Level::new(rows, 2 * params.m)];
        let mut rows_above = order.len() / params.m;
        while rows_above > 1 {
            levels.push(Level::new(rows_above, params.m));
            rows_above /= params.m;
        }
        Self {
            distances,
            params,
            old,
            copies,
            inserted: 1,
            order,
            place,
            levels,
        }
    }

    /// The highest level of the row that is inserted as number `at`.
    fn level_of(&self, at: usize) -> usize {
        let above = self.levels[1..].iter();
        above.take_while(|level| at < level.rows()).count()
    }

    /// Number of rows, inserted or not.
    pub(super) fn rows(&self) -> usize {
        self.place.len()
    }

    /// The minimum number of links to choose for a new row, or for a row whose list was full. At
    /// the base it is 1.5 M of at most 2 M, which leaves space for backlinks. Measured with 20,000
    /// embeddings: M links make searches a fifth slower at equal recall, and 2 M make building
    /// slower.
    pub(super) fn links_min(&self, level: usize) -> usize {
        if level == 0 {
            self.params.m * 3 / 2
        } else {
            self.params.m
        }
    }

    /// The row where every search starts. It is on all levels.
    pub(super) fn entry(&self) -> u32 {
        self.order[0]
    }

    /// The highest level.
    pub(super) fn top(&self) -> usize {
        self.levels.len() - 1
    }

    /// The links of a row of this level. The lists of the base are in the order of rows, because most are read there.
    /// Those of the other levels are in the order of insertion.
    #[inline(always)]
    pub(super) fn links(&self, level: usize, row: u32) -> &[u32] {
        self.levels[level].links(self.list_of(level, row))
    }

    /// Prefetches what [`Self::links`] will read.
    #[inline(always)]
    pub(super) fn prefetch_links(&self, level: usize, row: u32) {
        self.levels[level].prefetch(self.list_of(level, row));
    }

    #[inline(always)]
    fn list_of(&self, level: usize, row: u32) -> usize {
        if level == 0 {
            row as usize
        } else {
            self.place[row as usize] as usize
        }
    }

    /// Whether searches in the base level can find the row.
    pub(super) fn is_in_base(&self, row: u32) -> bool {
        (self.place[row as usize] as usize) < self.inserted || self.old.keeps(row)
    }

    /// Fills `out` with this graph's representatives of the neighbours that `row` had in its old
    /// graph.
    pub(super) fn old_neighbours(&self, row: u32, out: &mut Vec<u32>) {
        self.old.neighbours(row, out);
        for neighbour in out.iter_mut() {
            *neighbour = self.copies.inserted(*neighbour).unwrap_or(row);
        }
        out.retain(|&neighbour| neighbour != row);
        out.sort_unstable();
        out.dedup();
    }

    /// Copies the base-level links of the rows that keep their links from an old graph.
    fn keep_old_links(&mut self, cancel: &Cancel) -> Result<(), BuildError> {
        let rows = self.rows();
        for start in (0..rows).step_by(BATCH_MAX) {
            let distances = self.distances;
            let old = self.old;
            let width = self.levels[0].width();
            let keep = |(chooser, neighbours): &mut (Chooser, Vec<u32>), row| {
                cancel.check()?;
                self.old_neighbours(row, neighbours);
                let links = neighbours.iter().map(|&neighbour| Link {
                    distance: distances.distance(row, neighbour),
                    row: neighbour,
                });
                chooser.candidates.clear();
                chooser.candidates.extend(links);
                Ok::<_, BuildError>((row, chooser.choose(distances, 0, width, 0)))
            };
            let kept: Vec<(u32, Chosen)> = (start as u32..(start + BATCH_MAX).min(rows) as u32)
                .into_par_iter()
                .filter(|&row| old.keeps(row) && self.copies.inserted(row) == Some(row))
                .map_init(Default::default, keep)
                .collect::<Result<_, _>>()?;
            for (row, links) in kept {
                self.levels[0].set(row as usize, &links);
            }
        }
        Ok(())
    }

    /// Inserts the rows at the positions `batch` of the insertion order.
    fn insert(&mut self, batch: std::ops::Range<usize>, cancel: &Cancel) -> Result<(), BuildError> {
        let graph = &*self;
        let approach = |searcher: &mut Searcher, at: usize| {
            cancel.check()?;
            let (path, start) = searcher.approach(graph, graph.order[at], graph.level_of(at));
            Ok::<_, BuildError>((path, at, start))
        };
        let mut starts: Vec<_> = batch
            .clone()
            .into_par_iter()
            .map_init(Searcher::default, approach)
            .collect::<Result<_, _>>()?;
        // Rows with similar paths read the same part of the graph, which then is in the processor's caches.
        starts.sort_by(|a, b| a.0.cmp(&b.0));
        let find = |searcher: &mut Searcher, (_, at, start): (_, usize, Link)| {
            cancel.check()?;
            let row = graph.order[at];
            Ok::<_, BuildError>((
                row,
                searcher.find_links(graph, row, graph.level_of(at), start),
            ))
        };
        let found: Vec<(u32, Found)> = starts
            .into_par_iter()
            .with_max_len(ROWS_PER_TASK)
            .map_init(Searcher::default, find)
            .collect::<Result<_, _>>()?;
        for level in 0..=self.level_of(batch.start) {
            let rows = found.iter().map(|(row, found)| (row, found));
            let links: Vec<(u32, &Chosen)> = rows
                .filter(|&(&row, _)| level > 0 || !self.old.keeps(row))
                .filter_map(|(&row, found)| Some((row, found.get(level)?)))
                .collect();
            self.connect(level, &links, cancel)?;
        }
        Ok(())
    }

    /// Stores the links of new rows, and adds backlinks to them. A list that overflows is pruned by
    /// choosing its links again.
    fn connect(
        &mut self,
        level: usize,
        new: &[(u32, &Chosen)],
        cancel: &Cancel,
    ) -> Result<(), BuildError> {
        let mut back: Vec<(u32, Link)> = Vec::with_capacity(new.len() * self.params.m);
        for (row, chosen) in new {
            let list = self.list_of(level, *row);
            self.levels[level].set(list, chosen);
            back.extend(chosen.links.iter().map(|link| {
                let distance = link.distance;
                (
                    link.row,
                    Link {
                        distance,
                        row: *row,
                    },
                )
            }));
        }
        back.par_sort_unstable_by_key(|(to, link)| (*to, link.row));
        let mut full: Vec<(usize, &[(u32, Link)])> = Vec::new();
        for links in back.chunk_by(|a, b| a.0 == b.0) {
            let list = self.list_of(level, links[0].0);
            if !self.levels[level].extend(list, links.iter().map(|(_, link)| *link)) {
                full.push((list, links));
            }
        }
        let distances = self.distances;
        let lists = &self.levels[level];
        // Leave some slots free, or the next link would overflow the list again.
        let width = self.levels[level].width();
        let min = self.links_min(level);
        let max = width - width / 8;
        let choose = |chooser: &mut Chooser, (list, links): &(usize, &[(u32, Link)])| {
            cancel.check()?;
            let new = links.iter().map(|(_, link)| *link);
            chooser.candidates.clear();
            chooser.candidates.extend(lists.iter(*list).chain(new));
            Ok::<_, BuildError>(chooser.choose(distances, min, max, lists.diverse(*list)))
        };
        let chosen: Vec<Chosen> = full
            .par_iter()
            .with_max_len(8 * ROWS_PER_TASK)
            .map_init(Chooser::default, choose)
            .collect::<Result<_, _>>()?;
        for ((list, _), chosen) in full.iter().zip(&chosen) {
            self.levels[level].set(*list, chosen);
        }
        Ok(())
    }

    /// Removes redundant base links, down to M per row. They help while rows are inserted, but make
    /// up a quarter of the finished graph without making searches faster at equal recall. With
    /// inner products, too many links would look redundant.
    fn prune(&mut self, cancel: &Cancel) -> Result<(), BuildError> {
        if self.distances.by_inner_product() {
            return Ok(());
        }
        let distances = self.distances;
        let rows = self.rows();
        let min = self.params.m;
        for start in (0..rows).step_by(BATCH_MAX) {
            let base = &self.levels[0];
            let choose = |chooser: &mut Chooser, row: usize| {
                cancel.check()?;
                chooser.candidates.clear();
                chooser.candidates.extend(base.iter(row));
                let chosen =
                    chooser.choose_diverse(distances, min, base.width(), base.diverse(row));
                Ok::<_, BuildError>((row, chosen))
            };
            let pruned: Vec<(usize, Chosen)> = (start..(start + BATCH_MAX).min(rows))
                .into_par_iter()
                .filter(|&row| base.links(row).len() > min)
                .map_init(Chooser::default, choose)
                .collect::<Result<_, _>>()?;
            for (row, links) in pruned {
                self.levels[0].set(row, &links);
            }
        }
        Ok(())
    }

    /// The levels and links of each row.
    fn finish(self) -> BuiltGraph {
        let rows = 0..self.rows() as u32;
        let levels: Vec<u8> = rows
            .clone()
            .map(|row| self.level_of(self.place[row as usize] as usize) as u8)
            .collect();
        let links = rows
            .map(|row| {
                let own = 0..=usize::from(levels[row as usize]);
                own.map(|level| self.links(level, row).to_vec()).collect()
            })
            .collect();
        BuiltGraph { levels, links }
    }
}

/// The numbers below `n` in an order that looks random, and is always the same.
fn shuffled(n: usize) -> Vec<u32> {
    let mut order: Vec<u32> = (0..n as u32).collect();
    let mut state = 0_u64;
    for last in (1..n).rev() {
        // SplitMix64.
        state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut random = state;
        random = (random ^ (random >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        random = (random ^ (random >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        random ^= random >> 31;
        let other = (u128::from(random) * (last as u128 + 1)) >> 64;
        order.swap(last, other as usize);
    }
    order
}
