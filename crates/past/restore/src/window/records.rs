//! The records of a channel up to a timestamp of the window.

use holdfast_history::Reader;
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Lsn, Timestamp};

use super::Window;

impl Window {
    /// The records of some collections, each after a position, at least up to `until`. From now on,
    /// all records of the channel are later than that.
    pub(super) async fn records(
        &self,
        channel: ChannelId,
        wanted: Vec<(CollectionId, Lsn)>,
        until: Timestamp,
    ) -> Result<Reader, Failure> {
        let end = self.streams.point_of_channel(channel, until).await?;
        let archive = self.history.archive(channel).await?;
        let after = wanted
            .iter()
            .map(|(_, after)| *after)
            .min()
            .unwrap_or_default();
        let archive = archive.for_collections(wanted);
        let reader = Reader::new(&self.wal, channel, after.next(), async { Ok(archive) });
        Ok(reader.until(end.lsn))
    }
}

/// Reports a missing record as damage, because the window keeps all records after its bases.
pub(super) fn gap_as_damage(failure: Failure) -> Failure {
    if failure.code != Code::SnapshotTooOld {
        return failure;
    }
    let problem = format!(
        "{}: objects were deleted, or stream_node.archive was off",
        failure.message
    );
    Failure::new(Code::Corrupt, problem)
}
