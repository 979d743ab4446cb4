//! Inverted lists over sparse vectors, for inner products and BM25.
//!
//! For each dimension that occurs, the index lists the rows that have it, and their values. A search finds
//! exactly the rows that [`flat_sparse_search`] finds, with the same scores bit for bit, but reads only
//! those parts of the lists that can matter.
//!
//! | module       | what it contains                                                |
//! |--------------|-----------------------------------------------------------------|
//! | `scoring`    | how a row is scored, and in which order its parts are added     |
//! | `flat`       | exact search and statistics without an index                    |
//! | `walk`       | the search over several lists: block-max MaxScore               |
//! | `cursor`     | one list during a search                                        |
//! | `scores`     | parts of scores from stored values, and bounds for them         |
//! | `statistics` | what BM25 needs to know about the rows that are left            |
//! | `lists`      | the lists of version 2, read in place                           |
//! | `bounds`     | what is stored about a block to bound its scores                |
//! | `build`      | writes lists of version 2                                       |
//! | `plain`      | the lists of version 1                                          |
//! | `bytes`      | integers of variable length                                     |

mod bounds;
mod build;
mod bytes;
mod cursor;
mod flat;
mod lists;
mod plain;
mod scores;
mod scoring;
mod statistics;
mod walk;

use ::bytes::Bytes;
use holdfast_types::Metric;

pub use self::{
    build::{build_sparse, sparse_build_memory},
    flat::{TermStatistics, flat_sparse_search, flat_term_statistics},
    lists::SparseValues,
    scoring::SparseScoring,
};
use self::{
    cursor::Cursor,
    lists::{BlockLists, Lengths},
    plain::PlainLists,
    scores::{Frequencies, Products, Scores},
    scoring::{Bm25, RowScorer, order_of_terms},
    walk::Request,
};
use crate::{
    allow::AllowedRows,
    error::DamagedIndex,
    file::{Kind, Reader},
    kernel::ordered,
    search::{Cancel, Cancelled, DistanceRange, Neighbor},
    vectors::VectorData,
};

/// Inverted lists over sparse vectors, read in place. Clones are cheap, because they share the
/// bytes.
#[derive(Clone)]
pub struct SparseIndex(Lists);

#[derive(Clone)]
enum Lists {
    Plain(Box<PlainLists>),
    Blocks(Box<BlockLists>),
}

impl std::fmt::Debug for SparseIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SparseIndex")
            .field("len", &self.len())
            .field("values", &self.values())
            .finish_non_exhaustive()
    }
}

/// The exact distances between a query and the vectors at these positions.
#[must_use]
pub fn sparse_distances(
    rows: &crate::SparseRows<'_>,
    query: &[(u32, f32)],
    scoring: SparseScoring,
    positions: &[u32],
) -> Vec<f32> {
    let mut scorer = RowScorer::new(query, scoring);
    let distance = |at: &u32| ordered(-scorer.score(rows.row(*at as usize)));
    positions.iter().map(distance).collect()
}

impl SparseIndex {
    /// Opens an index.
    ///
    /// # Errors
    /// [`DamagedIndex`] when a checksum, a length or any number is wrong.
    pub fn open(bytes: Bytes) -> Result<Self, DamagedIndex> {
        let file = Reader::open(bytes, Kind::Sparse)?;
        Ok(Self(match file.version() {
            1 => Lists::Plain(Box::new(PlainLists::open(&file)?)),
            _ => Lists::Blocks(Box::new(BlockLists::open(&file)?)),
        }))
    }

    /// The metric whose scores the index serves.
    #[must_use]
    pub fn metric(&self) -> Metric {
        match self.values() {
            SparseValues::Products => Metric::Ip,
            SparseValues::Frequencies => Metric::Bm25,
        }
    }

    /// What the values are, and so which scores the index serves.
    #[must_use]
    pub fn values(&self) -> SparseValues {
        match &self.0 {
            Lists::Plain(_) => SparseValues::Products,
            Lists::Blocks(lists) => lists.values,
        }
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Lists::Plain(lists) => lists.len,
            Lists::Blocks(lists) => lists.len,
        }
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether `data` is sparse and has as many rows as the index.
    #[must_use]
    pub fn fits(&self, data: &VectorData<'_>) -> bool {
        matches!(data, VectorData::Sparse(_)) && data.len() == self.len()
    }

    /// Counts the allowed rows, their lengths, and how many have each of `terms`, as
    /// [`flat_term_statistics`] does. Rows of `allow` are segment rows.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If the values are not [`SparseValues::Frequencies`].
    pub fn term_statistics(
        &self,
        terms: &[u32],
        allow: AllowedRows<'_>,
        cancel: &Cancel,
    ) -> Result<TermStatistics, Cancelled> {
        match &self.0 {
            Lists::Blocks(lists) if lists.values == SparseValues::Frequencies => {
                lists.term_statistics(terms, allow, cancel)
            }
            _ => panic!("the index has no term frequencies"),
        }
    }

