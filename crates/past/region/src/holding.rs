//! Lets a switchover wait for the changes that proxies began before it, so that none is cut in two.
//! In a cluster, each proxy writes a key once it holds back new changes and has finished the
//! running ones.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use holdfast_members::Members;
use holdfast_meta::{Txn, keys, topology::Phase};
use holdfast_types::Failure;

use crate::Region;

/// Prefix of the key with which a proxy reports that it holds back changes. The node's name
/// follows. Only the key's revision matters.
const HOLDING: &str = "coordinator/holding/";
/// How long a switchover waits for running changes, while new ones are held. A change that takes
/// longer may end with an unknown outcome.
const WAIT_MAX: Duration = Duration::from_secs(5);

impl Region {
    /// After [`Phase::Holding`] was stored, waits for the changes that had begun, for a few seconds
    /// at most.
    pub async fn calls_finished(&self, group: &str) {
        let all = async {
            let (acknowledged, ()) =
                tokio::join!(self.proxies_hold(), self.proxy.changes_finished());
            acknowledged
        };
        match tokio::time::timeout(WAIT_MAX, all).await {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => {
                tracing::warn!(group, %failure, "cannot tell whether all proxies hold changes");
            }
            Err(_) => tracing::warn!(
                group,
                "the switchover goes on although calls are still running"
            ),
        }
    }

    async fn proxies_hold(&self) -> Result<(), Failure> {
        let topology = self.meta.range(keys::TOPOLOGY).await?.items.pop();
        let since = topology.map_or(0, |topology| topology.mod_revision);
        let members = Members::read(&*self.meta).await?;
        let proxies = members.iter().filter(|it| !it.public_address.is_empty());
        let mut missing: Vec<String> = proxies.map(|it| format!("{HOLDING}{}", it.node)).collect();
        let mut changes = self.meta.watch(HOLDING, since).await?;
        while !missing.is_empty()
            && let Some(change) = changes.next().await
        {
            let events = change?.events;
            missing.retain(|key| events.iter().all(|event| event.key != *key));
        }
        Ok(())
    }

    /// During each switchover, reports once the proxy of `node` has finished its running changes.
    /// Returns when the catalog has stopped.
    pub async fn report_holding(&self, node: &str) {
        let mut reported = None;
        loop {
            let holding = self
                .catalog
                .wait_for_topology(|now| now != reported.as_deref());
            if holding.await.is_err() {
                return;
            }
            reported = self.catalog.snapshot().topology().cloned();
            let groups = reported
                .as_ref()
                .map_or(&[][..], |topology| &topology.groups);
            if groups.iter().any(|group| group.phase == Phase::Holding) {
                let key = format!("{HOLDING}{node}");
                let finished = tokio::time::timeout(WAIT_MAX, self.proxy.changes_finished());
                if finished.await.is_ok()
                    && let Err(error) = self.meta.txn(Txn::new().put(key, Bytes::new())).await
                {
                    tracing::warn!(%error, "cannot report that this proxy holds changes");
                }
            }
        }
    }
}
