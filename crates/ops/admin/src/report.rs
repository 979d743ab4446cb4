//! The report of a process about its work, for operators: served at `/status`, and read by
//! `holdfast ctl`.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use holdfast_members::{Member, MemberRole, Members, placement};
use holdfast_meta::{Catalog, CatalogSnapshot, CollectionMeta};
use holdfast_node_api::{Coordinator, QueryNode};
use holdfast_query_node::QueryNodeService;
use holdfast_restore::scrub::Findings;
use holdfast_storage::{Store, monitor::Monitors, second_bucket::Progress, space::Usage};
use holdfast_stream_node::{ChannelRole, ChannelStatus, StreamNodeService};
use holdfast_types::{Code, CollectionId, Failure, ShardId};
use serde::{Deserialize, Serialize};

use crate::status::{FailingStore, IndexingStatus, SecondBucketStatus, StorageStatus, StoredBytes};

/// Number of damaged objects that a report names.
const DAMAGE_MAX: usize = 20;

/// The work of one process. Missing keys get defaults, because another version may not report them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Name of the process.
    pub node: String,
    /// Channels that the process owns, or for which it is a standby.
    pub(crate) channels: Vec<ChannelReport>,
    /// Collections whose flushed rows the process serves.
    pub(crate) collections: Vec<CollectionReport>,
    /// The row counts of all collections in the cluster, if they were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) row_counts: Option<Vec<RowCount>>,
    /// Collections that the process can't serve, or can serve only in part.
    pub(crate) problems: Vec<ProblemReport>,
    /// Number of damaged objects that the scrub has not repaired.
    pub(crate) damaged_objects: usize,
    /// Descriptions of the first few damaged objects.
    pub(crate) damage: Vec<String>,
    /// The cluster members that the process knows. `holdfast status` uses them while etcd is
    /// unavailable.
    pub(crate) members: Vec<MemberReport>,
    /// The address of the public API, if it requires no authentication.
    pub open_to_all: Option<SocketAddr>,
    /// The bytes in the store, if this process has the active coordinator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) storage: Option<StorageStatus>,
    /// The bytes of each collection in the store, if this process has the active coordinator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) stored: Vec<StoredReport>,
    /// The second bucket, if this process writes to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) second_bucket: Option<SecondBucketStatus>,
    /// The object stores that fail for this process.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) failing_stores: Vec<FailingStore>,
}

impl Report {
    /// Returns the numbers of the channels that the process owns.
    pub(crate) fn owned(&self) -> impl Iterator<Item = u32> {
        let owned = self.channels.iter().filter(|c| c.part == Ownership::Owner);
        owned.map(|channel| channel.channel)
    }

    /// Keeps only the collections for whose database and name `is_seen` is true.
    pub fn only(mut self, is_seen: impl Fn(&str, &str) -> bool) -> Self {
        self.collections.retain(|c| is_seen(&c.database, &c.name));
        self.stored.retain(|c| is_seen(&c.database, &c.name));
        if let Some(counts) = &mut self.row_counts {
            counts.retain(|c| is_seen(&c.database, &c.name));
        }
        // A damage message may name any collection. Only a caller who sees all collections passes
        // the check with an empty name.
        self.damage.retain(|_| is_seen("", ""));
        self.problems.retain(|c| is_seen(&c.database, &c.name));
        self
    }
}

/// The state of a channel in one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChannelReport {
    pub(crate) channel: u32,
    pub(crate) part: Ownership,
    /// Epoch of the owner; 0 for a standby.
    pub(crate) epoch: u64,
    /// Position of the last log record that the process has applied.
    pub(crate) applied: u64,
    /// How long the oldest unarchived record has been waiting. Only an owner that archives reports
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) archive_lag_ms: Option<u64>,
}

/// The relation of a process to a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Ownership {
    /// The process owns the channel and takes its writes.
    Owner,
    /// The process is a standby that can take over at once.
    Hot,
    /// The process is a standby that has not caught up yet.
    Cold,
}

/// The part of a collection that a query-node must serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CollectionReport {
    pub(crate) id: i64,
    #[serde(default)]
    pub(crate) database: String,
    pub(crate) name: String,
    /// Number of replicas that were requested.
    pub(crate) replicas: u32,
    pub(crate) segments: usize,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// Number of segments that the query-node must still open.
    pub(crate) opening: usize,
    /// Searches of about the last minute. Older releases do not count them.
    #[serde(default)]
    pub(crate) searches: Option<u64>,
}

/// The row count of a collection, including unflushed rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RowCount {
    pub(crate) id: i64,
    pub(crate) database: String,
    pub(crate) name: String,
    /// Number of rows, or `None` if they could not be counted.
    pub(crate) rows: Option<u64>,
    /// Whether deleted, replaced and expired rows are left out.
    #[serde(default)]
    pub(crate) is_exact: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) indexing: Option<IndexingStatus>,
    /// The effort of its searches. Release 0.7.0 reports none.
    #[serde(default)]
    pub(crate) search_effort: Option<f32>,
}

