//! Exact search and statistics over sparse rows that have no index.

use crate::{
    allow::AllowedRows,
    kernel::ordered,
    search::{Cancel, Cancelled, DistanceRange, Neighbor, TopK},
    sparse::scoring::{RowScorer, SparseScoring},
    vectors::SparseRows,
};

/// Rows read between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 1024;

/// The exact `k` nearest allowed rows with a distance in `within`, ordered by distance, then row.
/// `query` is ascending by dimension. The distance is the negated score. Rows with a score of 0
/// have nothing in common with the query, and are not hits.
///
/// # Errors
/// [`Cancelled`] soon after `cancel` is set.
pub fn flat_sparse_search(
    rows: &SparseRows<'_>,
    query: &[(u32, f32)],
    scoring: SparseScoring,
    allow: AllowedRows<'_>,
    k: usize,
    within: &DistanceRange,
    cancel: &Cancel,
) -> Result<Vec<Neighbor>, Cancelled> {
    cancel.check()?;
    if k == 0 || query.is_empty() {
        return Ok(Vec::new());
    }
    let mut scorer = RowScorer::new(query, scoring);
    let mut top = TopK::new(k, rows.len());
    for_each_allowed(rows.len(), allow, cancel, |row| {
        let distance = ordered(-scorer.score(rows.row(row)));
        if distance != 0.0 && within.contains(distance) {
            top.offer(Neighbor {
                row: row as u32,
                distance,
            });
        }
    })?;
    Ok(top.into_sorted())
}

/// What BM25 needs to know about rows of term frequencies. The numbers of several segments are added
/// up.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TermStatistics {
    /// Number of rows, those without any term included.
    pub rows: u64,
    /// Sum of the rows' lengths.
    pub total_length: f64,
    /// For each term that was asked for, the number of rows that have it.
    pub rows_with: Vec<u64>,
}

impl TermStatistics {
    /// Creates all-zero statistics for `terms` terms.
    #[must_use]
    pub fn of_no_rows(terms: usize) -> Self {
        Self {
            rows_with: vec![0; terms],
            ..Self::default()
        }
    }

    /// Adds the statistics of other rows, for the same terms.
    ///
    /// # Panics
    /// If the number of terms differs.
    pub fn add(&mut self, other: &Self) {
        assert_eq!(
            self.rows_with.len(),
            other.rows_with.len(),
            "statistics of different terms"
        );
        self.rows += other.rows;
        self.total_length += other.total_length;
        for (sum, rows) in self.rows_with.iter_mut().zip(&other.rows_with) {
            *sum += rows;
        }
    }
}

/// Counts the allowed rows, their lengths, and how many of them have each of `terms`, which ascend.
///
/// # Errors
/// [`Cancelled`] soon after `cancel` is set.
pub fn flat_term_statistics(
    rows: &SparseRows<'_>,
    terms: &[u32],
    allow: AllowedRows<'_>,
    cancel: &Cancel,
) -> Result<TermStatistics, Cancelled> {
    let mut statistics = TermStatistics::of_no_rows(terms.len());
    for_each_allowed(rows.len(), allow, cancel, |row| {
        statistics.rows += 1;
        let mut at = 0;
        for (dim, frequency) in rows.row(row) {
            statistics.total_length += f64::from(frequency);
            while at < terms.len() && terms[at] < dim {
                at += 1;
            }
            if terms.get(at) == Some(&dim) {
                statistics.rows_with[at] += 1;
            }
        }
    })?;
    Ok(statistics)
}

/// Calls `each` with every allowed row below `rows`, in order.
fn for_each_allowed(
    rows: usize,
    allow: AllowedRows<'_>,
    cancel: &Cancel,
    mut each: impl FnMut(usize),
) -> Result<(), Cancelled> {
    let mut visit = |seen: usize, row: usize| {
        if seen.is_multiple_of(ROWS_PER_POLL) {
            cancel.check()?;
        }
        each(row);
        Ok(())
    };
    match allow {
        AllowedRows::All => (0..rows).try_for_each(|row| visit(row, row)),
        AllowedRows::Bits(bits) => bits
            .ones()
            .take_while(|&row| row < rows)
            .enumerate()
            .try_for_each(|(seen, row)| visit(seen, row)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BitSet;

    /// Rows of term frequencies as their two buffers.
    fn column(rows: &[&[(u32, f32)]]) -> (Vec<i32>, Vec<u8>) {
        let mut offsets = vec![0];
        let mut bytes = Vec::new();
        for row in rows {
            for (dim, value) in *row {
                bytes.extend(dim.to_le_bytes());
                bytes.extend(value.to_le_bytes());
            }
            offsets.push(bytes.len() as i32);
        }
        (offsets, bytes)
    }

    const ROWS: [&[(u32, f32)]; 4] = [
        &[(3, 2.0), (8, 1.0)],
        &[],
        &[(3, 1.0), (5, 4.0), (8, 2.0)],
        &[(5, 1.0)],
    ];

    #[test]
    fn bm25_scores_follow_the_formula() {
        let (offsets, bytes) = column(&ROWS);
        let rows = SparseRows::new(&offsets, &bytes).unwrap();
        let k1 = 1.2;
        let b = 0.75;
        let average = 2.75;
        let scoring = SparseScoring::Bm25 {
            k1: k1 as f32,
            b: b as f32,
            average_length: average as f32,
        };
        let query = [(3, 0.7), (8, 1.9)];
        let hits = flat_sparse_search(
            &rows,
            &query,
            scoring,
            AllowedRows::All,
            9,
            &DistanceRange::ALL,
            &Cancel::new(),
        )
        .unwrap();
        let part = |weight: f64, f: f64, length: f64| {
            weight * f * (k1 + 1.0) / (f + k1 * (1.0 - b + b * length / average))
        };
        let scores = [
            (0, part(0.7, 2.0, 3.0) + part(1.9, 1.0, 3.0)),
            (2, part(0.7, 1.0, 7.0) + part(1.9, 2.0, 7.0)),
        ];
        assert_eq!(hits.len(), 2);
        for (row, score) in scores {
            let hit = hits.iter().find(|hit| hit.row == row).unwrap();
            assert!((f64::from(-hit.distance) - score).abs() < 1e-5, "{hit:?}");
        }
    }

    #[test]
    fn statistics_count_allowed_rows_only() {
        let (offsets, bytes) = column(&ROWS);
        let rows = SparseRows::new(&offsets, &bytes).unwrap();
        let count = |allow| flat_term_statistics(&rows, &[3, 4, 8], allow, &Cancel::new()).unwrap();
        let mut all = TermStatistics {
            rows: 4,
            total_length: 11.0,
            rows_with: vec![2, 0, 2],
        };
        assert_eq!(count(AllowedRows::All), all);
        let mut some = BitSet::new(9);
        some.set(1);
        some.set(2);
        let live = count(AllowedRows::Bits(&some));
        assert_eq!((live.rows, live.total_length), (2, 7.0));
        assert_eq!(live.rows_with, [1, 0, 1]);
        all.add(&live);
        assert_eq!((all.rows, &all.rows_with[..]), (6, &[3, 0, 3][..]));
    }
}
