//! The failure detector of a standby: is the writer of a log still alive?
//!
//! Suspecting a writer costs nothing and starts with missing heartbeats. A take-over is more
//! expensive, so the suspicion is confirmed first: enough log-nodes must report that they do not
//! hear the writer for it to be unable to commit with the others. If they saw its connections end,
//! one round of answers is enough. If it is only silent, they are asked twice: when a whole machine
//! pauses, its log-nodes may answer before they process the heartbeats that are queued for them. A
//! wrong verdict is safe: a writer that is still alive is fenced and steps down.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, Epoch};

use crate::{
    copies::Copies,
    messages::{Answer, Ask, ClusterId, Detail, Inspect, Inspected, ProcessId, Reply, Request},
};

/// Identity and limits of a detector.
#[derive(Clone, Debug)]
pub struct DetectOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// The log.
    pub log: ChannelId,
    /// This process.
    pub owner: ProcessId,
    /// Interval between the writer's heartbeats.
    pub heartbeat_interval: Duration,
    /// Missed heartbeats before the writer is suspected.
    pub misses: u32,
    /// Upper limit of the silence that is tolerated from a writer whose heartbeats arrive unevenly.
    pub silence_max: Duration,
    /// How long a log-node must have heard nothing from the writer to confirm the suspicion.
    pub unheard: Duration,
    /// Time after which a round of questions without answers is repeated.
    pub inspect_again: Duration,
    /// Minimum time between two take-overs. It doubles with each one that follows soon after
    /// another.
    pub pause: Duration,
    /// Upper limit of `pause` as it doubles.
    pub pause_max: Duration,
}

/// Input of a detector.
#[derive(Clone, Debug)]
pub enum DetectEvent {
    /// The log has this writer and these holders.
    Writer {
        /// The writer's epoch.
        epoch: Epoch,
        /// Holders of the segment that the writer appends to.
        copies: Copies,
    },
    /// The writer sent a heartbeat.
    Heartbeat {
        /// The writer's epoch.
        epoch: Epoch,
    },
    /// Heartbeats came regularly until this moment, but were not reported one by one.
    Steady,
    /// The connection to the writer was refused or reset, so its process has probably exited.
    Reset,
    /// A log-node answers, to this detector or to the code that asks on its behalf.
    Reply {
        /// The log-node's name.
        from: Arc<str>,
        /// The answer.
        reply: Reply,
    },
    /// Time has passed.
    Tick,
}

/// What the caller must do for a detector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DetectAction {
    /// Send a request to a log-node.
    Send {
        /// The log-node's name.
        to: Arc<str>,
        /// The request.
        request: Request,
    },
    /// The writer of this epoch is dead: take over the log.
    Promote {
        /// The epoch to supersede.
        epoch: Epoch,
    },
}

/// Watches the writer of one log.
#[derive(Clone, Debug)]
pub struct Detector {
    options: DetectOptions,
    writer: Option<(Epoch, Copies)>,
    last_heartbeat: Duration,
    /// Smoothed interval between heartbeats, and its smoothed deviation.
    interval: (Duration, Duration),
    reset: bool,
    inspection: Option<Inspection>,
    /// When enough log-nodes first reported that they do not hear the writer.
    suspected_at: Option<Duration>,
    promoted_at: Option<Duration>,
    pause: Duration,
}

#[derive(Clone, Debug)]
struct Inspection {
    asked: Duration,
    reports: BTreeMap<Arc<str>, WriterStatus>,
}

/// What a log-node reports about the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriterStatus {
    Alive,
    Silent,
    /// The writer's connection has ended.
    Disconnected,
}

impl Detector {
    /// A detector that does not know a writer yet.
    #[must_use]
    pub fn new(options: DetectOptions, now: Duration) -> Self {
        let interval = (options.heartbeat_interval, Duration::ZERO);
        let pause = options.pause;
        Self {
            options,
            writer: None,
            last_heartbeat: now,
            interval,
            reset: false,
            inspection: None,
            suspected_at: None,
            promoted_at: None,
            pause,
        }
    }

    /// Handles an event and returns what to do.
    pub fn step(&mut self, event: DetectEvent, now: Duration) -> Vec<DetectAction> {
        match event {
            DetectEvent::Writer { epoch, copies } => {
                let newer = self.writer.as_ref().is_none_or(|(known, _)| *known < epoch);
                if newer {
                    self.last_heartbeat = now;
                    self.reset = false;
                    self.inspection = None;
                    self.suspected_at = None;
                    self.interval = (self.options.heartbeat_interval, Duration::ZERO);
                }
                if self
                    .writer
                    .as_ref()
                    .is_none_or(|(known, _)| *known <= epoch)
                {
                    self.writer = Some((epoch, copies));
                }
                Vec::new()
            }
            DetectEvent::Heartbeat { epoch } => {
                if self
                    .writer
                    .as_ref()
                    .is_some_and(|(known, _)| *known == epoch)
                {
                    self.on_heartbeat(now);
                }
                Vec::new()
            }
            DetectEvent::Steady => {
                self.on_heartbeat(now);
                self.interval = (self.options.heartbeat_interval, Duration::ZERO);
                Vec::new()
            }
            DetectEvent::Reset => {
                self.reset = self.writer.is_some();
                self.check_silence(now)
            }
            DetectEvent::Reply { from, reply } => self.on_report(&from, reply, now),
            DetectEvent::Tick => self.check_silence(now),
        }
    }

