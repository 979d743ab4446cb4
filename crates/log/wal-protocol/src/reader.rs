//! Reads a log and follows it through its segments. It never returns an entry that is not
//! committed.
//!
//! From the open segment it requests what the log-node knows to be committed. From a sealed one it
//! reads every entry up to the end that the metadata names, from any copy: within a segment, all
//! copies are prefixes of one sequence.
//!
//! Entries that are lost for good, because operators gave up the disks that had them, are a gap.
//! The reader reports it and continues after it. But a reader that has already read beyond the end
//! that the log was then given is told that nothing follows what it has.
//!
//! The reader works with the last metadata that it has seen. If the metadata store does not answer,
//! it continues in its present segment.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{
    copies::StorageId,
    entry::Entry,
    messages::{
        Answer, Ask, ClusterId, Entries, ProcessId, Read, Reject, Reply, Request, Visibility,
    },
    meta::{LogView, ManifestRef, SegmentDescriptor, SegmentState},
    rules::{Rule, kept},
    segment_list::SegmentList,
};

/// Identity and limits of a reader.
#[derive(Clone, Debug)]
pub struct ReaderOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// The log.
    pub log: ChannelId,
    /// This process.
    pub owner: ProcessId,
    /// The zone whose copy is read first.
    pub zone: Option<crate::copies::Zone>,
    /// Approximate maximum size of one answer, in bytes.
    pub bytes_max: usize,
    /// Time after which another copy is asked.
    pub resend_after: Duration,
    /// Maximum time for which a log-node may delay its answer at the end of the log. Then another
    /// copy is asked.
    pub wait_max: Duration,
    /// Time between requests at the end of the log, if the log-node does not delay its answers.
    pub poll_interval: Duration,
    /// How long the reader tries to read an entry of a sealed segment before it reports an error.
    pub unread_max: Duration,
}

/// Input of a reader.
#[derive(Clone, Debug)]
pub enum ReaderEvent {
    /// The metadata that was requested.
    View(LogView),
    /// A log-node answers.
    Reply {
        /// The log-node's name.
        from: Arc<str>,
        /// The answer.
        reply: Reply,
    },
    /// A connection to a log-node broke, so outstanding requests to it will not be answered.
    Disconnected {
        /// The log-node's name.
        node: Arc<str>,
    },
    /// The log has more entries. A reader that waits at the end asks at once.
    MoreCommitted,
    /// The requested entries from object storage, verified against the manifest.
    Stored(Vec<Entry>),
    /// The requested list of old segments, verified against the manifest.
    Listed(ManifestRef, SegmentList),
    /// The disks that operators have given up. The reader does not wait for entries that only they
    /// had.
    GivenUpDisks(BTreeSet<StorageId>),
    /// Time has passed.
    Tick,
}

/// What the caller must do for a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReaderAction {
    /// Send a request to a log-node.
    Send {
        /// The log-node's name.
        to: Arc<str>,
        /// The request.
        request: Request,
    },
    /// Read the log's metadata. It is requested again if there is no answer. If the previous read
    /// is still running, another one is not necessary.
    ReadView,
    /// Read entries of a segment from object storage.
    ReadStored {
        /// The segment's manifest.
        manifest: ManifestRef,
        /// The first entry.
        from: Lsn,
        /// The last entry to read.
        through: Lsn,
    },
    /// Read the list of old segments, which have no keys of their own.
    ReadList(ManifestRef),
    /// The next entries: committed, in order and without gaps.
    Deliver {
        /// The segment that the entries are in.
        segment: LogSegment,
        /// The segment's descriptor.
        descriptor: SegmentDescriptor,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// All entries from the next one up to and including `through` are lost for good. The reader
    /// continues after them.
    Lost {
        /// The last lost entry.
        through: Lsn,
        /// The epoch of the segment that the lost entries were in, or of the segment that follows.
        epoch: Epoch,
    },
    /// For a long time, no copy of the next entry could be read, although its segment is sealed.
    /// Ends the reader.
    Unreadable {
        /// The segment.
        segment: LogSegment,
        /// The segment's descriptor.
        descriptor: SegmentDescriptor,
    },
    /// The next entry does not exist any more: it was trimmed, or the reader has read entries
    /// before it that are lost. Ends the reader.
    Trimmed {
        /// The first later entry that still exists.
        first: Lsn,
    },
}

