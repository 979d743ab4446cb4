//! `holdfast ctl status`: the nodes, their work, and current problems.
//!
//! etcd lists the members of the cluster, and each process reports its own work. While etcd is
//! unavailable, one process that is asked names the others. A standalone server has no etcd, and
//! names itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use anyhow::ensure;
use holdfast_members::{CoordinatorWatch, Member, Members, OperatorOverrides};
use holdfast_quorum_wal::registry::Damaged;
use holdfast_runtime::escape::one_line;
use holdfast_types::ChannelId;
use serde_json::{Value, json};

use super::{
    Access, Answer, Processes,
    process_status::{self, ProcessStatus, ProcessStatuses},
    table::Table,
    wal::{self, LogNode},
};
use crate::server::report::{ChannelReport, Ownership, role_name};

/// The state of a cluster, as its processes and etcd report it.
pub(super) struct Cluster {
    members: Arc<[Member]>,
    statuses: ProcessStatuses,
    etcd: Result<EtcdState, EtcdUnavailable>,
}

/// State that only etcd has.
#[derive(Default)]
struct EtcdState {
    coordinator: Option<Arc<str>>,
    overrides: OperatorOverrides,
    log_nodes: Vec<LogNode>,
    /// Log segments that lack a copy, by log.
    under_replicated: BTreeMap<ChannelId, Vec<u64>>,
    damaged: Damaged,
}

/// Why etcd's state is missing.
struct EtcdUnavailable {
    problem: String,
    /// The process that listed the members instead.
    reported_by: String,
}

impl Cluster {
    /// Reads etcd, and asks all processes.
    pub(super) async fn read(access: &Access) -> anyhow::Result<Self> {
        let store = &access.store;
        let active = CoordinatorWatch::read(&**store).await?;
        let members = Members::read(&**store).await?;
        let overrides = OperatorOverrides::read(&**store).await?;
        let client = access.status_client().await?;
        let statuses = process_status::fetch_all(&members, &client).await?;
        let survey = wal::read_survey(access).await?;
        let etcd = EtcdState {
            coordinator: active.map(|active| active.node),
            overrides,
            log_nodes: survey.log_nodes(),
            under_replicated: survey.all_under_replicated(),
            damaged: survey.damaged,
        };
        Ok(Self {
            members,
            statuses,
            etcd: Ok(etcd),
        })
    }

    /// Asks one process for the members, and then all of them.
    pub(super) async fn read_without_etcd(
        process: SocketAddr,
        processes: &Processes,
        problem: &anyhow::Error,
    ) -> anyhow::Result<Self> {
        let client = processes.status.clone();
        let asked = tokio::task::spawn_blocking(move || {
            process_status::fetch_report(&client, &process.to_string())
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
            statuses: process_status::fetch_all(&members, &processes.status).await?,
            members: members.into(),
            etcd: Err(EtcdUnavailable {
                problem: format!("{problem:#}"),
                reported_by: report.node,
            }),
        })
    }

    /// Whether this is a standalone server.
    pub(super) fn is_standalone(&self) -> bool {
        self.members.iter().any(is_standalone)
    }

    /// Reports of the processes that answered.
    fn answers(&self) -> impl Iterator<Item = (&Arc<str>, &ProcessStatus)> {
        let statuses = self.statuses.iter();
        statuses.filter_map(|(node, status)| Some((node, status.as_ref().ok()?)))
    }

    /// Channels as the processes report them.
    fn channels(&self) -> impl Iterator<Item = (&Arc<str>, &ChannelReport)> {
        self.answers().flat_map(|(node, status)| {
            status
                .report
                .channels
                .iter()
                .map(move |channel| (node, channel))
        })
    }

    pub(super) fn status(&self) -> Answer {
        let mut text = String::new();
        let nothing = EtcdState::default();
        let (etcd, unavailable) = match &self.etcd {
            Ok(etcd) => (etcd, None),
            Err(_) if self.is_standalone() => (&nothing, None),
            Err(unavailable) => (&nothing, Some(unavailable)),
        };
        if let Some(EtcdUnavailable { reported_by, .. }) = unavailable {
            text.push_str(&format!(
                "etcd does not answer. These are the processes that {reported_by} knows, and what they report. Log-nodes and logs are \
                 missing: only etcd knows them.\n\n"
            ));
        }
        let nodes = self.print_nodes(etcd, &mut text);
        text.push('\n');
        let channels = self.print_channels(&etcd.overrides, &mut text);
        text.push('\n');
        let collections = self.print_collections(&mut text);
        let problems = self.print_problems(&mut text);
        let without_store = self.print_store_failures(&mut text);
        let open_to_all = self.print_open_to_all(&mut text);
        let mut json = json!({
            "nodes": nodes,
            "coordinator": etcd.coordinator.as_deref(),
            "channels": channels,
            "collections": collections,
            "problems": problems,
            "without_object_store": without_store,
            "open_to_all": open_to_all,
            "etcd_problem": unavailable.map(|unavailable| &unavailable.problem),
        });
        if self.etcd.is_ok() {
            text.push('\n');
            json["logs"] = print_logs(&etcd.under_replicated, &mut text).into();
            json["damaged_logs"] = wal::print_damaged(&etcd.damaged, &mut text).into();
        }
        Answer { json, text }
    }

