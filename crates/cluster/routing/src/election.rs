//! The election of the active coordinator; the others wait.
//!
//! Two active coordinators for a short time do no harm: each change is a transaction that expects
//! the state it was based on, and jobs may run twice. So a silent coordinator is replaced quickly.
//! Without etcd the active one stays active, since no other can be elected then.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use holdfast_members::{ActiveCoordinator, CoordinatorWatch, Members, active::COORDINATOR};
use holdfast_members::{
    MemberRole,
    connectivity::has_successor,
    probes::{Findings, Reachability},
};
use holdfast_meta::{Expect, MetaError, Session, Sessions, Txn, TxnOutcome, campaign};
use holdfast_node_api::{Coordinator, NodeClients};
use tokio::sync::watch;

use holdfast_runtime::Shutdown;
use holdfast_types::{Code, Failure};

use crate::LocalCoordinator;

/// Time before a failed request to etcd is retried.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// Time between two checks of whether the active coordinator answers.
const CHECK_EVERY: Duration = Duration::from_millis(150);
/// Time until the next check after the active coordinator has answered. Misses are then rechecked
/// sooner, so [`MISSES_MAX`] checks take no longer in total than at even intervals.
const CHECK_AFTER_ANSWER: Duration = Duration::from_millis(420);
const CHECK_AFTER_MISS: Duration = Duration::from_millis(60);
/// Timeout for the active coordinator's answer to a liveness check.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of consecutive missed answers after which the coordinator counts as dead.
const MISSES_MAX: u32 = 4;
/// Minimum time between two replacements. Otherwise two coordinators that can't reach each other
/// would replace each other in turn.
const REPLACE_EVERY: Duration = Duration::from_secs(10);
/// Time for jobs to end when another coordinator becomes active.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// The participation of this process in the election.
pub struct ElectionParticipant<S> {
    /// The metadata store.
    pub store: Arc<S>,
    /// Time to live of the session that holds the election's key.
    pub ttl: Duration,
    /// This process as a candidate.
    pub me: ActiveCoordinator,
    /// The result of the election.
    pub active: CoordinatorWatch,
    /// The members of the cluster.
    pub members: Members,
    /// Clients with which the active coordinator is checked.
    pub reach: Arc<dyn NodeClients>,
    /// Starts a coordinator that runs until the given shutdown is triggered.
    pub open: OpenCoordinator,
}

/// See [`ElectionParticipant::open`].
pub type OpenCoordinator = Box<
    dyn Fn(Shutdown) -> BoxFuture<'static, Result<Arc<dyn Coordinator>, Failure>> + Send + Sync,
>;

