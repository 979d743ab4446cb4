//! How a log-node answers about what is on its disk.

use std::{collections::BTreeSet, time::Duration};

use holdfast_types::{ChannelId, Epoch, Lsn};

use super::{Caller, NodeAction, machine::Node, pending_replies::PendingReply};
use crate::{
    messages::{
        Answer, Authority, Detail, Entries, Inspect, Inspected, LastHeartbeat, Read, Reject,
        SealReply, SealRequest, SegmentLen, Visibility,
    },
    rules::{Rule, kept},
};

/// Maximum size of an answer to a read, not counting its last entry, in bytes. Every answer must
/// fit into one message.
const READ_BYTES_MAX: usize = 8 << 20;

/// The answer to a read, which may be worth delaying.
pub(super) enum ReadResult {
    /// The answer has entries, or reports the segment's end.
    Ready(NodeAction),
    /// There are no entries to return yet, and the segment has not ended.
    Empty(NodeAction),
}

impl Node {
    pub(super) fn inspect(
        &self,
        caller: Caller,
        inspect: &Inspect,
        now: Duration,
    ) -> Vec<NodeAction> {
        // Report each log once, so that a request cannot ask for an arbitrarily large answer.
        let logs: BTreeSet<ChannelId> = inspect.logs.iter().copied().collect();
        let inspected = logs.iter().map(|log| {
            let state = match inspect.detail {
                Detail::Writer | Detail::WriterAfterSilence(_) => None,
                Detail::Segments => self.durable.logs.get(log),
            };
            let heard = self.activity.last_message(*log);
            Inspected {
                log: *log,
                promise: self.promise(*log),
                heard: heard.map(|last| LastHeartbeat {
                    epoch: last.epoch,
                    ago: now.saturating_sub(last.at),
                    left: last.disconnected,
                }),
                segments: state
                    .into_iter()
                    .flat_map(|s| &s.segments)
                    .map(|(segment, held)| SegmentLen {
                        segment: *segment,
                        first: held.first,
                        len_certain: held.certain,
                        len_possible: held.possible,
                        end: held.end,
                    })
                    .collect(),
            }
        });
        let answer = Answer::Inspected(inspected.collect());
        vec![self.reply(caller, answer)]
    }

    /// Answers a read from the node's current state, without waiting.
    pub(super) fn try_read(&self, caller: Caller, read: Read) -> Result<ReadResult, Reject> {
        let trimmed = self.durable.logs.get(&read.log).map(|l| l.trimmed);
        if let Some(through) = trimmed.filter(|t| read.segment <= *t) {
            return Err(Reject::Trimmed { through });
        }
        let held = self
            .durable
            .logs
            .get(&read.log)
            .and_then(|l| l.segments.get(&read.segment))
            .ok_or(Reject::Unknown)?;
        if read.from < held.first {
            return Err(Reject::Damaged);
        }
        if read.from > held.certain && read.from <= held.possible {
            return Err(Reject::CorruptEntry { lsn: read.from });
        }
        let committed = held.committed.max(held.end.unwrap_or(Lsn(0)));
        let end = held.end;
        let through = match read.visibility {
            Visibility::Committed if kept(Rule::ReadersWaitForCommit) => {
                held.certain.min(committed)
            }
            _ => held.certain,
        };
        if read.from > through {
            let entries = Entries {
                log: read.log,
                segment: read.segment,
                entries: Vec::new(),
                committed,
                end,
            };
            let answer = self.reply(caller, Answer::Entries(entries));
            return Ok(match end {
                Some(_) => ReadResult::Ready(answer),
                None => ReadResult::Empty(answer),
            });
        }
        let most = read.from.0 + self.options.read_entries_max.max(1) as u64 - 1;
        let through = through.min(Lsn(most));
        let read = Read {
            bytes_max: read.bytes_max.min(READ_BYTES_MAX),
            ..read
        };
        // Callers that ask for more than committed entries compare or repair copies, and need what
        // is on disk.
        let recent = match read.visibility {
            Visibility::Committed => {
                let key = (read.log, read.segment);
                self.recent.read(key, read.from, through, read.bytes_max)
            }
            Visibility::Durable => None,
        };
        if let Some(entries) = recent {
            let entries = Entries {
                log: read.log,
                segment: read.segment,
                entries,
                committed,
                end,
            };
            let answer = self.reply(caller, Answer::Entries(entries));
            return Ok(ReadResult::Ready(answer));
        }
        Ok(ReadResult::Ready(NodeAction::Read {
            to: caller,
            read,
            through,
            committed,
            end,
        }))
    }

    pub(super) fn answer(&self, pending: &PendingReply) -> Answer {
        match pending {
            PendingReply::Durable(log, segment, epoch) => {
                let image = if kept(Rule::AckAfterSync) {
                    &self.durable
                } else {
                    &self.accepted
                };
                let held = image.logs.get(log).and_then(|l| l.segments.get(segment));
                match held {
                    Some(held) => Answer::Durable {
                        log: *log,
                        segment: *segment,
                        epoch: *epoch,
                        lsn: held.certain,
                    },
                    // The segment was trimmed while the disk was writing.
                    None => Answer::Rejected {
                        log: *log,
                        segment: *segment,
                        epoch: *epoch,
                        why: Reject::Trimmed {
                            through: self.trimmed(*log),
                        },
                    },
                }
            }
            PendingReply::Sealed(seals) => {
                Answer::Sealed(seals.iter().map(|one| self.seal_reply(one)).collect())
            }
            PendingReply::Finished(log, segment) => Answer::Finished {
                log: *log,
                segment: *segment,
            },
            PendingReply::Trimmed(log, through) => Answer::Trimmed {
                log: *log,
                through: *through,
            },
        }
    }

    pub(super) fn seal_reply(&self, one: &SealRequest) -> SealReply {
        let log = self.durable.logs.get(&one.log);
        let held = log.and_then(|l| l.segments.get(&one.segment));
        SealReply {
            log: one.log,
            segment: one.segment,
            epoch: one.epoch,
            promise: log.map_or(Epoch(0), |l| l.promise),
            len_certain: held.map_or(Lsn(0), |h| h.certain),
            len_possible: held.map_or(Lsn(0), |h| {
                if kept(Rule::CorruptIsUnknown) {
                    h.possible
                } else {
                    h.certain
                }
            }),
            committed: held.map_or(Lsn(0), |h| h.committed),
            // A node that trimmed a segment cannot tell that an entry never existed.
            authority: if self.has_authority() && log.is_none_or(|l| l.trimmed < one.segment) {
                Authority::Authoritative
            } else {
                Authority::DataLoss
            },
        }
    }
}