    fn print_nodes(&self, etcd: &EtcdState, text: &mut String) -> Vec<Value> {
        let EtcdState {
            coordinator,
            overrides,
            log_nodes,
            ..
        } = etcd;
        let mut table = Table::new(&["NODE", "ZONE", "ROLES", "STATE", "VERSION", "ADDRESS"]);
        let mut nodes = Vec::new();
        let mut lines = String::new();
        for member in &*self.members {
            let node = &member.node;
            let is_active = coordinator.as_ref() == Some(node);
            let roles: Vec<&str> = match is_standalone(member) {
                true => vec!["standalone"],
                false => member.roles.iter().map(|role| role_name(*role)).collect(),
            };
            let is_drained = overrides.drained.contains(node);
            let status = &self.statuses[node];
            let (mut state, problem) = match status {
                Err(problem) => {
                    lines.push_str(&format!("{node} does not answer: {problem}\n"));
                    ("does not answer".to_owned(), Some(problem))
                }
                Ok(status) => {
                    if let Some(not_ready) = &status.not_ready {
                        lines.push_str(&format!("{node} is not ready: {not_ready}\n"));
                    }
                    let state = match (is_drained, member.leaving, &status.not_ready) {
                        (true, ..) => "drained",
                        (false, true, _) => "leaving",
                        (false, false, Some(_)) => "not ready",
                        (false, false, None) => "ok",
                    };
                    (state.to_owned(), status.not_ready.as_ref())
                }
            };
            if is_active {
                state += ", active";
            }
            nodes.push(json!({
                "node": &**node, "zone": &*member.zone, "roles": roles, "state": state,
                "leaving": member.leaving, "drained": is_drained, "version": &*member.version,
                "address": &*member.address, "public_address": &*member.public_address,
                "http_address": &*member.http_address, "weight": member.weight, "problem": problem,
            }));
            let address = match &*member.public_address {
                "" if is_standalone(member) => member.http_address.to_string(),
                "" => member.address.to_string(),
                public => format!("{}, clients {public}", member.address),
            };
            table.row([
                node.to_string(),
                member.zone.to_string(),
                roles.join(","),
                state,
                member.version.to_string(),
                address,
            ]);
        }
        for log_node in log_nodes {
            let LogNode {
                node,
                zone,
                address,
                state,
                version,
            } = log_node;
            nodes.push(json!({
                "node": &**node, "zone": &**zone, "roles": ["log-node"], "state": state, "version": version,
                "address": &**address,
            }));
            let cells = [node, zone, "log-node", state, version, address];
            table.row(cells.map(str::to_owned));
        }
        for node in &overrides.drained {
            if !self.members.iter().any(|member| member.node == *node) {
                let state = "drained, not there";
                nodes.push(json!({ "node": &**node, "roles": [], "state": state }));
                let cells = [node.to_string(), String::new(), String::new()];
                table.row(cells.into_iter().chain([state.to_owned()]));
            }
        }
        table.print(text, "there are no nodes");
        text.push_str(&lines);
        nodes
    }

    fn print_channels(&self, overrides: &OperatorOverrides, text: &mut String) -> Vec<Value> {
        let mut table = Table::new(&[
            "CHANNEL",
            "EPOCH",
            "OWNER",
            "STANDBY (RECORDS BEHIND)",
            "MOVED TO",
        ]);
        let mut of: BTreeMap<u32, Vec<(&Arc<str>, &ChannelReport)>> = BTreeMap::new();
        for (node, channel) in self.channels() {
            of.entry(channel.channel).or_default().push((node, channel));
        }
        let mut channels = Vec::new();
        for (channel, nodes) in of {
            // Right after a move two nodes may report that they own the channel. The one with the
            // higher epoch does.
            let owners = nodes.iter().filter(|(_, c)| c.part == Ownership::Owner);
            let owner = owners.max_by_key(|(_, c)| c.epoch);
            let others = nodes.iter().filter(|(_, c)| c.part != Ownership::Owner);
            // Without an owner, the length of the log is unknown.
            let behind =
                |c: &ChannelReport| owner.map(|(_, o)| o.applied.saturating_sub(c.applied));
            let standbys: Vec<Value> = others
                .clone()
                .map(|(node, c)| {
                    let is_hot = c.part == Ownership::Hot;
                    json!({ "node": &***node, "hot": is_hot, "behind": behind(c) })
                })
                .collect();
            let words = |(node, c): &(&Arc<str>, &ChannelReport)| match (c.part, behind(c)) {
                (Ownership::Hot, Some(behind)) => format!("{node} ({behind})"),
                (Ownership::Hot, None) => format!("{node} (ready)"),
                (Ownership::Cold | Ownership::Owner, _) => format!("{node} (not ready)"),
            };
            let overrides = overrides.owners.get(&ChannelId(channel));
            table.row([
                channel.to_string(),
                owner.map_or(String::new(), |(_, o)| o.epoch.to_string()),
                owner.map_or("nobody".to_owned(), |(node, _)| node.to_string()),
                others.map(words).collect::<Vec<_>>().join(", "),
                overrides.map_or(String::new(), |node| node.to_string()),
            ]);
            channels.push(json!({
                "channel": channel, "epoch": owner.map(|(_, o)| o.epoch),
                "owner": owner.map(|(node, _)| &***node), "applied": owner.map(|(_, o)| o.applied),
                "standbys": standbys, "moved_to": overrides.map(|node| &**node),
            }));
        }
        table.print(text, "no process has a channel");
        channels
    }

