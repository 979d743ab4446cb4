//! Fails the jobs of a site that is no longer their primary. Only imports move to the new primary.
//! Any other job would keep its caller waiting, and then take effect at a failback, however late.

use std::sync::Arc;

use futures::StreamExt;
use holdfast_meta::{Catalog, Job, Work, topology::Topology};
use holdfast_runtime::Clock;
use holdfast_types::{Code, Failure};

use crate::{
    Executor,
    claim::{Claim, PAUSE_MIN},
};

/// Fails each job as soon as another site becomes its primary. Never returns.
pub async fn fail_stranded(
    catalog: &Arc<Catalog>,
    clock: &Arc<dyn Clock>,
    executors: &[Arc<dyn Executor>],
) {
    loop {
        let Err(error) = Box::pin(follow(catalog, clock, executors)).await;
        tracing::debug!(%error, "the jobs of a former primary can't be ended; trying again");
        tokio::time::sleep(PAUSE_MIN).await;
    }
}

async fn follow(
    catalog: &Arc<Catalog>,
    clock: &Arc<dyn Clock>,
    executors: &[Arc<dyn Executor>],
) -> Result<!, Failure> {
    loop {
        catalog
            .wait_for_topology(|now| homes(now).contains(&false))
            .await?;
        let (mut jobs, mut saved) = catalog.follow_jobs().await?;
        let topology = || catalog.snapshot().topology().cloned();
        let seen = homes(topology().as_deref());
        loop {
            for job in &jobs {
                if topology().is_some_and(|now| is_stranded(&now, job))
                    && let Some(executor) = executors.iter().find(|it| it.executes(&job.work))
                {
                    let failure = Failure::new(
                        Code::Unavailable,
                        "another site became the primary before the job had ended: look there whether it has taken effect, and start it again if not",
                    );
                    let claim = Claim::new(Arc::clone(catalog), Arc::clone(clock), job);
                    claim.fail(&**executor, failure).await?;
                }
            }
            // A job that was accepted just before the primary changed may be stored after the
            // change.
            tokio::select! {
                changed = catalog.wait_for_topology(|now| homes(now) != seen) => break changed?,
                next = saved.next() => match next {
                    Some(next) => jobs = next?,
                    None => return Err(Failure::new(Code::Unavailable, "the watch has ended")),
                },
            }
        }
    }
}

/// For each replication group, whether this site is its primary.
pub(crate) fn homes(topology: Option<&Topology>) -> Vec<bool> {
    let of = |it: &Topology| it.groups.iter().map(|group| it.is_home(group)).collect();
    topology.map(of).unwrap_or_default()
}

fn is_stranded(topology: &Topology, job: &Job) -> bool {
    match &job.work {
        _ if job.has_ended() => false,
        Work::Import(_) => false,
        Work::Encryption(database) => !topology.is_home(topology.group_of_database(database)),
        Work::Compaction(it) => !topology.is_home(topology.group_of_id(it.collection.0)),
        Work::Embedding(it) => !topology.is_home(topology.group_of_id(it.collection.0)),
        Work::Backup(..) | Work::Transition(_) => !homes(Some(topology)).contains(&true),
    }
}