impl<S: Sessions + 'static> ElectionParticipant<S> {
    /// Takes part in the election until shutdown. Runs a coordinator whenever this process is
    /// elected.
    pub async fn run(&self, local: &LocalCoordinator, shutdown: &Shutdown) {
        loop {
            let mut session = tokio::select! {
                () = shutdown.triggered() => return,
                session = self.session() => session,
            };
            let mine = self.me.value();
            let won = tokio::select! {
                () = shutdown.triggered() => break self.resign(&*session).await,
                never = self.replace_unresponsive() => never,
                won = campaign(&*self.store, &*session, COORDINATOR, &mine) => won,
            };
            let since = match won {
                Ok(revision) => revision,
                Err(error) => {
                    tracing::warn!(%error, "the election of a coordinator failed: trying again");
                    shutdown.triggered_within(RETRY_EVERY).await;
                    continue;
                }
            };
            let term = shutdown.child();
            match (self.open)(term.clone()).await {
                Ok(coordinator) => local.set(Some(coordinator)),
                Err(failure) => {
                    tracing::error!(error = %failure, "the coordinator does not start: this process gives up its election so that another can take over");
                    self.resign(&*session).await;
                    shutdown.triggered_within(REPLACE_EVERY).await;
                    continue;
                }
            }
            tracing::info!(node = %self.me.node, "this coordinator is active");
            tokio::select! {
                () = shutdown.triggered() => {}
                () = self.until_replaced(&mut session, since) => {}
            }
            local.set(None);
            term.trigger();
            let drained = term.drained(DRAIN_MAX).await;
            tracing::info!(node = %self.me.node, drained, "this coordinator is no longer active");
            if shutdown.is_triggered() {
                return self.resign(&*session).await;
            }
        }
    }

    /// Like [`Self::run`], but stays out of the election while the other members can't reach this process,
    /// unless it is the only coordinator.
    pub async fn run_while_reachable(
        &self,
        findings: watch::Receiver<Findings>,
        local: &LocalCoordinator,
        shutdown: &Shutdown,
    ) {
        let stop = shutdown.token();
        while stop
            .run_until_cancelled(self.until_eligible(findings.clone(), true))
            .await
            .is_some()
        {
            let candidacy = shutdown.child();
            let withdrawing = async {
                stop.run_until_cancelled(self.until_eligible(findings.clone(), false))
                    .await;
                candidacy.trigger();
            };
            tokio::join!(self.run(local, &candidacy), withdrawing);
        }
    }

    /// Waits until this process may be elected, or if `wanted` is false, until it may not.
    async fn until_eligible(&self, mut findings: watch::Receiver<Findings>, wanted: bool) {
        let mut members = self.members.clone();
        loop {
            members.mark_seen();
            let is_eligible = match findings.borrow_and_update().reachability {
                Reachability::Unknown => false,
                Reachability::Reachable => true,
                Reachability::Excluded(_) => {
                    !has_successor(&members.now(), &self.me.node, MemberRole::Coordinator)
                }
            };
            if is_eligible == wanted {
                return;
            }
            tokio::select! {
                () = members.changed() => {}
                Ok(()) = findings.changed() => {}
            }
        }
    }

    async fn session(&self) -> Box<dyn Session> {
        loop {
            match Arc::clone(&self.store).open_session(self.ttl).await {
                Ok(session) => return session,
                Err(error) => {
                    tracing::warn!(%error, "cannot open a session with the metadata store: trying again");
                    tokio::time::sleep(RETRY_EVERY).await;
                }
            }
        }
    }

    async fn resign(&self, session: &dyn Session) {
        if let Err(error) = session.close().await {
            tracing::warn!(%error, "the election's key could not be deleted: it expires with the session");
        }
    }

    /// Waits until another coordinator is elected. `since` is the revision at which this process
    /// was elected.
    async fn until_replaced(&self, session: &mut Box<dyn Session>, mut since: u64) {
        let mut active = self.active.clone();
        loop {
            active.mark_seen();
            // What `active` shows may be older than this election.
            if active.after(since).is_some_and(|other| other != self.me) {
                return;
            }
            tokio::select! {
                () = active.changed() => {}
                () = session.ended() => {
                    *session = self.session().await;
                    match self.reclaim(&**session).await {
                        Some(revision) => since = revision,
                        None => return,
                    }
                }
            }
        }
    }

    /// Claims the key again with a new session, if it is free or still has this process's value.
    /// Returns the new revision, or `None` if another coordinator was elected.
    async fn reclaim(&self, session: &dyn Session) -> Option<u64> {
        let mine = self.me.value();
        loop {
            let mut failed = 0;
            for expect in [Expect::Value(mine.clone()), Expect::Absent] {
                let txn = Txn::new().expect(COORDINATOR, expect);
                match session.txn(txn.put(COORDINATOR, mine.clone())).await {
                    Ok(TxnOutcome::Done { revision }) => return Some(revision),
                    Ok(TxnOutcome::Failed) => failed += 1,
                    Err(MetaError::Closed(_)) => return None,
                    Err(error) => {
                        tracing::warn!(%error, "the election's key can't be claimed again: trying once more");
                    }
                }
            }
            if failed == 2 {
                return None;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    /// Removes an active coordinator that does not answer, before its session expires. Never
    /// returns.
    async fn replace_unresponsive<T>(&self) -> T {
        let mut misses = 0;
        let mut pause = CHECK_EVERY;
        let mut answered = None;
        loop {
            tokio::time::sleep(std::mem::replace(&mut pause, CHECK_EVERY)).await;
            let Some(active) = self.active.now().filter(|active| *active != self.me) else {
                misses = 0;
                continue;
            };
            match self.is_alive(&active).await {
                Some(true) => {
                    misses = 0;
                    pause = CHECK_AFTER_ANSWER;
                    answered = Some(active.clone());
                }
                Some(false) => {
                    misses += 1;
                    // A coordinator that is starting, or registering again, gets more time.
                    if answered.as_ref() == Some(&active)
                        && self.members.named(&active.node).is_some()
                    {
                        pause = CHECK_AFTER_MISS;
                    }
                }
                // The coordinator's process has restarted and is no longer active.
                None => misses = MISSES_MAX,
            }
            if misses < MISSES_MAX {
                continue;
            }
            misses = 0;
            answered = None;
            let gone = Expect::Value(active.value());
            let txn = Txn::new().expect(COORDINATOR, gone).delete(COORDINATOR);
            match self.store.txn(txn).await {
                Ok(outcome) => {
                    let deposed = matches!(outcome, TxnOutcome::Done { .. });
                    tracing::info!(node = %active.node, deposed, "the active coordinator does not answer: a new one is elected");
                    tokio::time::sleep(REPLACE_EVERY).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "the active coordinator does not answer, and it could not be removed: trying again");
                }
            }
        }
    }

    /// Whether the active coordinator answers. `None` if its process has certainly exited.
    async fn is_alive(&self, active: &ActiveCoordinator) -> Option<bool> {
        let Some(member) = self.members.named(&active.node) else {
            return Some(false);
        };
        if member.incarnation != active.incarnation {
            return None;
        }
        let coordinator = self.reach.coordinator(&member.address);
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, coordinator.timestamp()).await;
        Some(match answer {
            Ok(Ok(_)) => true,
            Ok(Err(failure)) => failure.code != Code::Unavailable,
            Err(_) => false,
        })
    }
}

#[cfg(test)]
mod tests;
