//! Watches the writers of all followed logs, with one request to each log-node for all of them.
//!
//! The answers of the log-nodes go to the log's [`Detector`]. Before its verdict is reported, the
//! metadata is read: the writer may have moved to other log-nodes, or another process may have
//! taken over already.
//!
//! The log-nodes are polled only while a writer is in doubt. As long as all log-nodes hear all
//! writers, the monitor leaves a long-poll request with each node, which is answered when that
//! changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use holdfast_types::{ChannelId, Epoch};
use holdfast_wal_protocol::{
    Copies,
    detect::{DetectAction, DetectEvent, DetectOptions, Detector},
    messages::{Answer, Ask, ClusterId, Detail, Inspect, Inspected, ProcessId, Reply, Request},
    meta::{LogView, Phase},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until},
};

use crate::{
    options::Options,
    registry::{Registry, RegistryError},
    sessions::{Network, SessionEvent, Sessions},
};

/// Capacity of the queues of callers and of answers.
const QUEUE: usize = 1024;
/// Missed heartbeats before a writer is suspected. It takes more if they arrive unevenly.
const MISSES: u32 = 3;
/// Missed heartbeats after which a log-node answers a long-poll request. Fewer than [`MISSES`], so
/// that long polling delays no verdict.
const MISSES_REPORTED: u32 = 2;
/// Minimum time for which log-nodes are polled after any news.
const POLL_FOR: Duration = Duration::from_secs(1);
/// Time after which long-poll requests are sent again, because a log-node may drop any request.
const RENEW_AFTER: Duration = Duration::from_secs(2);
/// Upper limit of the silence that is tolerated from a writer whose heartbeats arrive unevenly.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How long log-nodes must have heard nothing from a suspected writer.
const UNHEARD: Duration = Duration::from_millis(250);
/// Minimum and maximum time between two verdicts on one log.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Minimum time between two reads of a log's metadata.
const READ_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Time between reads of the metadata of a log that has no writer yet, or whose writer may have
/// moved away from a log-node.
const READ_WITHOUT_WRITER: Duration = Duration::from_secs(1);
/// A recoverer counts as dead after a silence of this many intervals between its requests.
const RECOVERER_MISSES: u32 = 3;
/// How long a log is remembered after its last caller has left.
const REMEMBER: Duration = Duration::from_secs(60);

/// Watches writers for callers in this process.
#[derive(Debug)]
pub(crate) struct WriterMonitor {
    requests: mpsc::Sender<WatchRequest>,
    task: AbortHandle,
}

impl Drop for WriterMonitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug)]
struct WatchRequest {
    log: ChannelId,
    reply_to: oneshot::Sender<Epoch>,
}

/// What the monitor needs.
pub(crate) struct MonitorParts {
    pub(crate) cluster: ClusterId,
    pub(crate) owner: ProcessId,
    pub(crate) options: Options,
    pub(crate) registry: Registry,
    pub(crate) network: Network,
    pub(crate) began: Instant,
}

impl WriterMonitor {
    /// Starts the task. It does nothing until there is a caller.
    pub(crate) fn start(parts: MonitorParts) -> Self {
        let (requests, asked) = mpsc::channel(QUEUE);
        let (events, incoming) = mpsc::channel(QUEUE);
        let task = Task {
            sessions: Sessions::new(parts.network.clone(), events),
            parts,
            logs: BTreeMap::new(),
            view_reads: JoinSet::new(),
            mode: Mode::Polling {
                since: Duration::ZERO,
            },
            next_tick: Duration::ZERO,
        };
        Self {
            requests,
            task: tokio::spawn(task.run(asked, incoming)).abort_handle(),
        }
    }

    /// Resolves when the log's writer counts as dead. Cancel safe.
    pub(crate) async fn writer_lost(&self, log: ChannelId) -> Epoch {
        let (reply_to, learn) = oneshot::channel();
        if self
            .requests
            .send(WatchRequest { log, reply_to })
            .await
            .is_ok()
            && let Ok(epoch) = learn.await
        {
            return epoch;
        }
        // The task ended together with the runtime, so there is nobody left to answer.
        std::future::pending().await
    }
}

