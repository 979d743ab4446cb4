//! Checks whether log-nodes can acknowledge writes: enough of them must answer, in enough zones,
//! and have free space.
//!
//! The log-nodes report continuously, so that a process knows of a problem before a client tries
//! to write.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_meta::MetaStore;
use holdfast_proto::internal::log_node::{
    NodeState as ReportedState, StatusReply, StatusRequest, log_node_client::LogNodeClient,
};

use holdfast_tls::Connector;
use holdfast_types::ChannelId;
use holdfast_wal_protocol::meta::{NodeRegistration, NodeState};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};
use tonic::{Code, Status};

use crate::{
    Connect, TcpConnect, TrafficClass,
    registry::{Nodes, Registry},
};

/// Time between two attempts to reach a log-node.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The longest time between two checks whether a failing log-node is replaced. Each check reads the
/// metadata store, and a log-node may be down for days.
const RECHECK_MAX: Duration = Duration::from_secs(15);
/// Timeout for an answer of the metadata store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A log-node counts as available for this long after its last answer, because a busy machine
/// sometimes sends one late.
const SILENCE_MAX: Duration = Duration::from_millis(2500);

/// The state that a log-node reported last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskState {
    Writable,
    Full,
    /// The node's disk failed or lost data.
    Unusable,
}

/// The number of log-nodes and zones that an acknowledgement needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AckRule {
    quorum: usize,
    zones: usize,
}

impl AckRule {
    /// Reads the rule from the newest segment of the first log, because only writers have the
    /// settings. `None` before there is a log.
    async fn of(registry: &Registry) -> Option<Self> {
        let view = registry.view(ChannelId(0)).await.ok()?;
        let copies = &view.last()?.1.copies;
        Some(Self {
            quorum: copies.quorum,
            zones: copies.zones,
        })
    }
}

/// Whether log-nodes can acknowledge writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteQuorum {
    /// Why no write can be acknowledged, or `None` if writes can be.
    pub problem: Option<String>,
    /// Whether full disks are the only reason why writes can't be acknowledged. Everything else
    /// works then, and writes are refused with that reason.
    pub is_full: bool,
    /// Whether writes could be acknowledged at any time since this process started.
    pub was_available: bool,
    /// The log-nodes that should take writes and can't, even if the others are enough.
    /// A log-node is left out once others have replaced it.
    pub failing: Vec<Arc<str>>,
    /// The addresses of the log-nodes that do not answer, by name.
    pub silent: BTreeMap<Arc<str>, Arc<str>>,
}

impl WriteQuorum {
    fn evaluate(states: &[(&NodeRegistration, Option<DiskState>)], rule: AckRule) -> Self {
        let suffices = |able: &dyn Fn(DiskState) -> bool| {
            let able = states.iter().filter(|(node, state)| {
                node.state == NodeState::ReadWrite && state.is_some_and(able)
            });
            let zones: BTreeMap<_, usize> = able.fold(BTreeMap::new(), |mut zones, (node, _)| {
                *zones.entry(&node.zone.0).or_default() += 1;
                zones
            });
            zones.values().sum::<usize>() >= rule.quorum && zones.len() >= rule.zones
        };
        let failing = states.iter().filter(|(node, state)| {
            let writes = node.state == NodeState::ReadWrite && *state == Some(DiskState::Writable);
            !writes && node.state != NodeState::Drain
        });
        let failing = failing.map(|(node, _)| Arc::clone(&node.node)).collect();
        let silent = states
            .iter()
            .filter(|(_, state)| state.is_none())
            .map(|(node, _)| (Arc::clone(&node.node), Arc::clone(&node.address)))
            .collect();
        if suffices(&|state| state == DiskState::Writable) {
            return Self {
                failing,
                silent,
                was_available: true,
                ..Self::default()
            };
        }
        let named = |wanted: Option<DiskState>| {
            let nodes = states.iter().filter(|(_, state)| *state == wanted);
            let names: Vec<&str> = nodes.map(|(node, _)| &*node.node).collect();
            names.join(", ")
        };
        let mut why = Vec::new();
        for (state, what) in [
            (None, "no answer from"),
            (Some(DiskState::Full), "no room on"),
            (Some(DiskState::Unusable), "a bad disk in"),
        ] {
            let names = named(state);
            if !names.is_empty() {
                why.push(format!("{what} {names}"));
            }
        }
        if why.is_empty() {
            why.push(format!("{} are registered", states.len()));
        }
        let AckRule { quorum, zones } = rule;
        Self {
            problem: Some(format!(
                "no write can be acknowledged, which takes {quorum} log-nodes in {zones} zones: {}",
                why.join(", ")
            )),
            is_full: suffices(&|state| matches!(state, DiskState::Writable | DiskState::Full)),
            was_available: false,
            failing,
            silent,
        }
    }
}

