//! Collects a [`Status`].
//!
//! etcd lists the members of the cluster, and each process reports its own work. While etcd is
//! unavailable, one process is asked for the members. A standalone server has no etcd, and lists
//! itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use holdfast_members::connectivity::exclusion;
use holdfast_members::{CoordinatorWatch, Member, Members, OperatorOverrides};
use holdfast_meta_etcd::history::outdated_message;
use holdfast_settings::{Config, Kind};
use holdfast_types::ChannelId;
use tokio::{net::TcpStream, time::timeout};

use super::{
    ChannelStatus, CollectionProblem, CollectionStatus, EtcdMemberStatus, FailingStore, LogStatus,
    NodeStatus, ProcessDetails, ServedPart, Standby, Status,
};
use crate::verdict::Verdict;
use crate::{
    AdminService, ClusterClient,
    http::HttpClient,
    process_status::{self, ProcessStatus, ProcessStatuses},
    report::{ChannelReport, Ownership, RowCount, role_name},
    wal::{self, DamagedLog},
};

/// How long to wait for etcd before collecting the status without it.
const ETCD_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for finding out whether anything listens at an address of etcd.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl Status {
    /// Reads the status from the etcd in the settings, or else through the process at their
    /// `http_address`. Only that process needs the `authorization` header.
    ///
    /// # Errors
    /// Neither etcd nor the process answers.
    pub async fn read(mut config: Config, authorization: Option<String>) -> anyhow::Result<Self> {
        let client = HttpClient::new(&config.tls)?.authorized_by(authorization);
        config.etcd.operation_timeout = config.etcd.operation_timeout.min(ETCD_TIMEOUT);
        // A standalone server has no etcd, so there is no reason to wait for one.
        if refuses_connections(&config.etcd.endpoints).await
            && let Ok((members, node)) = ask_for_members(config.http_address, &client).await
            && members.iter().any(is_standalone)
        {
            let cluster = Cluster::ask(
                members.into(),
                &client,
                Err(EtcdUnavailable::new(node, None)),
            );
            return Ok(cluster.await?.status());
        }
        let read = async { Cluster::read(&ClusterClient::connect(&config).await?).await };
        let etcd_error = match read.await {
            Ok(cluster) => return Ok(cluster.status()),
            Err(etcd_error) => etcd_error,
        };
        match ask_for_members(config.http_address, &client).await {
    Ok((members, node)) => {
        let etcd = Err(EtcdUnavailable::new(node, Some(etcd_error)));
        Ok(Cluster::ask(members.into(), &client, etcd).await?.status())
    }
    Err(process_error) => Err(etcd_error).context(format!(
        "etcd does not answer, and neither does a process that could list the others: {process_error:#}; set --http-address to the http_address of a running process"
    )),
}
    }

    /// Asks a process of this status for the verdict, with the same settings and login as [`Self::read`].
    ///
    /// # Errors
    /// No process answers.
    pub async fn ask_for_verdict(
        &self,
        config: &Config,
        authorization: Option<String>,
    ) -> anyhow::Result<Verdict> {
        let process = self
            .nodes
            .iter()
            .filter_map(|node| node.process.as_ref())
            .find(|it| it.answers && it.problem.is_none())
            .context("no process is ready")?;
        let client = match self.logs {
            Some(_) => {
                ClusterClient::connect(config)
                    .await?
                    .status_client()
                    .await?
            }
            None => HttpClient::new(&config.tls)?,
        };
        Verdict::ask(client.authorized_by(authorization), &process.http_address).await
    }

    /// Reads the status from within a running process.
    pub(crate) async fn read_in(process: &AdminService) -> anyhow::Result<Self> {
        let AdminService {
            config, reporter, ..
        } = process;
        let me = reporter.me.to_string();
        let members = reporter.members.now();
        if config.kind == Kind::Standalone {
            let mut report = process.report_with_rows().await;
            let row_counts = Ok(report.row_counts.take().unwrap_or_default());
            let status = ProcessStatus {
                report,
                not_ready: None,
                etcd_is_outdated: false,
                store_is_failing: process_status::is_store_failing(&(process.metrics)()),
            };
            let statuses = [(Arc::clone(&reporter.me), Ok(status))].into();
            let etcd = Err(EtcdUnavailable::new(me, None));
            return Ok(Cluster {
                members,
                statuses,
                row_counts,
                etcd,
            }
            .status());
        }
        let mut client = ClusterClient::new(Arc::clone(&process.meta), config)?;
        client.etcd.clone_from(&process.etcd);
        // Use a timeout, because the metadata store of a running process would retry for much
        // longer.
        let probe = timeout(ETCD_TIMEOUT, CoordinatorWatch::read(&*client.store)).await;
        let etcd_error = match probe {
            Err(_) => anyhow!("etcd: no answer within {ETCD_TIMEOUT:?}"),
            Ok(_) => match Cluster::read(&client).await {
                Ok(cluster) => return Ok(cluster.status()),
                Err(error) => error,
            },
        };
        let http = HttpClient::new(&config.tls)?.authorized_by(process.gate.operator_token());
        let etcd = Err(EtcdUnavailable::new(me, Some(etcd_error)));
        Ok(Cluster::ask(members, &http, etcd).await?.status())
    }
}

