//! Decides which pod of a StatefulSet is replaced next.

use std::{net::SocketAddr, time::Duration};

use serde_json::Value;

/// A StatefulSet and its pods.
#[derive(Debug, Default)]
pub(super) struct Set {
    pub(super) name: String,
    pub(super) pods: Vec<Pod>,
    pub(super) min_ready: Duration,
    replicas: u64,
    /// Whether the StatefulSet's controller has seen the latest change. Until then no pod looks
    /// outdated.
    is_observed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) version: String,
    /// The address of the pod's HTTP port. `None` for etcd.
    pub(super) http_address: Option<SocketAddr>,
    pub(super) is_ready: bool,
    is_running: bool,
    is_stopping: bool,
    is_outdated: bool,
}

pub(super) enum Step<'s> {
    /// Stop a pod that runs.
    Evict(&'s Pod),
    /// Replace a pod that is down anyway, perhaps because of the last upgrade.
    Delete(&'s Pod),
    Wait(String),
}

impl Set {
    /// Reads a StatefulSet, and those of `pods` that it owns.
    pub(super) fn new(set: &Value, pods: &[Value]) -> Self {
        let metadata = &set["metadata"];
        let spec = &set["spec"];
        let status = &set["status"];
        let is_own = |pod: &&Value| {
            items(&pod["metadata"]["ownerReferences"]).any(|it| it["uid"] == metadata["uid"])
        };
        let pods = pods.iter().filter(is_own);
        Self {
            name: text(&metadata["name"]),
            pods: pods
                .map(|pod| Pod::new(pod, &status["updateRevision"]))
                .collect(),
            min_ready: Duration::from_secs(spec["minReadySeconds"].as_u64().unwrap_or(0)),
            replicas: spec["replicas"].as_u64().unwrap_or(1),
            is_observed: status["observedGeneration"] == metadata["generation"],
        }
    }

    /// Returns the next step of the rollout, or `None` if all pods are up to date and ready.
    pub(super) fn next_step(&self) -> Option<Step<'_>> {
        if !self.is_observed || (self.pods.len() as u64) < self.replicas {
            return Some(Step::Wait("Kubernetes has not created all pods".to_owned()));
        }
        let outdated = self.pods.iter().rev().filter(|pod| pod.is_outdated);
        let next = outdated.min_by_key(|pod| (pod.is_stopping, pod.is_running, pod.is_ready));
        if let Some(next) = next.filter(|pod| !pod.is_running && !pod.is_stopping) {
            return Some(Step::Delete(next));
        }
        // A pod that runs and is not ready may still be part of a quorum.
        let is_down = |pod: &&Pod| {
            pod.is_stopping || (!pod.is_ready && next.is_none_or(|it| it.name != pod.name))
        };
        Some(match self.pods.iter().find(is_down) {
            Some(down) => Step::Wait(format!("{} is not ready", down.name)),
            None => Step::Evict(next?),
        })
    }
}

impl Pod {
    fn new(pod: &Value, revision: &Value) -> Self {
        let metadata = &pod["metadata"];
        let status = &pod["status"];
        let http_address = || {
            let own = items(&pod["spec"]["containers"]).find(|it| it["name"] == "holdfast")?;
            let port = items(&own["ports"]).find(|port| port["name"] == "http")?;
            let port = port["containerPort"].as_u64()?.try_into().ok()?;
            Some(SocketAddr::new(
                status["podIP"].as_str()?.parse().ok()?,
                port,
            ))
        };
        let is_ready =
            items(&status["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True");
        Self {
            name: text(&metadata["name"]),
            uid: text(&metadata["uid"]),
            version: text(&metadata["resourceVersion"]),
            http_address: http_address(),
            is_ready,
            is_running: is_ready
                || items(&status["containerStatuses"]).any(|it| it["state"]["running"].is_object()),
            is_stopping: !metadata["deletionTimestamp"].is_null(),
            is_outdated: metadata["labels"]["controller-revision-hash"] != *revision,
        }
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(states: &[&str], expect: &str) {
        let pods = states.iter().enumerate().map(|(number, state)| Pod {
            name: number.to_string(),
            is_ready: !state.contains("unready") && !state.contains("crashed"),
            is_running: !state.contains("crashed"),
            is_stopping: state.contains("stopping"),
            is_outdated: state.contains("old"),
            ..Pod::default()
        });
        let set = Set {
            pods: pods.collect(),
            replicas: 3,
            is_observed: true,
            ..Set::default()
        };
        let step = match set.next_step() {
            None => "done".to_owned(),
            Some(Step::Wait(_)) => "wait".to_owned(),
            Some(Step::Evict(pod)) => format!("evict {}", pod.name),
            Some(Step::Delete(pod)) => format!("delete {}", pod.name),
        };
        assert_eq!(step, expect);
    }

    #[test]
    fn a_running_pod_goes_only_while_all_others_are_ready() {
        check(&["old", "old", "old"], "evict 2");
        check(&["old unready", "old", "old"], "evict 0");
        check(&["new unready", "old", "old"], "wait");
        check(&["old unready", "old unready", "old"], "wait");
        check(&["old stopping", "old", "old"], "wait");
        check(&["old stopping", "new", "new"], "wait");
        check(&["old", "old"], "wait");
        check(&["old crashed", "new crashed", "old"], "delete 0");
        check(&["new unready", "new", "new"], "wait");
        check(&["new", "new", "new"], "done");
    }
}
