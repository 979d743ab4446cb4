//! Searches by lists of vectors. An index over all vectors proposes rows, which are then scored
//! exactly.
//!
//! Each query vector finds its neighbours. Where a row has none among them, its nearest vector is
//! taken to be as far as the farthest neighbour of any query vector. That orders the rows without
//! reading a vector, and they are scored in this order for as long as that still changes the hits.
//!
//! Lee et al. (arXiv:2304.01982) impute the last neighbour of the same query vector. But all neighbours
//! of a frequent word are about equally near, so then it hardly counts that a row has the word.

use std::{cell::Cell, ops::Range, time::Duration};

use ahash::{AHashMap, AHashSet};
use holdfast_index::{
    AllowedRows, Cancel, DistanceRange, IvfSearch, ListQuery, Neighbor, QueryVector,
};

use super::{
    Candidates, Prefetch, SealedSegment, beam, candidates::CandidateList, indexes::VectorIndex,
    plan::nprobe, visibility::RowSet,
};
use crate::{
    Hit, Method, SearchSpec, SearchWork, SegmentError,
    by_element::elements_of,
    error::all,
    explain::FilterTrace,
    max_sim::{ListColumn, nearest_of},
    rows,
};

/// Minimum number of neighbours per query vector, even in a segment with a small share of the rows.
const NEIGHBOURS_MIN: usize = 16;
/// Rows that are scored first, for each neighbour of a query vector.
const CANDIDATES_PER_NEIGHBOUR: usize = 2;
/// Scoring may stop once the hits are among the first `1 / SETTLED_DIVISOR` of the scored rows.
const SETTLED_DIVISOR: usize = 3;
/// At most one in this many hits may be in the second half of the ranked rows.
const LATE_DIVISOR: usize = 4;
/// On average, this many query vectors must have a neighbour in a hit, or else half of them. Hits
/// with fewer were found by luck, and as many others were not. That happens if the query has only
/// frequent words, each with thousands of equally near vectors.
const MATCHES_MIN: f32 = 3.0;
/// The factor by which the neighbours per query vector grow when a search must be widened.
const WIDENING: usize = 4;
/// Finding a neighbour takes about as long as this many distances of a scan.
const NEIGHBOUR_COST: f64 = 600.0;
/// An exact scan is preferred unless it costs over this many times as much as using the index.
const EXACT_WORTH: f64 = 2.0;

/// Which rows a search looks at.
pub(super) enum Scope {
    /// All rows of the segment, which are this fraction of the rows in all searched segments.
    Share(f64),
    /// The rows whose first vector is in this range. They are scanned without an index.
    Part(Range<usize>),
}

impl SealedSegment {
    /// Like [`Self::search_prefetching`], for a `MAX_SIM` metric.
    pub(super) fn search_lists(
        &self,
        spec: &SearchSpec,
        prefetch: Prefetch<'_>,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), SegmentError> {
        let found = self.list_candidates(spec, Scope::Share(1.0), prefetch, cancel)?;
        let hits = found.lists.into_iter().map(|list| {
            let rows = list.compared.into_iter().map(|it| (it.neighbor, None));
            self.core.hits(rows.collect())
        });
        Ok((all(hits)?, found.work))
    }

    /// The nearest rows for each list of a search with a `MAX_SIM` metric, with exact distances.
    pub(super) fn list_candidates(
        &self,
        spec: &SearchSpec,
        scope: Scope,
        prefetch: Prefetch<'_>,
        cancel: &Cancel,
    ) -> Result<Candidates, SegmentError> {
        let schema = self.schema();
        let field = rows::check_search(&schema, spec)?;
        let trace = FilterTrace::sealed(spec, self.id());
        let allowed = self.allowed(
            spec.filter.as_deref(),
            spec.at,
            spec.ttl_before,
            trace,
            cancel,
        )?;
        let vectors = self.core.vectors_or_null(field)?;
        let column = ListColumn::of(&vectors)?;
        let mut rows = match allowed.some() {
            None => column.filled(0..self.len()),
            Some(bits) => column.filled(bits.ones()),
        };
        let passed = rows.len() as u64;
        let metric = spec.metric.of_vectors();
        let mut indexes = self.indexes.iter();
        let index = indexes.find_map(|index| index.vectors(spec.field, metric));
        let (index, share) = match scope {
            // The passing rows of the other segments are not known.
            Scope::Share(_) if spec.filter.is_some() => (index, 1.0),
            Scope::Share(share) => (index, share),
            Scope::Part(part) => {
                rows.retain(|row| part.contains(&column.lists.elements(*row as usize).start));
                (None, 1.0)
            }
        };
        let index = index.filter(|_| !spec.params.exact && !rows.is_empty() && spec.top_k > 0);
        let passing = column.count(&rows);
        let search = ListSearch {
            spec,
            column,
            passing,
            rows,
            elements: match (index, allowed.some()) {
                (Some(_), Some(bits)) if passing < vectors.positions() => {
                    RowSet::Some(elements_of(column.lists, bits).into())
                }
                _ => RowSet::All,
            },
            index,
            share,
            prefetch,
            cancel,
            work: Cell::new((Method::Skipped, 0)),
        };
        let dim = field.dim.unwrap_or(0) as usize;
        let queries = spec.queries.iter();
        let lists = all(queries.map(|list| search.nearest(&ListQuery::new(list, dim, metric))))?;
        let (method, distances) = search.work.get();
        Ok(Candidates {
            lists,
            work: SearchWork {
                segment: self.core.id,
                is_growing: false,
                method,
                rows: self.len() as u64,
                passed,
                distances,
                time: Duration::ZERO,
            },
        })
    }
}