    /// When to call [`Self::step`] with [`DetectEvent::Tick`] next.
    #[must_use]
    pub fn wake_at(&self, now: Duration) -> Duration {
        let due = match &self.inspection {
            Some(inspection) => inspection.asked + self.options.inspect_again,
            None => self.last_heartbeat + self.silence_limit(),
        };
        due.max(now + self.options.heartbeat_interval / 2)
    }

    fn on_heartbeat(&mut self, now: Duration) {
        let gap = now.saturating_sub(self.last_heartbeat);
        let (mean, deviation) = self.interval;
        let off = gap.abs_diff(mean);
        self.interval = ((mean * 7 + gap) / 8, (deviation * 3 + off) / 4);
        self.last_heartbeat = now;
        self.reset = false;
        self.inspection = None;
        self.suspected_at = None;
        if self
            .promoted_at
            .is_some_and(|at| now.saturating_sub(at) > self.pause * 2)
        {
            self.pause = self.options.pause;
        }
    }

    /// The longest silence that counts as normal: a few heartbeat intervals, more if heartbeats
    /// arrive unevenly.
    fn silence_limit(&self) -> Duration {
        let (mean, deviation) = self.interval;
        let even = self.options.heartbeat_interval.max(mean) * self.options.misses;
        (even + deviation * 4)
            .min(self.options.silence_max)
            .max(self.options.heartbeat_interval)
    }

    fn check_silence(&mut self, now: Duration) -> Vec<DetectAction> {
        let Some((_, copies)) = &self.writer else {
            return Vec::new();
        };
        let silent = now.saturating_sub(self.last_heartbeat) >= self.silence_limit();
        if !silent && !self.reset {
            return Vec::new();
        }
        let damped = self
            .promoted_at
            .is_some_and(|at| now.saturating_sub(at) < self.pause);
        let asked = self
            .inspection
            .as_ref()
            .is_some_and(|i| now.saturating_sub(i.asked) < self.options.inspect_again);
        if damped || asked {
            return Vec::new();
        }
        let asks = copies.holders.iter().map(|holder| DetectAction::Send {
            to: holder.node.clone(),
            request: Request {
                cluster: self.options.cluster,
                storage: None,
                sender: self.options.owner.clone(),
                ask: Ask::Inspect(Inspect {
                    logs: vec![self.options.log],
                    detail: Detail::Writer,
                }),
            },
        });
        let asks = asks.collect();
        self.inspection = Some(Inspection {
            asked: now,
            reports: BTreeMap::new(),
        });
        asks
    }

    fn on_report(&mut self, from: &Arc<str>, reply: Reply, now: Duration) -> Vec<DetectAction> {
        let (Answer::Inspected(logs), Some((epoch, copies))) = (reply.answer, &self.writer) else {
            return Vec::new();
        };
        let Some(inspection) = &mut self.inspection else {
            return Vec::new();
        };
        let Some(at) = copies.holders.iter().position(|h| h.node == *from) else {
            return Vec::new();
        };
        let Some(about) = logs.iter().find(|l| l.log == self.options.log) else {
            return Vec::new();
        };
        if about.promise > *epoch {
            // Another process is already taking over.
            self.inspection = None;
            return Vec::new();
        }
        let status = writer_status(about, *epoch, self.options.unheard);
        inspection
            .reports
            .insert(copies.holders[at].node.clone(), status);
        let without = |lost: &[WriterStatus]| {
            let may_acknowledge = |i: &usize| {
                let status = inspection.reports.get(&copies.holders[*i].node);
                status.is_none_or(|status| !lost.contains(status))
            };
            !copies.suffice((0..copies.holders.len()).filter(may_acknowledge))
        };
        if !without(&[WriterStatus::Silent, WriterStatus::Disconnected]) {
            // The writer may still commit with the log-nodes that hear it.
            return Vec::new();
        }
        let twice = self
            .suspected_at
            .is_some_and(|at| now.saturating_sub(at) >= self.options.heartbeat_interval / 2);
        if !without(&[WriterStatus::Disconnected]) && !twice {
            self.suspected_at.get_or_insert(now);
            // The next [`DetectEvent::Tick`] asks again.
            self.inspection = None;
            return Vec::new();
        }
        let epoch = *epoch;
        if self
            .promoted_at
            .is_some_and(|at| now.saturating_sub(at) < self.pause * 2)
        {
            self.pause = (self.pause * 2).min(self.options.pause_max);
        }
        self.promoted_at = Some(now);
        self.inspection = None;
        self.suspected_at = None;
        self.reset = false;
        vec![DetectAction::Promote { epoch }]
    }
}

/// A node that has heard nothing since its own start counts as one that does not hear the writer.
fn writer_status(about: &Inspected, epoch: Epoch, unheard: Duration) -> WriterStatus {
    match about.heard {
        Some(heard) if heard.epoch == epoch && heard.left => WriterStatus::Disconnected,
        Some(heard) if heard.epoch >= epoch && heard.ago <= unheard => WriterStatus::Alive,
        _ => WriterStatus::Silent,
    }
}
