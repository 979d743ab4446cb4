//! Begins a stream while the metadata store is down. Writes are still acknowledged then, and no
//! definition changes, so a site that has all definitions gets the records ahead of the base.

use std::{pin::pin, time::Duration};

use futures::{StreamExt, future::try_join_all};
use holdfast_meta::{keys, topology::Group};
use holdfast_node_api::stream_node::ChannelCheck;
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_types::{Code, Failure};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{Feed, Logs};
use crate::terms::within;

/// How long records wait for the metadata store, and the pause between two attempts to reach it.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long the owner of a channel may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);

impl Feed {
    /// Sends records and progress until the metadata store answers. Returns at once if the caller
    /// needs a base first.
    pub(super) async fn bridge_outage(
        &self,
        group: &Group,
        request: &pb::FollowRequest,
        logs: &mut Logs,
    ) -> Result<(), Failure> {
        let region = &self.region;
        let revision = request.revision;
        // A revision from before this process started may be one of metadata that were lost.
        if revision == 0 || request.closed < region.fence.started()?.at.0 {
            return Ok(());
        }
        let mut answered = pin!(async {
            while region.meta.range(keys::CLUSTER_ID).await.is_err() {
                sleep(PATIENCE).await;
            }
        });
        if timeout(PATIENCE, &mut answered).await.is_ok() {
            return Ok(());
        }
        let mut checks = Vec::new();
        for channel in &logs.open {
            checks.push(self.check_definitions(channel.0, revision));
        }
        if try_join_all(checks).await.is_err() {
            return Ok(());
        }
        tracing::warn!(
            group = group.name,
            "the metadata store does not answer, so a standby site gets only records"
        );
        let (closing, mut closed) = watch::channel(Vec::<pb::ReplicatedPoint>::new());
        let sending = async {
            loop {
                let body = tokio::select! {
                    () = &mut answered => return Ok::<_, Failure>(()),
                    Some(batch) = logs.batches.next() => {
                        let batch = batch?;
                        self.check_definitions(batch.channel, revision).await?;
                        Body::Records(batch)
                    }
                    Ok(()) = closed.changed() => {
                        let points = closed.borrow_and_update().clone();
                        Body::Progress(pb::ReplicationProgress { points, revision })
                    }
                };
                self.check_term(group)?;
                self.send(body).await?;
            }
        };
        tokio::select! {
            never = self.close_timestamps(group, &closing) => match never {},
            sent = sending => sent,
        }
    }

    /// Fails if the owner of a channel knows a definition after this revision.
    async fn check_definitions(&self, channel: u32, revision: u64) -> Result<(), Failure> {
        let check = ChannelCheck {
            channel,
            wait_ms: 0,
        };
        let asking = self.region.streams.check_channel(&check);
        if within(ANSWER_MAX, "a stream-node", asking).await?.revision <= revision {
            return Ok(());
        }
        let problem = "the standby site lacks a definition, which the primary can't read from its metadata store";
        Err(Failure::new(Code::Unavailable, problem))
    }
}