struct Task {
    parts: MonitorParts,
    sessions: Sessions,
    logs: BTreeMap<ChannelId, WatchedLog>,
    /// Reads of the metadata in progress.
    view_reads: JoinSet<(ChannelId, Result<LogView, RegistryError>)>,
    mode: Mode,
    next_tick: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Polling {
        since: Duration,
    },
    /// Long-poll requests are outstanding. Writers count as alive until a log-node answers.
    Waiting,
}

struct WatchedLog {
    detector: Detector,
    callers: Vec<oneshot::Sender<Epoch>>,
    asked: Duration,
    known: KnownView,
    /// When a log-node last heard the writer.
    last_heard: Duration,
    /// When each log-node last heard the writer. Omits nodes whose last report was that the writer
    /// has disconnected.
    heard_by: BTreeMap<Arc<str>, Duration>,
    /// The epoch whose writer the detector considers dead, until the metadata confirms that
    /// verdict.
    lost: Option<Epoch>,
    is_reading: bool,
    view_read_at: Option<Duration>,
}

impl WatchedLog {
    /// Whether the log is open, and each of its log-nodes has heard the writer since `since`.
    fn is_healthy(&self, since: Duration) -> bool {
        let (Some((_, Phase::Open)), Some(copies)) = (self.known.head, &self.known.copies) else {
            return false;
        };
        let mut heard = copies
            .holders
            .iter()
            .map(|holder| self.heard_by.get(&holder.node));
        self.lost.is_none() && !self.is_reading && heard.all(|at| at.is_some_and(|at| *at >= since))
    }
}

/// The last known metadata of a log, and since when it has been unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
struct KnownView {
    head: Option<(Epoch, Phase)>,
    copies: Option<Copies>,
    since: Duration,
}

/// The logs to ask about, by log-node.
type Questions = BTreeMap<Arc<str>, BTreeSet<ChannelId>>;

impl Task {
    async fn run(
        mut self,
        mut asked: mpsc::Receiver<WatchRequest>,
        mut incoming: mpsc::Receiver<SessionEvent>,
    ) {
        loop {
            let tick = sleep_until(self.parts.began + self.next_tick);
            tokio::select! {
                biased;
                watch = asked.recv() => match watch {
                    Some(watch) => self.watch(watch),
                    None => return,
                },
                Some(read) = self.view_reads.join_next(), if !self.view_reads.is_empty() => {
                    if let Ok((log, view)) = read {
                        self.on_view(log, view);
                    }
                }
                // Before the timer: silence is measured by the answers that have arrived.
                Some(arrived) = incoming.recv() => {
                    self.start_polling();
                    if let SessionEvent::Reply { from, reply } = arrived {
                        self.reply(&from, reply);
                    }
                }
                () = tick, if !self.logs.is_empty() => self.tick(),
            }
        }
    }

    fn now(&self) -> Duration {
        self.parts.began.elapsed()
    }

    fn reported_silence(&self) -> Duration {
        self.parts.options.shared_heartbeat_interval() * MISSES_REPORTED
    }

    fn start_polling(&mut self) {
        if self.mode != Mode::Waiting {
            return;
        }
        let now = self.now();
        self.mode = Mode::Polling { since: now };
        self.next_tick = now;
        // A longer silence would have been reported earlier.
        let heard = now.saturating_sub(self.reported_silence());
        for watched in self.logs.values_mut().filter(|w| w.last_heard < heard) {
            watched.last_heard = heard;
            watched.heard_by.values_mut().for_each(|at| *at = heard);
            // This event never leads to an action.
            let _nothing = watched.detector.step(DetectEvent::Steady, heard);
        }
    }