/// After this many consecutive answers without new entries, the metadata is read again and another
/// copy is asked.
const REFRESH_EVERY: u32 = 4;
/// After this many pauses, each one becomes longer, up to [`PAUSE_FACTOR_MAX`] times the first.
const EQUAL_PAUSES: u32 = 8;
const PAUSE_FACTOR_MAX: u32 = 40;
/// An entry is requested at least this many times before it counts as unreadable, however long that
/// takes: the consumer of the entries may have been busy for a long time.
const UNREAD_ATTEMPTS: u32 = 9;

/// Whether the metadata must be read.
#[derive(Clone, Copy, Debug)]
enum ViewState {
    /// The last view is up to date, as far as the reader can tell.
    Current,
    /// The metadata may have changed.
    Outdated,
    /// The metadata was requested at this time.
    Requested(Duration),
}

/// Follows one log.
#[derive(Clone, Debug)]
pub struct Reader {
    options: ReaderOptions,
    next: Lsn,
    view: Option<LogView>,
    view_state: ViewState,
    /// The list of old segments, and the object that it was read from.
    list: Option<(ManifestRef, SegmentList)>,
    asked: Option<Duration>,
    /// The log-node that was asked, and when its request times out.
    asked_node: Option<(Arc<str>, Duration)>,
    /// Which copy is read. Increases when one does not answer or lacks the entry.
    turn: usize,
    /// Consecutive answers without new entries.
    empty_answers: u32,
    idle_until: Duration,
    given_up: BTreeSet<StorageId>,
    /// Disks that lack the next entry, although its segment is sealed.
    lacking: BTreeSet<StorageId>,
    /// Since when the next entry of a sealed segment has been requested, and how many times.
    unread: Option<(Duration, u32)>,
}

impl Reader {
    /// A reader that starts at the entry `next`.
    #[must_use]
    pub fn new(options: ReaderOptions, next: Lsn) -> Self {
        Self {
            options,
            next: next.max(Lsn(1)),
            view: None,
            view_state: ViewState::Outdated,
            list: None,
            asked: None,
            asked_node: None,
            turn: 0,
            empty_answers: 0,
            idle_until: Duration::ZERO,
            given_up: BTreeSet::new(),
            lacking: BTreeSet::new(),
            unread: None,
        }
    }

    /// The next entry to deliver.
    #[must_use]
    pub fn next(&self) -> Lsn {
        self.next
    }

    /// Handles an event and returns what to do.
    pub fn step(&mut self, event: ReaderEvent, now: Duration) -> Vec<ReaderAction> {
        match event {
            ReaderEvent::View(view) => {
                self.view = Some(view);
                self.view_state = ViewState::Current;
                self.asked = None;
                self.ask(now)
            }
            ReaderEvent::Reply { from, reply } => self.answered(&from, reply, now),
            ReaderEvent::Stored(entries) => {
                let mut actions = self.deliver(entries, Lsn(u64::MAX));
                self.asked = None;
                actions.extend(self.ask(now));
                actions
            }
            ReaderEvent::Listed(manifest, list) => {
                self.list = Some((manifest, list));
                self.asked = None;
                self.ask(now)
            }
            ReaderEvent::GivenUpDisks(disks) => {
                if self.given_up != disks {
                    // Other disks may have received copies in the meantime.
                    self.lacking.clear();
                    self.given_up = disks;
                }
                Vec::new()
            }
            ReaderEvent::Disconnected { node } => match &self.asked_node {
                Some((asked, _)) if *asked == node && self.asked.is_some() => {
                    self.turn += 1;
                    self.ask(now)
                }
                _ => Vec::new(),
            },
            ReaderEvent::MoreCommitted => match self.asked {
                Some(_) => Vec::new(),
                None => self.ask(now),
            },
            ReaderEvent::Tick => match self.asked {
                Some(_) if now < self.wake_at() => Vec::new(),
                Some(_) => {
                    self.turn += 1;
                    // The metadata may be out of date, so it is read again after every full round.
                    if self.turn.is_multiple_of(4) {
                        self.mark_view_outdated();
                    }
                    self.ask(now)
                }
                None if now >= self.idle_until => self.ask(now),
                None => Vec::new(),
            },
        }
    }

    /// When to call [`Self::step`] with [`ReaderEvent::Tick`] next.
    #[must_use]
    pub fn wake_at(&self) -> Duration {
        match (self.asked, &self.asked_node) {
            (Some(_), Some((_, until))) => *until,
            (Some(asked), None) => asked + self.options.resend_after,
            (None, _) => self.idle_until,
        }
    }

    /// Notes that the metadata may have changed, so that it is read again.
    fn mark_view_outdated(&mut self) {
        if let ViewState::Current = self.view_state {
            self.view_state = ViewState::Outdated;
        }
    }

