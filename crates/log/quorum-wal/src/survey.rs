//! For operators: what each log-node holds, and whether all copies of a segment are the same.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_proto::internal::log_node::{
    StatusReply, StatusRequest, log_node_client::LogNodeClient,
};
use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_codec::inspected_from_wire;
use holdfast_wal_protocol::{
    CopyHolder, Entry,
    messages::{Answer, Ask, ClusterId, Inspected, ProcessId, Read, Request, Visibility},
    meta::{NodeRegistration, SegmentDescriptor},
};
use tokio::sync::{mpsc, watch};

use crate::{
    connect::Connect,
    registry::Nodes,
    sessions::{Network, SessionEvent, Sessions},
};

/// Maximum time to wait for an answer from a log-node.
const PATIENCE: Duration = Duration::from_secs(5);
/// Approximate maximum size of one answer, in bytes.
const ANSWER_BYTES: usize = 1 << 20;

/// What a log-node reports about itself.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node's status.
    pub status: StatusReply,
    /// What the node holds, by log.
    pub logs: BTreeMap<ChannelId, Inspected>,
}

/// The result of reading one copy of a segment from its first entry to its last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// All entries are there and intact. Copies with equal digests have equal entries.
    Intact {
        /// CRC-32C over the checksums of all entries, in order.
        digest: u32,
        /// Number of entries.
        entries: u64,
    },
    /// The copy ends before the segment does.
    Short {
        /// The last entry that the copy has.
        last: Lsn,
    },
    /// The copy cannot be read.
    Bad {
        /// The reason.
        problem: String,
    },
}

/// Asks a log-node what it holds.
///
/// # Errors
/// A message if the node does not answer or refuses.
pub async fn ask_node(
    connect: &dyn Connect,
    node: &NodeRegistration,
) -> Result<NodeReport, String> {
    let channel = connect.channel(&node.address).map_err(|e| e.to_string())?;
    let mut client = LogNodeClient::new(channel);
    let asked = client.status(StatusRequest::default());
    let answered = tokio::time::timeout(PATIENCE, asked)
        .await
        .map_err(|_| format!("no answer within {PATIENCE:?}"))?;
    let status = answered.map_err(|e| e.message().to_owned())?.into_inner();
    let logs = status.logs.iter().cloned().map(inspected_from_wire);
    Ok(NodeReport {
        logs: logs.map(|log| (log.log, log)).collect(),
        status,
    })
}

/// Reads copies of sealed segments.
#[derive(Debug)]
pub struct CopyReader {
    network: Network,
    cluster: ClusterId,
    owner: ProcessId,
    /// Keeps the channel of `network.nodes` open.
    _nodes: watch::Sender<Nodes>,
}

impl CopyReader {
    /// Reads from the log-nodes of this cluster.
    #[must_use]
    pub fn new(
        connect: Arc<dyn Connect>,
        nodes: Nodes,
        cluster: ClusterId,
        owner: ProcessId,
    ) -> Self {
        let (sender, nodes) = watch::channel(nodes);
        Self {
            network: Network { connect, nodes },
            cluster,
            owner,
            _nodes: sender,
        }
    }

    /// Some entries of a copy, starting at `from`, without any check.
    ///
    /// # Errors
    /// A message if the node does not answer or refuses.
    pub async fn entries(
        &self,
        log: ChannelId,
        segment: LogSegment,
        from: Lsn,
        holder: &CopyHolder,
    ) -> Result<Vec<Entry>, String> {
        let (mut sessions, mut incoming) = self.sessions();
        self.ask(&mut sessions, log, segment, from, holder);
        answer(&mut incoming).await
    }

    fn sessions(&self) -> (Sessions, mpsc::Receiver<SessionEvent>) {
        let (events, incoming) = mpsc::channel(16);
        (Sessions::new(self.network.clone(), events), incoming)
    }

    fn ask(
        &self,
        sessions: &mut Sessions,
        log: ChannelId,
        segment: LogSegment,
        from: Lsn,
        holder: &CopyHolder,
    ) {
        let read = Read {
            log,
            segment,
            from,
            visibility: Visibility::Durable,
            bytes_max: ANSWER_BYTES,
            wait: false,
        };
        let request = Request {
            cluster: self.cluster,
            storage: Some(holder.storage),
            sender: self.owner.clone(),
            ask: Ask::Read(read),
        };
        sessions.send(&holder.node, request);
    }

    /// Reads one copy completely, and verifies the checksum of every entry.
    pub async fn read(
        &self,
        log: ChannelId,
        segment: LogSegment,
        descriptor: &SegmentDescriptor,
        end: Lsn,
        holder: &CopyHolder,
    ) -> CopyState {
        let (mut sessions, mut incoming) = self.sessions();
        let mut digest = 0;
        let mut count = 0;
        let mut next = descriptor.first;
        while next <= end {
            self.ask(&mut sessions, log, segment, next, holder);
            let entries = match answer(&mut incoming).await {
                Ok(entries) => entries,
                Err(problem) => return CopyState::Bad { problem },
            };
            let before = next;
            for entry in entries.iter().filter(|entry| entry.lsn <= end) {
                if entry.lsn != next || !entry.is_intact(log) {
                    let problem = format!("entry {next} is missing or damaged");
                    return CopyState::Bad { problem };
                }
                digest = crc32c::crc32c_append(digest, &entry.checksum.to_le_bytes());
                count += 1;
                next = next.next();
            }
            if next == before {
                return CopyState::Short {
                    last: Lsn(next.0 - 1),
                };
            }
        }
        CopyState::Intact {
            digest,
            entries: count,
        }
    }
}

/// The entries in the next answer to a read.
async fn answer(incoming: &mut mpsc::Receiver<SessionEvent>) -> Result<Vec<Entry>, String> {
    let answered = async {
        loop {
            match incoming.recv().await {
                Some(SessionEvent::Reply { reply, .. }) => match reply.answer {
                    Answer::Entries(entries) => return Ok(entries.entries),
                    Answer::Rejected { why, .. } => return Err(why.to_string()),
                    _ => {}
                },
                Some(SessionEvent::Broken { .. }) | None => {
                    return Err("the log-node does not answer".to_owned());
                }
            }
        }
    };
    tokio::time::timeout(PATIENCE, answered)
        .await
        .unwrap_or_else(|_| Err(format!("no answer within {PATIENCE:?}")))
}