    fn watch(&mut self, WatchRequest { log, reply_to }: WatchRequest) {
        self.start_polling();
        let now = self.now();
        let heartbeat_interval = self.parts.options.shared_heartbeat_interval();
        let watched = self.logs.entry(log).or_insert_with(|| {
            let detector = DetectOptions {
                cluster: self.parts.cluster,
                log,
                owner: self.parts.owner.clone(),
                heartbeat_interval,
                misses: MISSES,
                silence_max: SILENCE_MAX,
                unheard: UNHEARD.max(heartbeat_interval * 3 / 2),
                inspect_again: READ_AGAIN_AFTER,
                pause: PAUSE,
                pause_max: PAUSE_MAX,
            };
            WatchedLog {
                detector: Detector::new(detector, now),
                callers: Vec::new(),
                asked: now,
                known: KnownView::default(),
                last_heard: now,
                heard_by: BTreeMap::new(),
                lost: None,
                is_reading: false,
                view_read_at: None,
            }
        });
        watched.callers.push(reply_to);
        watched.asked = now;
        self.read_view(log);
    }

    /// Reads the metadata of a log, unless that has just been done.
    fn read_view(&mut self, log: ChannelId) {
        let now = self.now();
        let Some(watched) = self.logs.get_mut(&log) else {
            return;
        };
        let just_now = watched
            .view_read_at
            .is_some_and(|at| now.saturating_sub(at) < READ_AGAIN_AFTER);
        if watched.is_reading || just_now {
            return;
        }
        watched.is_reading = true;
        let registry = self.parts.registry.clone();
        self.view_reads
            .spawn(async move { (log, registry.view(log).await) });
    }

    fn on_view(&mut self, log: ChannelId, view: Result<LogView, RegistryError>) {
        let now = self.now();
        let Some(watched) = self.logs.get_mut(&log) else {
            return;
        };
        watched.is_reading = false;
        watched.view_read_at = Some(now);
        let view = match view {
            Ok(view) => view,
            Err(error) => {
                // Without the metadata, no process can take over the log, so the verdict has to
                // wait.
                tracing::debug!(
                    %log, %error,
                    "cannot read the metadata of a log; its writer does not count as dead yet"
                );
                return;
            }
        };
        let head = view.head.as_ref().map(|head| (head.epoch, head.phase));
        let copies = view.last().map(|(_, last)| last.copies.clone());
        let same = watched.known.head == head && watched.known.copies == copies;
        if !same {
            watched.known = KnownView {
                head,
                copies: copies.clone(),
                since: now,
            };
            watched.lost = None;
            if let (Some((epoch, _)), Some(copies)) = (head, copies) {
                let writer = DetectEvent::Writer { epoch, copies };
                // This event never leads to an action.
                let _nothing = watched.detector.step(writer, now);
            }
            return;
        }
        if let Some(epoch) = watched.lost.take() {
            tracing::info!(
                %log, %epoch,
                "the writer of a log counts as dead, because its log-nodes do not hear it any more"
            );
            for caller in watched.callers.drain(..) {
                // A caller that has left needs no answer.
                let _unheard = caller.send(epoch);
            }
        }
    }

    fn tick(&mut self) {
        let now = self.now();
        self.logs.retain(|_, watched| {
            watched.callers.retain(|caller| !caller.is_closed());
            !watched.callers.is_empty() || now.saturating_sub(watched.asked) < REMEMBER
        });
        let silence = self.reported_silence();
        let mut questions = Questions::new();
        let mut is_healthy = true;
        for (log, watched) in self.logs.iter().filter(|(_, w)| !w.callers.is_empty()) {
            is_healthy &= watched.is_healthy(now.saturating_sub(silence));
            for holder in watched
                .known
                .copies
                .iter()
                .flat_map(|copies| &copies.holders)
            {
                questions
                    .entry(Arc::clone(&holder.node))
                    .or_default()
                    .insert(*log);
            }
        }
        if matches!(self.mode, Mode::Polling { since } if !is_healthy || now < since + POLL_FOR) {
            self.next_tick = now + self.parts.options.heartbeat_interval;
            self.ask(questions, Detail::Writer);
            self.check_writers(now);
        } else {
            self.mode = Mode::Waiting;
            self.next_tick = now + RENEW_AFTER;
            self.ask(questions, Detail::WriterAfterSilence(silence));
        }
    }

