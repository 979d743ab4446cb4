//! The handshake: metadata that every call and every answer carry in addition to their message.

use holdfast_meta::Attempt;
use holdfast_types::{Code, Failure};
use holdfast_wal_protocol::messages::ClusterId;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

/// Version of the protocol in `proto/internal`, except that of the log-nodes. Must be raised when
/// nodes of two versions would misunderstand each other.
pub const PROTOCOL: u64 = 1;

const PROTOCOL_KEY: &str = "holdfast-protocol";
const CLUSTER_KEY: &str = "holdfast-cluster-bin";
const NODE_KEY: &str = "holdfast-node-bin";
const REVISION_KEY: &str = "holdfast-revision";
const REQUEST_KEY: &str = "holdfast-request";
const REPEAT_KEY: &str = "holdfast-repeat";

/// The caller and its protocol version.
#[derive(Clone, Debug)]
pub(crate) struct Handshake {
    pub(crate) protocol: u64,
    pub(crate) cluster: ClusterId,
    /// The name of the calling node.
    pub(crate) node: String,
}

impl Handshake {
    pub(crate) fn write_to(&self, metadata: &mut MetadataMap) {
        metadata.insert(PROTOCOL_KEY, self.protocol.into());
        let bytes = BinaryMetadataValue::from_bytes;
        metadata.insert_bin(CLUSTER_KEY, bytes(&self.cluster.0));
        metadata.insert_bin(NODE_KEY, bytes(self.node.as_bytes()));
    }

    /// Reads the caller's handshake, and checks that this node of `cluster` may answer it.
    ///
    /// # Errors
    /// `Unavailable`, because nothing was done: the address belongs to another cluster by now, or
    /// the nodes are being upgraded.
    pub(crate) fn check(metadata: &MetadataMap, cluster: ClusterId) -> Result<Self, Failure> {
        let refused = |why: String| Err(Failure::new(Code::Unavailable, why));
        let Some(protocol) = number(metadata, PROTOCOL_KEY) else {
            return refused("the caller did not send its protocol version".to_owned());
        };
        if protocol != PROTOCOL {
            return refused(format!(
                "this node uses version {PROTOCOL} of the protocol between nodes, but the caller uses version {protocol}"
            ));
        }
        let bytes = |key| metadata.get_bin(key).and_then(|v| v.to_bytes().ok());
        let theirs = bytes(CLUSTER_KEY).and_then(|id| <[u8; 16]>::try_from(&*id).ok());
        let Some(theirs) = theirs.map(ClusterId) else {
            return refused("the caller did not send the id of its cluster".to_owned());
        };
        if theirs != cluster {
            return refused(format!(
                "this node belongs to cluster {cluster}, but the caller to {theirs}"
            ));
        }
        let node = bytes(NODE_KEY).unwrap_or_default();
        Ok(Self {
            protocol,
            cluster,
            node: String::from_utf8_lossy(&node).into_owned(),
        })
    }
}

/// Adds the revision of the catalog, see [`crate::catalog_sync`].
pub(crate) fn write_revision(metadata: &mut MetadataMap, revision: u64) {
    metadata.insert(REVISION_KEY, revision.into());
}

/// The revision of the other side's catalog, or 0 if it sent none.
pub(crate) fn revision(metadata: &MetadataMap) -> u64 {
    number(metadata, REVISION_KEY).unwrap_or(0)
}

/// Adds the request id of the schema change that the running task is sending.
pub(crate) fn write_attempt(metadata: &mut MetadataMap) {
    if let Some(attempt) = Attempt::current() {
        metadata.insert(REQUEST_KEY, attempt.request.into());
        metadata.insert(REPEAT_KEY, u64::from(attempt.is_repeat).into());
    }
}

/// Reads the request id that the caller has sent with [`write_attempt`].
pub(crate) fn attempt(metadata: &MetadataMap) -> Option<Attempt> {
    Some(Attempt {
        request: number(metadata, REQUEST_KEY)?,
        is_repeat: number(metadata, REPEAT_KEY)? != 0,
    })
}

fn number(metadata: &MetadataMap, key: &str) -> Option<u64> {
    metadata.get(key)?.to_str().ok()?.parse().ok()
}
