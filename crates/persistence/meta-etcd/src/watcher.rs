//! A watch that continues when its stream breaks.
//!
//! A stream ends when its connection breaks, when its member finds no leader for three election
//! timeouts (the client requests that), or when the [`Probe`] finds the member silent. Then the
//! watch continues at the next member, where the last stream ended.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use etcd_client::{
    Client, GetOptions, WatchOptions, WatchStream as EtcdStream, proto::PbWatchResponse,
};
use futures::{StreamExt, stream};
use holdfast_meta::{Changes, MetaError, WatchStream};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    fault::Fault,
    keyspace::{Keyspace, end_of, revision},
    members::{MemberClient, Members, Repeatable, RoundBackoff},
    metrics,
    probe::Probe,
    txn_assembler::TxnAssembler,
};

/// Maximum size of a response. etcd splits responses at its request limit, 1.5 MiB by default.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// What a watch shares with its store.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) members: Arc<Members>,
    pub(crate) keys: Keyspace,
    /// Cancelled when the store is dropped.
    pub(crate) closed: CancellationToken,
    /// Revision of the last change that this store made.
    pub(crate) changed: Arc<AtomicU64>,
}

/// One watch.
pub(crate) struct Watcher {
    shared: Shared,
    prefix: Vec<u8>,
    assembler: TxnAssembler,
    ready: VecDeque<Changes>,
    stream: Option<OpenStream>,
    backoff: RoundBackoff,
    /// Whether permission was denied once. An expired login is reported in the same way.
    denied: bool,
    /// The deadline by which this watch ends once the store is closed.
    deadline: Option<Instant>,
}

struct OpenStream {
    member: MemberClient,
    stream: EtcdStream,
    probe: Arc<Probe>,
}

