//! Answers that wait for a peer to read them.
//!
//! A peer that requests entries and never reads them must not fill the node's memory. A peer that
//! is only slow must get all its answers eventually. So once too many bytes are waiting, further
//! requests are answered with "busy".

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use futures::Stream;
use holdfast_types::{ChannelId, Epoch, LogSegment};
use holdfast_wal_protocol::{
    messages::{Answer, Entries, Reject, Reply},
    node::Caller,
};
use tokio::sync::mpsc;

/// Maximum number of waiting answers. A peer that reads more slowly loses its session.
const ANSWERS_MAX: usize = 4096;
/// Maximum bytes of waiting entries. A single answer may be larger if no other is waiting, because
/// one entry can be that large.
const BYTES_MAX: u64 = 256 << 20;

/// The node's end of a peer's answer queue.
#[derive(Debug)]
pub(crate) struct AnswerSender {
    pub(crate) caller: Caller,
    waiting: mpsc::Sender<(Reply, u64)>,
    bytes: Arc<AtomicU64>,
}

/// The answers of a session, in order. They end when the peer reads too slowly or was refused.
#[derive(Debug)]
pub struct Answers {
    waiting: mpsc::Receiver<(Reply, u64)>,
    bytes: Arc<AtomicU64>,
}

/// Creates the queue of a peer's answers and returns both ends.
pub(crate) fn answer_queue(caller: Caller) -> (AnswerSender, Answers) {
    let (sender, waiting) = mpsc::channel(ANSWERS_MAX);
    let bytes = Arc::new(AtomicU64::new(0));
    let peer = AnswerSender {
        caller,
        waiting: sender,
        bytes: Arc::clone(&bytes),
    };
    (peer, Answers { waiting, bytes })
}

impl AnswerSender {
    /// The reply itself, or "busy" if it contains entries and too many bytes are waiting already.
    pub(crate) fn or_busy(&self, reply: Reply) -> Reply {
        let waiting = self.bytes.load(Ordering::Relaxed);
        let bytes = bytes_of(&reply);
        if waiting == 0 || bytes == 0 || waiting + bytes <= BYTES_MAX {
            return reply;
        }
        let Answer::Entries(Entries { log, segment, .. }) = reply.answer else {
            return reply;
        };
        Reply {
            answer: refusal(log, segment, Reject::Busy),
            ..reply
        }
    }

    /// Queues the reply. Returns false if the peer has disconnected or reads too slowly.
    pub(crate) fn send(&self, reply: Reply) -> bool {
        let bytes = bytes_of(&reply);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.waiting.try_send((reply, bytes)).is_ok()
    }
}

/// The answer to a request that is refused.
pub(crate) fn refusal(log: ChannelId, segment: LogSegment, why: Reject) -> Answer {
    Answer::Rejected {
        log,
        segment,
        epoch: Epoch(0),
        why,
    }
}

fn bytes_of(reply: &Reply) -> u64 {
    match &reply.answer {
        Answer::Entries(Entries { entries, .. }) => {
            entries.iter().map(|entry| entry.payload.len() as u64).sum()
        }
        _ => 0,
    }
}

impl Answers {
    /// The next answer.
    pub async fn recv(&mut self) -> Option<Reply> {
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        self.waiting.poll_recv(context).map(|next| {
            next.map(|(reply, bytes)| {
                self.bytes.fetch_sub(bytes, Ordering::Relaxed);
                reply
            })
        })
    }
}

impl Stream for Answers {
    type Item = Reply;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        self.poll_recv(context)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_types::Lsn;
    use holdfast_wal_protocol::{Entry, LegacyFields, StorageId};

    use super::*;

    /// An answer that takes `percent` of the bytes that may wait.
    fn entries(percent: usize) -> Reply {
        let entry = Entry {
            lsn: Lsn(1),
            legacy: LegacyFields::default(),
            payload: Bytes::from(vec![0; BYTES_MAX as usize / 100 * percent]),
            checksum: 0,
        };
        Reply {
            storage: StorageId([1; 16]),
            credits: 0,
            answer: Answer::Entries(Entries {
                log: ChannelId(1),
                segment: LogSegment(1),
                entries: vec![entry],
                committed: Lsn(1),
                end: None,
            }),
        }
    }

    fn is_busy(reply: &Reply) -> bool {
        matches!(
            reply.answer,
            Answer::Rejected {
                why: Reject::Busy,
                ..
            }
        )
    }

    #[tokio::test]
    async fn a_peer_that_takes_no_entries_is_told_to_ask_later_until_it_does() {
        let (peer, mut answers) = answer_queue(Caller(1));
        let tell = |percent| {
            let reply = peer.or_busy(entries(percent));
            let is_refused = is_busy(&reply);
            assert!(peer.send(reply));
            !is_refused
        };
        assert!(tell(70) && tell(20) && !tell(20) && tell(10) && !tell(1));
        answers.recv().await.unwrap();
        assert!(tell(70) && !tell(1));
        let mut busy = 0;
        for _ in 0..6 {
            busy += usize::from(is_busy(&answers.recv().await.unwrap()));
        }
        assert_eq!(busy, 3);
        // A single entry may be larger than the limit.
        assert!(tell(150) && !tell(1) && tell(0));
    }

    #[tokio::test]
    async fn a_peer_that_takes_no_answers_at_all_loses_its_session() {
        let (peer, _answers) = answer_queue(Caller(1));
        let small = || Reply {
            answer: refusal(ChannelId(1), LogSegment(1), Reject::Busy),
            ..entries(0)
        };
        assert!((0..ANSWERS_MAX).all(|_| peer.send(small())));
        assert!(!peer.send(small()));
    }
}