/// Whether it is certain that nothing listens at any of these URLs.
async fn refuses_connections(endpoints: &[String]) -> bool {
    for url in endpoints {
        let address = url.split_once("://").map_or(&**url, |(_, rest)| rest);
        let connecting = TcpStream::connect(address.trim_end_matches('/'));
        let connected = timeout(PROBE_TIMEOUT, connecting).await;
        if !matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused) {
            return false;
        }
    }
    true
}

/// The members that a process knows, and its name.
async fn ask_for_members(
    process: SocketAddr,
    client: &HttpClient,
) -> anyhow::Result<(Vec<Member>, String)> {
    let report = process_status::fetch_report(client, &process.to_string()).await?;
    let mut members: Vec<Member> = report.members.into_iter().map(Member::from).collect();
    if let [alone] = &mut members[..]
        && is_standalone(alone)
    {
        alone.http_address = process.to_string().into();
    }
    ensure!(
        !members.is_empty(),
        "{process} knows no members of a cluster"
    );
    Ok((members, report.node))
}

/// The state of a cluster, as its processes and etcd report it.
pub(crate) struct Cluster {
    pub(crate) members: Arc<[Member]>,
    pub(crate) statuses: ProcessStatuses,
    pub(crate) row_counts: Result<Vec<RowCount>, String>,
    pub(crate) etcd: Result<EtcdState, EtcdUnavailable>,
}

/// State that only etcd has.
#[derive(Default)]
pub(crate) struct EtcdState {
    pub(crate) coordinator: Option<String>,
    pub(crate) members: Vec<EtcdMemberStatus>,
    pub(crate) overrides: OperatorOverrides,
    pub(crate) log_nodes: Vec<NodeStatus>,
    pub(crate) logs: Vec<LogStatus>,
    pub(crate) damaged: Vec<DamagedLog>,
}

/// Why etcd's state is missing.
pub(crate) struct EtcdUnavailable {
    /// The error from etcd. `None` for a standalone server, which has no etcd.
    pub(crate) problem: Option<String>,
    /// The process that listed the members instead.
    pub(crate) reported_by: String,
}

impl EtcdUnavailable {
    pub(crate) fn new(reported_by: String, problem: Option<anyhow::Error>) -> Self {
        let problem = problem.map(|error| format!("{error:#}"));
        Self {
            problem,
            reported_by,
        }
    }
}

impl Cluster {
    /// Reads etcd, and asks all processes.
    async fn read(client: &ClusterClient) -> anyhow::Result<Self> {
        let store = &client.store;
        let active = CoordinatorWatch::read(&**store).await?;
        let members = Members::read(&**store).await?;
        let overrides = OperatorOverrides::read(&**store).await?;

        let health = async {
            match &client.etcd {
                Some(etcd) => etcd.health().await,
                None => Ok(Vec::new()),
            }
        };
        let (survey, health) = tokio::join!(wal::read_survey(client), Box::pin(health));
        let survey = survey?;
        let health = health.map_err(|problem| anyhow!("etcd: {problem}"))?;
        let log_nodes = survey.nodes.nodes.iter().map(|node| NodeStatus {
            node: node.node.to_string(),
            zone: node.zone.0.to_string(),
            roles: vec!["log-node".to_owned()],
            state: survey.state(node).0,
            version: match &survey.reports[&node.node] {
                Ok(report) => report.status.version.clone(),
                Err(_) => String::new(),
            },
            address: node.address.to_string(),
            process: None,
        });
        let logs = survey.logs.iter().map(|(log, view)| LogStatus {
            log: log.0,
            under_replicated: survey.under_replicated(*log, view),
        });
        let etcd = Ok(EtcdState {
            coordinator: active.map(|active| active.node.to_string()),
            members: health.into_iter().map(Into::into).collect(),
            overrides,
            log_nodes: log_nodes.collect(),
            logs: logs.collect(),
            damaged: survey.damaged_logs(),
        });
        Self::ask(members, &client.status_client().await?, etcd).await
    }