    /// Ticks the detectors, and rereads the metadata of logs that are in doubt.
    fn check_writers(&mut self, now: Duration) {
        let mut unknown = Vec::new();
        for (log, watched) in &mut self.logs {
            if watched.callers.is_empty() {
                continue;
            }
            let since = now.saturating_sub(watched.known.since);
            match &watched.known {
                KnownView {
                    copies: Some(_), ..
                } => {
                    // All log-nodes are polled anyway, so the detector's own requests are not
                    // needed.
                    let _asks = watched.detector.step(DetectEvent::Tick, now);
                }
                // The log was claimed, but never opened.
                KnownView {
                    head: Some((epoch, _)),
                    ..
                } if since > SILENCE_MAX * RECOVERER_MISSES => watched.lost = Some(*epoch),
                KnownView { .. } => {}
            }
            let wait = match watched.lost {
                Some(_) => Duration::ZERO,
                None if watched.is_healthy(now.saturating_sub(SILENCE_MAX)) => continue,
                None => READ_WITHOUT_WRITER,
            };
            if watched
                .view_read_at
                .is_none_or(|at| now.saturating_sub(at) >= wait)
            {
                unknown.push(*log);
            }
        }
        for log in unknown {
            self.read_view(log);
        }
    }

    fn ask(&mut self, questions: Questions, detail: Detail) {
        for (node, logs) in questions {
            let request = Request {
                cluster: self.parts.cluster,
                storage: None,
                sender: self.parts.owner.clone(),
                ask: Ask::Inspect(Inspect {
                    logs: logs.into_iter().collect(),
                    detail,
                }),
            };
            self.sessions.send(&node, request);
        }
    }

    fn reply(&mut self, from: &Arc<str>, reply: Reply) {
        let Answer::Inspected(logs) = reply.answer else {
            return;
        };
        let mut questions = Questions::new();
        let mut outdated = Vec::new();
        for about in logs {
            let log = about.log;
            let answer = Reply {
                storage: reply.storage,
                credits: reply.credits,
                answer: Answer::Inspected(vec![about.clone()]),
            };
            if self.on_report(from, &about, answer, &mut questions) {
                outdated.push(log);
            }
        }
        self.ask(questions, Detail::Writer);
        for log in outdated {
            self.read_view(log);
        }
    }

    /// Handles what a log-node reports about one log. Returns whether the log's metadata must be
    /// read.
    fn on_report(
        &mut self,
        from: &Arc<str>,
        about: &Inspected,
        reply: Reply,
        questions: &mut Questions,
    ) -> bool {
        let now = self.now();
        let Some(watched) = self.logs.get_mut(&about.log) else {
            return false;
        };
        let Some((epoch, phase)) = watched.known.head else {
            return false;
        };
        if about.promise > epoch {
            // Another process writes the log, or is taking over.
            return true;
        }
        let mut actions = Vec::new();
        watched.heard_by.remove(from);
        if let Some(heard) = about.heard.filter(|heard| heard.epoch == epoch) {
            let at = now.saturating_sub(heard.ago);
            // A heartbeat reaches all log-nodes at about the same time, and must count only once.
            if !heard.left && at > watched.last_heard + self.parts.options.heartbeat_interval / 4 {
                watched.last_heard = at;
                actions.extend(watched.detector.step(DetectEvent::Heartbeat { epoch }, at));
            }
            if heard.left {
                actions.extend(watched.detector.step(DetectEvent::Reset, now));
            } else {
                watched.heard_by.insert(Arc::clone(from), at);
            }
        }
        let from = Arc::clone(from);
        let event = DetectEvent::Reply { from, reply };
        actions.extend(watched.detector.step(event, now));
        for action in actions {
            match action {
                DetectAction::Send { to, .. } => {
                    questions.entry(to).or_default().insert(about.log);
                }
                DetectAction::Promote { epoch } => {
                    // A recoverer sends no heartbeats. It is heard only when it repeats its
                    // requests.
                    let silent = now.saturating_sub(watched.last_heard);
                    let patience = self.parts.options.resend_after * RECOVERER_MISSES;
                    if phase == Phase::Open || silent > patience {
                        watched.lost = Some(epoch);
                    }
                }
            }
        }
        // If the log was being recovered and the process is alive, it has most likely opened the
        // log by now. Then the known metadata is out of date, and a verdict based on it would be
        // withdrawn.
        watched.lost.is_some() || phase != Phase::Open
    }
}
