//! Decides whether this process can do its work, and reports what it is missing from other
//! processes.
//!
//! A restarted process may only wait for things that exist already or appear without help. It must
//! never wait for something that needs the restart of the next process, or a rolling restart would
//! get stuck.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use holdfast_members::probes::{Findings, Reachability};
use holdfast_members::{CoordinatorWatch, Member, MemberRole, Members, Owners};
use holdfast_meta_etcd::health::{Health, MemberState};
use holdfast_query_node::QueryNodeService;
use holdfast_quorum_wal::write_quorum::WriteQuorum;
use holdfast_types::ChannelId;
use tokio::sync::watch;

/// The sources that show whether this process can do its work.
#[derive(Clone)]
pub struct Requirements {
    /// This process.
    pub me: Member,
    /// Whether this process is a log-node too.
    pub is_log_node: bool,
    /// Number of channels at its start. One that is added counts once it has had an owner, because
    /// all proxies would be unready until then.
    pub channels: u32,
    /// The members of the cluster.
    pub members: Members,
    /// The owners of the channels.
    pub owners: Owners,
    /// The active coordinator.
    pub active: CoordinatorWatch,
    /// The state of the log-nodes' write quorum. `None` until they have first been asked.
    pub quorum: watch::Receiver<Option<WriteQuorum>>,
    /// The process's query-node, if it has that role.
    pub queries: Option<Arc<QueryNodeService>>,
    /// Set once the process has registered all its roles, so that its query-node counts for
    /// replicas.
    pub is_announced: Arc<AtomicBool>,
    /// Whether this process and the other members reach each other.
    pub findings: watch::Receiver<Findings>,
    /// Set once this process is registered: the address of another process with the same name, if
    /// there is one.
    pub rival: Arc<OnceLock<watch::Receiver<Option<Arc<str>>>>>,
}

impl Requirements {
    /// Reasons why this process can't do its work.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if let Reachability::Excluded(why) = &self.findings.borrow().reachability {
            missing.push(why.clone());
        }
        if self.is_log_node {
            missing.extend(own_log_node_problem(&self.me.node, &self.quorum));
        }
        if let Some(address) = self.rival.get().and_then(|rival| rival.borrow().clone()) {
            missing.push(format!(
                "another process has the name of this node, at {address}"
            ));
        }
        if let Some(left) = self
            .queries
            .as_ref()
            .and_then(|queries| queries.startup_work_left())
        {
            missing.push(left);
        } else if self.queries.is_some() && !self.is_announced.load(Ordering::Relaxed) {
            missing.push("the query-node is not registered yet".to_owned());
        }
        let serves = self.me.has(MemberRole::Proxy);
        let owns = self.me.has(MemberRole::StreamNode);
        if serves || owns {
            // Full disks still allow reads, so clients must go on reaching a proxy.
            missing.extend(self.quorum_problem(|quorum| !serves || !quorum.is_full));
        }
        if serves {
            missing.extend(self.unowned());
            if self.members.of(MemberRole::QueryNode).is_empty() {
                missing.push("no query-node can answer".to_owned());
            }
        }
        missing
    }

    /// Problems elsewhere that this process notices although it can do its own work.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.me.has(MemberRole::Proxy) {
            if self
                .active
                .now()
                .is_none_or(|active| !self.is_member(&active.node))
            {
                warnings.push("no coordinator is active: schemas can't be changed".to_owned());
            }
            warnings.extend(self.quorum_problem(|quorum| quorum.is_full));
        }
        let silent = self
            .queries
            .iter()
            .flat_map(|queries| queries.unreadable_logs());
        warnings.extend(silent.map(|channel| {
            format!("the log of channel {channel} can't be read: reads of its collections may wait")
        }));
        warnings
    }

    fn is_member(&self, node: &str) -> bool {
        self.members.named(node).is_some()
    }

    fn quorum_problem(&self, counts: impl Fn(&WriteQuorum) -> bool) -> Option<String> {
        match &*self.quorum.borrow() {
            None => counts(&WriteQuorum::default())
                .then(|| "the log-nodes have not answered yet".to_owned()),
            Some(quorum) => quorum.problem.clone().filter(|_| counts(quorum)),
        }
    }

    fn unowned(&self) -> impl Iterator<Item = String> {
        let owners = self.owners.now();
        let added = owners.keys().copied().filter(|id| id.0 >= self.channels);
        let added: Vec<ChannelId> = added.collect();
        let has_owner = move |channel: &ChannelId| {
            owners
                .get(channel)
                .is_some_and(|owner| self.is_member(&owner.node))
        };
        let unowned = (0..self.channels).map(ChannelId).chain(added);
        let unowned = unowned.filter(move |channel| !has_owner(channel));
        unowned.map(|channel| format!("no stream-node owns channel {channel}"))
    }
}

