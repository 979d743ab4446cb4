//! Routes calls to the active coordinator, and answers them in the process that may become it.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_members::{CoordinatorWatch, Member, Members};
use holdfast_meta::Attempt;
use holdfast_node_api::{
    Coordinator, NodeClients,
    calls::{Call, Handle},
};
use holdfast_types::{Code, Failure};
use parking_lot::RwLock;
use tokio::time::{Instant, timeout};

use crate::retry::{Retries, RetryTimeout};

/// How long to retry a coordinator that is reachable but keeps failing a call. It then lacks
/// something that it needs, so no takeover will help, and the client should learn the cause before
/// timing out.
const REFUSED_FOR_MAX: Duration = Duration::from_secs(2);
/// Timeout for checking that a coordinator is reachable.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// The coordinator of this process, while it is the active one. Otherwise every call fails with
/// `NotOwner`.
#[derive(Default)]
pub struct LocalCoordinator(RwLock<Option<Arc<dyn Coordinator>>>);

impl LocalCoordinator {
    /// Sets the coordinator that answers calls; `None` when this process is not active any more.
    pub fn set(&self, active: Option<Arc<dyn Coordinator>>) {
        *self.0.write() = active;
    }
}

#[async_trait]
impl<C: Call> Handle<C> for LocalCoordinator
where
    dyn Coordinator: Handle<C>,
{
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        let active = self.0.read().clone();
        let active = active.ok_or_else(|| {
            Failure::new(Code::NotOwner, "this coordinator is not the active one")
        })?;
        Handle::<C>::handle(&*active, request).await
    }
}

/// Sends each call to whichever coordinator is active.
pub struct CoordinatorRouter {
    members: Members,
    active: CoordinatorWatch,
    clients: Arc<dyn NodeClients>,
    retry_timeout: RetryTimeout,
}

impl CoordinatorRouter {
    /// A router over these members.
    #[must_use]
    pub fn new(
        members: Members,
        active: CoordinatorWatch,
        clients: Arc<dyn NodeClients>,
        retry_timeout: RetryTimeout,
    ) -> Self {
        Self {
            members,
            active,
            clients,
            retry_timeout,
        }
    }

    /// The process of the active coordinator.
    fn active_member(&self) -> Result<Member, Failure> {
        let none = |why: &str| Failure::new(Code::NotOwner, why);
        let active = self.active.now();
        let active = active.ok_or_else(|| {
            none("no coordinator is active: start a process with that role if there is none")
        })?;
        let member = self.members.named(&active.node);
        member.ok_or_else(|| {
            none("the active coordinator has failed, and no other has taken over yet")
        })
    }

    /// Whether the active coordinator answers.
    async fn is_there(&self) -> bool {
        let Ok(member) = self.active_member() else {
            return false;
        };
        let coordinator = self.clients.coordinator(&member.address);
        let answer = timeout(ANSWER_MAX, coordinator.timestamp()).await;
        matches!(answer, Ok(Ok(_)))
    }
}

#[async_trait]
impl<C: Call> Handle<C> for CoordinatorRouter
where
    dyn Coordinator: Handle<C>,
{
    async fn handle(&self, request: C::Request) -> Result<C::Answer, Failure> {
        let mut retries = Retries::new(self.retry_timeout);
        let mut members = self.members.clone();
        let mut active = self.active.clone();
        // The coordinator that failed the last attempt although it was reachable, and when its
        // first attempt began.
        let mut refusing = None;
        let mut attempt = Attempt::first();
        loop {
            members.mark_seen();
            active.mark_seen();
            let asked = self.active.now();
            let began = Instant::now();
            let answer = match self.active_member() {
                Ok(member) => {
                    let coordinator = self.clients.coordinator(&member.address);
                    attempt
                        .scope(Handle::<C>::handle(&*coordinator, request.clone()))
                        .await
                }
                Err(none) => Err(none),
            };
            let failure = match answer {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if !C::IDEMPOTENCY.allows_retry(&failure) {
                return Err(retries.final_failure(failure));
            }
            attempt.is_repeat |= failure.code == Code::OutcomeUnknown;
            let is_refused = failure.code == Code::Unavailable
                && self.active.now() == asked
                && self.is_there().await;
            match &refusing {
                _ if !is_refused => refusing = None,
                Some((same, since)) if *same == asked => {
                    if Instant::now().duration_since(*since) >= REFUSED_FOR_MAX {
                        return Err(retries.final_failure(failure));
                    }
                }
                _ => refusing = Some((asked, began)),
            }
            let change = async {
                tokio::select! {
                    () = members.changed() => {}
                    () = active.changed() => {}
                }
            };
            retries.wait(failure, change).await?;
        }
    }
}
