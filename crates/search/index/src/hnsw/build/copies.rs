//! The rows that are not inserted into a graph: copies of another row, zero vectors, and some outliers.
//!
//! Many equal rows would fill the beam of each search that comes near them, so that new rows link
//! to nothing else. So only one is inserted, and the others are linked to it in a chain.
//!
//! By cosine or inner product, a zero vector is like no other row. In a Euclidean graph it would be
//! nearer to most rows than their neighbours are, and take the place of their links. So would an
//! outlier that clipping has moved towards the mean. Searches compare outliers without the graph.

use holdfast_types::Metric;

use super::{graph::RowDistances, reuse::OldGraphs};
use crate::{
    hnsw::{quantizer::Quantizer, write::BuiltGraph},
    rows::FloatRows,
    search::{Cancel, Cancelled},
};

/// A group of equal rows up to this size is inserted in full.
const EQUAL_MAX: usize = 4;
/// Marks a row that has no representative in the graph.
const NONE: u32 = u32::MAX;

pub(super) struct Copies {
    /// For each row, its representative in the graph, or [`NONE`].
    inserted: Vec<u32>,
    /// Groups of equal rows. The first row of each group is the head of its chain.
    chains: Vec<Vec<u32>>,
}

impl Copies {
    /// Finds the rows to leave out of the graph; at least one row stays. Rows are equal if
    /// `distances` can't tell them apart. `quantizer` is given if `distances` uses its codes.
    pub(super) fn find<D: RowDistances>(
        distances: &D,
        rows: &FloatRows<'_>,
        quantizer: Option<&Quantizer>,
        old: &OldGraphs<'_>,
        cancel: &Cancel,
    ) -> Result<Self, Cancelled> {
        let mut inserted: Vec<u32> = (0..rows.len() as u32).collect();
        let mut hashes = Vec::with_capacity(rows.len());
        let mut zeros = Vec::new();
        let quantizer = quantizer.filter(|_| !distances.by_inner_product());
        let mut values = vec![0.0; rows.dim()];
        for row in 0..rows.len() as u32 {
            cancel.check()?;
            rows.read(row as usize, &mut values);
            if rows.metric() != Metric::L2 && values.iter().all(|&x| x == 0.0) {
                zeros.push(row);
                continue;
            }
            if quantizer.is_some_and(|quantizer| quantizer.shortens(&values)) {
                inserted[row as usize] = NONE;
                continue;
            }
            hashes.push((crc32c::crc32c(distances.bytes(row)), row));
        }
        let bytes = |entry: &(u32, u32)| distances.bytes(entry.1);
        // Prefer a row that keeps its links from a merged graph, because other such rows need it in
        // the graph from the start.
        let rank = |entry: &(u32, u32)| (!old.keeps(entry.1), entry.1);
        hashes.sort_unstable_by(|a, b| {
            let by_value = a.0.cmp(&b.0).then_with(|| bytes(a).cmp(bytes(b)));
            by_value.then_with(|| rank(a).cmp(&rank(b)))
        });
        let mut chains: Vec<Vec<u32>> = hashes
            .chunk_by(|a, b| a.0 == b.0 && bytes(a) == bytes(b))
            .filter(|equal| equal.len() > EQUAL_MAX)
            .map(|equal| equal.iter().map(|entry| entry.1).collect())
            .collect();
        for chain in &chains {
            for &row in chain {
                inserted[row as usize] = chain[0];
            }
        }
        for &row in &zeros {
            inserted[row as usize] = NONE;
        }
        if let (true, Some(first)) = (hashes.is_empty(), inserted.first_mut()) {
            *first = 0;
        }
        chains.push(zeros);
        Ok(Self { inserted, chains })
    }

    /// Returns a `Copies` that leaves no row out of the graph.
    #[cfg(test)]
    pub(super) fn none(rows: usize) -> Self {
        Self {
            inserted: (0..rows as u32).collect(),
            chains: Vec::new(),
        }
    }

    /// Returns the row that represents `row` in the graph, if any.
    pub(super) fn inserted(&self, row: u32) -> Option<u32> {
        Some(self.inserted[row as usize]).filter(|&row| row != NONE)
    }

    /// Links the rows of each chain in both directions. The writer makes zero vectors and outliers reachable.
    pub(super) fn link(&self, graph: &mut BuiltGraph) {
        for pair in self.chains.iter().flat_map(|chain| chain.windows(2)) {
            // The first link of a row leads to its nearest neighbour.
            graph.links[pair[0] as usize][0].insert(0, pair[1]);
            graph.links[pair[1] as usize][0].push(pair[0]);
        }
    }
}
