//! The status of a server or a cluster: the nodes, their work, and current problems.
//!
//! The JSON of these types is what `holdfast status --json` prints, so keys are never renamed.

pub(crate) mod read;

use std::net::SocketAddr;

use holdfast_meta_etcd::health::{MemberHealth, MemberState};
use holdfast_node_api::coordinator::Indexing;
use holdfast_storage::space::{CollectionBytes, Usage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wal::DamagedLog;

/// The status of a server or a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Status {
    /// The processes, then the log-nodes, then drained nodes that are not running.
    pub nodes: Vec<NodeStatus>,
    /// Name of the active coordinator.
    pub coordinator: Option<String>,
    /// The channels that some process owns or follows.
    pub channels: Vec<ChannelStatus>,
    /// The second bucket, if the active coordinator has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_bucket: Option<SecondBucketStatus>,
    /// The bytes in the store, once the active coordinator has measured them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageStatus>,
    /// The collections, by name.
    pub collections: Vec<CollectionStatus>,
    /// Why row counts are missing. Collections that are not loaded may be missing too then.
    pub rows_problem: Option<String>,
    /// Collections that some or all nodes cannot serve.
    pub problems: Vec<CollectionProblem>,
    /// Number of damaged or missing objects that the scrub has not repaired.
    pub damaged_objects: usize,
    /// What is wrong with the first of them.
    pub damage: Vec<String>,
    /// Processes for which the server's own object store fails.
    pub without_object_store: Vec<String>,
    /// The object stores that fail: the server's own, the second bucket, or a schedule's location.
    pub failing_stores: Vec<FailingStore>,
    /// Proxies that other machines can reach and that require no login.
    pub open_to_all: Vec<String>,
    /// The members of etcd. Empty without etcd, or if etcd does not list them for this user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub etcd_members: Vec<EtcdMemberStatus>,
    /// Why etcd could not be read. Log-nodes, logs and overrides are missing then.
    pub etcd_problem: Option<String>,
    /// The process that listed the members in that case.
    pub reported_by: Option<String>,
    /// The logs. `None` without etcd, as for a standalone server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logs: Option<Vec<LogStatus>>,
    /// The logs whose metadata can't be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged_logs: Option<Vec<DamagedLog>>,
}

/// An object store that fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailingStore {
    /// The bucket or the folder, or the name of the location.
    pub store: String,
    /// The kind of failure, as in the metric `holdfast_storage_failing`.
    pub cause: String,
    /// The error, as one of the processes has met it.
    pub problem: String,
    /// The processes for which it fails.
    pub nodes: Vec<String>,
}

/// A member of etcd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EtcdMemberStatus {
    /// The name of the member.
    pub name: String,
    /// The address that the member advertises to clients.
    pub address: String,
    /// `ok`, `down`, `learner` while it joins, or `unknown` if no known address leads to it alone.
    pub state: String,
}

impl EtcdMemberStatus {
    pub(crate) fn is(&self, state: MemberState) -> bool {
        self.state == state.name()
    }
}

impl From<MemberHealth> for EtcdMemberStatus {
    fn from(member: MemberHealth) -> Self {
        Self {
            name: member.name,
            address: member.address,
            state: member.state.name().to_owned(),
        }
    }
}

/// How far the second bucket is behind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SecondBucketStatus {
    /// For how long a bootstrap from it would have missed something that was acknowledged.
    pub lag_ms: u64,
    /// For how long flushed files have been waiting. It has their rows in its archive.
    pub files_lag_ms: u64,
    /// What fails or is missing.
    pub problems: Vec<String>,
}

/// What the bytes in the store are used for. See [`Usage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct StorageStatus {
    /// The present files of collections, without dead rows.
    pub live_bytes: u64,
    /// Deleted and replaced rows in those files; an estimate.
    pub dead_rows_bytes: u64,
    /// Files that only the recovery window needs.
    pub window_bytes: u64,
    /// The archive of the logs.
    pub archive_bytes: u64,
    /// Replaced files that snapshots and backups in this store need.
    pub backups_bytes: u64,
    /// Files that wait for garbage collection.
    pub garbage_bytes: u64,
    /// The limit for window and archive together.
    pub history_bytes_max: Option<u64>,
    /// Where the history begins, in RFC 3339.
    pub history_from: Option<String>,
    /// Free space on the disk with the objects, or with the coordinator's cache.
    pub disk_free_bytes: u64,
    /// The size of that disk.
    pub disk_bytes: u64,
    /// Says that history was given up, or can't be.
    pub warning: Option<String>,
    /// When this was measured, in RFC 3339.
    pub measured: String,
}

impl From<Usage> for StorageStatus {
    fn from(usage: Usage) -> Self {
        Self {
            live_bytes: usage.live,
            dead_rows_bytes: usage.dead_rows,
            window_bytes: usage.window,
            archive_bytes: usage.archive,
            backups_bytes: usage.backups,
            garbage_bytes: usage.garbage,
            history_bytes_max: usage.history_max,
            history_from: usage.history_from.map(|ts| ts.to_utc()),
            disk_free_bytes: usage.disk.free,
            disk_bytes: usage.disk.total,
            warning: usage.warning,
            measured: usage.measured.to_utc(),
        }
    }
}

