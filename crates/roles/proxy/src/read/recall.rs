//! The recall of searches: on request by an exact search, and all the time by repeating a few queries in
//! the background. Those samples set the effort of later searches (docs/internals/recall.md).
//!
//! | module       | what it knows                                                    |
//! |--------------|------------------------------------------------------------------|
//! | `class`      | which searches share samples, and their parameters for an effort |
//! | `traits`     | what a query looks like; pure                                    |
//! | `curve`      | the least effort that samples justify; pure                      |
//! | `model`      | the effort of a query with given traits; pure                    |
//! | `controller` | which queries are sampled, and which samples are kept; pure      |
//! | `budget`     | how many queries may be sampled; pure                            |
//! | `sampling`   | repeats queries at several efforts                               |
//! | `state`      | fits, loads and saves a class in the background                  |
//! | `stored`     | samples as bytes                                                 |
//! | `measured`   | the mean recall of samples, as metrics                           |

mod budget;
mod class;
mod controller;
mod curve;
mod measured;
mod model;
mod sampling;
mod state;
mod stored;
mod traits;

use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use futures::future::try_join_all;
use holdfast_node_api::read::HitLists;
use holdfast_segment::{Hit, Holder, SearchParams, SearchSpec};
use holdfast_types::Failure;
use parking_lot::RwLock;

