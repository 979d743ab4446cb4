//! Measures the recall of searches, by repeating a few queries in the background with a much wider search.
//! No search reads what was measured. If the target is missed, the coordinator is asked to raise the
//! collection's effort (docs/internals/recall.md).
//!
//! | module    | what it knows                                               |
//! |-----------|-------------------------------------------------------------|
//! | `choice`  | which queries are sampled, and what that may cost; no locks |
//! | `repeat`  | repeats the chosen queries, and acts on the result          |
//! | `samples` | the recent samples of a class, and what they show; pure     |

mod choice;
mod repeat;
mod samples;

use std::{collections::HashMap, ops::Bound, sync::Arc, time::Duration};

use holdfast_node_api::read::HitLists;
use holdfast_segment::SearchSpec;
use holdfast_types::{CollectionId, FieldId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::{
    choice::Chooser,
    repeat::{Chosen, Repeat},
    samples::Samples,
};
use super::{target::Target, view::View};
use crate::Proxy;

/// The most hits of a search that is measured.
const HITS_MAX: usize = 1_024;
/// The most queries that a proxy repeats at the same time, which bounds their memory.
const REPEATED_MAX: usize = 64;

/// The searches that are measured together, and share one series of each metric.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Class {
    collection: CollectionId,
    field: FieldId,
    is_filtered: bool,
    /// Whether the searches set their width themselves, as with `ef` or `nprobe`.
    is_fixed: bool,
}

/// What one proxy has measured.
pub(crate) struct LiveRecall {
    chooser: Chooser,
    /// Limits the queries that are repeated at the same time. Each holds one permit.
    room: Arc<Semaphore>,
    /// The samples of each class. Only tasks in the background take this lock.
    samples: Mutex<HashMap<Class, Samples>>,
}

impl Default for LiveRecall {
    fn default() -> Self {
        Self {
            chooser: Chooser::default(),
            room: Arc::new(Semaphore::new(REPEATED_MAX)),
            samples: Mutex::default(),
        }
    }
}

/// Takes note of a search that has `found` these hits and `took` this long, and samples some of its queries.
pub(super) fn observe(
    proxy: &Proxy,
    view: &View,
    (spec, target): (&SearchSpec, Target),
    found: &HitLists,
    took: Duration,
) {
    let is_measured = !spec.params.exact
        && spec.group_by.is_none()
        && spec.within.from == Bound::Unbounded
        && spec.top_k <= HITS_MAX
        && view.meta.moment.is_none();
    if !is_measured {
        return;
    }
    let class = Class {
        collection: view.meta.id,
        field: spec.field,
        is_filtered: spec.filter.is_some(),
        is_fixed: target.is_fixed,
    };
    let live = &proxy.live_recall;
    let room = live.room.available_permits();
    let choices = live.chooser.choose(class, spec, found, room);
    if choices.is_empty() {
        return;
    }
    let Ok(room) = Arc::clone(&live.room).try_acquire_many_owned(choices.len() as u32) else {
        return;
    };
    let queries = choices.iter().map(|it| spec.queries[it.at].clone());
    let chosen = choices.iter().map(|it| Chosen {
        weight: it.weight,
        found: found[it.at].clone(),
    });
    // The queries of one search are divided among the threads.
    let threads = proxy.pool.threads().clamp(1, found.len());
    let repeat = Repeat {
        proxy: proxy.clone(),
        view: view.without_fields(),
        class,
        target,
        spec: SearchSpec {
            queries: queries.collect(),
            params: target.reference_params(spec.params, spec.top_k),
            ..spec.clone()
        },
        chosen: chosen.collect(),
        time_of_query: took.mul_f32(threads as f32 / found.len() as f32),
        _room: room,
    };
    tokio::spawn(Box::pin(repeat.run()));
}