/// The query vectors that have a neighbour in a row.
#[derive(Default)]
struct Matches {
    count: f32,
    /// The sum, over the matching query vectors, of the distance to their nearest neighbour in the
    /// row.
    distances: f32,
    /// The index of the last query vector that had a neighbour in the row.
    last: Option<usize>,
}

/// A row in which query vectors have neighbours.
struct RankedRow {
    row: u32,
    /// The number of those query vectors.
    matches: f32,
    /// By how much the row is nearer than one without any neighbour.
    gain: f32,
}

/// One search over the allowed rows.
struct ListSearch<'a> {
    spec: &'a SearchSpec,
    column: ListColumn<'a>,
    /// The allowed rows that have a vector.
    rows: Vec<u32>,
    /// The number of vectors in the allowed rows.
    passing: usize,
    /// The vectors of the allowed rows. Computed only if there is an index.
    elements: RowSet,
    index: Option<&'a VectorIndex>,
    /// The segment's share of the effort.
    share: f64,
    prefetch: Prefetch<'a>,
    cancel: &'a Cancel,
    /// The most expensive method so far, and the number of distances.
    work: Cell<(Method, u64)>,
}

impl ListSearch<'_> {
    /// The nearest rows for one list.
    fn nearest(&self, query: &ListQuery) -> Result<CandidateList, SegmentError> {
        if self.rows.is_empty() {
            return Ok(CandidateList::default());
        }
        let k = self.spec.top_k;
        let params = &self.spec.params;
        let whole = params.max_sim_neighbours(k);
        let mut neighbours = beam::part(whole, self.share).max(NEIGHBOURS_MIN).min(whole);
        let fixed = params.max_sim.candidates;
        let fixed = fixed.map(|whole| beam::part(whole, self.share).min(whole));
        while let Some(index) = self.index {
            let first = fixed.unwrap_or(neighbours.saturating_mul(CANDIDATES_PER_NEIGHBOUR));
            let first = first.max(k);
            if !self.index_pays(query, neighbours, first) {
                break;
            }
            let ranked = self.ranked_rows(index, query, neighbours)?;
            let hits = match fixed {
                _ if ranked.len() < k => None,
                Some(_) => Some(self.scored(query, &ranked[..first.min(ranked.len())])?),
                None => self.settled(query, &ranked, first)?,
            };
            if let Some(hits) = hits {
                return Ok(CandidateList {
                    share: (self.share < 1.0).then(|| beam::part(k, self.share)),
                    ..hits.into()
                });
            }
            neighbours = neighbours.max(1).saturating_mul(WIDENING);
        }
        self.count(Method::ExactScan, self.passing * query.vectors().len());
        Ok(self
            .column
            .nearest(query, &self.rows, k, self.cancel)?
            .into())
    }

    /// Whether retrieving `neighbours` per query vector and scoring `candidates` rows is much
    /// faster than a scan.
    fn index_pays(&self, query: &ListQuery, neighbours: usize, candidates: usize) -> bool {
        let passing = self.passing as f64;
        let cost = query.cost() as f64;
        // A filter makes an index look farther.
        let each = NEIGHBOUR_COST * self.column.vectors.len() as f64 / passing;
        let finding = query.vectors().len() as f64 * neighbours as f64 * each;
        let scoring = candidates as f64 * passing / self.rows.len() as f64 * cost;
        EXACT_WORTH * (finding + scoring) < passing * cost
    }

    /// The rows of the neighbours of all query vectors, the most promising first.
    fn ranked_rows(
        &self,
        index: &VectorIndex,
        query: &ListQuery,
        neighbours: usize,
    ) -> Result<Vec<RankedRow>, SegmentError> {
        let mut matches: AHashMap<u32, Matches> = AHashMap::new();
        let mut farthest = f32::NEG_INFINITY;
        all(query.vectors().iter().enumerate().map(|(at, vector)| {
            let found = self.neighbours(index, vector, neighbours)?;
            // An index has no estimates for some vectors, such as zero with a cosine.
            for neighbour in found.iter().filter(|n| n.distance.is_finite()) {
                let row = self.column.lists.row_of(neighbour.row as usize);
                let of_row = matches.entry(row as u32).or_default();
                if of_row.last.replace(at) != Some(at) {
                    of_row.count += 1.0;
                    of_row.distances += neighbour.distance;
                }
                farthest = farthest.max(neighbour.distance);
            }
            Ok(())
        }))?;
        let rank = |(row, of): (u32, Matches)| RankedRow {
            row,
            matches: of.count,
            gain: of.count * farthest - of.distances,
        };
        let mut ranked: Vec<RankedRow> = matches.into_iter().map(rank).collect();
        ranked.sort_unstable_by(|a, b| b.gain.total_cmp(&a.gain).then(a.row.cmp(&b.row)));
        Ok(ranked)
    }

    /// About `count` allowed vectors near this one, with estimated distances, nearest first.
    fn neighbours(
        &self,
        index: &VectorIndex,
        vector: &QueryVector,
        count: usize,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        let allow = match &self.elements {
            RowSet::All => AllowedRows::All,
            RowSet::Some(bits) => AllowedRows::Bits(bits),
        };
        let (found, stats) = match index {
            VectorIndex::Hnsw(graph) => {
                let data = self.column.vectors.data()?;
                let graph = graph.for_query();
                graph.beam(&data, vector, count, allow, self.cancel)?
            }
            VectorIndex::Ivf(lists) => {
                let search = IvfSearch {
                    k: count,
                    nprobe: nprobe(lists, self.spec),
                    recall: None,
                    allow,
                    passing: self.passing,
                    rows: None,
                    within: &DistanceRange::ALL,
                };
                lists.estimate(vector, &search, self.cancel)?
            }
            VectorIndex::Sparse(_) | VectorIndex::MinHash(..) => {
                let problem = "MAX_SIM over inverted lists";
                return Err(SegmentError::Internal(problem.to_owned()));
            }
        };
        self.count(stats.method.into(), stats.distances as usize);
        let estimated = found.estimated.iter().map(|estimate| Neighbor {
            row: estimate.row,
            distance: estimate.distance,
        });
        Ok(nearest_of(estimated.chain(found.exact).collect(), count))
    }

    /// Scores the `first` ranked rows, and continues until all hits are near the front of the
    /// scored rows. Returns `None` if the ranking is so poor that rows without a neighbour may be
    /// hits too.
    fn settled(
        &self,
        query: &ListQuery,
        ranked: &[RankedRow],
        first: usize,
    ) -> Result<Option<Vec<Neighbor>>, SegmentError> {
        let mut hits = Vec::new();
        let mut done = 0;
        let mut wanted = first.min(ranked.len());
        // A segment that turns out to have more than `counted` hits is searched again.
        let counted = beam::part(self.spec.top_k, self.share) + 1;
        let mut places = Vec::new();
        while done < wanted {
            hits.extend(self.scored(query, &ranked[done..wanted])?);
            hits = nearest_of(hits, self.spec.top_k);
            done = wanted;
            let rows: AHashSet<u32> = hits.iter().take(counted).map(|hit| hit.row).collect();
            places = (0..done)
                .filter(|at| rows.contains(&ranked[*at].row))
                .collect();
            let last = places.last().map_or(0, |last| last + 1);
            wanted = (SETTLED_DIVISOR * last).min(ranked.len());
        }
        let late = places.iter().filter(|at| 2 * **at >= ranked.len()).count();
        let matches: f32 = places.iter().map(|at| ranked[*at].matches).sum();
        let matches_min = MATCHES_MIN.min(query.vectors().len() as f32 / 2.0);
        let is_ranked_well =
            LATE_DIVISOR * late <= places.len() && matches >= matches_min * places.len() as f32;
        Ok(is_ranked_well.then_some(hits))
    }

    /// The nearest of these rows, with exact distances.
    fn scored(
        &self,
        query: &ListQuery,
        ranked: &[RankedRow],
    ) -> Result<Vec<Neighbor>, SegmentError> {
        let rows: &Vec<u32> = &ranked.iter().map(|it| it.row).collect();
        let column = &self.column;
        let positions = column.elements(rows).flatten().map(|at| at as u32);
        column.vectors.prefetch(positions, self.prefetch);
        self.count(Method::Skipped, column.count(rows) * query.vectors().len());
        column.nearest(query, rows, self.spec.top_k, self.cancel)
    }

    fn count(&self, method: Method, distances: usize) {
        self.work
            .update(|(before, sum)| (before.max(method), sum + distances as u64));
    }
}