/// The bytes of a collection in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredReport {
    pub(crate) id: i64,
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) stored: StoredBytes,
}

/// Why a collection can't be served.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProblemReport {
    pub(crate) id: i64,
    #[serde(default)]
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) problem: String,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) node: String,
    pub(crate) incarnation: u64,
    pub(crate) zone: String,
    pub(crate) roles: Vec<String>,
    pub(crate) address: String,
    pub(crate) public_address: String,
    pub(crate) http_address: String,
    pub(crate) weight: f64,
    pub(crate) leaving: bool,
    pub(crate) version: String,
}

/// Names of the roles.
const ROLE_NAMES: [(MemberRole, &str); 5] = [
    (MemberRole::Proxy, "proxy"),
    (MemberRole::Coordinator, "coordinator"),
    (MemberRole::StreamNode, "stream-node"),
    (MemberRole::QueryNode, "query-node"),
    (MemberRole::Worker, "worker"),
];

/// Name of a role.
pub(crate) fn role_name(role: MemberRole) -> &'static str {
    let named = ROLE_NAMES.iter().find(|(known, _)| *known == role);
    named.expect("every role has a name").1
}

impl From<&Member> for MemberReport {
    fn from(member: &Member) -> Self {
        let roles = member.roles.iter().map(|role| role_name(*role).to_owned());
        Self {
            node: member.node.to_string(),
            incarnation: member.incarnation,
            zone: member.zone.to_string(),
            roles: roles.collect(),
            address: member.address.to_string(),
            public_address: member.public_address.to_string(),
            http_address: member.http_address.to_string(),
            weight: member.weight,
            leaving: member.leaving,
            version: member.version.to_string(),
        }
    }
}

impl From<MemberReport> for Member {
    fn from(report: MemberReport) -> Self {
        let is_named = |name: &str| report.roles.iter().any(|role| role == name);
        let roles = ROLE_NAMES.iter().filter(|(_, name)| is_named(name));
        Self {
            roles: roles.map(|(role, _)| *role).collect(),
            node: report.node.into(),
            incarnation: report.incarnation,
            zone: report.zone.into(),
            address: report.address.into(),
            public_address: report.public_address.into(),
            http_address: report.http_address.into(),
            weight: report.weight,
            leaving: report.leaving,
            connectivity: None,
            version: report.version.into(),
            memory_budget: 0,
            format_level: 0,
        }
    }
}

/// The sources of a process's report.
#[derive(Clone)]
pub struct Reporter {
    /// Name of the process.
    pub me: Arc<str>,
    /// The members of the process's cluster.
    pub members: Members,
    /// The catalog of databases and collections.
    pub catalog: Arc<Catalog>,
    /// The object store.
    pub store: Arc<Store>,
    /// Reaches the active coordinator, which counts rows.
    pub coordinator: Arc<dyn Coordinator>,
    /// The process's stream-node, if it has that role.
    pub streams: Option<Arc<StreamNodeService>>,
    /// The process's query-node, if it has that role.
    pub queries: Option<Arc<QueryNodeService>>,
    /// The damage that the scrub has found.
    pub findings: Findings,
    /// See [`Report::open_to_all`].
    pub open_to_all: Option<SocketAddr>,
    /// How far the second bucket is behind.
    pub second_bucket: Progress,
    /// Which object stores fail.
    pub monitors: Monitors,
}

impl Reporter {
    /// One line for each shard that can't be served because a file is damaged or missing.
    pub fn damaged(&self) -> Vec<String> {
        self.damaged_shards()
            .into_values()
            .map(|why| why.to_string())
            .collect()
    }

    pub(crate) fn damaged_shards(&self) -> BTreeMap<ShardId, Failure> {
        let flushed = self.queries.iter().flat_map(|queries| queries.damaged());
        // The stream-node's message replaces the query-node's: it knows that a manifest is damaged,
        // and what to do.
        let owned = self.streams.iter().flat_map(|streams| streams.damaged());
        flushed.chain(owned).collect()
    }