    /// Requests the next entries, and the metadata if necessary.
    fn ask(&mut self, now: Duration) -> Vec<ReaderAction> {
        let needs_view = match self.view_state {
            ViewState::Current => false,
            ViewState::Outdated => true,
            ViewState::Requested(at) => now.saturating_sub(at) >= self.options.resend_after,
        };
        let mut actions = Vec::new();
        if needs_view {
            self.view_state = ViewState::Requested(now);
            actions.push(ReaderAction::ReadView);
        }
        actions.extend(self.ask_for_entries(now));
        actions
    }

    fn ask_for_entries(&mut self, now: Duration) -> Option<ReaderAction> {
        self.asked = Some(now);
        self.asked_node = None;
        let list_ref = self.view.as_ref()?.list_ref.as_ref();
        if let Some(list_ref) = list_ref.filter(|f| self.next <= f.end && self.listed().is_none()) {
            return Some(ReaderAction::ReadList(list_ref.manifest.clone()));
        }
        if self.segment().is_none() {
            return self.outside_segments(now);
        }
        if let Some(action) = self.check_unreadable(now) {
            return Some(action);
        }
        let (segment, descriptor) = self.segment()?;
        if let SegmentState::Tiered { end, manifest } = &descriptor.state {
            return Some(ReaderAction::ReadStored {
                manifest: manifest.clone(),
                from: self.next,
                through: *end,
            });
        }
        let holders = &descriptor.copies.holders;
        let near = holders
            .iter()
            .position(|h| Some(&h.zone) == self.options.zone.as_ref())
            .unwrap_or(0);
        let holder = holders.get((near + self.turn) % holders.len().max(1))?;
        let visibility = match descriptor.state {
            SegmentState::Open => Visibility::Committed,
            _ => Visibility::Durable,
        };
        let wait = visibility == Visibility::Committed;
        let patience = if wait {
            self.options.wait_max
        } else {
            self.options.resend_after
        };
        let holder = holder.clone();
        self.asked_node = Some((holder.node.clone(), now + patience));
        Some(ReaderAction::Send {
            to: holder.node,
            request: Request {
                cluster: self.options.cluster,
                storage: Some(holder.storage),
                sender: self.options.owner.clone(),
                ask: Ask::Read(Read {
                    log: self.options.log,
                    segment,
                    from: self.next,
                    visibility,
                    bytes_max: self.options.bytes_max,
                    wait,
                }),
            },
        })
    }

    /// Handles a next entry that is in no segment: it does not exist yet, was trimmed, or is lost.
    fn outside_segments(&mut self, now: Duration) -> Option<ReaderAction> {
        let gap = self.view.as_ref()?.gap_at(self.next, self.listed());
        self.mark_view_outdated();
        self.asked = None;
        match gap {
            // The log's next segment does not exist yet.
            None => {
                self.pause(now);
                None
            }
            Some(gap) if gap.begins_here => Some(self.skip(Lsn(gap.first.0 - 1), gap.epoch, now)),
            Some(gap) => Some(ReaderAction::Trimmed { first: gap.first }),
        }
    }

    /// Decides whether to stop waiting for the next entry of a sealed segment. It is lost if every
    /// disk that may have had it was given up, and an error if it could not be read for a long
    /// time.
    fn check_unreadable(&mut self, now: Duration) -> Option<ReaderAction> {
        let (segment, descriptor) = self.segment()?;
        let SegmentState::Sealed { end } = descriptor.state else {
            return None;
        };
        let mut disks = descriptor.copies.holders.iter().map(|h| h.storage);
        let is_given_up = |disk| self.given_up.contains(&disk);
        let has_not = |disk| is_given_up(disk) || self.lacking.contains(&disk);
        if disks.clone().any(is_given_up) && disks.all(has_not) {
            let epoch = descriptor.epoch;
            return Some(self.skip(end, epoch, now));
        }
        let (since, times) = self.unread.unwrap_or((now, 0));
        if times >= UNREAD_ATTEMPTS && now.saturating_sub(since) >= self.options.unread_max {
            let descriptor = descriptor.clone();
            return Some(ReaderAction::Unreadable {
                segment,
                descriptor,
            });
        }
        self.unread = Some((since, times + 1));
        None
    }

    /// Continues after entries that are lost for good.
    fn skip(&mut self, through: Lsn, epoch: Epoch, now: Duration) -> ReaderAction {
        self.advance_to(through.next());
        self.asked = None;
        // The next [`ReaderEvent::Tick`] requests what follows.
        self.idle_until = now;
        ReaderAction::Lost { through, epoch }
    }