/// Reasons why a process that is only a log-node can't do its work. It is ready even if it has
/// never reached enough other log-nodes: when a cluster starts, one log-node must be the first.
pub fn log_node_problems(node: &str, quorum: &watch::Receiver<Option<WriteQuorum>>) -> Vec<String> {
    let own = own_log_node_problem(node, quorum);
    let quorum = quorum.borrow();
    let lost = quorum.as_ref().filter(|quorum| quorum.was_available);
    lost.and_then(|quorum| quorum.problem.clone())
        .into_iter()
        .chain(own)
        .collect()
}

/// Says so if the log-node with the name of this process does not answer at its advertised address.
fn own_log_node_problem(
    node: &str,
    quorum: &watch::Receiver<Option<WriteQuorum>>,
) -> Option<String> {
    let quorum = quorum.borrow();
    let address = quorum.as_ref()?.silent.get(node)?;
    Some(format!(
        "log-node {node} does not answer at {address}: check log_node_advertised, the firewall and the certificates in [peer_tls]"
    ))
}

/// Reasons why a rolling restart must wait, although the cluster may serve its clients.
pub fn restart_blockers(
    quorum: &watch::Receiver<Option<WriteQuorum>>,
    etcd: &Health,
) -> Vec<String> {
    let Some(quorum) = &*quorum.borrow() else {
        return vec!["the log-nodes have not answered yet".to_owned()];
    };
    let failing = quorum.failing.iter();
    let failing = failing.map(|node| format!("log-node {node} takes no writes"));
    let mut blockers: Vec<String> = quorum.problem.iter().cloned().chain(failing).collect();
    match etcd {
        // A machine that is restarted may also run a member, and etcd would then lose its quorum.
        Ok(members) => {
            let down = members.iter().filter(|it| it.state == MemberState::Down);
            blockers.extend(down.map(|it| format!("etcd member {} is down", it.name)));
        }
        Err(problem) => blockers.push(format!("etcd does not answer: {problem}")),
    }
    blockers
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use holdfast_members::{ActiveCoordinator, CoordinatorElection, Owner};
    use holdfast_meta_etcd::health::MemberHealth;
    use holdfast_types::Epoch;

    use super::*;
    use crate::testing::member;

    /// A process with these roles in a cluster with these members. Node `s` owns the only channel,
    /// and `c` is the active coordinator.
    fn requirements(roles: &[MemberRole], others: &[Member], quorum: WriteQuorum) -> Requirements {
        let me = member("me", "z", roles);
        let members: Vec<Member> = others.iter().cloned().chain([me.clone()]).collect();
        let owner = Owner {
            epoch: Epoch(1),
            node: "s".into(),
        };
        let elected = ActiveCoordinator {
            node: "c".into(),
            incarnation: 1,
        };
        let seated = CoordinatorElection {
            elected: Some(elected),
            revision: 1,
        };
        Requirements {
            is_log_node: false,
            findings: watch::channel(Findings::default()).1,
            me,
            channels: 1,
            members: Members::from_watch(watch::channel(members.into()).1),
            owners: Owners::from_watch(
                watch::channel(Arc::new(BTreeMap::from([(ChannelId(0), owner)]))).1,
            ),
            active: CoordinatorWatch::from_watch(watch::channel(Arc::new(seated)).1),
            quorum: watch::channel(Some(quorum)).1,
            queries: None,
            is_announced: Arc::default(),
            rival: Arc::default(),
        }
    }

    fn others() -> [Member; 3] {
        [
            member("c", "z", &[MemberRole::Coordinator]),
            member("q", "z", &[MemberRole::QueryNode]),
            member("s", "z", &[MemberRole::StreamNode]),
        ]
    }

    fn lost(is_full: bool) -> WriteQuorum {
        WriteQuorum {
            problem: Some("no write".to_owned()),
            is_full,
            was_available: true,
            ..WriteQuorum::default()
        }
    }

    #[test]
    fn a_proxy_needs_stream_nodes_and_query_nodes_but_no_coordinator() {
        let proxy =
            |others: &[Member]| requirements(&[MemberRole::Proxy], others, WriteQuorum::default());
        let all = proxy(&others());
        assert_eq!((all.missing(), all.warnings()), (vec![], vec![]));
        let none = proxy(&others()[1..]);
        assert_eq!(none.missing(), [""; 0]);
        assert!(none.warnings()[0].starts_with("no coordinator is active"));
        assert_eq!(
            proxy(&others()[..2]).missing(),
            ["no stream-node owns channel 0"]
        );
        let [coordinator, _, owner] = others();
        assert_eq!(
            proxy(&[coordinator, owner]).missing(),
            ["no query-node can answer"]
        );
    }

    #[test]
    fn proxies_and_stream_nodes_need_log_nodes_but_full_ones_still_allow_reads() {
        let with = |role, quorum| requirements(&[role], &others(), quorum);
        for role in [MemberRole::Proxy, MemberRole::StreamNode] {
            assert_eq!(with(role, lost(false)).missing(), ["no write"]);
        }
        let reads = with(MemberRole::Proxy, lost(true));
        assert_eq!(
            (reads.missing(), reads.warnings()),
            (vec![], vec!["no write".to_owned()])
        );
        assert_eq!(
            with(MemberRole::StreamNode, lost(true)).missing(),
            ["no write"]
        );
        assert_eq!(with(MemberRole::Worker, lost(false)).missing(), [""; 0]);
    }

    #[test]
    fn full_disks_stop_a_rolling_restart_but_not_the_clients_of_a_combined_node() {
        let roles = [MemberRole::Proxy, MemberRole::StreamNode];
        let node = requirements(&roles, &others(), lost(true));
        assert_eq!(node.missing(), [""; 0]);
        assert_eq!(
            restart_blockers(&node.quorum, &Ok(Vec::new())),
            ["no write"]
        );
    }

    #[test]
    fn a_rolling_restart_waits_for_every_member_of_etcd_that_has_a_vote() {
        let quorum = watch::channel(Some(WriteQuorum::default())).1;
        let with = |state| {
            let member = MemberHealth {
                name: "e".to_owned(),
                address: String::new(),
                state,
            };
            restart_blockers(&quorum, &Ok(vec![member]))
        };
        assert_eq!(with(MemberState::Down), ["etcd member e is down"]);
        for state in [MemberState::Ok, MemberState::Learner, MemberState::Unknown] {
            assert_eq!(with(state), [""; 0]);
        }
        let silent = restart_blockers(&quorum, &Err("no leader".to_owned()));
        assert_eq!(silent, ["etcd does not answer: no leader"]);
    }

    #[test]
    fn a_log_node_does_not_wait_for_others_that_it_never_reached() {
        let problems = |quorum| log_node_problems("l", &watch::channel(quorum).1);
        assert_eq!(problems(None), [""; 0]);
        assert_eq!(problems(Some(lost(false))), ["no write"]);
        let never = WriteQuorum {
            was_available: false,
            ..lost(false)
        };
        assert_eq!(problems(Some(never)), [""; 0]);
    }

    #[test]
    fn a_process_whose_name_another_has_is_not_ready() {
        let worker = requirements(&[MemberRole::Worker], &[], WriteQuorum::default());
        let (sender, rival) = watch::channel(Some("10.0.0.1:1".into()));
        worker.rival.set(rival).unwrap();
        assert!(worker.missing()[0].ends_with("at 10.0.0.1:1"));
        sender.send_replace(None);
        assert_eq!(worker.missing(), [""; 0]);
    }
}
