//! The timestamps that this cluster has issued.
//!
//! Timestamps never go back, so after a clock was ahead they stay ahead of all clocks for a while.
//! Clients send them back in later calls. Only the other roles can tell these from made-up ones.

use std::{collections::BTreeSet, time::Duration};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use holdfast_types::{ChannelId, Timestamp};

use crate::Proxy;

/// How long to wait for roles that do not answer.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Whether `ts` is at or before the present, or a timestamp of this cluster.
pub(crate) async fn is_issued(proxy: &Proxy, ts: Timestamp) -> bool {
    // A client that uses its own clock need not wait until a corrected one is trusted here.
    let present = proxy.clock.unix_ms().max(proxy.clock.machine_ms());
    ts.unix_ms() <= present || newest(proxy, ts).await >= ts
}

/// The newest timestamp of the coordinator and the channels that answer. Returns early with one
/// that is at least `enough`.
pub(crate) async fn newest(proxy: &Proxy, enough: Timestamp) -> Timestamp {
    let snapshot = proxy.snapshot();
    let channels: BTreeSet<ChannelId> = snapshot
        .collections()
        .flat_map(|meta| meta.shards.iter().copied())
        .collect();
    let mut answers = FuturesUnordered::new();
    answers.push(proxy.coordinator.timestamp());
    for channel in channels {
        let point = proxy.streams.point_of_channel(channel, Timestamp::ZERO);
        answers.push(async move { point.await.map(|point| point.ts) }.boxed());
    }
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    let mut newest = Timestamp::ZERO;
    while newest < enough
        && let Ok(Some(answer)) = tokio::time::timeout_at(deadline, answers.next()).await
    {
        newest = newest.max(answer.unwrap_or_default());
    }
    newest
}
