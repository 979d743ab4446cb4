//! Replaces the outdated pods of StatefulSets whose update strategy is `OnDelete`.
//!
//! Kubernetes's own rolling update of pods that start in parallel ignores those with lower numbers,
//! and disruption budgets. Here a running pod is evicted, so the API server checks the budget at
//! that moment, also against a drain or a second rollout.

mod plan;

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, bail, ensure};
use holdfast_admin::http;
use reqwest::Method;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::plan::{Pod, Set, Step};
use crate::api::{APPS, Api, CORE};

const POLL_EVERY: Duration = Duration::from_secs(2);

/// For each pod uid, the time since which the pod has been evictable at every check.
type Evictable = BTreeMap<String, Instant>;

/// Replaces outdated pods until all that match `selector` are up to date and ready. Has no timeout,
/// and reports what it is waiting for through `say`.
///
/// # Errors
/// This is not a pod with a service account.
pub async fn run(
    host: &str,
    port: u16,
    selector: &str,
    say: &mut dyn FnMut(String),
) -> anyhow::Result<()> {
    let api = Api::new(host, port)?;
    let mut evictable = Evictable::new();
    loop {
        match round(&api, selector, &mut evictable).await {
            Ok(unfinished) if unfinished.is_empty() => break,
            Ok(unfinished) => say(unfinished.join("\n")),
            Err(error) => say(format!("waiting: {error:#}")),
        }
        sleep(POLL_EVERY).await;
    }
    say("all pods are up to date".to_owned());
    Ok(())
}

/// Takes the next step in each set. Returns a line for each that is not finished.
async fn round(
    api: &Api,
    selector: &str,
    evictable: &mut Evictable,
) -> anyhow::Result<Vec<String>> {
    let before = std::mem::take(evictable);
    let sets = api.list(APPS, "statefulsets", selector).await?;
    ensure!(!sets.is_empty(), "no StatefulSet has the labels {selector}");
    let pods = api.list(CORE, "pods", selector).await?;
    let mut unfinished = Vec::new();
    for set in sets.iter().map(|set| Set::new(set, &pods)) {
        let Some(step) = set.next_step() else {
            continue;
        };
        let taking = async {
            match step {
                Step::Wait(reason) => bail!(reason),
                Step::Delete(pod) => delete(api, pod).await,
                Step::Evict(pod) => {
                    check_others(&set, pod).await?;
                    let since = before.get(&pod.uid).copied().unwrap_or_else(Instant::now);
                    evictable.insert(pod.uid.clone(), since);
                    ensure!(
                        since.elapsed() >= set.min_ready,
                        "{} is next, after minReadySeconds",
                        pod.name
                    );
                    evict(api, pod).await
                }
            }
        };
        let state = taking
            .await
            .unwrap_or_else(|why| format!("waiting: {why:#}"));
        unfinished.push(format!("{}: {state}", set.name));
    }
    Ok(unfinished)
}

/// Asks the other processes whether one may restart. A pod's readiness only says that it takes clients.
async fn check_others(set: &Set, pod: &Pod) -> anyhow::Result<()> {
    // Skip the check for an unready pod: the others may be waiting for it.
    if !pod.is_ready {
        return Ok(());
    }
    for other in set.pods.iter().filter(|other| other.uid != pod.uid) {
        if let Some(address) = other.http_address {
            // The certificate is not verified, because it need not name the address of the pod.
            let client = http::HttpClient::new(&Default::default())?;
            let answer = http::check(&client, address, true).await;
            answer.with_context(|| {
                format!("{} allows no restart; see `holdfast status`", other.name)
            })?;
        }
    }
    Ok(())
}

async fn evict(api: &Api, pod: &Pod) -> anyhow::Result<String> {
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": pod.name},
        "deleteOptions": {"preconditions": {"uid": pod.uid}},
    });
    api.change_pod(Method::POST, &format!("{}/eviction", pod.name), &eviction)
        .await?;
    Ok(format!("replacing {}", pod.name))
}

async fn delete(api: &Api, pod: &Pod) -> anyhow::Result<String> {
    // Fails if the pod has started since it was listed.
    let options = json!({"preconditions": {"uid": pod.uid, "resourceVersion": pod.version}});
    api.change_pod(Method::DELETE, &pod.name, &options).await?;
    Ok(format!("replacing {}, which does not run", pod.name))
}
