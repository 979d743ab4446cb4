//! Taking a channel over: claim it, recover its log, apply the rest of it, open it.
//!
//! The claim decides who may change what the owner keeps in the metadata store; the log's epoch
//! decides who may append. Both fence the previous owner, whether it still runs or not.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use holdfast_meta::EpochClaim;
use holdfast_storage::second_bucket::start_of_owner;
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn};
use holdfast_wal::{WalEntry, WalError};
use tokio::task::JoinHandle;

use crate::{
    channel::{Channel, ChannelParts, SiteRole},
    channel_state::{ChannelState, Loaded, StateAt},
    checkpoint::Checkpoint,
    claim::Claim,
    metrics,
    node::Node,
    sent::{Start, note_start},
    watermark::Watermark,
};

/// Maximum records that are decoded and applied together. Each batch makes two threads wait for
/// each other. That costs nothing on an idle machine, and tens of milliseconds on one where dozens
/// of threads compete for each core.
pub(crate) const CHUNK_RECORDS: usize = 1_024;

/// A channel that is open for writes.
pub(crate) struct Opened {
    pub(crate) channel: Arc<Channel>,
    /// The task that applies what is written.
    pub(crate) applier: JoinHandle<()>,
    /// How many records were read from the log.
    pub(crate) records: u64,
}

/// Why a take-over failed.
pub(crate) struct TakeOverFailure {
    pub(crate) failure: Failure,
    /// The claim, if it succeeded before the failure.
    pub(crate) claim: Option<Claim>,
    /// The log takes no writer until the process is restarted.
    pub(crate) is_final: bool,
}

impl From<Failure> for TakeOverFailure {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            claim: None,
            is_final: false,
        }
    }
}

/// Takes the channel over, starting from the state in `held`, or else from the checkpoint.
///
/// # Errors
/// The log or a manifest is damaged, or a store is unavailable. `held` is kept if it is still
/// usable.
///
/// # Cancel safety
/// Not cancel safe: the channel may be left without an owner until it is taken over again.
pub(crate) async fn take_over(
    id: ChannelId,
    node: &Arc<Node>,
    held: &mut Option<StateAt>,
) -> Result<Opened, TakeOverFailure> {
    let mut watch = Stopwatch::start(node);
    let meta = &node.components.meta;
    let role = node.site_role(id);
    let (mut claim, before) = Claim::take_from(meta, id, &node.owner, role.first_epoch).await?;
    let opened = async {
        claim.read_last_move().await?;
        watch.lap("claim");
        open(id, node, held, (&claim, role), before, watch).await
    }
    .await;
    // If this node was the owner before, it has to know that the newer claim is its own.
    opened.map_err(|refused| TakeOverFailure {
        claim: Some(claim),
        ..refused
    })
}