    /// The `k` nearest allowed rows with a distance in `within`, ordered by distance, then row.
    /// Rows and the bits of `allow` are segment rows. `query` is ascending by dimension.
    ///
    /// With a `drop_ratio` above 0 (and below 1), the search finds candidates without that share of
    /// the query's entries, those with the smallest absolute values. The candidates are then
    /// compared exactly, by `data`. With 0 the search is exact, and so it is when `within` has a
    /// lower bound.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]), or `scoring` does not suit the index's
    /// [`Self::values`].
    #[expect(
        clippy::too_many_arguments,
        reason = "a search needs all of these, and callers have them separately"
    )]
    pub fn search(
        &self,
        data: &VectorData<'_>,
        query: &[(u32, f32)],
        scoring: SparseScoring,
        k: usize,
        drop_ratio: f32,
        allow: AllowedRows<'_>,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        assert!(self.fits(data), "the vectors are not those of the index");
        let VectorData::Sparse(rows) = data else {
            unreachable!("fits compared the types")
        };
        let distances = |at: &[u32]| Ok(sparse_distances(rows, query, scoring, at));
        self.search_by_ranges(
            distances, query, scoring, k, drop_ratio, allow, within, cancel,
        )
    }

    /// Like [`Self::search`], for vectors that are not all in memory. `distances` returns the exact
    /// distances of the vectors at some positions, see [`sparse_distances`].
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set; those of `distances`.
    ///
    /// # Panics
    /// If `scoring` does not suit the index's [`Self::values`].
    #[expect(
        clippy::too_many_arguments,
        reason = "a search needs all of these, and callers have them separately"
    )]
    pub fn search_by_ranges<E: From<Cancelled>>(
        &self,
        distances: impl FnOnce(&[u32]) -> Result<Vec<f32>, E>,
        query: &[(u32, f32)],
        scoring: SparseScoring,
        k: usize,
        drop_ratio: f32,
        allow: AllowedRows<'_>,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, E> {
        cancel.check()?;
        if k == 0 {
            return Ok(Vec::new());
        }
        let kept = if within.from == std::ops::Bound::Unbounded {
            keep_largest(query, drop_ratio)
        } else {
            query.to_vec()
        };
        let exact = kept.len() == query.len();
        let request = Request {
            k: if exact { k } else { k + k.max(20) },
            allow,
            within: if exact { within } else { &DistanceRange::ALL },
            cancel,
            segment_rows: self.segment_rows(),
            len: self.len(),
        };
        let mut hits = self.candidates(&kept, scoring, request)?;
        if !exact {
            let positions: Vec<u32> = hits.iter().map(|hit| hit.row).collect();
            for (hit, distance) in hits.iter_mut().zip(distances(&positions)?) {
                hit.distance = distance;
            }
            hits.retain(|hit| hit.distance != 0.0 && within.contains(hit.distance));
        }
        if let Some(rows) = self.segment_rows() {
            for hit in &mut hits {
                hit.row = rows[hit.row as usize];
            }
        }
        hits.sort_unstable();
        hits.truncate(k);
        Ok(hits)
    }

    fn segment_rows(&self) -> Option<&[u32]> {
        let rows = match &self.0 {
            Lists::Plain(lists) => &lists.rows,
            Lists::Blocks(lists) => &lists.rows,
        };
        rows.as_ref().map(|rows| rows.get())
    }

    /// The best data rows by the lists alone.
    fn candidates(
        &self,
        query: &[(u32, f32)],
        scoring: SparseScoring,
        request: Request<'_>,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        let lists = match &self.0 {
            Lists::Plain(lists) => {
                assert_eq!(
                    scoring,
                    SparseScoring::InnerProduct,
                    "the index is for inner products"
                );
                return lists.search(query, &request);
            }
            Lists::Blocks(lists) => lists,
        };
        match (scoring, &lists.lengths) {
            (SparseScoring::InnerProduct, Lengths::None) => lists.search(query, Products, request),
            (
                SparseScoring::Bm25 {
                    k1,
                    b,
                    average_length,
                },
                lengths,
            ) => {
                let bm25 = Bm25::new(k1, b, average_length);
                match lengths {
                    Lengths::Bytes(lengths) => {
                        let lengths = lengths.get();
                        lists.search(query, Frequencies { bm25, lengths }, request)
                    }
                    Lengths::Shorts(lengths) => {
                        let lengths = lengths.get();
                        lists.search(query, Frequencies { bm25, lengths }, request)
                    }
                    Lengths::Words(lengths) => {
                        let lengths = lengths.get();
                        lists.search(query, Frequencies { bm25, lengths }, request)
                    }
                    Lengths::None => panic!("the index is for inner products, not for BM25"),
                }
            }
            (SparseScoring::InnerProduct, _) => {
                panic!("the index is for BM25, not for inner products")
            }
        }
    }
}

impl BlockLists {
    fn search<S: Scores>(
        &self,
        query: &[(u32, f32)],
        scores: S,
        request: Request<'_>,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        let cursors = order_of_terms(query)
            .into_iter()
            .filter_map(|at| {
                let (dim, weight) = query[at as usize];
                Some(Cursor::new(scores, weight, self.list(dim)?))
            })
            .collect();
        walk::search(cursors, request)
    }
}

/// The query without a share (`ratio`) of its entries: those with the smallest absolute values. Of
/// equal values, the later ones are dropped first.
fn keep_largest(query: &[(u32, f32)], ratio: f32) -> Vec<(u32, f32)> {
    let dropped = (query.len() as f64 * f64::from(ratio.clamp(0.0, 1.0))) as usize;
    let mut kept = query.to_vec();
    // Keeps at least one entry: without any, nothing could be found.
    let keep = (query.len() - dropped).max(1);
    if keep < query.len() {
        kept.sort_by(|a, b| b.1.abs().total_cmp(&a.1.abs()));
        kept.truncate(keep);
        kept.sort_by_key(|entry| entry.0);
    }
    kept
}

#[cfg(test)]
mod tests;
