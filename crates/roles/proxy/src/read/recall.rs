//! The recall of searches: on request by an exact search, and all the time by repeating a few queries in
//! the background. Those samples set the effort of later searches (docs/internals/recall.md).
//!
//! | module       | what it knows                                                   |
//! |--------------|-----------------------------------------------------------------|
//! | `class`      | which searches share an effort, and their parameters at a level |
//! | `controller` | the effort of each query, and which are sampled; pure           |
//! | `kind`       | the samples and the effort of similar queries; pure             |
//! | `profile`    | tells kinds of queries apart; pure                              |
//! | `curve`      | the least effort that samples justify; pure                     |
//! | `budget`     | how many queries may be sampled; pure                           |
//! | `sampling`   | repeats queries at several efforts                              |
//! | `measured`   | the mean recall of recent samples, as metrics                   |

mod budget;
mod class;
mod controller;
mod curve;
mod kind;
mod measured;
mod profile;
mod sampling;

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use holdfast_index::QueryVector;
use holdfast_node_api::read::HitLists;
use holdfast_segment::{Hit, Holder, SearchParams, SearchSpec};
use holdfast_types::{Failure, Metric};
use parking_lot::{Mutex, RwLock};

pub(crate) use self::controller::CallerId;
use self::{
    class::Class,
    controller::{Answer, Controller, Verdict},
    measured::Measured,
    profile::{Centre, Traits},
    sampling::{Chosen, Sampler},
};
use super::{
    search::{self, Search},
    view::View,
};
use crate::{Proxy, session::Caller};

/// The most hits of a search that is measured.
const HITS_MAX: usize = 1_024;
/// Maximum number of search classes. At this number, the least recently searched half is evicted.
const CLASSES_MAX: usize = 4_096;
/// A query is searched again if it needs a level that is more than this above the one that it got.
const LEVEL_SLACK: f32 = 0.25;