    /// Moves on to entry `next`. A disk that lacked the previous entry may have this one.
    fn advance_to(&mut self, next: Lsn) {
        self.next = next;
        self.unread = None;
        self.lacking.clear();
    }

    /// Asks again later: soon at first, then less and less often.
    fn pause(&mut self, now: Duration) {
        self.empty_answers = self.empty_answers.saturating_add(1);
        let longer = 1 + (self.empty_answers / EQUAL_PAUSES).min(PAUSE_FACTOR_MAX);
        self.idle_until = now + self.options.poll_interval * longer;
    }

    /// The list of old segments, if it was read and is up to date.
    fn listed(&self) -> Option<&SegmentList> {
        let current = &self.view.as_ref()?.list_ref.as_ref()?.manifest;
        let (manifest, list) = self.list.as_ref()?;
        (manifest == current).then_some(list)
    }

    /// The segment of the next entry, as far as is known.
    fn segment(&self) -> Option<(LogSegment, &SegmentDescriptor)> {
        let listed = || self.listed()?.segment_of(self.next);
        self.view.as_ref()?.segment_of(self.next).or_else(listed)
    }

    /// Whether this answers the outstanding request. Late answers to earlier requests are dropped.
    /// Each answer leads to one more request, so a second one would add requests forever.
    fn is_awaited(&self, from: &Arc<str>, answer: &Answer) -> bool {
        let Some((asked, _)) = &self.asked_node else {
            return false;
        };
        match answer {
            // The next entries in order are accepted from any log-node.
            Answer::Entries(Entries { entries, .. }) if !entries.is_empty() => {
                entries[0].lsn == self.next
            }
            _ => asked == from,
        }
    }

    fn answered(&mut self, from: &Arc<str>, reply: Reply, now: Duration) -> Vec<ReaderAction> {
        if !self.is_awaited(from, &reply.answer) {
            return Vec::new();
        }
        let Some((segment, descriptor)) = self.segment() else {
            return Vec::new();
        };
        let known = descriptor.end();
        match reply.answer {
            Answer::Entries(Entries {
                log,
                segment: from,
                entries,
                committed,
                end,
            }) if log == self.options.log && from == segment => {
                // A late answer from the time when the segment was open is limited to what was
                // committed then.
                let through = if kept(Rule::ReadersWaitForCommit) {
                    known.unwrap_or(committed.min(end.unwrap_or(committed)))
                } else {
                    Lsn(u64::MAX)
                };
                let before = self.next;
                let has_none = entries.is_empty();
                let actions = self.deliver(entries, through);
                self.asked = None;
                if self.next == before {
                    self.pause(now);
                    if known.is_some() {
                        if has_none {
                            self.lacking.insert(reply.storage);
                        }
                        self.turn += 1;
                    } else if end.is_some() {
                        // The segment was sealed. The metadata names the next segment.
                        self.mark_view_outdated();
                    } else if self.empty_answers.is_multiple_of(REFRESH_EVERY) {
                        // The segment may have been sealed, or have new entries, without this copy
                        // being told.
                        self.turn += 1;
                        self.mark_view_outdated();
                    }
                    return actions;
                }
                self.empty_answers = 0;
                let mut actions = actions;
                actions.extend(self.ask(now));
                actions
            }
            Answer::Rejected {
                log,
                segment: of,
                why,
                ..
            } if log == self.options.log => {
                let is_lacking = matches!(why, Reject::Unknown | Reject::CorruptEntry { .. });
                if is_lacking && known.is_some() && of == segment {
                    self.lacking.insert(reply.storage);
                }
                self.turn += 1;
                self.mark_view_outdated();
                self.asked = None;
                self.pause(now);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Delivers those of `entries` that are next and not beyond `through`, up to the first damaged
    /// one. That one is then read from another copy.
    fn deliver(&mut self, entries: Vec<Entry>, through: Lsn) -> Vec<ReaderAction> {
        let Some((segment, descriptor)) = self.segment() else {
            return Vec::new();
        };
        let through = through.min(descriptor.end().unwrap_or(through));
        let mut delivered = Vec::new();
        let mut next = self.next;
        for entry in entries {
            if entry.lsn < next {
                continue;
            }
            if entry.lsn != next || entry.lsn > through || !entry.is_intact(self.options.log) {
                break;
            }
            next = next.next();
            delivered.push(entry);
        }
        if delivered.is_empty() {
            return Vec::new();
        }
        let descriptor = descriptor.clone();
        self.advance_to(next);
        vec![ReaderAction::Deliver {
            segment,
            descriptor,
            entries: delivered,
        }]
    }
}

#[cfg(test)]
mod tests;