/// Checks the log-nodes and sends each new result, for as long as the future is polled.
pub async fn watch_quorum(
    store: Arc<dyn MetaStore>,
    connector: Connector,
    sender: watch::Sender<Option<WriteQuorum>>,
) {
    let connect = TcpConnect::new(connector);
    let (seen, nodes) = watch::channel(Nodes::default());
    let registry = Registry::new(store);
    tokio::select! {
        () = registry.clone().follow_nodes(seen) => {}
        () = evaluate_reports(nodes, &registry, &connect, &sender) => {}
    }
}

/// What each log-node reported last; `None` if it does not answer.
type Reports = BTreeMap<Arc<str>, Option<DiskState>>;

async fn evaluate_reports(
    mut nodes: watch::Receiver<Nodes>,
    registry: &Registry,
    connect: &TcpConnect,
    sender: &watch::Sender<Option<WriteQuorum>>,
) {
    let (report, mut reports) = watch::channel(Reports::new());
    let mut followed = BTreeSet::new();
    let mut followers = JoinSet::new();
    let mut rule = AckRule {
        quorum: 2,
        zones: 1,
    };
    let mut pause = POLL_EVERY;
    // Waits for the first list of log-nodes.
    if nodes.changed().await.is_err() {
        return;
    }
    loop {
        let now = nodes.borrow_and_update().nodes.clone();
        for name in now.iter().map(|node| &node.node) {
            if followed.insert(Arc::clone(name)) {
                followers.spawn(follow_node(
                    Arc::clone(name),
                    nodes.clone(),
                    connect.clone(),
                    report.clone(),
                ));
            }
        }
        let states: Vec<_> = match reports.wait_for(|all| all.len() == followed.len()).await {
            Ok(all) => now.iter().map(|node| (node, all[&node.node])).collect(),
            Err(_) => return,
        };
        let mut quorum = WriteQuorum::evaluate(&states, rule);
        if quorum.problem.is_some() || sender.borrow().is_none() {
            rule = AckRule::of(registry).await.unwrap_or(rule);
            quorum = WriteQuorum::evaluate(&states, rule);
        }
        let mut has_problem = quorum.problem.is_some();
        let pause_max = if has_problem { POLL_EVERY } else { RECHECK_MAX };
        if !has_problem && !quorum.failing.is_empty() {
            // The other results must not wait for an etcd that is down.
            let replaced = timeout(ANSWER_TIMEOUT, are_replaced(&states, registry)).await;
            if replaced == Ok(true) {
                quorum.failing.clear();
            }
            has_problem = !quorum.failing.is_empty();
        }
        sender.send_if_modified(|last| {
            let was_available = last.as_ref().is_some_and(|last| last.was_available);
            let quorum = Some(WriteQuorum {
                was_available: was_available || quorum.was_available,
                ..quorum
            });
            let is_news = *last != quorum;
            *last = quorum;
            is_news
        });
        pause = tokio::select! {
            Ok(()) = nodes.changed() => POLL_EVERY,
            _ = reports.changed() => POLL_EVERY,
            // The rule or the copies may have changed by then.
            () = tokio::time::sleep(pause.min(pause_max)), if has_problem => pause_max.min(2 * pause),
        };
    }
}

/// Whether the writable log-nodes have replaced all others: they hold every copy that a log needs, and
/// could acknowledge writes without any one of them.
async fn are_replaced(
    states: &[(&NodeRegistration, Option<DiskState>)],
    registry: &Registry,
) -> bool {
    let mut writable = states.to_vec();
    writable.retain(|(_, state)| *state == Some(DiskState::Writable));
    let Some(rule) = AckRule::of(registry).await else {
        return false;
    };
    let can_spare = |index| {
        let mut rest = writable.clone();
        rest.remove(index);
        WriteQuorum::evaluate(&rest, rule).problem.is_none()
    };
    if !(0..writable.len()).all(can_spare) {
        return false;
    }
    let Ok(logs) = registry.logs().await else {
        return false;
    };
    let segments = logs.values().flat_map(|log| log.segments.values());
    segments
        .filter(|segment| !segment.is_settled())
        .all(|segment| {
            let holders = &segment.copies.holders;
            holders.len() > rule.quorum
                && holders.iter().all(|holder| {
                    writable
                        .iter()
                        .any(|(node, _)| node.storage == holder.storage)
                })
        })
}

