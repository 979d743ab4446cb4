//! What the proxy needs of its site to forward calls, and to change roles for Milvus's clients.

use async_trait::async_trait;
use bytes::Bytes;
use holdfast_meta::{Txn, TxnOutcome};
use holdfast_proto::admin::FailoverRequest;
use holdfast_proxy::Sites;
use holdfast_types::{ChannelId, Failure};
use tonic::transport::Channel;

use crate::{Region, followed::wait_for_definitions};

/// A key whose changes standby sites confirm at once. Only its revision counts.
pub(crate) const BARRIER: &str = "coordinator/barrier";

#[async_trait]
impl Sites for Region {
    fn address(&self) -> &str {
        &self.address
    }

    fn channel(&self, address: &str) -> Result<Channel, Failure> {
        self.link.channel(address)
    }

    fn may_miss_failover(&self, channel: ChannelId) -> bool {
        let snapshot = self.catalog.snapshot();
        snapshot
            .topology()
            .is_some_and(|it| self.fence.may_miss_failover(it, it.group_of(channel)))
    }

    async fn revision(&self) -> Result<u64, Failure> {
        match self.meta.txn(Txn::new().put(BARRIER, Bytes::new())).await? {
            TxnOutcome::Done { revision } => Ok(revision),
            TxnOutcome::Failed => Err(Failure::internal("a put without a compare has failed")),
        }
    }

    async fn catch_up(&self, group: &str, term: u64, revision: u64) -> Result<(), Failure> {
        wait_for_definitions(&*self.meta, &self.catalog, group, (term, revision)).await
    }

    async fn promote(&self, group: &str, is_forced: bool) -> Result<(), Failure> {
        let region = self.clone();
        let group = group.to_owned();
        // A change of roles must not stop halfway because its caller has gone.
        let changing = tokio::spawn(async move {
            if is_forced {
                let request = FailoverRequest {
                    group: Some(group),
                    assume_dead: true,
                    force: true,
                    dry_run: false,
                };
                Box::pin(region.failover(&request)).await.map(drop)
            } else {
                region.switchover(&group).await.map(drop)
            }
        });
        let ended = changing.await;
        ended.map_err(|error| Failure::internal(format!("a change of roles has ended: {error}")))?
    }
}
