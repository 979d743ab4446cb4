//! Sends changes of keys, and makes sure that no record overtakes a definition that it needs.
//!
//! The metadata store tells which definitions there are. While it is down, writes are still
//! acknowledged, so the owner of the channel tells which ones it knows.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use holdfast_meta::{
    Changes, Expect, MetaError, Txn, TxnOutcome, WatchStream, keys, topology::Group,
};
use holdfast_node_api::stream_node::ChannelCheck;
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_types::Failure;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{Feed, POINT_MAX, Watermark, is_sent};
use crate::forwarding::BARRIER;

/// How long records wait for the metadata store before the owner is asked.
const PATIENCE: Duration = Duration::from_millis(200);
/// Timeout for the metadata store and for the channel's owner, once [`PATIENCE`] has passed.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The changes of the metadata after the base.
pub(super) struct Watch {
    pub(super) changes: WatchStream,
    /// All changes up to this revision were sent.
    pub(super) revision: u64,
    /// The metadata store has failed to answer, and has sent no change since.
    is_store_down: bool,
    group: Group,
    watermark: Watermark,
}

impl Watch {
    pub(super) fn new(
        changes: WatchStream,
        revision: u64,
        group: &Group,
        watermark: Watermark,
    ) -> Self {
        Self {
            changes: read_ahead(changes),
            revision,
            is_store_down: false,
            group: group.clone(),
            watermark,
        }
    }
}

impl Feed {
    pub(super) async fn send_change(
        &self,
        watch: &mut Watch,
        change: Option<Result<Changes, MetaError>>,
    ) -> Result<(), Failure> {
        let ended = || MetaError::Closed("its watch has ended".to_owned());
        let Changes { revision, events } = change.ok_or_else(ended)??;
        let mut keys = Vec::new();
        let mut is_awaited = false;
        let mut has_new_owner = false;
        for event in events {
            if is_sent(&event.key) {
                let key = event.key;
                let value = event.value;
                keys.push(pb::ReplicatedKey { key, value });
            } else if watch.watermark.is_start(&event.key) {
                has_new_owner = true;
            } else if event.key == BARRIER {
                is_awaited = true;
            } else if let Some(value) = event.value.filter(|_| event.key == keys::TOPOLOGY) {
                is_awaited = true;
                self.send(Body::Topology(value)).await?;
            }
        }
        if has_new_owner {
            // The site gets that owner's records too, so they must not count as lost ones.
            watch.watermark.advance().await;
        }
        if keys.iter().any(|it| it.key.starts_with(keys::IMPORTS)) {
            // Send the log ends first, so that the standby site can tell when it has the rows that
            // the import counts.
            let revision = watch.revision;
            let points = self.points(&watch.group, POINT_MAX).await;
            self.send(Body::Progress(pb::ReplicationProgress { points, revision }))
                .await?;
        }
        if is_awaited || !keys.is_empty() {
            let watermark = watch.watermark.advance_for(&keys).await;
            self.send(Body::Change(pb::ReplicatedKeys {
                revision,
                keys,
                watermark,
            }))
            .await?;
        }
        watch.revision = revision;
        watch.is_store_down = false;
        Ok(())
    }

    /// Sends every definition that the records of a channel have needed so far. It does not give up,
    /// because a new stream could send none without the metadata store.
    pub(super) async fn send_definitions(
        &self,
        watch: &mut Watch,
        channel: u32,
    ) -> Result<(), Failure> {
        if !watch.is_store_down && self.send_stored(watch, PATIENCE).await? {
            return Ok(());
        }
        watch.is_store_down = true;
        while !self.send_known(watch, channel).await?
            && !self.send_stored(watch, ANSWER_MAX).await?
        {
            sleep(PATIENCE).await;
        }
        Ok(())
    }

    /// Sends every definition that was stored before the call. False if the store does not answer.
    async fn send_stored(&self, watch: &mut Watch, limit: Duration) -> Result<bool, Failure> {
        let meta = &self.region.meta;
        let Ok(Ok(present)) = timeout(limit, meta.range(keys::CLUSTER_ID)).await else {
            return Ok(false);
        };
        while watch.revision < present.revision {
            let change = match watch.changes.next().now_or_never() {
                Some(change) => change,
                None => {
                    // Revisions that others use in a shared store never arrive.
                    let unchanged =
                        Txn::new().expect(keys::CATALOG, Expect::NoPutAfter(watch.revision));
                    match timeout(limit, meta.txn(unchanged)).await {
                        Ok(Ok(TxnOutcome::Done { .. })) => return Ok(true),
                        Ok(Ok(TxnOutcome::Failed)) => {}
                        Ok(Err(_)) | Err(_) => return Ok(false),
                    }
                    let Ok(change) = timeout(limit, watch.changes.next()).await else {
                        return Ok(false);
                    };
                    change
                }
            };
            self.send_change(watch, change).await?;
        }
        Ok(true)
    }

    /// Sends every definition that the owner of a channel knows. False if it does not answer.
    async fn send_known(&self, watch: &mut Watch, channel: u32) -> Result<bool, Failure> {
        let check = ChannelCheck {
            channel,
            wait_ms: 0,
        };
        let asking = self.region.streams.check_channel(&check);
        let Ok(Ok(known)) = timeout(ANSWER_MAX, asking).await else {
            return Ok(false);
        };
        while watch.revision < known.revision {
            let change = watch.changes.next().await;
            self.send_change(watch, change).await?;
        }
        Ok(true)
    }
}

/// Polls a watch in a separate task. If a slow reader left the watch halfway through a change, it
/// could hold a lock of the mirror, and block definition changes.
fn read_ahead(mut changes: WatchStream) -> WatchStream {
    let (ahead, mut read) = mpsc::channel(1);
    drop(tokio::spawn(async move {
        let reading = async {
            while let Some(change) = changes.next().await
                && ahead.send(change).await.is_ok()
            {}
        };
        tokio::select! {
            () = ahead.closed() => {}
            () = reading => {}
        }
    }));
    stream::poll_fn(move |context| read.poll_recv(context)).boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_nobody_polls_keeps_no_lock() {
        let lock = Arc::new(tokio::sync::Mutex::new(()));
        let held = Arc::clone(&lock);
        let (settle, settled) = tokio::sync::oneshot::channel::<()>();
        let settling = stream::once(async move {
            let _mirror = held.lock().await;
            settled.await.unwrap();
            let events = Vec::new();
            Ok(Changes {
                revision: 1,
                events,
            })
        });
        let mut changes = read_ahead(settling.boxed());
        assert!(changes.next().now_or_never().is_none());
        while lock.try_lock().is_ok() {
            tokio::task::yield_now().await;
        }
        settle.send(()).unwrap();
        let freed = tokio::time::timeout(Duration::from_secs(1), lock.lock()).await;
        assert!(freed.is_ok());
        assert_eq!(changes.next().await.unwrap().unwrap().revision, 1);
    }
}
