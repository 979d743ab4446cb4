//! What a coordinator does only while its site is the primary.

use std::sync::Arc;

use holdfast_jobs::Executor;
use holdfast_meta::topology::Topology;
use holdfast_runtime::Shutdown;

use crate::CoordinatorService;

impl CoordinatorService {
    /// Runs jobs and schedules whenever this site is the primary of the first group, until
    /// `shutdown`. Imports that are stopped resume at the next primary.
    pub(crate) async fn run_jobs_while_primary(
        &self,
        executors: &[Arc<dyn Executor>],
        shutdown: &Shutdown,
    ) {
        let (catalog, clock) = (&self.parts.catalog, &self.parts.clock);
        loop {
            let becoming_primary = catalog.wait_for_topology(runs_jobs);
            let became = shutdown.token().run_until_cancelled_owned(becoming_primary);
            if !matches!(became.await, Some(Ok(()))) {
                return;
            }
            let term = shutdown.child();
            let ending = async {
                tokio::select! {
                    () = term.triggered() => {}
                    Ok(()) = catalog.wait_for_topology(|now| !runs_jobs(now)) => term.trigger(),
                }
            };
            let (catalog, clock) = (Arc::clone(catalog), Arc::clone(clock));
            tokio::join!(
                ending,
                term.token()
                    .run_until_cancelled_owned(self.remove_remains()),
                self.run_schedules(&term),
                holdfast_jobs::run(catalog, clock, executors.to_vec(), &term),
            );
        }
    }

    /// Looks at everything again whenever a group has a new primary. Ends with the catalog.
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
            // Definitions continue after those of the last primary.
            for group in snapshot.topology().iter().flat_map(|it| &it.groups) {
                self.hlc.observe(group.since);
            }
            self.hlc.observe(snapshot.last_change());
            for work in [&self.index_work, &self.merge_work, &self.reconcile_work] {
                work.add_all();
                work.wake();
            }
            // Collections that the last primary has restored have no base of their own here.
            if let Err(error) = self.write_base().await {
                tracing::warn!(%error, "a base of the recovery window could not be written; it is tried again");
            }
        }
    }
}

fn runs_jobs(topology: Option<&Topology>) -> bool {
    topology.is_none_or(|topology| topology.is_maintained(&topology.groups[0]))
}

/// A number that rises with the term of any group.
fn terms(topology: Option<&Topology>) -> u64 {
    let groups = topology.iter().flat_map(|topology| &topology.groups);
    groups.map(|group| group.term).sum()
}