/// A process or a log-node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// Its name.
    pub node: String,
    /// Its failure domain.
    pub zone: String,
    /// The names of its roles, or `standalone`.
    pub roles: Vec<String>,
    /// Its state in a few words, such as `ok`.
    pub state: String,
    /// Version of its program.
    pub version: String,
    /// Its address for other processes; empty for a standalone server.
    pub address: String,
    /// `None` for a log-node.
    #[serde(flatten)]
    pub process: Option<ProcessDetails>,
}

/// The details of a process other than a log-node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProcessDetails {
    /// Whether it is handing over its work.
    pub leaving: bool,
    /// Whether an operator has drained it.
    pub drained: bool,
    /// Its address for clients, if it is a proxy.
    pub public_address: String,
    /// The address of its HTTP endpoints.
    pub http_address: String,
    /// Its share of the work.
    pub weight: f64,
    /// Whether it answered.
    pub answers: bool,
    /// Why it did not answer, or is not ready.
    pub problem: Option<String>,
    /// The address at which it serves clients without a login, if other machines can reach it.
    pub open_at: Option<SocketAddr>,
}

/// A channel, as the stream-nodes report it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChannelStatus {
    /// Its number.
    pub channel: u32,
    /// Epoch of its owner.
    pub epoch: Option<u64>,
    /// Name of its owner.
    pub owner: Option<String>,
    /// Position of the last log record that the owner has applied.
    pub applied: Option<u64>,
    /// How long the oldest unarchived write has been waiting. `None` if the channel has no owner
    /// that archives.
    pub archive_lag_ms: Option<u64>,
    /// The nodes that follow its log.
    pub standbys: Vec<Standby>,
    /// The node to which an operator has moved it.
    pub moved_to: Option<String>,
}

/// A stream-node that follows the log of a channel.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Standby {
    /// Its name.
    pub node: String,
    /// Whether it can take over at once.
    pub hot: bool,
    /// Number of records by which it lags behind the owner, if there is one.
    pub behind: Option<u64>,
}

/// A collection, and the query-nodes that serve it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CollectionStatus {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: i64,
    /// Name of its database.
    pub database: String,
    /// Number of rows, flushed or not, without deleted, replaced and expired ones.
    pub rows: Option<u64>,
    /// They could not be counted exactly, so some of those may be included.
    #[serde(default)]
    pub rows_are_estimated: bool,
    /// How far its graphs and IVF lists are, unless all are built.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexing: Option<IndexingStatus>,
    /// Its property `search.effort`: how many times wider than calibrated its searches are. Absent if no
    /// process has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search_effort: Option<f32>,
    /// Its bytes in the store. Absent until the active coordinator has measured them, if that is of
    /// release 0.6.0, or if a manifest is damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredBytes>,
    /// Number of replicas that were requested; 0 if no query-node serves it.
    pub replicas: u32,
    /// Its flushed rows by query-node.
    pub nodes: Vec<ServedPart>,
}

/// What the files of a collection take in the store, at the time `storage.measured`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBytes {
    /// The flushed rows, including deleted ones that no merge has removed yet.
    pub rows_bytes: u64,
    /// The indexes of those rows.
    pub indexes_bytes: u64,
    /// Replaced files that only the recovery window needs. The archive is not included, because
    /// collections share its files.
    pub history_bytes: u64,
}

impl From<CollectionBytes> for StoredBytes {
    fn from(bytes: CollectionBytes) -> Self {
        Self {
            rows_bytes: bytes.rows,
            indexes_bytes: bytes.indexes,
            history_bytes: bytes.window,
        }
    }
}

/// The graphs and IVF lists that a collection still needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IndexingStatus {
    /// Flushed rows that wait for the index of a dense vector field, and are scanned meanwhile.
    pub unindexed_rows: u64,
    /// Rows for which `AUTOINDEX` builds a graph after their IVF lists.
    pub rows_awaiting_graph: u64,
    /// The estimated time for both. `None` until the first build has finished.
    pub seconds_left: Option<u64>,
    /// The waiting rows and the time left, as a phrase for people.
    pub summary: String,
}

impl From<Indexing> for IndexingStatus {
    fn from(indexing: Indexing) -> Self {
        Self {
            unindexed_rows: indexing.unindexed_rows,
            rows_awaiting_graph: indexing.rows_awaiting_graph,
            seconds_left: indexing.seconds_left,
            summary: indexing.summary,
        }
    }
}

/// The part of a collection that one query-node serves.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ServedPart {
    /// Name of the node.
    pub node: String,
    /// Number of segments.
    pub segments: usize,
    /// Number of rows in them.
    pub rows: u64,
    /// Their size.
    pub bytes: u64,
    /// Number of segments that it must still open.
    pub opening: usize,
    /// Searches that it took part in, in about the last minute. Older releases do not count them.
    #[serde(default)]
    pub searches: Option<u64>,
}

/// Why a collection can't be served.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CollectionProblem {
    /// Name of the collection.
    pub name: String,
    /// Its id.
    pub id: i64,
    /// What is wrong.
    pub problem: String,
    /// The nodes that report this.
    pub nodes: Vec<String>,
}

/// The copies of a log.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LogStatus {
    /// Its number.
    pub log: u32,
    /// The segments that lack a copy.
    pub under_replicated: Vec<u64>,
}