impl Watcher {
    /// Watches everything under `prefix` after a revision.
    pub(crate) fn stream(shared: Shared, prefix: &str, after: u64) -> WatchStream {
        let watcher = Self {
            prefix: shared.keys.full(prefix),
            backoff: shared.members.backoff(),
            shared,
            assembler: TxnAssembler::new(after),
            ready: VecDeque::new(),
            stream: None,
            denied: false,
            deadline: None,
        };
        stream::unfold(Some(watcher), |watcher| async {
            let mut watcher = watcher?;
            match watcher.next().await {
                Ok(Some(changes)) => Some((Ok(changes), Some(watcher))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        })
        .boxed()
    }

    async fn next(&mut self) -> Result<Option<Changes>, MetaError> {
        let closed = self.shared.closed.clone();
        loop {
            if let Some(changes) = self.ready.pop_front() {
                return Ok(Some(changes));
            }
            if closed.is_cancelled() {
                // Changes of this store are still delivered. It is unknown whether any of them is
                // under this prefix, so there is a time limit.
                let patience = self.shared.members.options().read_timeout;
                self.deadline.get_or_insert(Instant::now() + patience);
                if self.assembler.delivered_up_to() >= self.shared.changed.load(Ordering::SeqCst) {
                    return Ok(None);
                }
            }
            let deadline = self.deadline;
            tokio::select! {
                step = self.step() => step?,
                () = closed.cancelled(), if deadline.is_none() => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Ok(None);
                }
            }
        }
    }

    /// Opens a stream, or takes one message from it. Cancel safe.
    async fn step(&mut self) -> Result<(), MetaError> {
        let Some(open) = &mut self.stream else {
            return self.open().await;
        };
        let message = tokio::select! {
            biased;
            message = open.stream.message() => message.map_err(|error| Fault::from(&error)),
            fault = open.probe.failed() => Err(fault),
        };
        let problem = match message {
            Ok(Some(response)) => {
                open.probe.note_message();
                return self.take(response.0).await;
            }
            Ok(None) => Fault::Unknown("the watch ended".to_owned()),
            Err(fault) => fault,
        };
        self.give_up_stream(&problem).await;
        Ok(())
    }

    async fn open(&mut self) -> Result<(), MetaError> {
        let members = Arc::clone(&self.shared.members);
        let member = match members.preferred_client().await {
            Ok(member) => member,
            Err(fault) if fault.is_transient() => {
                sleep(self.backoff.next_pause()).await;
                return Ok(());
            }
            Err(fault) => return Err(fault.into_meta(members.name())),
        };
        let options = WatchOptions::new()
            .with_range(end_of(&self.prefix))
            .with_start_revision(self.assembler.start_revision())
            .with_progress_notify()
            .with_fragment();
        let mut client = member
            .client
            .watch_client()
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        let opened = timeout(
            member.patience(members.options().read_timeout),
            client.watch(self.prefix.clone(), Some(options)),
        );
        let fault = match opened.await {
            Ok(Ok(stream)) => {
                metrics::watch_opened();
                self.stream = Some(OpenStream {
                    probe: member.probe(members.options()),
                    member,
                    stream,
                });
                return Ok(());
            }
            Ok(Err(error)) => Fault::from(&error),
            Err(_) => Fault::Silent("opening a watch took too long".to_owned()),
        };
        if !fault.is_transient() {
            return Err(fault.into_meta(members.name()));
        }
        members.note_failure(&member, &fault);
        sleep(self.backoff.next_pause()).await;
        Ok(())
    }

    async fn take(&mut self, response: PbWatchResponse) -> Result<(), MetaError> {
        if response.canceled {
            return self.cancelled(&response).await;
        }
        if response.created {
            self.denied = false;
            self.backoff = self.shared.members.backoff();
            if let Some(open) = &self.stream {
                self.shared.members.note_success(&open.member);
            }
            let now = response.header.as_ref().map(|h| revision(h.revision));
            if now.is_some_and(|now| now < self.assembler.delivered_up_to()) {
                return self.check_for_lost_revisions().await;
            }
        } else if !response.events.is_empty() {
            let done = self
                .assembler
                .add(&self.shared.keys, response.events, response.fragment)?;
            self.shared.members.history().note_all(&done);
            self.ready.extend(done);
        } else if response.watch_id >= 0 {
            // The watch itself sent this, in order with its events. Answers to progress requests
            // have no watch id.
            if let Some(header) = &response.header {
                self.assembler.progress(revision(header.revision));
            }
        }
        Ok(())
    }

    /// Called when the member's revision is lower than what this watch has delivered, to tell a
    /// lagging member from an etcd that lost its last revisions. The latter reuses those revisions,
    /// and this watch would miss their changes.
    async fn check_for_lost_revisions(&mut self) -> Result<(), MetaError> {
        let prefix = &self.prefix;
        let ask = |client: Arc<Client>| async move {
            let nothing = GetOptions::new().with_count_only();
            let key = prefix.clone();
            client.kv_client().get(key, Some(nothing)).await
        };
        let members = &self.shared.members;
        let answer = match members.call("look", Repeatable::Always, ask).await {
            Ok(answer) => answer,
            Err(fault) => {
                self.give_up_stream(&fault).await;
                return Ok(());
            }
        };
        let now = answer.header().map_or(0, |h| revision(h.revision()));
        let after = self.assembler.delivered_up_to();
        if now >= after {
            return Ok(());
        }
        let oldest = now + 1;
        Err(MetaError::Compacted { after, oldest })
    }

    async fn cancelled(&mut self, response: &PbWatchResponse) -> Result<(), MetaError> {
        if response.compact_revision > 0 {
            return Err(MetaError::Compacted {
                after: self.assembler.delivered_up_to(),
                oldest: revision(response.compact_revision) + 1,
            });
        }
        let reason = &response.cancel_reason;
        if reason.contains("permission denied") {
            // Members before 3.5 report an expired login in the same way. So log in again, once.
            if self.denied {
                return Err(MetaError::Denied {
                    what: self.shared.members.name().to_owned(),
                    problem: reason.clone(),
                });
            }
            self.denied = true;
        }
        self.give_up_stream(&Fault::Unknown(format!(
            "the watch was cancelled: {reason}"
        )))
        .await;
        Ok(())
    }

    async fn give_up_stream(&mut self, fault: &Fault) {
        if let Some(OpenStream { member, .. }) = self.stream.take() {
            tracing::debug!(
                problem = fault.problem(),
                after = self.assembler.delivered_up_to(),
                "a watch continues at the next member"
            );
            self.shared.members.note_failure(&member, fault);
        }
        sleep(self.backoff.next_pause()).await;
    }
}