/// Opens a channel that was claimed; `before` is the claim of the previous owner.
async fn open(
    id: ChannelId,
    node: &Arc<Node>,
    held: &mut Option<StateAt>,
    (claim, role): (&Claim, SiteRole),
    before: Option<EpochClaim>,
    mut watch: Stopwatch<'_>,
) -> Result<Opened, TakeOverFailure> {
    // From here on the previous owner can't change what it stored.
    let (recovered, stored) =
        tokio::join!(node.components.wal.open_writer(id, claim.epoch()), async {
            tokio::try_join!(
                Checkpoint::open(claim.clone()),
                Watermark::open(claim.clone())
            )
        });
    let (writer, last) = recovered.map_err(|error| TakeOverFailure {
        is_final: matches!(error, WalError::Poisoned | WalError::Closed),
        ..error
            .to_failure()
            .within(format_args!("channel {id}"))
            .into()
    })?;
    let (checkpoint, watermark) = stored?;
    let start = start_of_owner(claim.store(), id, last).await;
    if let Some((key, payload)) = start.map_err(Failure::from)? {
        claim.put(key, &payload).await?;
    }
    watch.lap("recover");
    let was_hot = held.is_some();
    let replay_after = checkpoint.stored().await;
    let hot = match held.take() {
        Some(state_at) => catch_up(node, state_at, last).await,
        None => None,
    };
    let (state_at, records) = match hot {
        Some(done) => done,
        None => {
            let Loaded { state_at, entries } =
                Loaded::load(id, node, replay_after, Some(last)).await?;
            let records = replay(&state_at.state, entries, state_at.position, last).await?;
            (state_at, records)
        }
    };
    watch.lap("replay");
    let StateAt { state, .. } = state_at;
    state.forget_dropped_partitions()?;
    // New records must get timestamps above those of the records before the checkpoint, of the
    // reads that earlier owners have answered, and of earlier terms. Otherwise a write could appear
    // in the past of a read.
    state.observe(replay_after.ts);
    let topology = node.components.catalog.snapshot().topology().cloned();
    if let Some(topology) = topology {
        let ts = state.last_ts();
        note_start(claim, &topology, Start { after: last, ts }).await?;
    }
    let floor = watermark.ceiling().max(role.since);
    if role.is_home {
        state.observe(floor);
    } else {
        // The primary's records may still arrive with timestamps below `floor`.
        node.hlc.observe(floor);
    }
    let (channel, applier) = Channel::start(ChannelParts {
        state_at: StateAt::upto(state, last),
        role,
        claim: claim.clone(),
        watermark,
        checkpoint,
        writer,
    });
    watch.lap("open");
    let [claimed, recovered, replayed, opened] = watch.laps;
    tracing::info!(
        channel = %id, epoch = %channel.epoch, before = before.as_ref().map_or("none", |b| &b.owner), was_hot,
        is_followed = !role.is_home,
        checkpoint = %replay_after.lsn, last = %last, records, claim = ?claimed, recover = ?recovered, replay = ?replayed,
        open = ?opened, "took over"
    );
    metrics::replayed(id.0, records);
    Ok(Opened {
        channel,
        applier,
        records,
    })
}

/// Applies the rest of the log up to `last` to a standby's state. `None` if the state can't be
/// used.
async fn catch_up(node: &Node, state_at: StateAt, last: Lsn) -> Option<(StateAt, u64)> {
    let StateAt {
        state,
        position,
        tail,
    } = state_at;
    if position > last {
        // The state has a record that the recovered log lacks. The next write would get the same
        // position, and reads would show rows that a restart loses.
        tracing::error!(
            channel = %state.id, %position, %last,
            "this standby stream-node had applied a record that the log does not have; discarding its state \
             and replaying the log"
        );
        metrics::ahead_of_log();
        return None;
    }
    // The open reader gets the last records without searching for them, but not if the log-node
    // that it reads from has failed. So a second reader is opened.
    let new_reader = node.components.wal.tail(state.id, position.next());
    let new_reader = stream::once(new_reader).try_flatten();
    let entries = merge_readers(position, stream::iter(tail).flatten(), new_reader);
    match replay(&state, entries, position, last).await {
        Ok(records) => Some((StateAt::upto(state, position), records)),
        Err(error) => {
            tracing::warn!(
                channel = %state.id, %position, %last, %error,
                "the state of this standby stream-node could not be completed; discarding it and replaying \
                 the log"
            );
            None
        }
    }
}

/// Merges two readers of the same log: each record after `position` once. An error of the first
/// reader is ignored, because the second one hits it too.
fn merge_readers(
    position: Lsn,
    open_reader: impl Stream<Item = Result<WalEntry, WalError>>,
    new_reader: impl Stream<Item = Result<WalEntry, WalError>>,
) -> impl Stream<Item = Result<WalEntry, WalError>> {
    let open_reader = open_reader.take_while(|entry| future::ready(entry.is_ok()));
    let mut reached = position;
    stream::select(open_reader, new_reader).filter(move |entry| {
        let lsn = entry.as_ref().map_or(Lsn(u64::MAX), |entry| entry.lsn);
        let is_new = lsn > reached;
        if entry.is_ok() {
            reached = reached.max(lsn);
        }
        future::ready(is_new)
    })
}

