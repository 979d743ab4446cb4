//! The recall of searches: on request by an exact search, and all the time by repeating a few of them in
//! the background with far more effort.
//!
//! | module       | what it knows                                               |
//! |--------------|-------------------------------------------------------------|
//! | `budget`     | how many queries may be repeated; pure                      |
//! | `correction` | the mean recall, and how much stricter targets must be; pure |

mod budget;
mod correction;

use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use holdfast_index::RecallTarget;
use holdfast_node_api::read::HitLists;
use holdfast_segment::{Explanation, Hit, Method, SearchSpec};
use holdfast_types::{CollectionId, Failure, FieldId};
use metrics::{counter, gauge};
use parking_lot::{Mutex, RwLock};

use self::{budget::Budget, correction::Correction};
use super::{
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// The recall target of a reference search. Unlike an exact search, it costs about ten ordinary
/// ones however large the collection is, and reads few vectors. Segments are scanned where that is
/// cheaper.
const REFERENCE_RECALL: f32 = 0.9998;
/// The most hits of a search that is repeated, because no memory is reserved for the repetition.
const HITS_MAX: usize = 1_024;
/// A repeated search is given up after this time.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of search classes. At this number, the least recently searched half is evicted.
const CLASSES_MAX: usize = 16_384;

/// Searches that are measured together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    collection: CollectionId,
    field: FieldId,
    is_filtered: bool,
    /// Whether the searches set `ef` or `nprobe` explicitly.
    is_fixed: bool,
}

#[derive(Default)]
struct State {
    budget: Budget,
    correction: Correction,
    searched_at: Duration,
}

/// The recall that this proxy has measured, by class of search.
#[derive(Default)]
pub(crate) struct RecallMonitor(RwLock<BTreeMap<Class, Arc<Mutex<State>>>>);

impl RecallMonitor {
    fn state(&self, class: Class) -> Arc<Mutex<State>> {
        if let Some(state) = self.0.read().get(&class) {
            return Arc::clone(state);
        }
        let mut all = self.0.write();
        if all.len() >= CLASSES_MAX {
            let mut times: Vec<_> = all.values().map(|state| state.lock().searched_at).collect();
            let median = *times.select_nth_unstable(CLASSES_MAX / 2).1;
            all.retain(|_, state| state.lock().searched_at > median);
        }
        Arc::clone(all.entry(class).or_default())
    }
}

/// A search that may be repeated to measure its recall.
pub(super) struct Watched {
    class: Class,
    state: Arc<Mutex<State>>,
    /// The recall target before correction.
    target: f32,
    started: Duration,
}

/// Applies the recall correction to a starting search, and tracks it. `None` if such searches are
/// not measured.
pub(super) fn watch(proxy: &Proxy, view: &View, spec: &mut SearchSpec) -> Option<Watched> {
    let target = spec.params.recall.filter(|_| !spec.params.exact)?;
    let class = Class {
        collection: view.meta.id,
        field: spec.field,
        is_filtered: spec.filter.is_some(),
        is_fixed: spec.params.ef.or(spec.params.nprobe).is_some(),
    };
    let state = proxy.recall.state(class);
    spec.params.recall = Some(state.lock().correction.applied_to(target));
    let is_plain = spec.group_by.is_none() && spec.within.from == Bound::Unbounded;
    (is_plain && spec.top_k <= HITS_MAX).then(|| Watched {
        class,
        state,
        target,
        started: proxy.clock.monotonic(),
    })
}

impl Watched {
    /// Repeats some of the search's queries in the background to measure recall, if the sampling
    /// budget allows it.
    pub(super) fn finish(self, proxy: &Proxy, view: &View, spec: &SearchSpec, found: &HitLists) {
        let now = proxy.clock.monotonic();
        let chosen = {
            let mut state = self.state.lock();
            state.searched_at = now;
            state.budget.choose(
                found.len().min(spec.queries.len()),
                now.saturating_sub(self.started),
            )
        };
        if chosen.is_empty() {
            return;
        }
        let mut reference = spec.clone();
        reference.queries = chosen.iter().map(|&at| spec.queries[at].clone()).collect();
        reference.params.ef = None;
        reference.params.nprobe = None;
        // The usual reference may miss the same rows as the searches do.
        let needs_scan = !self.class.is_fixed && self.state.lock().correction.is_large();
        reference.params.recall = Some(if needs_scan {
            RecallTarget::SCAN
        } else {
            REFERENCE_RECALL
        });
        let found = chosen.iter().map(|&at| found[at].clone()).collect();
        tokio::spawn(Box::pin(self.repeat(
            proxy.clone(),
            without_fields(view),
            reference,
            found,
        )));
    }

