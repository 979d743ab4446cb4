//! The rows that are not inserted into a graph: copies of another row, zero vectors, and some outliers.
//!
//! Many equal rows fill the beam of each search that comes near them, so that new rows link to nothing
//! else. One of them is inserted, and the others hang from it in a chain.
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

/// Up to this number of equal rows are all inserted.
const EQUAL_MAX: usize = 4;
/// No row of the graph stands for this one.
const NONE: u32 = u32::MAX;

pub(super) struct Copies {
    /// For each row, the one that stands for it in the graph, or [`NONE`].
    inserted: Vec<u32>,
    /// Groups of equal rows, each beginning with the one that the others hang from.
    chains: Vec<Vec<u32>>,
}

impl Copies {
    /// Rows are equal if `distances` cannot tell them apart. At least one row is inserted.
    /// `quantizer` has produced the codes, if `distances` are by codes.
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
        // A row that keeps its links comes first: other such rows need it in the graph from the start.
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

    /// All rows are inserted.
    #[cfg(test)]
    pub(super) fn none(rows: usize) -> Self {
        Self {
            inserted: (0..rows as u32).collect(),
            chains: Vec::new(),
        }
    }

    /// The row of the graph that stands for this one.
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