    /// Asks all members for their work, and one of those that answer for the row counts.
    async fn ask(
        members: Arc<[Member]>,
        http: &HttpClient,
        etcd: Result<EtcdState, EtcdUnavailable>,
    ) -> anyhow::Result<Self> {
        let statuses = process_status::fetch_all(&members, http).await;
        let row_counts = match members.iter().find(|m| statuses[&m.node].is_ok()) {
            Some(member) => process_status::fetch_row_counts(member, http).await,
            None => Err(anyhow!("no process answers")),
        };
        let row_counts = row_counts.map_err(|error| format!("{error:#}"));
        Ok(Self {
            members,
            statuses,
            row_counts,
            etcd,
        })
    }

    /// Reports of the processes that answered.
    fn answers(&self) -> impl Iterator<Item = (String, &ProcessStatus)> {
        let statuses = self.statuses.iter();
        statuses.filter_map(|(node, status)| Some((node.to_string(), status.as_ref().ok()?)))
    }

    pub(crate) fn status(&self) -> Status {
        let nothing = EtcdState::default();
        let known = self.etcd.as_ref().ok();
        let etcd = known.unwrap_or(&nothing);
        let unavailable = self.etcd.as_ref().err();
        let unavailable = unavailable.filter(|_| !self.members.iter().any(is_standalone));
        let nodes_with = |has: fn(&ProcessStatus) -> bool| -> Vec<String> {
            let found = self.answers().filter(|(_, status)| has(status));
            found.map(|(node, _)| node).collect()
        };
        let absent = etcd.overrides.drained.iter();
        let absent = absent.filter(|node| !self.statuses.contains_key(*node));
        let absent = absent.map(|node| NodeStatus {
            node: node.to_string(),
            state: "drained, not there".to_owned(),
            ..NodeStatus::default()
        });
        let nodes = self.members.iter().map(|member| self.node(member, etcd));
        Status {
            nodes: nodes.chain(etcd.log_nodes.clone()).chain(absent).collect(),
            damaged_objects: self.answers().map(|(_, s)| s.report.damaged_objects).sum(),
            damage: self
                .answers()
                .flat_map(|(_, s)| s.report.damage.clone())
                .collect(),
            coordinator: etcd.coordinator.clone(),
            channels: self.channels(&etcd.overrides),
            second_bucket: (self.answers()).find_map(|(_, s)| s.report.second_bucket.clone()),
            storage: (self.answers()).find_map(|(_, s)| s.report.storage.clone()),
            collections: self.collections(),
            rows_problem: match &self.row_counts {
                Err(problem) => Some(problem.clone()),
                Ok(counts) if counts.iter().all(|count| count.rows.is_some()) => None,
                Ok(_) => Some(
                    "a database is locked, or a node failed or did not answer in time".to_owned(),
                ),
            },
            problems: self.problems(),
            without_object_store: nodes_with(|status| status.store_is_failing),
            failing_stores: self.failing_stores(),
            open_to_all: nodes_with(|status| status.report.open_to_all.is_some()),
            etcd_members: etcd.members.clone(),
            etcd_problem: unavailable.and_then(|etcd| {
                match nodes_with(|status| status.etcd_is_outdated).first() {
                    Some(node) => Some(outdated_message(node, "its log has the details")),
                    None => etcd.problem.clone(),
                }
            }),
            reported_by: unavailable.map(|etcd| etcd.reported_by.clone()),
            logs: known.map(|etcd| etcd.logs.clone()),
            damaged_logs: known.map(|etcd| etcd.damaged.clone()),
        }
    }

    /// Joins the reports of the processes about the same store and cause.
    fn failing_stores(&self) -> Vec<FailingStore> {
        let mut joined: Vec<FailingStore> = Vec::new();
        for (_, status) in self.answers() {
            for found in &status.report.failing_stores {
                let is_same =
                    |it: &FailingStore| it.store == found.store && it.cause == found.cause;
                match joined.iter().position(is_same) {
                    Some(index) => joined[index].nodes.extend(found.nodes.iter().cloned()),
                    None => joined.push(found.clone()),
                }
            }
        }
        joined
    }

