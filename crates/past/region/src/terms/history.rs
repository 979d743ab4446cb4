//! Checks that the primary has everything that this site has. A primary started from an earlier
//! copy of its disks reuses positions and revisions for other changes, in the same term.

use std::time::Duration;

use futures::future::try_join_all;
use holdfast_meta::{
    FormatLevel,
    topology::{Fork, Group, Topology, UNKNOWN_REVISION},
};
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_runtime::Backoff;
use holdfast_sites::failure_of;
use holdfast_storage::Digest;
use holdfast_stream_node::Sent;
use holdfast_types::{ChannelId, Code, Failure, Lsn};

use super::{known_group, machine::HOLD_MAX, peer::Peer, store, transitions::changed, within};
use crate::{Followed, Region, copy::client, watermark::Watermark};

/// How long a comparison waits for the stream, and the pauses between two looks at it.
const BARRIER_MAX: Duration = Duration::from_secs(5);
const POLLS: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

impl Region {
    /// The position and the hash of the last record of a channel that this site follows.
    pub(crate) async fn last_record(
        &self,
        channel: ChannelId,
    ) -> Result<pb::ReplicatedEnd, Failure> {
        let end = self.log_end(channel).await?;
        let digest = self.digest_of_record(channel, end).await?;
        Ok(pb::ReplicatedEnd {
            channel: channel.0,
            lsn: end.0,
            blake3: digest.map(|it| it.0.to_vec()).unwrap_or_default().into(),
        })
    }

    /// The last record of each channel of a group that this site follows.
    pub(crate) async fn last_records_here(
        &self,
        group: &Group,
    ) -> Result<Vec<pb::ReplicatedEnd>, Failure> {
        let mut ends = Vec::new();
        for channel in self.channels_of(group) {
            ends.push(self.last_record(channel));
        }
        try_join_all(ends).await
    }

    /// Has the primary of a group compare its logs with those here, as it does for a follower that
    /// connects. The follower itself may not have noticed yet that the primary has restarted.
    ///
    /// # Errors
    /// `Corrupt` or `SnapshotTooOld` if this site can't follow the primary. Other failures may be
    /// transient.
    pub(super) async fn compare_history(&self, name: &str) -> Result<(), Failure> {
        let (topology, group) = known_group(&self.catalog, name)?;
        // Read our revision before the primary reads its own, so that ours is not ahead merely by
        // being read later.
        let followed = self.followed(name).await?.unwrap_or_default();
        let after = self.last_records_here(&group).await?;
        let request = pb::FollowRequest {
            topology: topology.to_bytes(),
            group: name.to_owned(),
            only_compares: true,
            newest_level: FormatLevel::NEWEST.number(),
            ..followed.request(group.term, after)
        };
        let address = self.fence.peer(&topology, group.primary)?.site.address;
        let failed = |status: tonic::Status| failure_of(&address, &status);
        let mut client = client(self.fence.link.connect(&address)?);
        let mut messages = client.follow(request).await.map_err(failed)?.into_inner();
        while let Some(message) = messages.message().await.map_err(failed)? {
            if let Some(Body::BaseEnd(end)) = message.body {
                if !end.is_barrier {
                    return check_revision(&followed, group.term, end.revision);
                }
                check_revision(&followed, group.term, end.revision.saturating_sub(1))?;
                let arriving = self.wait_for_barrier(&group, end.revision);
                return within(BARRIER_MAX, "its stream", arriving).await;
            }
        }
        Err(Failure::new(Code::Unavailable, "the primary is stopping"))
    }

    /// Waits until a new revision has arrived. Before that, the one that is stored here may be from
    /// before a rollback, and would confirm definitions that were never sent.
    async fn wait_for_barrier(&self, group: &Group, revision: u64) -> Result<(), Failure> {
        let mut polls = POLLS;
        loop {
            let now = self.followed(&group.name).await?.unwrap_or_default();
            if now.is_connected && now.term == group.term && now.revision >= revision {
                return Ok(());
            }
            polls.wait().await;
        }
    }

    /// Moves the fork of a fenced site back to the last changes that its primary has too, so that all
    /// others are salvaged. Returns whether it has moved.
    pub(super) async fn correct_fork(
        &self,
        topology: &Topology,
        group: &Group,
        diverged: &Fork,
    ) -> Result<bool, Failure> {
        let primary = self.fence.peer(topology, group.primary)?;
        let sent = Sent::new(group, diverged.term, diverged.primary);
        let mut fork = diverged.clone();
        for channel in self.channels_of(group) {
            let Some(position) = fork.positions.get_mut(&channel) else {
                continue;
            };
            let start = sent.start(&*self.meta, channel).await?;
            // A trimmed record counts as different if this site can't have sent it.
            let is_unsent = |lsn| start.is_some_and(|start| start.after.0 < lsn);
            let mut same = 0_u64;
            let mut other = self.log_end(channel).await?.0.min(position.0);
            let differs = self.differs(&primary, channel, other).await?;
            if !differs.unwrap_or(is_unsent(other)) {
                continue;
            }
            while other - same > 1 {
                let middle = same.midpoint(other);
                let differs = self.differs(&primary, channel, middle).await?;
                if differs.unwrap_or(is_unsent(middle)) {
                    other = middle;
                } else {
                    same = middle;
                }
            }
            *position = Lsn(same);
        }
        if fork.revision != UNKNOWN_REVISION {
            let watermark = Watermark::new(self, group, fork.primary)?;
            fork.revision = watermark.shared(fork.revision).await?;
        }
        if fork == *diverged {
            return Ok(false);
        }
        tracing::warn!(?fork, "the sites differ from before the failover");
        let next = changed(group, |next| next.failover.diverged = Some(fork));
        store(&self.catalog, group, next).await.map(|_| true)
    }

    /// Whether the sites have different records at this position; `None` if one of them has none.
    async fn differs(
        &self,
        peer: &Peer,
        channel: ChannelId,
        lsn: u64,
    ) -> Result<Option<bool>, Failure> {
        let comparing = async {
            let Some(ours) = self.digest_of_record(channel, Lsn(lsn)).await? else {
                return Ok(None);
            };
            let request = pb::ReadRecordsRequest {
                channel: channel.0,
                first: lsn,
                last: lsn,
            };
            let mut client = peer.client();
            let theirs = peer.answer(HOLD_MAX, client.read_records(request)).await?;
            Ok::<_, Failure>(theirs.payloads.first().map(|it| Digest::of(it) != ours))
        };
        match comparing.await {
            Err(gone) if matches!(gone.code, Code::SnapshotTooOld | Code::Corrupt) => Ok(None),
            compared => compared,
        }
    }
}

/// Fails if this site has followed `term` beyond the primary's `present` revision. The next full
/// set of metadata keys from the primary clears that.
fn check_revision(followed: &Followed, term: u64, present: u64) -> Result<(), Failure> {
    if followed.term != term || followed.revision <= present {
        return Ok(());
    }
    let problem = "the metadata of the primary has gone back to an earlier revision";
    Err(Failure::new(Code::Unavailable, problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_that_the_primary_has_not_reached_confirms_nothing() {
        let followed = Followed {
            term: 2,
            revision: 70,
            ..Followed::default()
        };
        let refused = check_revision(&followed, 2, 69).unwrap_err();
        assert_eq!(refused.code, Code::Unavailable);
        assert_eq!(check_revision(&followed, 2, 70), Ok(()));
        // Each site counts its own revisions.
        assert_eq!(check_revision(&followed, 3, 5), Ok(()));
    }
}
