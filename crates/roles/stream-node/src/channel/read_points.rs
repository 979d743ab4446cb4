//! Points to read at.
//!
//! Another node may have taken the channel over without this one knowing. The writes that the new
//! owner acknowledged have timestamps above every record that is applied here, and above the
//! [watermark](crate::watermark), so a read at or below those misses nothing. For any other read
//! the log is asked first whether this node is still its writer.

use std::sync::Arc;

use holdfast_node_api::read::Guarantee;
use holdfast_types::{Code, Coded, Failure, Timestamp};
use holdfast_wal::AppendError;

use super::{Applied, Channel, StopReason};

impl Channel {
    /// Returns a point that satisfies `guarantee`. For an exact guarantee the timestamp of the
    /// point is that of the guarantee or higher, and no record will get such a timestamp or a lower
    /// one any more, not even after a restart.
    pub(crate) async fn read_point(
        self: &Arc<Self>,
        guarantee: Guarantee,
    ) -> Result<Applied, Failure> {
        let wanted = match guarantee {
            Guarantee::Strong => {
                self.confirm_ownership().await?;
                return Ok(self.applied());
            }
            Guarantee::AtLeast(ts) | Guarantee::Exactly(ts) => ts,
        };
        let now = self.applied();
        if now.ts >= wanted {
            return Ok(now);
        }
        let horizon = self.node.components.clock.unix_ms()
            + u64::try_from(self.node.options.future_read_max.as_millis()).unwrap_or(u64::MAX);
        if wanted.unix_ms() > horizon {
            return Err(Failure::invalid(format!(
                "guarantee_timestamp: {wanted} is {} ms ahead of the server's clock",
                wanted
                    .unix_ms()
                    .saturating_sub(self.node.components.clock.unix_ms())
            )));
        }
        match guarantee {
            // A later owner starts above the covered timestamp, so none of its records is missing.
            Guarantee::Exactly(_) => self.cover(wanted).await?,
            Guarantee::AtLeast(_) | Guarantee::Strong => self.confirm_ownership().await?,
        }
        self.close_timestamp(wanted).await?;
        if let Guarantee::Exactly(_) = guarantee {
            self.applied.send_if_modified(|a| {
                let behind = a.ts < wanted;
                a.ts = a.ts.max(wanted);
                behind
            });
        }
        Ok(self.applied())
    }

    /// Makes sure that this node was still the owner at some moment after this call began. So every
    /// write that was acknowledged before the call was acknowledged here, or before this node took
    /// over.
    async fn confirm_ownership(&self) -> Result<(), Failure> {
        match self.writer.confirm().await {
            Ok(()) => Ok(()),
            Err(error) => {
                if let AppendError::Fenced { .. } = error {
                    self.stop_writes(StopReason::Fenced);
                }
                Err(error.to_failure())
            }
        }
    }

    /// Makes sure that every new timestamp is above `ts`, and waits until the records before that
    /// are applied. Then no record at or below `ts` is missing.
    pub(crate) async fn close_timestamp(&self, ts: Timestamp) -> Result<(), Failure> {
        let barrier = {
            let sequencer = self.lock_sequencer();
            self.node.hlc.observe(ts);
            sequencer.issued
        };
        let mut applied = self.applied.subscribe();
        applied
            .wait_for(|a| a.sequence >= barrier)
            .await
            .map_err(|_| Failure::new(Code::Unavailable, "the server is shutting down"))?;
        let undecided = self.undecided.get();
        match self.broken.get().or(undecided) {
            Some(why) => Err(why.clone()),
            None => Ok(()),
        }
    }
}
