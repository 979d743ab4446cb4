//! The damage that is known and not repaired.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_node_api::coordinator::ScrubFinding;
use metrics::{counter, gauge};
use parking_lot::Mutex;

/// The damage that the scrub of this process knows. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Findings(Arc<Mutex<BTreeMap<(bool, String), ScrubFinding>>>);

impl Findings {
    /// The number of damaged objects, and what is wrong with the first `max`.
    #[must_use]
    pub fn summary(&self, max: usize) -> (usize, Vec<String>) {
        let known = self.0.lock();
        (
            known.len(),
            known
                .values()
                .take(max)
                .map(|it| it.problem.clone())
                .collect(),
        )
    }

    /// The damage in the store, without that in the second bucket.
    pub(super) fn in_store(&self) -> Vec<ScrubFinding> {
        let known = self.0.lock();
        let in_store = known.values().filter(|it| !it.in_second_bucket);
        in_store.cloned().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Whether an object of the store is known to be damaged.
    pub(super) fn has(&self, object: &str) -> bool {
        self.0.lock().contains_key(&(false, object.to_owned()))
    }

    /// Notes damage or its repair, and logs what is new.
    pub(super) fn note(&self, found: &ScrubFinding) {
        let key = (found.in_second_bucket, found.object.clone());
        let problem = &found.problem;
        let mut known = self.0.lock();
        if let Some(repair) = &found.repair {
            known.remove(&key);
            counter!("holdfast_scrub_repaired_objects_total").increment(1);
            tracing::warn!(problem, repair, "a damaged object was repaired");
        } else if known.insert(key, found.clone()).is_none() {
            tracing::error!(
                problem,
                "an object is damaged and was not repaired; run `holdfast store scrub --repair`"
            );
        }
        publish(known.len());
    }

    pub(super) fn retain(&self, keep: impl Fn(&ScrubFinding) -> bool) {
        let mut known = self.0.lock();
        known.retain(|_, found| keep(found));
        publish(known.len());
    }
}

fn publish(count: usize) {
    gauge!("holdfast_scrub_damaged_objects").set(count as f64);
}
