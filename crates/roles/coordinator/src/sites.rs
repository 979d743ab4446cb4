//! What a coordinator does only while its site is the primary.

use std::sync::Arc;

use holdfast_jobs::Executor;
use holdfast_meta::topology::{DEFAULT_GROUP, Phase, Topology};
use holdfast_runtime::Shutdown;

use crate::CoordinatorService;

impl CoordinatorService {
    /// Runs jobs while this site is the primary of any group, and schedules while it is the primary
    /// of the default group, until `shutdown`. Interrupted imports resume at the next primary.
    pub(crate) async fn run_jobs_while_primary(
        &self,
        executors: &[Arc<dyn Executor>],
        shutdown: &Shutdown,
    ) {
        let catalog = &self.parts.catalog;
        let clock = &self.parts.clock;
        loop {
            let becoming_primary = catalog.wait_for_topology(|now| !maintained(now).is_empty());
            let became = shutdown.token().run_until_cancelled_owned(becoming_primary);
            if !matches!(became.await, Some(Ok(()))) {
                return;
            }
            let groups = maintained(catalog.snapshot().topology().map(|it| &**it));
            if groups.is_empty() {
                continue;
            }
            let term = shutdown.child();
            let schedules = async {
                if groups[0] == DEFAULT_GROUP {
                    self.restore.backups.run_schedules(&term).await;
                }
            };
            let ending = async {
                tokio::select! {
                    () = term.triggered() => {}
                    Ok(()) = catalog.wait_for_topology(|now| maintained(now) != groups) => term.trigger(),
                }
            };
            let catalog = Arc::clone(catalog);
            let clock = Arc::clone(clock);
            tokio::join!(
                ending,
                term.token()
                    .run_until_cancelled_owned(self.restore.backups.remove_remains()),
                schedules,
                holdfast_jobs::run(catalog, clock, executors.to_vec(), &term),
            );
        }
    }

    /// Rechecks all collections whenever a group gets a new primary. Returns when the catalog
    /// closes.
    pub(crate) async fn follow_terms(&self) {
        let catalog = &self.parts.catalog;
        let mut seen = terms(catalog.snapshot().topology().map(|it| &**it));
        while catalog
            .wait_for_topology(move |now| terms(now) != seen)
            .await
            .is_ok()
        {
            let snapshot = catalog.snapshot();
            seen = terms(snapshot.topology().map(|it| &**it));
            // DDL timestamps must continue after those of the previous primary.
            for group in snapshot.topology().iter().flat_map(|it| &it.groups) {
                self.hlc.observe(group.since);
            }
            self.hlc.observe(snapshot.last_change());
            for work in [&self.index_work, &self.merge_work, &self.reconcile_work] {
                work.add_all();
                work.wake();
            }
            // Write no base: it could land after the seeding, and bring back a base of the
            // discarded history.
            if snapshot.topology().is_some_and(|it| awaits_seeding(it)) {
                continue;
            }
            // Collections that the last primary has restored have no base of their own here.
            if let Err(error) = self.restore.window.write_base().await {
                tracing::warn!(%error, "a base of the recovery window could not be written; it is tried again");
            }
        }
    }
}

/// The names of the groups whose jobs this site runs.
fn maintained(topology: Option<&Topology>) -> Vec<String> {
    let Some(topology) = topology else {
        return vec![DEFAULT_GROUP.to_owned()];
    };
    let groups = topology
        .groups
        .iter()
        .filter(|it| topology.is_maintained(it));
    groups.map(|group| group.name.clone()).collect()
}

/// A number that rises with the term of any group.
fn terms(topology: Option<&Topology>) -> u64 {
    let groups = topology.iter().flat_map(|topology| &topology.groups);
    groups.map(|group| group.term).sum()
}

/// Whether this site is about to replace the history of a group, and is the primary of no other.
fn awaits_seeding(topology: &Topology) -> bool {
    let groups = || topology.groups.iter();
    groups().any(|it| matches!(it.phase, Phase::Fenced | Phase::Seeding))
        && !groups().any(|it| topology.is_home(it))
}

#[cfg(test)]
mod tests {
    use holdfast_meta::topology::Group;

    use super::*;

    #[test]
    fn a_fenced_site_awaits_seeding_unless_it_is_a_primary_too() {
        let awaits = |phases: &[Phase]| {
            let group = |phase: &Phase| Group {
                phase: *phase,
                ..Group::default()
            };
            awaits_seeding(&Topology {
                groups: phases.iter().map(group).collect(),
                ..Topology::default()
            })
        };
        assert!(awaits(&[Phase::Fenced]));
        assert!(!awaits(&[Phase::Active]));
        assert!(!awaits(&[Phase::Fenced, Phase::Active]));
    }
}