/// Keeps the report of one log-node up to date.
async fn follow_node(
    name: Arc<str>,
    mut nodes: watch::Receiver<Nodes>,
    connect: TcpConnect,
    reports: watch::Sender<Reports>,
) {
    let report = |state| {
        reports.send_if_modified(|all| all.insert(Arc::clone(&name), state) != Some(state));
    };
    let mut heard_at = None;
    loop {
        let address = nodes.borrow_and_update().address(&name).map(str::to_owned);
        if let Some(address) = address
            && let Ok(Some(mut statuses)) = timeout(SILENCE_MAX, statuses(&connect, &address)).await
        {
            while let Ok(Some(Ok(status))) = timeout(SILENCE_MAX, statuses.next()).await
                && let Some(state) = disk_state(&name, &status)
            {
                heard_at = Some(Instant::now());
                report(Some(state));
            }
        }
        if heard_at.is_none_or(|at| at.elapsed() >= SILENCE_MAX) {
            report(None);
        }
        // When a node registers, it is asked immediately.
        if let Ok(Err(_)) = timeout(POLL_EVERY, nodes.changed()).await {
            return;
        }
    }
}

/// Opens the stream of a log-node's status reports. A node of an older release sends only one
/// report per call.
async fn statuses(
    connect: &TcpConnect,
    address: &str,
) -> Option<BoxStream<'static, Result<StatusReply, Status>>> {
    let channel = connect.shared(address, TrafficClass::Heartbeats).ok()?;
    let mut client = LogNodeClient::new(channel);
    let request = StatusRequest { without_logs: true };
    match client.watch_status(request).await {
        Ok(statuses) => Some(statuses.into_inner().boxed()),
        Err(refusal) if refusal.code() == Code::Unimplemented => {
            let status = client.status(request).await.ok()?.into_inner();
            Some(stream::iter([Ok(status)]).boxed())
        }
        Err(_) => None,
    }
}

fn disk_state(name: &str, status: &StatusReply) -> Option<DiskState> {
    // Another node may have taken over this node's address.
    if status.node != name {
        return None;
    }
    Some(match status.state() {
        ReportedState::ReadWrite => DiskState::Writable,
        ReportedState::Full => DiskState::Full,
        ReportedState::Unspecified | ReportedState::ReadOnly | ReportedState::DataLoss => {
            DiskState::Unusable
        }
    })
}

#[cfg(test)]
mod tests {
    use holdfast_wal_protocol::{StorageId, Zone};

    use super::*;

    const RULE: AckRule = AckRule {
        quorum: 2,
        zones: 2,
    };

    fn node(name: &str, zone: &str) -> NodeRegistration {
        NodeRegistration {
            node: name.into(),
            address: "127.0.0.1:1".into(),
            zone: Zone(zone.into()),
            storage: StorageId([1; 16]),
            generation: 1,
            state: NodeState::ReadWrite,
            free_bytes: 1,
            total_bytes: 1,
        }
    }

    #[track_caller]
    fn check(states: [Option<DiskState>; 3], is_full: bool, expect: Option<&str>) {
        let nodes = [node("a", "1"), node("b", "2"), node("c", "2")];
        let states: Vec<_> = nodes.iter().zip(states).collect();
        let quorum = WriteQuorum::evaluate(&states, RULE);
        assert_eq!(
            (quorum.is_full, quorum.was_available),
            (is_full, expect.is_none())
        );
        match (&quorum.problem, expect) {
            (None, None) => {}
            (Some(problem), Some(expect)) => assert!(problem.ends_with(expect), "{problem}"),
            (problem, _) => panic!("{problem:?}"),
        }
    }

    #[test]
    fn two_writable_log_nodes_in_two_zones_are_enough() {
        let writable = Some(DiskState::Writable);
        check([writable, writable, writable], false, None);
        check([writable, None, writable], false, None);
        check(
            [None, writable, writable],
            false,
            Some(": no answer from a"),
        );
        check([writable, None, None], false, Some(": no answer from b, c"));
        let full = Some(DiskState::Full);
        check([writable, full, full], true, Some(": no room on b, c"));
        check(
            [None, full, full],
            false,
            Some(": no answer from a, no room on b, c"),
        );
        let bad = Some(DiskState::Unusable);
        check([writable, bad, bad], false, Some(": a bad disk in b, c"));
    }

    #[test]
    fn a_cluster_without_log_nodes_says_so() {
        let quorum = WriteQuorum::evaluate(&[], RULE);
        assert!(quorum.problem.unwrap().ends_with(": 0 are registered"));
    }
}