/// Applies the records after `position` up to `last`, in batches. Shards skip what their manifest
/// covers.
async fn replay(
    state: &Arc<ChannelState>,
    entries: impl Stream<Item = Result<WalEntry, WalError>>,
    position: Lsn,
    last: Lsn,
) -> Result<u64, Failure> {
    // A reader of the log waits for the next record, and none comes until this take-over is done.
    if position >= last {
        return Ok(0);
    }
    let mut chunks = pin!(entries.ready_chunks(CHUNK_RECORDS));
    let mut records = 0;
    while let Some(chunk) = chunks.next().await {
        let mut chunk = chunk.into_iter().collect::<Result<Vec<_>, _>>()?;
        // Another node may have taken over and written since. This one then continues as its
        // standby from `last`, and would apply later records twice.
        chunk.retain(|entry| entry.lsn <= last);
        records += chunk.len() as u64;
        let reached = chunk.last().map_or(Lsn(0), |entry| entry.lsn);
        state.replay(chunk).await?;
        if reached >= last {
            return Ok(records);
        }
    }
    Err(Failure::new(
        Code::Corrupt,
        format!("the log of channel {} ended before record {last}", state.id),
    ))
}

/// Measures how long each phase takes.
struct Stopwatch<'n> {
    node: &'n Node,
    at: Duration,
    laps: [Duration; 4],
    done: usize,
}

impl<'n> Stopwatch<'n> {
    fn start(node: &'n Node) -> Self {
        Self {
            node,
            at: node.components.clock.monotonic(),
            laps: [Duration::ZERO; 4],
            done: 0,
        }
    }

    fn lap(&mut self, phase: &'static str) {
        let now = self.node.components.clock.monotonic();
        let took = now.saturating_sub(self.at);
        self.laps[self.done] = took;
        self.at = now;
        self.done += 1;
        metrics::took_over(phase, took.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_meta::keys;
    use holdfast_types::Epoch;

    use super::*;
    use crate::testing::{CHANNEL, node};

    #[tokio::test]
    async fn a_take_over_that_fails_after_opening_the_log_returns_its_claim() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(&dir).await;
        let (before, _) = Claim::take(&node.components.meta, CHANNEL, "test")
            .await
            .unwrap();
        let checkpoint = keys::channel_checkpoint(CHANNEL);
        before.put(checkpoint, b"damaged").await.unwrap();
        let refused = take_over(CHANNEL, &node, &mut None).await.err().unwrap();
        assert_eq!(refused.failure.code, Code::Corrupt);
        assert!(refused.claim.unwrap().is_current().await.unwrap());
    }

    #[tokio::test]
    async fn a_state_that_is_ahead_of_the_log_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(&dir).await;
        let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
        // The case, the position of the state, and whether it is used. The log is empty.
        let rows = [("at the end", 0, true), ("ahead", 1, false)];
        for (name, position, expected) in rows {
            let held = StateAt::upto(Arc::clone(&opened.channel.state), Lsn(position));
            let caught_up = catch_up(&node, held, Lsn(0)).await;
            assert_eq!(caught_up.is_some(), expected, "{name}");
        }
    }

    #[tokio::test]
    async fn merging_two_readers_does_not_wait_for_a_silent_or_failed_one() {
        let entry = |lsn| {
            Ok(WalEntry {
                lsn: Lsn(lsn),
                epoch: Epoch(1),
                payload: Bytes::new(),
            })
        };
        let all = || stream::iter((5..9).map(entry)).boxed();
        let failing = || {
            let closed = stream::iter([Err(WalError::Closed)]);
            stream::iter((5..7).map(entry)).chain(closed).boxed()
        };
        let silent = || stream::iter([entry(5)]).chain(stream::pending()).boxed();
        for (open_reader, new_reader) in [
            (all(), all()),
            (all(), silent()),
            (silent(), all()),
            (failing(), all()),
            (stream::empty().boxed(), all()),
        ] {
            let entries = merge_readers(Lsn(4), open_reader, new_reader).take(4);
            let lsns: Vec<u64> = entries.map(|entry| entry.unwrap().lsn.0).collect().await;
            assert_eq!(lsns, [5, 6, 7, 8]);
        }
        let entries = merge_readers(Lsn(4), failing(), failing());
        assert!(entries.collect::<Vec<_>>().await.pop().unwrap().is_err());
    }
}