impl From<&Caller> for CallerId {
    /// Callers differ by their user and their connection.
    fn from(caller: &Caller) -> Self {
        let mut hasher = DefaultHasher::new();
        (caller.principal().name(), caller.peer).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// What a proxy knows about one class of searches.
struct State {
    controller: Controller,
    centre: Centre,
    /// Shared by the classes that have the same labels in the metrics.
    measured: Arc<Mutex<Measured>>,
    searched_at: Duration,
}

/// The recall that this proxy has measured, by class of search.
#[derive(Default)]
pub(crate) struct RecallMonitor {
    classes: RwLock<BTreeMap<Class, Arc<Mutex<State>>>>,
    sampler: Sampler,
}

impl RecallMonitor {
    fn state(&self, class: Class, now: Duration) -> Arc<Mutex<State>> {
        if let Some(state) = self.classes.read().get(&class) {
            return Arc::clone(state);
        }
        let mut all = self.classes.write();
        if all.len() >= CLASSES_MAX {
            let mut times: Vec<_> = all.values().map(|state| state.lock().searched_at).collect();
            let median = *times.select_nth_unstable(CLASSES_MAX / 2).1;
            all.retain(|_, state| state.lock().searched_at > median);
        }
        let neighbours = [all.range(..class).next_back(), all.range(class..).next()];
        let sibling = neighbours
            .into_iter()
            .flatten()
            .find(|(other, _)| other.labels == class.labels);
        let measured = sibling.map(|(_, state)| Arc::clone(&state.lock().measured));
        Arc::clone(all.entry(class).or_insert_with(|| {
            Arc::new(Mutex::new(State {
                controller: Controller::new(class.target(), class.may_lower),
                centre: Centre::default(),
                measured: measured.unwrap_or_default(),
                searched_at: now,
            }))
        }))
    }
}

/// A running search whose effort the proxy has set.
pub(super) struct Watched {
    class: Class,
    state: Arc<Mutex<State>>,
    caller: CallerId,
    /// The parameters that the client asked for.
    asked: SearchParams,
    level: f32,
    started: Duration,
}

/// Sets the effort of a starting search. `None` if such searches have no recall target.
pub(super) fn watch(
    proxy: &Proxy,
    view: &View,
    caller: CallerId,
    spec: &mut SearchSpec,
) -> Option<Watched> {
    let class = Class::of(&view.meta, spec)?;
    let started = proxy.clock.monotonic();
    let state = proxy.recall.state(class, started);
    let mut level = {
        let controller = &mut state.lock().controller;
        controller.note_versions(view.read.shards.iter().map(|it| it.version.0).sum());
        controller.level(caller)
    };
    if !is_measured(spec) {
        level = level.max(0.0);
    }
    let asked = spec.params;
    if !class.labels.is_fixed {
        spec.params = class.params_at(level, asked, spec.top_k);
    }
    Some(Watched {
        class,
        state,
        caller,
        asked,
        level,
        started,
    })
}

/// Whether samples are taken from such a search. Others get at least the calibrated effort.
fn is_measured(spec: &SearchSpec) -> bool {
    spec.group_by.is_none() && spec.within.from == Bound::Unbounded && spec.top_k <= HITS_MAX
}

impl Watched {
    /// Judges what the search has `found`. Searches again for queries that need more effort than they
    /// got, and hands a few queries to the sampler. Returns the highest effort that was made, as a
    /// multiple of the calibrated one; `None` if the client has fixed it.
    ///
    /// # Errors
    /// The failure of the second search.
    pub(super) async fn finish(
        self,
        proxy: &Proxy,
        view: &View,
        spec: &SearchSpec,
        found: &mut HitLists,
    ) -> Result<Option<f32>, Failure> {
        let mut level = self.level;
        if is_measured(spec) {
            let judged = self.judge(proxy, spec, found);
            let needs_more = |at: &usize| judged[*at].1.level > self.level + LEVEL_SLACK;
            let again: Vec<usize> = (0..judged.len()).filter(needs_more).collect();
            if !again.is_empty() {
                level = again
                    .iter()
                    .map(|at| judged[*at].1.level)
                    .fold(level, f32::max);
                let params = self.class.params_at(level, self.asked, spec.top_k);
                let second = Arc::new(part_of(spec, &again, params));
                let better = Box::pin(view.search(proxy, second, false)).await?;
                for (at, hits) in again.into_iter().zip(better) {
                    found[at] = hits;
                }
            }
            let sampled = judged
                .into_iter()
                .enumerate()
                .filter(|(_, it)| it.1.is_sampled);
            let chosen = sampled.map(|(at, (traits, verdict))| Chosen {
                at,
                traits,
                verdict,
                found: found[at].clone(),
            });
            proxy
                .recall
                .sampler
                .submit(proxy, view, spec, &self, chosen.collect());
        }
        Ok((!self.class.labels.is_fixed).then(|| level.exp2()))
    }

    fn judge(
        &self,
        proxy: &Proxy,
        spec: &SearchSpec,
        found: &HitLists,
    ) -> Vec<(Option<Traits>, Verdict)> {
        let now = proxy.clock.monotonic();
        let room = proxy.recall.sampler.room(spec);
        let mut state = self.state.lock();
        state.searched_at = now;
        let answer = |(query, hits): (&QueryVector, &Vec<Hit>)| {
            let sealed = hits.iter().rfind(|hit| hit.row.holder == Holder::QueryNode);
            let traits = self
                .class
                .may_lower
                .then(|| traits(&mut state.centre, spec.metric, query, hits));
            Answer {
                traits: traits.flatten(),
                segment: sealed.map(|hit| hit.row.segment.0),
            }
        };
        let answers: Vec<Answer> = spec.queries.iter().zip(found).map(answer).collect();
        let took = now.saturating_sub(self.started);
        let verdicts = state.controller.judge(self.caller, &answers, took, room);
        answers.iter().map(|it| it.traits).zip(verdicts).collect()
    }
}

/// The traits of a dense query with these hits.
fn traits(
    centre: &mut Centre,
    metric: Metric,
    query: &QueryVector,
    hits: &[Hit],
) -> Option<Traits> {
    let values: Cow<'_, [f32]> = match query {
        QueryVector::F32(values) => values.into(),
        QueryVector::F16(values) => values.iter().map(|x| x.to_f32()).collect(),
        QueryVector::Bf16(values) => values.iter().map(|x| x.to_f32()).collect(),
        QueryVector::I8(values) => values.iter().map(|x| f32::from(*x)).collect(),
        QueryVector::Binary(_) | QueryVector::Sparse(_) => return None,
    };
    // With cosines and inner products, the length of a query does not change its hits.
    let scale = if metric == Metric::L2 {
        1.0
    } else {
        profile::square_of(&values, &values, |x, _| x)
            .sqrt()
            .recip()
    };
    if !scale.is_finite() {
        return None;
    }
    let square = |hit: &Hit| {
        if metric == Metric::Cosine {
            2.0 + 2.0 * hit.distance
        } else {
            scale * hit.distance
        }
    };
    let from_centre = centre.distance(&values, scale)?;
    profile::traits(from_centre, square(hits.first()?), square(hits.last()?))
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