    async fn repeat(self, proxy: Proxy, view: View, mut spec: SearchSpec, found: HitLists) {
        let started = proxy.clock.monotonic();
        let work = Explanation::default();
        spec.explain = Some(work.clone());
        let best = tokio::time::timeout(WAIT_MAX, view.search(&proxy, Arc::new(spec), false)).await;
        // Sum the segments' times, because they may have been searched in parallel.
        let worked: Duration = work.segments().iter().map(|segment| segment.time).sum();
        let waited = proxy.clock.monotonic().saturating_sub(started);
        let mut state = self.state.lock();
        let Ok(Ok(best)) = best else {
            state.budget.pay(found.len(), worked);
            tracing::debug!(outcome = ?best, "could not repeat a search to measure its recall");
            return;
        };
        // The exact answers of many small namespaces would hide what the indexes of a large one miss.
        let is_exact = |method| matches!(method, Method::ExactScan | Method::Skipped);
        if view.meta.schema.has_namespaces() && work.segments().iter().all(|it| is_exact(it.method))
        {
            state.budget.discard();
            return;
        }
        state.budget.pay(found.len(), worked.max(waited));
        let recalls = found
            .iter()
            .zip(&best)
            .map(|(found, best)| recall_of(found, best));
        if state.correction.add(self.target, recalls) && !self.class.is_fixed {
            state.budget.hurry();
        }
        let Some(field) = view.meta.schema.field_by_id(self.class.field) else {
            return;
        };
        let field = &field.name;
        let measured = &state.correction;
        let filtered = if self.class.is_filtered {
            "true"
        } else {
            "false"
        };
        let effort = if self.class.is_fixed {
            "fixed"
        } else {
            "target"
        };
        proxy.collection_metrics.record(view.meta.public_id(), || {
            gauge!("holdfast_collection_recall", "field" => field.clone(), "filtered" => filtered, "effort" => effort)
                .set(measured.recall());
            gauge!("holdfast_collection_recall_error", "field" => field.clone(), "filtered" => filtered, "effort" => effort)
                .set(measured.standard_error());
            gauge!("holdfast_collection_recall_target", "field" => field.clone(), "filtered" => filtered, "effort" => effort)
                .set(measured.target());
            gauge!("holdfast_collection_recall_correction", "field" => field.clone(), "filtered" => filtered, "effort" => effort)
                .set(measured.factor());
            counter!("holdfast_collection_recall_samples_total", "field" => field.clone(), "filtered" => filtered, "effort" => effort)
                .increment(found.len() as u64);
        });
    }
}

/// The recall of each list of hits that a search has `found`, by an exact search of the same view.
pub(super) async fn calculate(
    proxy: &Proxy,
    view: &View,
    search: &Search,
    found: &HitLists,
) -> Result<Vec<f32>, Failure> {
    let mut exact = search.clone();
    exact.plan.params.exact = true;
    exact.plan.params.drop_ratio_search = 0.0;
    exact.plan.explain = None;
    let best = search::hits(proxy, &without_fields(view), &exact).await?;
    Ok(found
        .iter()
        .zip(&best)
        .map(|(found, best)| recall_of(found, best))
        .collect())
}

/// A copy of the view that prefetches no output fields, for a search whose hits are not returned.
fn without_fields(view: &View) -> View {
    let mut view = view.clone();
    view.prefetch = None;
    view
}

/// The share of `best` that was found. Another row with the same distance is as good.
fn recall_of(found: &[Hit], best: &[Hit]) -> f32 {
    let Some(last) = best.last() else { return 1.0 };
    let wanted: HashSet<_> = best.iter().map(Hit::identity).collect();
    let is_as_good = |hit: &Hit| hit.group.is_none() && hit.distance <= last.distance;
    let right = found
        .iter()
        .filter(|hit| is_as_good(hit) || wanted.contains(&hit.identity()));
    right.count().min(best.len()) as f32 / best.len() as f32
}