    fn node(&self, member: &Member, etcd: &EtcdState) -> NodeStatus {
        let drained = etcd.overrides.drained.contains(&member.node);
        let status = self.statuses[&member.node].as_ref();
        let exclusion = exclusion(&self.members, &member.node);
        let state = match status {
            Err(_) => "does not answer",
            Ok(_) if drained => "drained",
            Ok(_) if member.leaving && exclusion.is_some() => "unreachable",
            Ok(_) if member.leaving => "leaving",
            Ok(status) if status.not_ready.is_some() => "not ready",
            Ok(_) => "ok",
        };
        let roles = member.roles.iter().map(|role| role_name(*role).to_owned());
        NodeStatus {
            node: member.node.to_string(),
            zone: member.zone.to_string(),
            roles: if is_standalone(member) {
                vec!["standalone".to_owned()]
            } else {
                roles.collect()
            },
            state: if etcd.coordinator.as_deref() == Some(&*member.node) {
                format!("{state}, active")
            } else {
                state.to_owned()
            },
            version: member.version.to_string(),
            address: member.address.to_string(),
            process: Some(ProcessDetails {
                leaving: member.leaving,
                drained,
                public_address: member.public_address.to_string(),
                http_address: member.http_address.to_string(),
                weight: member.weight,
                answers: status.is_ok(),
                problem: match status {
                    Ok(status) => status.not_ready.clone(),
                    Err(why) => Some(match exclusion.filter(|_| member.leaving) {
                        Some(exclusion) => format!("{why}; {exclusion}"),
                        None => why.clone(),
                    }),
                },
                open_at: status.ok().and_then(|status| status.report.open_to_all),
            }),
        }
    }

    fn channels(&self, overrides: &OperatorOverrides) -> Vec<ChannelStatus> {
        let mut of: BTreeMap<u32, Vec<(String, &ChannelReport)>> = BTreeMap::new();
        for (node, status) in self.answers() {
            for report in &status.report.channels {
                let nodes = of.entry(report.channel).or_default();
                nodes.push((node.clone(), report));
            }
        }
        let channels = of.into_iter().map(|(channel, nodes)| {
            // Right after a move two nodes may report that they own the channel. The one with the
            // higher epoch does.
            let owners = nodes.iter().filter(|(_, c)| c.part == Ownership::Owner);
            let owner = owners.max_by_key(|(_, c)| c.epoch);
            let others = nodes.iter().filter(|(_, c)| c.part != Ownership::Owner);
            let standbys = others.map(|(node, c)| Standby {
                node: node.clone(),
                hot: c.part == Ownership::Hot,
                behind: owner.map(|(_, o)| o.applied.saturating_sub(c.applied)),
            });
            let moved_to = overrides.owners.get(&ChannelId(channel));
            ChannelStatus {
                channel,
                epoch: owner.map(|(_, o)| o.epoch),
                owner: owner.map(|(node, _)| node.clone()),
                applied: owner.map(|(_, o)| o.applied),
                archive_lag_ms: owner.and_then(|(_, o)| o.archive_lag_ms),
                standbys: standbys.collect(),
                moved_to: moved_to.map(|node| node.to_string()),
            }
        });
        channels.collect()
    }

    fn collections(&self) -> Vec<CollectionStatus> {
        let mut of: BTreeMap<i64, CollectionStatus> = BTreeMap::new();
        let named = |id, database: &str, name: &str| CollectionStatus {
            id,
            database: database.to_owned(),
            name: name.to_owned(),
            ..CollectionStatus::default()
        };
        for count in self.row_counts.iter().flatten() {
            let collection = named(count.id, &count.database, &count.name);
            let collection = of.entry(count.id).or_insert(collection);
            collection.rows = count.rows;
            collection.search_effort = count.search_effort;
            collection.indexing.clone_from(&count.indexing);
            collection.rows_are_estimated = count.rows.is_some() && !count.is_exact;
        }
        for (node, status) in self.answers() {
            for report in &status.report.stored {
                let collection = named(report.id, &report.database, &report.name);
                of.entry(report.id).or_insert(collection).stored = Some(report.stored);
            }
            for served in &status.report.collections {
                let collection = named(served.id, &served.database, &served.name);
                let collection = of.entry(served.id).or_insert(collection);
                collection.replicas = collection.replicas.max(served.replicas);
                collection.nodes.push(ServedPart {
                    node: node.clone(),
                    segments: served.segments,
                    rows: served.rows,
                    bytes: served.bytes,
                    opening: served.opening,
                    searches: served.searches,
                });
            }
        }
        let mut collections = Vec::from_iter(of.into_values());
        collections.sort_by(|a, b| a.name.cmp(&b.name));
        collections
    }

    fn problems(&self) -> Vec<CollectionProblem> {
        let mut of: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
        for (node, status) in self.answers() {
            for problem in &status.report.problems {
                of.entry(problem).or_default().insert(node.clone());
            }
        }
        let problems = of.into_iter().map(|(report, nodes)| CollectionProblem {
            name: report.name.clone(),
            id: report.id,
            problem: report.problem.clone(),
            nodes: nodes.into_iter().collect(),
        });
        problems.collect()
    }
}

/// Whether a member is a standalone server, the only kind without an address for other processes.
fn is_standalone(member: &Member) -> bool {
    member.address.is_empty()
}
