//! Checks that the primary has all that this site has. One that was started from an earlier copy of
//! its disks gives the same positions and revisions to other changes, in the same term.

use futures::future::try_join_all;
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_sites::failure_of;
use holdfast_types::{ChannelId, Code, Failure};

use super::known_group;
use crate::{Followed, Region, copy::client};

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

    /// Has the primary of a group compare its logs with those here, as it does for a follower that
    /// connects. The follower itself may not have noticed yet that the primary has restarted.
    ///
    /// # Errors
    /// `Corrupt` or `SnapshotTooOld` if this site can't follow it. Other failures may pass.
    pub(super) async fn compare_history(&self, name: &str) -> Result<(), Failure> {
        let (topology, group) = known_group(&self.catalog, name)?;
        // Before the primary reads its revision, so that this is not ahead just by being newer.
        let followed = self.followed(name).await?.unwrap_or_default();
        let mut ends = Vec::new();
        for channel in self.channels_of(&group) {
            ends.push(self.last_record(channel));
        }
        let after = try_join_all(ends).await?;
        let request = pb::FollowRequest {
            topology: topology.to_bytes(),
            group: name.to_owned(),
            after,
            is_seeding: false,
            only_compares: true,
        };
        let address = self.fence.peer(&topology, group.primary)?.site.address;
        let failed = |status: tonic::Status| failure_of(&address, &status);
        let mut client = client(self.fence.link.connect(&address)?);
        let mut messages = client.follow(request).await.map_err(failed)?.into_inner();
        while let Some(message) = messages.message().await.map_err(failed)? {
            if let Some(Body::BaseEnd(end)) = message.body {
                return check_revision(&followed, group.term, end.revision);
            }
        }
        Err(Failure::new(Code::Unavailable, "the primary is stopping"))
    }
}

/// Fails while this site has followed a term beyond the present revision of its primary. That ends
/// with the next base.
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
