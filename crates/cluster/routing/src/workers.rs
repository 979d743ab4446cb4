//! Routes each job to the least loaded worker.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use async_trait::async_trait;
use holdfast_members::{Member, MemberRole, Members};
use holdfast_node_api::{
    NodeClients, Worker,
    calls::{Call, Handle},
};
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;

/// Presents all workers as a single worker. Jobs are idempotent, so a job whose worker fails is
/// sent to another worker.
pub struct WorkerRouter {
    members: Members,
    clients: Arc<dyn NodeClients>,
    /// Jobs in progress by the name of their node: one `Weak` per job.
    running: Mutex<HashMap<Arc<str>, Vec<Weak<()>>>>,
}

impl WorkerRouter {
    /// A router over these members.
    #[must_use]
    pub fn new(members: Members, clients: Arc<dyn NodeClients>) -> Self {
        Self {
            members,
            clients,
            running: Mutex::default(),
        }
    }

    /// The worker with the fewest jobs for its weight, without those in `failed`. The job counts as
    /// running until the `Arc` is dropped.
    fn choose(&self, failed: &[Arc<str>]) -> Option<(Member, Arc<()>)> {
        let mut running = self.running.lock();
        running.retain(|_, jobs| {
            jobs.retain(|job| job.strong_count() > 0);
            !jobs.is_empty()
        });
        let load = |member: &Member| {
            let jobs = running.get(&member.node).map_or(0, Vec::len);
            (jobs + 1) as f64 / member.weight
        };
        let workers = self.members.of(MemberRole::Worker).into_iter();
        let free = workers.filter(|member| !member.leaving && !failed.contains(&member.node));
        let chosen = free.min_by(|a, b| load(a).total_cmp(&load(b)))?;
        let job = Arc::new(());
        let jobs = running.entry(Arc::clone(&chosen.node)).or_default();
        jobs.push(Arc::downgrade(&job));
        Some((chosen, job))
    }
}

#[async_trait]
impl<C: Call> Handle<C> for WorkerRouter
where
    dyn Worker: Handle<C>,
{
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        let mut failed = Vec::new();
        let mut last = None;
        while let Some((member, _place)) = self.choose(&failed) {
            let worker = self.clients.worker(&member.address);
            match Handle::<C>::handle(&*worker, request.clone()).await {
                Err(failure)
                    if failure.code != Code::NotOwner && C::IDEMPOTENCY.allows_retry(&failure) =>
                {
                    tracing::warn!(node = %member.node, error = %failure, "a worker does not answer; giving its job to another one");
                    failed.push(member.node);
                    last = Some(failure);
                }
                done => return done,
            }
        }
        Err(last.unwrap_or_else(|| {
            Failure::new(
                Code::Unavailable,
                "there is no worker: start a process with that role",
            )
        }))
    }
}
