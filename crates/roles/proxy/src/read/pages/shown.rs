//! The rows that recent pages have shown, at this proxy and at the others.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::future::join_all;
use holdfast_node_api::RecentQueries;
use holdfast_proto::internal::node::{QueryHashes, QueryPage, QueryPages};
use holdfast_segment::Hit;
use holdfast_types::{Failure, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{Proxy, read::recall::hash_of_hit};

/// A page is remembered for this long, unless others displace it sooner.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(30 * 60);
/// The memory of one generation of pages, which holds about 100,000 pages of ten hits.
pub(super) const GENERATION_BYTES_MAX: usize = 16 << 20;
/// The memory of a page besides its hits.
const PAGE_BYTES: usize = 128;
/// How long a later page waits for another proxy.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Lists the other proxies of a cluster.
pub type ListProxies = Arc<dyn Fn() -> Vec<Arc<dyn RecentQueries>> + Send + Sync>;

/// The hits that a proxy has returned as one page of a query.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Page {
    /// The hash that identifies the query, from [`super::identity::hashes`].
    pub(super) query: u64,
    /// The number of the page, from 0.
    pub(super) number: u32,
    pub(super) read_at: Timestamp,
    /// When the newest row of the page was written.
    pub(super) written_at: Timestamp,
    /// The hashes of the hits.
    pub(super) hits: Box<[u32]>,
}

impl Page {
    pub(super) fn of(query: u64, number: u32, read_at: Timestamp, hits: &[Hit]) -> Self {
        Self {
            query,
            number,
            read_at,
            written_at: hits.iter().map(|hit| hit.ts).max().unwrap_or_default(),
            hits: hits.iter().map(hash_of_hit).collect(),
        }
    }
}

/// Pages with the time at which they were shown, by query and a hash of number and hits. A page that
/// is shown again replaces itself.
type Generation = BTreeMap<(u64, u32), (Page, Instant)>;

/// The pages that one proxy has shown.
#[derive(Default)]
pub(crate) struct ShownPages(Mutex<Generations>);

/// When the newer generation is full, it replaces the older one.
#[derive(Default)]
struct Generations {
    newer: Generation,
    newer_bytes: usize,
    older: Generation,
}

impl ShownPages {
    pub(super) fn add(&self, pages: Vec<Page>) {
        let now = Instant::now();
        let mut all = self.0.lock();
        let mut forgotten = Generation::new();
        if all.newer_bytes >= GENERATION_BYTES_MAX {
            let full = std::mem::take(&mut all.newer);
            forgotten = std::mem::replace(&mut all.older, full);
            all.newer_bytes = 0;
        }
        for page in pages {
            let bytes = PAGE_BYTES + size_of_val(&*page.hits);
            let content = page
                .hits
                .iter()
                .copied()
                .fold(page.number, u32::wrapping_add);
            if all
                .newer
                .insert((page.query, content), (page, now))
                .is_none()
            {
                all.newer_bytes += bytes;
            }
        }
        // Freeing a generation takes milliseconds, for which other searches need not wait.
        drop(all);
        drop(forgotten);
    }

    /// The pages of a query that still count.
    pub(super) fn of(&self, query: u64) -> Vec<Page> {
        let now = Instant::now();
        let all = self.0.lock();
        let generations = [&all.newer, &all.older].into_iter();
        let pages = generations.flat_map(|it| it.range((query, 0)..=(query, u32::MAX)));
        let recent = pages.filter(|(_, (_, shown_at))| now - *shown_at < KEPT_FOR);
        let mut pages = recent.map(|(_, (page, _))| page.clone()).collect();
        drop(all);
        drop_outdated(&mut pages);
        pages
    }
}

/// Drops the pages of one query that were read before a row was written which that page or an earlier
/// one has now. The rows of such a page have moved down, and would otherwise be on no page.
///
/// A proxy can't tell its clients apart, so it keeps all pages that differ for another reason.
fn drop_outdated(pages: &mut Vec<Page>) {
    pages.sort_unstable_by_key(|page| (page.number, std::cmp::Reverse(page.written_at)));
    let mut newest_row = Timestamp::ZERO;
    pages.retain(|page| {
        newest_row = newest_row.max(page.written_at);
        page.read_at >= newest_row
    });
}

#[async_trait]
impl RecentQueries for ShownPages {
    async fn pages(&self, request: &QueryHashes) -> Result<QueryPages, Failure> {
        let to_wire = |page: Page| QueryPage {
            query: page.query,
            number: page.number,
            read_at: page.read_at.0,
            written_at: page.written_at.0,
            hits: page.hits.into(),
        };
        let pages = request.hashes.iter().flat_map(|query| self.of(*query));
        Ok(QueryPages {
            pages: pages.map(to_wire).collect(),
        })
    }
}

impl Proxy {
    /// The service that other proxies call.
    #[must_use]
    pub fn recent_queries(&self) -> Arc<dyn RecentQueries> {
        Arc::clone(&self.shown_pages) as Arc<dyn RecentQueries>
    }
}

/// For each query, its pages before the page `number`, from all proxies that answer.
pub(super) async fn before(
    proxy: &Proxy,
    queries: &[u64],
    number: u32,
) -> BTreeMap<u64, Vec<Page>> {
    let mut found: BTreeMap<u64, Vec<Page>> = queries.iter().map(|it| (*it, Vec::new())).collect();
    let request = QueryHashes {
        hashes: found.keys().copied().collect(),
    };
    let others = proxy.other_proxies.as_ref().map(|list| list());
    let proxies = others.into_iter().flatten().chain([proxy.recent_queries()]);
    let ask = |proxy: Arc<dyn RecentQueries>| {
        let request = &request;
        async move { timeout(WAIT_MAX, proxy.pages(request)).await }
    };
    for answer in join_all(proxies.map(ask)).await {
        let Ok(Ok(answer)) = answer else {
            tracing::debug!(?answer, "another proxy did not name its recent pages");
            continue;
        };
        for page in answer.pages.into_iter().filter(|it| it.number < number) {
            found.entry(page.query).or_default().push(Page {
                query: page.query,
                number: page.number,
                read_at: Timestamp(page.read_at),
                written_at: Timestamp(page.written_at),
                hits: page.hits.into(),
            });
        }
    }
    found.values_mut().for_each(drop_outdated);
    found
}