    /// Creates the report.
    pub async fn report(self) -> Report {
        let Self {
            me,
            members,
            catalog,
            store,
            streams,
            queries,
            findings,
            open_to_all,
            second_bucket,
            monitors,
            coordinator: _,
        } = self;
        let members = members.now();
        let mut problems = BTreeMap::new();
        let mut collections = Vec::new();
        if let Some(queries) = &queries {
            collections = served(&catalog, queries, &members, &me, &mut problems).await;
        }
        // As in `damaged`, the stream-node's message wins.
        let owned = streams.iter().flat_map(|streams| streams.damaged());
        problems.extend(owned.map(|(shard, failure)| (shard.collection, failure)));
        let channel_statuses = streams
            .iter()
            .flat_map(|streams| streams.channel_statuses());
        let catalog = catalog.snapshot();
        let problem = |(id, failure): (CollectionId, Failure)| {
            let meta = catalog.collection(id);
            ProblemReport {
                id: id.0,
                database: meta.map_or_else(String::new, |meta| database(&catalog, meta)),
                name: meta.map_or_else(|| id.to_string(), |meta| meta.name.clone()),
                problem: failure.message,
            }
        };
        let (damaged_objects, damage) = findings.summary(DAMAGE_MAX);
        let failing_stores = monitors
            .failing()
            .into_iter()
            .map(|(store, fault)| FailingStore {
                store,
                cause: fault.cause.name().to_owned(),
                problem: fault.problem,
                nodes: vec![me.to_string()],
            });
        let usage = store.space().usage();
        Report {
            node: me.to_string(),
            failing_stores: failing_stores.collect(),
            damaged_objects,
            damage,
            channels: channel_statuses.map(Into::into).collect(),
            collections,
            row_counts: None,
            stored: usage.iter().flat_map(|it| stored(&catalog, it)).collect(),
            storage: usage.map(Into::into),
            problems: problems.into_iter().map(problem).collect(),
            members: members.iter().map(Into::into).collect(),
            open_to_all,
            second_bucket: second_bucket.status().map(|status| SecondBucketStatus {
                lag_ms: status.lag.as_millis() as u64,
                files_lag_ms: status.files_lag.as_millis() as u64,
                problems: status.problems,
            }),
        }
    }
}

impl From<ChannelStatus> for ChannelReport {
    fn from(status: ChannelStatus) -> Self {
        let (part, epoch) = match status.role {
            ChannelRole::Owner(epoch) => (Ownership::Owner, epoch.0),
            ChannelRole::Hot => (Ownership::Hot, 0),
            ChannelRole::Cold => (Ownership::Cold, 0),
        };
        Self {
            channel: status.channel.0,
            part,
            epoch,
            applied: status.applied.0,
            archive_lag_ms: status.archive_lag.map(|lag| lag.as_millis() as u64),
        }
    }
}

/// The name of a collection's database.
pub(crate) fn database(catalog: &CatalogSnapshot, collection: &CollectionMeta) -> String {
    let found = catalog.database_by_id(collection.database);
    found.map_or_else(String::new, |database| database.name.clone())
}

/// Reports the bytes of the collections that existed when `usage` was measured.
fn stored(catalog: &CatalogSnapshot, usage: &Usage) -> Vec<StoredReport> {
    let reports = catalog.collections().filter_map(|meta| {
        let bytes = (*usage.by_collection.get(&meta.id)?)?;
        Some(StoredReport {
            id: meta.id.0,
            database: database(catalog, meta),
            name: meta.name.clone(),
            stored: bytes.into(),
        })
    });
    reports.collect()
}

/// Reports what a query-node must serve, and adds collections that it can't serve to `problems`.
/// Segments that it still has open although another node serves them now are left out.
async fn served(
    catalog: &Catalog,
    queries: &QueryNodeService,
    members: &[Member],
    me: &str,
    problems: &mut BTreeMap<CollectionId, Failure>,
) -> Vec<CollectionReport> {
    let mut served = Vec::new();
    let catalog = catalog.snapshot();
    for meta in catalog.collections() {
        let Some(load) = &meta.load else { continue };
        // Asking for the segments of an idle collection would wake it.
        if queries.is_idle(meta.id) {
            continue;
        }
        let asked = async {
            let progress = queries.progress(meta.id).await?;
            Ok((progress, queries.segments(meta.id).await?))
        };
        let (progress, mut segments) = match asked.await {
            Ok(answer) => answer,
            Err(failure) => {
                let failure: Failure = failure;
                // The collection is not loaded here yet, or was released: nothing to report.
                if !matches!(
                    failure.code,
                    Code::CollectionNotLoaded | Code::CollectionNotFound
                ) {
                    problems.insert(meta.id, failure);
                }
                continue;
            }
        };
        let placement = placement(members, catalog.resource_groups(), Some(load));
        let own = placement.of_node(me);
        segments.retain(|segment| own.holds(segment.id));
        served.push(CollectionReport {
            id: meta.id.0,
            database: database(&catalog, meta),
            name: meta.name.clone(),
            replicas: u32::try_from(placement.copies).unwrap_or(u32::MAX),
            segments: segments.len(),
            rows: segments.iter().map(|s| s.rows).sum(),
            bytes: segments.iter().map(|s| s.bytes).sum(),
            opening: progress.total.saturating_sub(progress.loaded),
            searches: Some(queries.recent_searches(meta.id)),
        });
    }
    served
}
