//! What a standby does: it applies a channel's log and manifests, as they come, to the same state
//! in memory that an owner has.
//!
//! A standby changes nothing: it never flushes, trims or stores anything.

use std::sync::Arc;

use futures::{StreamExt, stream::ReadyChunks};
use holdfast_runtime::MemoryKind;
use holdfast_storage::ManifestEvent;
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn, ManifestVersion, ShardId, Timestamp};
use holdfast_wal::{TailStream, WalEntry, WalError};
use tokio::time::MissedTickBehavior;

use crate::{
    channel_state::{ChannelState, Loaded, StateAt, Unlocker},
    checkpoint::Checkpoint,
    flush,
    node::Node,
    standby_reads::Followed,
    take_over::CHUNK_RECORDS,
};

/// Follows a channel until `stop` completes. It starts from the state in `held`, and leaves its
/// state there.
///
/// `reached` gets the state and its position whenever they change. `caught_up` is called once everything is
/// applied that was in the log at the start.
///
/// # Errors
/// A store is unavailable, or the state in `held` can't be used. Call this again after a pause.
pub(crate) async fn follow(
    id: ChannelId,
    node: &Arc<Node>,
    held: &mut Option<StateAt>,
    reached: impl Fn(Followed),
    caught_up: impl Fn(),
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    tokio::pin!(stop);
    let started = tokio::select! {
        () = &mut stop => return Ok(()),
        started = start(id, node, held) => started?,
    };
    let Started {
        state_at,
        mut entries,
        end,
    } = started;
    // The state is dropped after an error, unless it is put back into `held`.
    let StateAt {
        state,
        mut position,
        ..
    } = state_at;
    let put_back = |position| Some(StateAt::upto(Arc::clone(&state), position));
    let mut is_behind = true;
    // Up to `known_ts`, the state's highest timestamp may come from a manifest or a read instead of
    // a record.
    let known_ts = state.last_ts();
    let mut applied_ts = Timestamp::ZERO;
    let mut manifests = match node.components.manifests.watch(None).await {
        Ok(manifests) => manifests,
        Err(error) => {
            *held = put_back(position);
            return Err(error.into());
        }
    };
    let mut repaired = Box::pin(state.damage.repaired(&node.components.manifests));
    let mut unlocker = Unlocker::default();
    let mut tick = tokio::time::interval(node.options.maintenance_interval);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        reached(Followed {
            state: Arc::clone(&state),
            lsn: position,
            ts: applied_ts,
        });
        if is_behind && position >= end {
            is_behind = false;
            caught_up();
        }
        // Nothing is left half done: a branch that was chosen runs to completion before `stop` is
        // checked again. The exception is reading a manifest, which is applied completely or not at
        // all.
        tokio::select! {
            biased;
            () = &mut stop => break,
            event = manifests.next() => match event {
                Some(Ok(ManifestEvent::Moved { shard, version })) => {
                    let learnt = tokio::select! {
                        biased;
                        // The object store may not answer, and that must not delay a take-over. A
                        // manifest that is skipped now is read before the next flush.
                        () = &mut stop => break,
                        learnt = learn(node, &state, shard, version) => learnt,
                    };
                    if let Err(failure) = learnt {
                        if is_temporary(&failure) {
                            *held = put_back(position);
                        }
                        return Err(failure);
                    }
                }
                // The catalog reports this as well.
                Some(Ok(ManifestEvent::Removed { .. })) => {}
                Some(Err(error)) => {
                    *held = put_back(position);
                    return Err(error.into());
                }
                None => return Err(closed("metadata store")),
            },
            why = &mut repaired => return Err(why),
            _ = tick.tick() => {
                state.run_maintenance(position);
                state.forget_dropped_partitions()?;
                tokio::select! {
                    biased;
                    () = &mut stop => break,
                    () = unlocker.run(&state, position) => {}
                }
            }
            chunk = entries.next(), if has_free_memory(node) => {
                let chunk = chunk.ok_or_else(|| closed("log"))?;
                match apply(&state, chunk).await {
                    Ok(applied) => {
                        position = applied;
                        if state.last_ts() > known_ts {
                            applied_ts = state.last_ts();
                        }
                    }
                    Err(failure) => {
                        if is_temporary(&failure) {
                            *held = put_back(position);
                        }
                        return Err(failure);
                    }
                }
            }
        }
    }
    drop(repaired);
    let tail = Some(entries.into_inner());
    *held = Some(StateAt {
        state,
        position,
        tail,
    });
    Ok(())
}