    fn print_collections(&self, text: &mut String) -> Vec<Value> {
        let mut table = Table::new(&["COLLECTION", "REPLICAS", "SEGMENTS BY QUERY-NODE"]);
        let mut of: BTreeMap<(&str, i64), Served> = BTreeMap::new();
        for (node, status) in self.answers() {
            for served in &status.report.collections {
                let Served {
                    replicas,
                    nodes,
                    words,
                } = of.entry((&served.name, served.id)).or_default();
                *replicas = served.replicas.max(*replicas);
                nodes.push(json!({
                    "node": &**node, "segments": served.segments, "rows": served.rows, "bytes": served.bytes,
                    "opening": served.opening,
                }));
                words.push(match served.opening {
                    0 => format!("{node}: {}", served.segments),
                    opening => format!("{node}: {} ({opening} being opened)", served.segments),
                });
            }
        }
        let mut collections = Vec::new();
        for ((name, id), served) in of {
            let Served {
                replicas,
                nodes,
                words,
            } = served;
            table.row([name.to_owned(), replicas.to_string(), words.join(", ")]);
            collections
                .push(json!({ "name": name, "id": id, "replicas": replicas, "nodes": nodes }));
        }
        table.print(text, "no collection is served");
        collections
    }

    /// Collections that some or all nodes cannot serve.
    fn print_problems(&self, text: &mut String) -> Vec<Value> {
        let mut of: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for (node, status) in self.answers() {
            for problem in &status.report.problems {
                of.entry(problem).or_default().insert(node);
            }
        }
        let mut problems = Vec::new();
        for (problem, nodes) in of {
            let (name, why) = (&problem.name, one_line(&problem.problem));
            let who = Vec::from_iter(nodes.iter().copied()).join(", ");
            text.push_str(&format!(
                "collection {name} can't be served by {who}: {why}\n"
            ));
            problems
                .push(json!({ "name": name, "id": problem.id, "problem": problem.problem, "nodes": nodes }));
        }
        problems
    }

    /// Proxies that let everybody do everything.
    fn print_open_to_all(&self, text: &mut String) -> Vec<&str> {
        let open = self.answers().filter_map(|(node, status)| {
            let address = status.report.open_to_all?;
            Some((&**node, address))
        });
        let open: Vec<(&str, SocketAddr)> = open.collect();
        for (node, address) in &open {
            text.push_str(&format!(
                "everybody who reaches {node} at {address} can read, change and drop everything: set auth.enabled = true\n"
            ));
        }
        open.into_iter().map(|(node, _)| node).collect()
    }

    /// Processes for which the object store is failing.
    fn print_store_failures(&self, text: &mut String) -> Vec<&str> {
        let without = self.answers().filter(|(_, status)| status.store_is_failing);
        let without: Vec<&str> = without.map(|(node, _)| &**node).collect();
        if !without.is_empty() {
            text.push_str(&format!(
                "the object store failed the last time that it was asked by {}: their logs say how, holdfast store check says more\n",
                without.join(", ")
            ));
        }
        without
    }
}

/// Only a standalone server has no address for other processes.
fn is_standalone(member: &Member) -> bool {
    member.address.is_empty()
}

fn print_logs(under_replicated: &BTreeMap<ChannelId, Vec<u64>>, text: &mut String) -> Vec<Value> {
    let without_copy = under_replicated
        .iter()
        .filter(|(_, segments)| !segments.is_empty());
    let mut lines: Vec<String> = without_copy
        .map(|(log, segments)| {
            let count = segments.len();
            format!(
                "log {log}: segments that lack a copy: {count} (holdfast ctl wal inspect {log})\n"
            )
        })
        .collect();
    if lines.is_empty() {
        let count = under_replicated.len();
        lines.push(format!("{count} logs, every copy is there\n"));
    }
    text.extend(lines);
    let logs = under_replicated.iter();
    logs.map(|(log, segments)| json!({ "log": log.0, "under_replicated": segments }))
        .collect()
}

/// The query-nodes that serve a collection.
#[derive(Default)]
struct Served {
    replicas: u32,
    nodes: Vec<Value>,
    words: Vec<String>,
}

#[cfg(test)]
pub(super) mod tests;
