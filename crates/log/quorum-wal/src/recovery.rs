//! Runs a recovery from the claim to an open log, however long it takes.

use std::time::Duration;

use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal::WalError;
use holdfast_wal_protocol::{
    messages::{Answer, Ask, ProcessId},
    recover::{Opened, RecoverAction, RecoverEvent, RecoverOptions, Recoverer},
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, Interval},
};

use crate::{
    options::Options,
    registry::{Nodes, Registry},
    sessions::{Network, SessionEvent, Sessions},
};

/// Capacity of the queue of answers.
const QUEUE: usize = 4096;

/// Maximum time to wait for holders to confirm the end of the sealed segment.
const FINISH_MAX: Duration = Duration::from_secs(2);

/// What a recovery needs.
pub(crate) struct Recovery<'a> {
    pub(crate) log: ChannelId,
    pub(crate) epoch: Epoch,
    /// The position before the first entry, if the log is new.
    pub(crate) before_first: Lsn,
    pub(crate) owner: ProcessId,
    pub(crate) cluster: holdfast_wal_protocol::messages::ClusterId,
    pub(crate) options: &'a Options,
    pub(crate) registry: &'a Registry,
    pub(crate) network: &'a Network,
    pub(crate) began: Instant,
}

impl Recovery<'_> {
    /// Runs until the log is open.
    ///
    /// # Errors
    /// [`WalError::Fenced`] if a higher epoch exists, [`WalError::Broken`] if the metadata
    /// contradicts itself.
    pub(crate) async fn run(self) -> Result<Opened, WalError> {
        let (events, mut incoming) = mpsc::channel(QUEUE);
        let mut sessions = Sessions::new(self.network.clone(), events);
        let mut nodes = self.network.nodes.clone();
        let mut recoverer =
            Recoverer::new(self.recover_options()).beginning_after(self.before_first);
        let now = || self.began.elapsed();
        let started = Instant::now();
        let seen = nodes.borrow_and_update().clone();
        let mut actions = recoverer.step(RecoverEvent::Nodes(seen.nodes, seen.lost_disks), now());
        actions.extend(recoverer.step(RecoverEvent::Start, now()));
        let mut ticks = tokio::time::interval(recoverer.tick_every().max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut unconfirmed = 0;
        loop {
            let mut more = Vec::new();
            for action in actions {
                match action {
                    RecoverAction::Send { to, request } => {
                        unconfirmed += usize::from(matches!(request.ask, Ask::Finish(_)));
                        sessions.send(&to, request);
                    }
                    RecoverAction::Txn { id, txn } => {
                        let outcome = self.registry.txn(&txn).await;
                        more.push(RecoverEvent::Txn { id, outcome });
                    }
                    RecoverAction::ReadView => {
                        let view = self.registry.view_until_answered(self.log).await;
                        let view = view.map_err(|bad| WalError::Broken {
                            problem: bad.to_string(),
                        })?;
                        more.push(RecoverEvent::View(view));
                    }
                    RecoverAction::Progress(progress) => {
                        tracing::info!(
                            log = %self.log, epoch = %self.epoch, ?progress,
                            "recovering a log"
                        );
                    }
                    RecoverAction::Opened(opened) => {
                        tracing::info!(
                            log = %self.log, epoch = %opened.head.epoch,
                            segment = %opened.head.segment,
                            ended = ?opened.ended, took = ?started.elapsed(), "opened a log"
                        );
                        tokio::spawn(await_confirmations(sessions, incoming, unconfirmed));
                        return Ok(*opened);
                    }
                    RecoverAction::Overtaken { newer } => return Err(WalError::Fenced { newer }),
                    RecoverAction::Broken(problem) => return Err(WalError::Broken { problem }),
                }
            }
            if more.is_empty() {
                more.push(next_event(&mut incoming, &mut nodes, &mut ticks).await?);
            }
            let events = more.into_iter();
            actions = events
                .flat_map(|event| recoverer.step(event, now()))
                .collect();
        }
    }

    fn recover_options(&self) -> RecoverOptions {
        RecoverOptions {
            cluster: self.cluster,
            log: self.log,
            owner: self.owner.clone(),
            epoch: self.epoch,
            batch_bytes: self.options.batch_bytes,
            resend_after: self.options.resend_after,
            replace_after: self.options.replace_after,
            copies: self.options.rule(),
        }
    }
}

/// Waits for an answer, a change of the registered log-nodes, or the next tick.
async fn next_event(
    incoming: &mut mpsc::Receiver<SessionEvent>,
    nodes: &mut watch::Receiver<Nodes>,
    ticks: &mut Interval,
) -> Result<RecoverEvent, WalError> {
    Ok(tokio::select! {
        biased;
        arrived = incoming.recv() => match arrived {
            Some(SessionEvent::Reply { from, reply }) => RecoverEvent::Reply { from, reply },
            Some(SessionEvent::Broken { .. }) | None => RecoverEvent::Tick,
        },
        changed = nodes.changed() => {
            if changed.is_err() {
                return Err(WalError::Closed);
            }
            let seen = nodes.borrow_and_update().clone();
            RecoverEvent::Nodes(seen.nodes, seen.lost_disks)
        }
        _ = ticks.tick() => RecoverEvent::Tick,
    })
}

/// Keeps the sessions until the holders know where the segment ends, because they tell the readers
/// that wait there.
async fn await_confirmations(
    sessions: Sessions,
    mut incoming: mpsc::Receiver<SessionEvent>,
    mut unconfirmed: usize,
) {
    let answered = async {
        while unconfirmed > 0 {
            match incoming.recv().await {
                Some(SessionEvent::Reply { reply, .. }) => {
                    unconfirmed -= usize::from(matches!(reply.answer, Answer::Finished { .. }));
                }
                Some(SessionEvent::Broken { .. }) => unconfirmed -= 1,
                None => return,
            }
        }
    };
    // A holder that does not answer learns the end from the metadata.
    let _waited = tokio::time::timeout(FINISH_MAX, answered).await;
    drop(sessions);
}
