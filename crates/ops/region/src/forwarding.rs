//! What the proxy needs of its site to forward calls, and to change roles for Milvus's clients.

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{MetaError, Txn, TxnOutcome, keys, topology::Topology};
use holdfast_proxy::Sites;
use holdfast_types::Failure;
use tonic::transport::Channel;

use crate::{Followed, Region};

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

    async fn revision(&self) -> Result<u64, Failure> {
        match self.meta.txn(Txn::new().put(BARRIER, Bytes::new())).await? {
            TxnOutcome::Done { revision } => Ok(revision),
            TxnOutcome::Failed => Err(Failure::internal("a put without a compare has failed")),
        }
    }

    async fn catch_up(&self, group: &str, term: u64, revision: u64) -> Result<(), Failure> {
        let key = Followed::key(group);
        let arrived = async {
            let since = self.meta.range(&key).await?.revision;
            let mut changes = self.meta.watch(&key, since).await?;
            loop {
                let followed = self.followed(group).await?.unwrap_or_default();
                if (followed.term, followed.revision) >= (term, revision) {
                    return Ok::<_, Failure>(());
                }
                let ended = || MetaError::Closed("its watch has ended".to_owned());
                changes.next().await.ok_or_else(ended)??;
            }
        };
        let has_ended = |now: Option<&Topology>| {
            let group = now.and_then(|now| now.group(group));
            group.is_none_or(|group| group.term > term)
        };
        tokio::select! {
            arrived = arrived => arrived?,
            ended = self.catalog.wait_for_topology(has_ended) => ended?,
        }
        // The follower may run in another process.
        let last = self.meta.range(keys::LAST_CHANGE).await?.items.pop();
        let last = last.map_or(0, |last| last.mod_revision);
        self.catalog.wait_for_revision(last).await
    }

    async fn promote(&self, group: &str, is_forced: bool) -> Result<(), Failure> {
        let (region, group) = (self.clone(), group.to_owned());
        // A change of roles must not stop halfway because its caller has gone.
        let changing = tokio::spawn(async move {
            match is_forced {
                true => region.failover(&group, true).await.map(drop),
                false => region.switchover(&group).await.map(drop),
            }
        });
        let ended = changing.await;
        ended.map_err(|error| Failure::internal(format!("a change of roles has ended: {error}")))?
    }
}