struct Started {
    state_at: StateAt,
    entries: ReadyChunks<TailStream>,
    /// The end of the log at the start.
    end: Lsn,
}

/// Opens the log where `held` ends, or else at the checkpoint. `held` is taken only on success.
async fn start(
    id: ChannelId,
    node: &Arc<Node>,
    held: &mut Option<StateAt>,
) -> Result<Started, Failure> {
    let wal = &node.components.wal;
    let end = wal.committed(id).await?;
    if let Some(position) = held.as_ref().map(|state_at| state_at.position) {
        match wal.tail(id, position.next()).await {
            Ok(entries) => {
                let state_at = held.take().expect("`held` was checked above");
                return Ok(Started {
                    state_at,
                    entries: entries.ready_chunks(CHUNK_RECORDS),
                    end,
                });
            }
            // This node fell so far behind that the log was trimmed, or the log has lost records.
            Err(WalError::Trimmed { .. } | WalError::BeyondEnd { .. }) => {}
            Err(error) => return Err(error.to_failure()),
        }
    }
    let replay_after = Checkpoint::read(&*node.components.meta, id).await?;
    let Loaded { state_at, entries } = Loaded::load(id, node, replay_after, None).await?;
    *held = None;
    Ok(Started {
        state_at,
        entries: entries.ready_chunks(CHUNK_RECORDS),
        end,
    })
}

async fn apply(
    state: &Arc<ChannelState>,
    chunk: Vec<Result<WalEntry, WalError>>,
) -> Result<Lsn, Failure> {
    let chunk = chunk.into_iter().collect::<Result<Vec<_>, _>>()?;
    let reached = chunk.last().map_or(Lsn(0), |entry| entry.lsn);
    state.replay(chunk).await?;
    Ok(reached)
}

/// Reads a newer manifest, if its shard is on this channel.
async fn learn(
    node: &Node,
    state: &ChannelState,
    id: ShardId,
    version: ManifestVersion,
) -> Result<(), Failure> {
    if state.damage.has(id) {
        return Ok(());
    }
    let shard = match state.shard(id) {
        Some(shard) => shard,
        None => {
            let catalog = node.components.catalog.snapshot();
            let here = catalog
                .collection(id.collection)
                .is_some_and(|meta| meta.shards.get(id.index as usize) == Some(&state.id));
            if !here {
                return Ok(());
            }
            state.shard_or_empty(id)
        }
    };
    let manifests = &node.components.manifests;
    match flush::learn(manifests, &shard, version, &*node.components.clock).await {
        // The collection was dropped meanwhile.
        Err(_) if manifests.version(id).await? == ManifestVersion(0) => Ok(()),
        learnt => learnt,
    }
}

/// Whether the state can still be used after this failure.
fn is_temporary(failure: &Failure) -> bool {
    failure.code == Code::Unavailable
}

/// Whether there is enough memory to keep applying the log. If not, the standby waits for the
/// owner's next flush to free some, so that this node keeps memory for its own writes.
fn has_free_memory(node: &Node) -> bool {
    let budget = &node.components.budget;
    budget.used(MemoryKind::Growing) < budget.available(MemoryKind::Growing) / 20 * 17
}

fn closed(what: &str) -> Failure {
    Failure::new(Code::Unavailable, format!("the {what} is closed"))
}
