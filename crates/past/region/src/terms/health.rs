//! Whether this site can store and acknowledge a write in each channel of a group.

use std::time::Duration;

use futures::future::try_join_all;
use holdfast_meta::topology::Group;
use holdfast_node_api::stream_node::ChannelCheck;
use holdfast_types::{ChannelId, Code, Failure, Timestamp};
use tokio::time::{Instant, sleep};

use super::{machine::HOLD_MAX, within};
use crate::Region;

/// Pause before a site that is to become the primary is checked again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

impl Region {
    /// Checks that this site can store a write, and returns whether an owner of a channel is cut off
    /// from its leases. The metadata store counts: without it no failed node is replaced, nothing is
    /// flushed, and a primary can't fall back.
    pub(super) async fn check_stores(&self, group: &Group) -> Result<bool, Failure> {
        let mut checks = Vec::new();
        for channel in self.channels_of(group) {
            checks.push(self.check_channel(channel));
        }
        let metadata = within(
            self.fence.policy.timeout,
            "its metadata store",
            self.fence.stored(),
        );
        let (_, cut_off) = tokio::try_join!(metadata, try_join_all(checks))?;
        Ok(cut_off.contains(&true))
    }

    async fn check_channel(&self, channel: ChannelId) -> Result<bool, Failure> {
        let timeout = self.fence.policy.timeout;
        let check = ChannelCheck {
            channel: channel.0,
            wait_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        };
        let checking = async {
            match self.streams.check_channel(&check).await {
                Ok(health) if health.problem.is_empty() => Ok(health.is_cut_off),
                Ok(health) => Err(Failure::new(Code::Unavailable, health.problem)),
                // Fall back to a call that waits for the next owner, and that earlier releases also
                // answer.
                Err(_) => {
                    self.streams
                        .point_of_channel(channel, Timestamp::ZERO)
                        .await?;
                    Ok(false)
                }
            }
        };
        let checked = within(timeout, "its owner or its log", checking).await;
        checked.map_err(|it| Failure::new(Code::Unavailable, format!("channel {channel}: {it}")))
    }

    /// Why this site is unhealthy as the primary of a group; empty if it is healthy.
    pub(crate) async fn health_problem(&self, group: &Group) -> String {
        match Box::pin(self.check_stores(group)).await {
            Err(failure) => failure.message,
            Ok(true) if group.failover.has_witness => {
                "it gets no lease, because its calls to the standby site fail".to_owned()
            }
            Ok(_) => String::new(),
        }
    }

    /// Waits for some seconds at most until this standby site could store the writes of a group.
    pub(crate) async fn wait_until_healthy(&self, group: &Group) -> Result<(), Failure> {
        let deadline = Instant::now() + HOLD_MAX;
        while let Err(failure) = Box::pin(self.check_stores(group)).await {
            if Instant::now() >= deadline {
                return Err(failure
                    .within("this site could take no writes as the primary: repair it first"));
            }
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }
}