pub(super) use self::class::Class;
pub use self::stored::SampleStore;
pub(super) use self::traits::{hash_of_hit, hash_of_vector};
use self::{
    class::{Effort, Labels},
    controller::Answer,
    model::Model,
    sampling::{Chosen, Sampler},
    state::ClassState,
    traits::Centre,
};
use super::{
    nearest::nearest,
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// The most hits of a search that is measured.
const HITS_MAX: usize = 1_024;
/// Maximum number of search classes. At this number, the least recently searched half is evicted.
const CLASSES_MAX: usize = 4_096;

/// The recall that this proxy has measured, by class of search.
#[derive(Default)]
pub(crate) struct RecallMonitor {
    classes: RwLock<BTreeMap<Class, Arc<ClassState>>>,
    sampler: Sampler,
}

impl RecallMonitor {
    fn state(&self, class: Class, now: Duration) -> Arc<ClassState> {
        if let Some(state) = self.classes.read().get(&class) {
            return Arc::clone(state);
        }
        let mut all = self.classes.write();
        if all.len() >= CLASSES_MAX {
            let searched_at = |state: &Arc<ClassState>| state.inner.lock().searched_at;
            let mut times: Vec<_> = all.values().map(searched_at).collect();
            let median = *times.select_nth_unstable(CLASSES_MAX / 2).1;
            all.retain(|_, state| searched_at(state) > median);
        }
        let new = || Arc::new(ClassState::new(class, now));
        Arc::clone(all.entry(class).or_insert_with(new))
    }

    fn with_labels(&self, labels: Labels) -> Vec<Arc<ClassState>> {
        let all = self.classes.read();
        let alike = all.values().filter(|it| it.class.labels == labels);
        alike.cloned().collect()
    }
}

/// The answer to a search whose recall is watched.
pub(super) struct Watched {
    pub(super) found: HitLists,
    /// The highest effort that was made, as a multiple of the calibrated one. `None` if the client has
    /// fixed it.
    pub(super) effort: Option<f32>,
}

/// Searches with the effort that each query needs, and hands a few queries to the sampler.
///
/// The traits of a query come from its hits. So all queries are first searched with the effort that most
/// need, and the others once more.
pub(super) async fn search(
    proxy: &Proxy,
    view: &View,
    class: Class,
    spec: &SearchSpec,
) -> Result<Watched, Failure> {
    let started = proxy.clock.monotonic();
    let state = proxy.recall.state(class, started);
    let (model, centre) = {
        let mut inner = state.inner.lock();
        inner.searched_at = started;
        (Arc::clone(&inner.model), inner.centre.clone())
    };
    let start = if is_measured(spec) {
        model.start()
    } else {
        model.start().max(Effort::default())
    };
    // Some queries of a batch are usually searched again, so its fields are fetched afterwards.
    let without_fields =
        (spec.queries.len() > 1 && model.has_cells()).then(|| view.without_fields());
    let view = without_fields.as_ref().unwrap_or(view);
    let mut first = spec.clone();
    if !class.labels.is_fixed {
        first.params = class.params_at(start, spec.params, spec.top_k);
    }
    let mut found = nearest(proxy, view, Arc::new(first), false).await?;
    let mut efforts = vec![start; found.len()];
    if is_measured(spec) {
        let answers = judge(&model, centre.as_deref(), &class, spec, &found);
        efforts = answers.iter().map(|it| it.verdict.effort).collect();
        let harder = efforts.iter().copied().enumerate();
        let mut harder: Vec<_> = harder.filter(|it| it.1 != start).collect();
        if !harder.is_empty() {
            for (at, hits) in Box::pin(search_with(proxy, view, class, spec, &mut harder)).await? {
                found[at] = hits;
            }
        }
        sample(proxy, view, &state, spec, answers, &found, started);
    }
    let highest = efforts.iter().max().filter(|_| !class.labels.is_fixed);
    Ok(Watched {
        found,
        effort: highest.map(|it| it.level().exp2()),
    })
}

/// Waits for the stored samples of a class, which give its queries the efforts that they had before a
/// restart.
pub(super) async fn load_samples(proxy: &Proxy, view: &View, class: Class) {
    if class.has_traits() {
        let state = proxy.recall.state(class, proxy.clock.monotonic());
        state.load(proxy, &view.meta).await;
    }
}

/// Whether samples are taken from such a search. Others get at least the calibrated effort.
fn is_measured(spec: &SearchSpec) -> bool {
    spec.group_by.is_none() && spec.within.from == Bound::Unbounded && spec.top_k <= HITS_MAX
}

/// What the first answer to each query shows, and the effort that follows from it.
fn judge(
    model: &Model,
    centre: Option<&Centre>,
    class: &Class,
    spec: &SearchSpec,
    found: &HitLists,
) -> Vec<Answer> {
    // A client that tries another `ef` or `nprobe` asks new questions.
    let fixed = spec.params.ef.or(spec.params.nprobe).unwrap_or(0);
    let seed = class.stable_hash().wrapping_add(spec.top_k as u64);
    let answer = |(query, hits): (_, &Vec<Hit>)| {
        let sealed = hits.iter().rfind(|hit| hit.row.holder == Holder::QueryNode);
        let segment = sealed.map(|hit| hit.row.segment.0);
        let traits = centre.and_then(|it| it.traits(spec.metric, query, hits));
        Answer {
            query: hash_of_vector(query, seed),
            key: traits::fingerprint(hits) ^ segment.unwrap_or(0) as u32 ^ (fixed << 16) as u32,
            traits,
            segment,
            verdict: model.judge(traits.as_ref()),
        }
    };
    spec.queries.iter().zip(found).map(answer).collect()
}

/// Shows the answers of a search to its controller, and hands the queries that it chooses to the sampler.
fn sample(
    proxy: &Proxy,
    view: &View,
    state: &Arc<ClassState>,
    spec: &SearchSpec,
    answers: Vec<Answer>,
    found: &HitLists,
    started: Duration,
) {
    let has_sealed_hits = answers.iter().any(|it| it.segment.is_some());
    if !state.may_sample(proxy, &view.meta, answers.len(), has_sealed_hits) {
        return;
    }
    let now = proxy.clock.monotonic();
    let versions = view.read.shards.iter().map(|it| it.version.0).sum();
    let sampler = &proxy.recall.sampler;
    let mut inner = state.inner.lock();
    let controller = &mut inner.controller;
    controller.note_search(now, now.saturating_sub(started), versions);
    let choose = |(at, answer): (usize, Answer)| {
        Some(Chosen {
            choice: controller.choose(&answer)?,
            at,
            answer,
            found: found[at].clone(),
        })
    };
    let chosen = answers.into_iter().enumerate().filter_map(choose);
    let chosen = chosen.take(sampler.room(spec)).collect();
    let have_efforts_changed = controller.have_efforts_changed();
    drop(inner);
    sampler.submit(proxy, view, spec, state, chosen);
    if have_efforts_changed {
        state.record(proxy, &view.meta);
    }
}

/// Searches for the queries at these positions, each with its effort. Sorts them by their efforts, and
/// returns the positions with their hits in that order.
async fn search_with(
    proxy: &Proxy,
    view: &View,
    class: Class,
    spec: &SearchSpec,
    queries: &mut [(usize, Effort)],
) -> Result<Vec<(usize, Vec<Hit>)>, Failure> {
    queries.sort_by_key(|it| it.1);
    let searches = queries.chunk_by(|a, b| a.1 == b.1).map(|alike| {
        let positions: Vec<usize> = alike.iter().map(|it| it.0).collect();
        let params = class.params_at(alike[0].1, spec.params, spec.top_k);
        view.search(proxy, Arc::new(part_of(spec, &positions, params)), false)
    });
    let found = try_join_all(Vec::from_iter(searches)).await?;
    let positions = queries.iter().map(|it| it.0);
    Ok(positions.zip(found.into_iter().flatten()).collect())
}

/// The search for the queries of `spec` at these positions, with other parameters.
fn part_of(spec: &SearchSpec, positions: &[usize], params: SearchParams) -> SearchSpec {
    SearchSpec {
        queries: positions
            .iter()
            .map(|at| spec.queries[*at].clone())
            .collect(),
        params,
        ..spec.clone()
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
    let best = search::hits(proxy, &view.without_fields(), &exact).await?;
    Ok(found
        .iter()
        .zip(&best)
        .map(|(found, best)| recall_of(found, best))
        .collect())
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
