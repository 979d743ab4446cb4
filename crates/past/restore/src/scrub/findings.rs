//! The damage that is known and not repaired.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_node_api::coordinator::ScrubFinding;
use metrics::{counter, gauge};
use parking_lot::Mutex;

/// The damage that the scrub of this process knows. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Findings(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// What this coordinator has found, by whether it is in the second bucket, and by object.
    objects: BTreeMap<(bool, String), ScrubFinding>,
    /// Stands for the damage that an earlier coordinator knew, until a full pass has finished. The
    /// metadata store has only the fact, and not the objects.
    inherited: Option<ScrubFinding>,
}

impl Known {
    /// The number of damaged objects. Inherited damage is at least one, which may have been found again.
    fn count(&self) -> usize {
        self.objects.len().max(self.inherited.iter().len())
    }

    fn all(&self) -> impl Iterator<Item = &ScrubFinding> {
        self.objects.values().chain(&self.inherited)
    }

    fn publish(&self) {
        gauge!("holdfast_scrub_damaged_objects").set(self.count() as f64);
    }
}

impl Findings {
    /// The number of damaged objects, and what is wrong with the first `max`.
    #[must_use]
    pub fn summary(&self, max: usize) -> (usize, Vec<String>) {
        let known = self.0.lock();
        let first = known.all().take(max.min(known.count()));
        (known.count(), first.map(|it| it.problem.clone()).collect())
    }

    /// The damage that is, or may be, in the store and not in the second bucket.
    pub(super) fn in_store(&self) -> Vec<ScrubFinding> {
        let known = self.0.lock();
        let in_store = known.all().filter(|it| !it.in_second_bucket);
        in_store.cloned().collect()
    }

    /// Whether this coordinator has found a damaged object that is not repaired.
    pub(super) fn has_any(&self) -> bool {
        !self.0.lock().objects.is_empty()
    }

    /// Whether an object of the store is known to be damaged.
    pub(super) fn has(&self, object: &str) -> bool {
        let key = (false, object.to_owned());
        self.0.lock().objects.contains_key(&key)
    }

    /// Whether an object of the store other than `object` is known to be damaged.
    pub(super) fn has_other_than(&self, object: &str) -> bool {
        let known = self.0.lock();
        let mut objects = known.objects.values();
        objects.any(|it| !it.in_second_bucket && it.object != object)
    }

    /// Notes damage or its repair, and logs what is new.
    pub(super) fn note(&self, found: &ScrubFinding) {
        let key = (found.in_second_bucket, found.object.clone());
        let problem = &found.problem;
        let mut known = self.0.lock();
        if let Some(repair) = &found.repair {
            known.objects.remove(&key);
            counter!("holdfast_scrub_repaired_objects_total").increment(1);
            tracing::warn!(problem, repair, "a damaged object was repaired");
        } else if known.objects.insert(key, found.clone()).is_none() {
            tracing::error!(
                problem,
                "an object is damaged and was not repaired; run `holdfast store scrub --repair`"
            );
        }
        known.publish();
    }

    /// Sets whether damage that an earlier coordinator knew still counts. Without that, a restart
    /// would make the verdict safe and end the alert.
    pub(super) fn set_inherited(&self, has_damage: bool) {
        let mut known = self.0.lock();
        known.inherited = has_damage.then(|| ScrubFinding {
            problem: "a scrub found damage before the coordinator's last start".to_owned(),
            ..ScrubFinding::default()
        });
        known.publish();
    }

    /// Forgets the damaged objects that `keep` refuses. Inherited damage stays.
    pub(super) fn retain(&self, keep: impl Fn(&ScrubFinding) -> bool) {
        let mut known = self.0.lock();
        known.objects.retain(|_, found| keep(found));
        known.publish();
    }

    /// Forgets all damage.
    pub(super) fn clear(&self) {
        let mut known = self.0.lock();
        *known = Known::default();
        known.publish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_damage_counts_for_the_status_and_a_failover_until_it_is_withdrawn() {
        let findings = Findings::default();
        findings.set_inherited(true);
        findings.retain(|_| false);
        assert_eq!(findings.summary(5).0, 1);
        assert_eq!(findings.in_store().len(), 1);
        // Otherwise no pass could end as clean, or write a missing marker again.
        assert!(!findings.has_any() && !findings.has_other_than("marker"));

        findings.note(&ScrubFinding {
            object: "data/1".to_owned(),
            problem: "it is missing".to_owned(),
            ..ScrubFinding::default()
        });
        assert_eq!(findings.summary(5), (1, vec!["it is missing".to_owned()]));
        assert!(findings.has_other_than("marker") && !findings.has_other_than("data/1"));

        findings.retain(|_| false);
        findings.set_inherited(false);
        assert_eq!(findings.summary(5), (0, vec![]));
        assert!(findings.in_store().is_empty());
    }
}
