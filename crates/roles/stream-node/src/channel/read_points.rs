//! Points to read at.
//!
//! Another node may have taken the channel over without this one knowing. The writes that the new
//! owner acknowledged have timestamps above every record that is applied here, and above the
//! [watermark](crate::watermark), so a read at or below those misses nothing. For any other read
//! the log is asked first whether this node is still its writer.

use std::sync::Arc;

use holdfast_node_api::read::Guarantee;
use holdfast_types::{Code, Coded, Failure, Lsn, Timestamp};
use holdfast_wal::AppendError;

use super::{Applied, Channel, StopReason};

/// The highest issued timestamp that this node accepts, in the year 3084. The limit leaves room for
/// timestamps to keep rising.
const ISSUED_MAX: Timestamp = Timestamp(u64::MAX / 2);

impl Channel {
    /// Returns a point that satisfies `guarantee`. For an exact guarantee the timestamp of the
    /// point is that of the guarantee or higher, and no record will get such a timestamp or a lower
    /// one any more, not even after a restart.
    pub(crate) async fn read_point(
        self: &Arc<Self>,
        guarantee: Guarantee,
    ) -> Result<Applied, Failure> {
        if self.is_followed() {
            return Box::pin(self.followed_point(guarantee)).await;
        }
        let wanted = match guarantee {
            Guarantee::Strong => {
                self.confirm_ownership().await?;
                return Ok(self.applied());
            }
            Guarantee::AtLeast(ts) | Guarantee::Issued(ts) | Guarantee::Exactly(ts) => ts,
        };
        let now = self.applied();
        if now.ts >= wanted {
            // Bounded staleness asks for a time. A timestamp that is ahead does not show that this
            // node has been the owner until then.
            let names_a_time = matches!(guarantee, Guarantee::AtLeast(ts) if ts.unix_ms() > 0);
            if names_a_time && self.lead_ms(now.ts).is_some() {
                self.confirm_ownership().await?;
                return Ok(self.applied());
            }
            return Ok(now);
        }
        match guarantee {
            Guarantee::Issued(_) => self.accept_issued(wanted)?,
            _ => self.check_not_in_future(wanted)?,
        }
        match guarantee {
            // A later owner starts above the covered timestamp, so none of its records is missing.
            Guarantee::Exactly(_) => self.cover(wanted).await?,
            Guarantee::AtLeast(_) | Guarantee::Issued(_) | Guarantee::Strong => {
                self.confirm_ownership().await?;
            }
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

    /// Like [`Self::read_point`] at exactly `ts`, for a timestamp that a cluster has issued.
    pub(crate) async fn issued_point(self: &Arc<Self>, ts: Timestamp) -> Result<Applied, Failure> {
        self.accept_issued(ts)?;
        self.read_point(Guarantee::Exactly(ts)).await
    }

    /// Checks that this node has every record of a point that it, or another owner, has returned. A
    /// node that lacks one was replaced and has not noticed yet.
    pub(crate) fn check_applied(&self, lsn: Lsn) -> Result<(), Failure> {
        let applied = self.applied().lsn;
        if lsn <= applied {
            return Ok(());
        }
        let problem = format!(
            "channel {} has another owner: the read needs record {lsn}, and this node ends at {applied}",
            self.id
        );
        Err(Failure::new(Code::NotOwner, problem))
    }

    pub(super) fn accept_issued(&self, ts: Timestamp) -> Result<(), Failure> {
        if ts > ISSUED_MAX {
            return Err(Failure::invalid(format!(
                "timestamp {ts} is {}, which is no plausible time",
                ts.to_utc()
            )));
        }
        self.node.hlc.observe(ts);
        Ok(())
    }

    /// Rejects a read timestamp that this node has not reached and its clock is not about to reach.
    /// A read pushes all later timestamps above its own.
    pub(super) fn check_not_in_future(&self, ts: Timestamp) -> Result<(), Failure> {
        match self.lead_ms(ts) {
            Some(lead) if ts > self.node.hlc.last() => Err(Failure::invalid(format!(
                "guarantee_timestamp: {ts} is {lead} ms ahead of the server's clock"
            ))),
            _ => Ok(()),
        }
    }

    /// How far `ts` is ahead of the clock, if that is more than `future_read_max`.
    fn lead_ms(&self, ts: Timestamp) -> Option<u64> {
        let now_ms = self.node.components.clock.unix_ms();
        let lead = ts.unix_ms().saturating_sub(now_ms);
        (u128::from(lead) > self.node.options.future_read_max.as_millis()).then_some(lead)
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
        if self.is_followed() {
            return Box::pin(self.reach(ts)).await;
        }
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
