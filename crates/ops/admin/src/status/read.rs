//! Collects a [`Status`].
//!
//! etcd lists the members of the cluster, and each process reports its own work. While etcd is
//! unavailable, one process is asked for the members. A standalone server has no etcd, and lists
//! itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use holdfast_members::{CoordinatorWatch, Member, Members, OperatorOverrides};
use holdfast_settings::Config;
use holdfast_types::ChannelId;

use super::{
    ChannelStatus, CollectionProblem, CollectionStatus, LogStatus, NodeStatus, ProcessDetails,
    ServedPart, Standby, Status,
};
use crate::{
    ClusterClient,
    http::HttpClient,
    process_status::{self, ProcessStatus, ProcessStatuses},
    report::{ChannelReport, Ownership, role_name},
    wal::{self, DamagedLog},
};

/// How long etcd is waited for before the status is collected without it.
const ETCD_TIMEOUT: Duration = Duration::from_secs(5);

impl Status {
    /// Reads the status from the etcd in the settings, or else through the process at their
    /// `http_address`. Only that process needs the `authorization` header.
    ///
    /// # Errors
    /// Neither of them answers.
    pub async fn read(mut config: Config, authorization: Option<String>) -> anyhow::Result<Self> {
        let client = HttpClient::new(&config.tls)?.authorized_by(authorization);
        config.etcd.operation_timeout = config.etcd.operation_timeout.min(ETCD_TIMEOUT);
        let read = async { Cluster::read(&ClusterClient::connect(&config).await?).await };
        let etcd_error = match read.await {
            Ok(cluster) => return Ok(cluster.status()),
            Err(etcd_error) => etcd_error,
        };
        match Cluster::read_without_etcd(config.http_address, client, &etcd_error).await {
            Ok(cluster) => Ok(cluster.status()),
            Err(process_error) => Err(etcd_error).context(format!(
                "etcd does not answer, and neither does a process that could list the others: {process_error:#}; set --http-address to the http_address of a running process"
            )),
        }
    }
}

/// The state of a cluster, as its processes and etcd report it.
pub(crate) struct Cluster {
    pub(crate) members: Arc<[Member]>,
    pub(crate) statuses: ProcessStatuses,
    pub(crate) etcd: Result<EtcdState, EtcdUnavailable>,
}

/// State that only etcd has.
#[derive(Default)]
pub(crate) struct EtcdState {
    pub(crate) coordinator: Option<String>,
    pub(crate) overrides: OperatorOverrides,
    pub(crate) log_nodes: Vec<NodeStatus>,
    pub(crate) logs: Vec<LogStatus>,
    pub(crate) damaged: Vec<DamagedLog>,
}

/// Why etcd's state is missing.
pub(crate) struct EtcdUnavailable {
    pub(crate) problem: String,
    /// The process that listed the members instead.
    pub(crate) reported_by: String,
}

impl Cluster {
    /// Reads etcd, and asks all processes.
    async fn read(client: &ClusterClient) -> anyhow::Result<Self> {
        let store = &client.store;
        let active = CoordinatorWatch::read(&**store).await?;
        let members = Members::read(&**store).await?;
        let overrides = OperatorOverrides::read(&**store).await?;
        let http = client.status_client().await?;
        let statuses = process_status::fetch_all(&members, &http).await?;
        let survey = wal::read_survey(client).await?;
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
            overrides,
            log_nodes: log_nodes.collect(),
            logs: logs.collect(),
            damaged: survey.damaged_logs(),
        });
        Ok(Self {
            members,
            statuses,
            etcd,
        })
    }

    /// Asks one process for the members, and then all of them.
    async fn read_without_etcd(
        process: SocketAddr,
        client: HttpClient,
        problem: &anyhow::Error,
    ) -> anyhow::Result<Self> {
        let asking = client.clone();
        let asked = tokio::task::spawn_blocking(move || {
            process_status::fetch_report(&asking, &process.to_string())
        });
        let report = asked.await??;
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
        Ok(Self {
            statuses: process_status::fetch_all(&members, &client).await?,
            members: members.into(),
            etcd: Err(EtcdUnavailable {
                problem: format!("{problem:#}"),
                reported_by: report.node,
            }),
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
            coordinator: etcd.coordinator.clone(),
            channels: self.channels(&etcd.overrides),
            collections: self.collections(),
            problems: self.problems(),
            without_object_store: nodes_with(|status| status.store_is_failing),
            open_to_all: nodes_with(|status| status.report.open_to_all.is_some()),
            etcd_problem: unavailable.map(|etcd| etcd.problem.clone()),
            reported_by: unavailable.map(|etcd| etcd.reported_by.clone()),
            logs: known.map(|etcd| etcd.logs.clone()),
            damaged_logs: known.map(|etcd| etcd.damaged.clone()),
        }
    }

    fn node(&self, member: &Member, etcd: &EtcdState) -> NodeStatus {
        let drained = etcd.overrides.drained.contains(&member.node);
        let status = self.statuses[&member.node].as_ref();
        let state = match status {
            Err(_) => "does not answer",
            Ok(_) if drained => "drained",
            Ok(_) if member.leaving => "leaving",
            Ok(status) if status.not_ready.is_some() => "not ready",
            Ok(_) => "ok",
        };
        let roles = member.roles.iter().map(|role| role_name(*role).to_owned());
        NodeStatus {
            node: member.node.to_string(),
            zone: member.zone.to_string(),
            roles: match is_standalone(member) {
                true => vec!["standalone".to_owned()],
                false => roles.collect(),
            },
            state: match etcd.coordinator.as_deref() == Some(&*member.node) {
                true => format!("{state}, active"),
                false => state.to_owned(),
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
                problem: status.map_or_else(|why| Some(why.clone()), |s| s.not_ready.clone()),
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
                standbys: standbys.collect(),
                moved_to: moved_to.map(|node| node.to_string()),
            }
        });
        channels.collect()
    }

    fn collections(&self) -> Vec<CollectionStatus> {
        let mut of: BTreeMap<(&str, i64), CollectionStatus> = BTreeMap::new();
        for (node, status) in self.answers() {
            for served in &status.report.collections {
                let collection = of.entry((&served.name, served.id)).or_default();
                (collection.name, collection.id) = (served.name.clone(), served.id);
                collection.replicas = collection.replicas.max(served.replicas);
                collection.nodes.push(ServedPart {
                    node: node.clone(),
                    segments: served.segments,
                    rows: served.rows,
                    bytes: served.bytes,
                    opening: served.opening,
                });
            }
        }
        of.into_values().collect()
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

/// Only a standalone server has no address for other processes.
fn is_standalone(member: &Member) -> bool {
    member.address.is_empty()
}
