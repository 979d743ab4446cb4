//! Remembers the efforts of recent queries. A later page of a search must know which rows its first page
//! has shown, although samples may have changed the effort since, and another proxy may have answered.
//! A hash of those rows tells whether a repeated search has found them again.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arrow_buffer::ToByteSlice;
use async_trait::async_trait;
use futures::future::join_all;
use holdfast_node_api::RecentQueries;
use holdfast_proto::internal::node::{QueryEffort, QueryEfforts, QueryHashes};
use holdfast_segment::{Hit, SearchSpec};
use holdfast_types::Failure;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    class::{Class, Effort},
    traits::{floats, hash_of_hit},
};
use crate::Proxy;

/// A query is remembered for this long, unless [`QUERIES_MAX`] others follow sooner. A longer time would
/// cost later pages the rows that only some old first page has shown.
const KEPT_FOR: Duration = Duration::from_secs(30 * 60);
const QUERIES_MAX: usize = 250_000;
/// How long a later page waits for another proxy.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Lists the other proxies of a cluster.
pub type ListProxies = Arc<dyn Fn() -> Vec<Arc<dyn RecentQueries>> + Send + Sync>;

/// The hashes of a search's queries. All proxies and releases must compute the same ones.
pub(super) fn hashes(class: &Class, spec: &SearchSpec) -> Vec<u64> {
    let seed = class.stable_hash().wrapping_add(spec.top_k as u64);
    let hash = |query| xxh3_64_with_seed(floats(query).unwrap_or_default().to_byte_slice(), seed);
    spec.queries.iter().map(hash).collect()
}

/// What a proxy remembers about the first page that it has returned for a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FirstPage {
    /// One of [`hashes`].
    pub(super) query: u64,
    pub(super) effort: Effort,
    /// See [`hash_of_rows`].
    pub(super) rows: u32,
}

impl FirstPage {
    /// The value of `rows` if a proxy of an earlier release has answered.
    pub(super) const UNKNOWN_ROWS: u32 = 0;

    /// The pages of one query in a set.
    pub(super) fn all_of(query: u64, pages: &BTreeSet<Self>) -> impl Iterator<Item = Self> {
        let first = Self {
            query,
            effort: Effort::LOWEST,
            rows: 0,
        };
        let from_first = pages.range(first..).copied();
        from_first.take_while(move |it| it.query == query)
    }
}

/// A hash of the primary keys of some hits, in any order.
pub(super) fn hash_of_rows(hits: &[Hit]) -> u32 {
    hits.iter().map(hash_of_hit).fold(1, u32::wrapping_add)
}

/// The recent queries of one proxy.
#[derive(Default)]
pub(super) struct Recent(Mutex<Generations>);

/// When the newer set is full or old, it replaces the older one.
#[derive(Default)]
struct Generations {
    newer: BTreeSet<FirstPage>,
    older: BTreeSet<FirstPage>,
    began_at: Duration,
}

impl Recent {
    pub(super) fn add(&self, queries: impl IntoIterator<Item = FirstPage>, now: Duration) {
        let mut sets = self.0.lock();
        let mut forgotten = None;
        if sets.newer.len() >= QUERIES_MAX || now.saturating_sub(sets.began_at) >= KEPT_FOR {
            let full = std::mem::take(&mut sets.newer);
            forgotten = Some(std::mem::replace(&mut sets.older, full));
            sets.began_at = now;
        }
        sets.newer.extend(queries);
        // Freeing the set takes a millisecond, for which other searches need not wait.
        drop(sets);
        drop(forgotten);
    }

    /// The first pages of the queries with these hashes.
    fn find(&self, hashes: &[u64]) -> BTreeSet<FirstPage> {
        let sets = self.0.lock();
        let mut found = BTreeSet::new();
        for &hash in hashes {
            for set in [&sets.newer, &sets.older] {
                found.extend(FirstPage::all_of(hash, set));
            }
        }
        found
    }
}

#[async_trait]
impl RecentQueries for Recent {
    async fn efforts(&self, request: &QueryHashes) -> Result<QueryEfforts, Failure> {
        let to_wire = |page: FirstPage| QueryEffort {
            hash: page.query,
            level: page.effort.eighths(),
            is_ivf: page.effort.is_ivf(),
            rows: Some(page.rows),
        };
        let efforts = self.find(&request.hashes).into_iter().map(to_wire);
        Ok(QueryEfforts {
            efforts: efforts.collect(),
        })
    }
}

impl Proxy {
    /// The service that other proxies call.
    #[must_use]
    pub fn recent_queries(&self) -> Arc<dyn RecentQueries> {
        Arc::clone(&self.recall.recent) as Arc<dyn RecentQueries>
    }
}

/// The first pages of these queries at any proxy that answers.
pub(super) async fn find_everywhere(proxy: &Proxy, hashes: &[u64]) -> BTreeSet<FirstPage> {
    let mut found = proxy.recall.recent.find(hashes);
    let others = proxy.other_proxies.as_ref().map(|list| list());
    let request = QueryHashes {
        hashes: hashes.to_vec(),
    };
    let ask = |other: Arc<dyn RecentQueries>| {
        let request = &request;
        async move { tokio::time::timeout(WAIT_MAX, other.efforts(request)).await }
    };
    for answer in join_all(others.into_iter().flatten().map(ask)).await {
        match answer {
            Ok(Ok(answer)) => {
                let from_wire = |it: &QueryEffort| FirstPage {
                    query: it.hash,
                    effort: Effort::from_wire(it.level, it.is_ivf),
                    rows: it.rows.unwrap_or(FirstPage::UNKNOWN_ROWS),
                };
                found.extend(answer.efforts.iter().map(from_wire));
            }
            failure => tracing::debug!(?failure, "another proxy did not name its recent queries"),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::recall::class::IndexType;

    #[test]
    fn a_query_keeps_all_its_efforts_for_at_least_one_period_and_at_most_two() {
        let [low, high] = [-3.0, 0.0].map(|level| Effort::new(level, IndexType::Graph));
        let page = |query, effort| FirstPage {
            query,
            effort,
            rows: 1,
        };
        let recent = Recent::default();
        recent.add([page(7, high), page(6, low), page(8, low)], KEPT_FOR / 2);
        recent.add([page(7, low)], KEPT_FOR);
        assert_eq!(
            recent.find(&[7]),
            BTreeSet::from([page(7, low), page(7, high)])
        );
        recent.add([], 2 * KEPT_FOR);
        assert_eq!(recent.find(&[6, 7]), BTreeSet::from([page(7, low)]));
    }
}
