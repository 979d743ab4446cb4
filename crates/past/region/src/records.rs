//! The records of a channel: where they end, and all from any position on, from the log or, where that
//! is trimmed, from the archive.

use std::{sync::Arc, time::Duration};

use futures::stream::BoxStream;
use holdfast_history::Reader;
use holdfast_node_api::stream_node::ChannelPoint;
use holdfast_storage::archive::Archive;
use holdfast_stream_node::PrimarySite;
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Lsn, Timestamp};
use holdfast_wal::WalEntry;

use crate::{Primaries, Region, terms::within};

/// How long the primary may take to say where a channel ends.
const ASK_MAX: Duration = Duration::from_secs(10);

impl Region {
    /// A point of a channel that has every write acknowledged so far, at whichever site.
    ///
    /// A standby site always asks its primary. Its own clock does not tell what it lacks, because the
    /// primary's timestamps may be ahead of it.
    ///
    /// # Errors
    /// `Unavailable` if the channel's owner or its primary does not answer.
    pub async fn acknowledged(&self, channel: ChannelId) -> Result<ChannelPoint, Failure> {
        let mut ts = Timestamp::ZERO;
        if !self.catalog.snapshot().is_home(channel) {
            let primaries = Primaries::new(
                Arc::clone(&self.link),
                Arc::clone(&self.catalog),
                Arc::clone(&self.meta),
            );
            let theirs = within(ASK_MAX, "it", primaries.point(channel, ts)).await;
            let theirs = theirs.map_err(|failure| {
                let problem = format!(
                    "this site is a standby, and can't ask its primary for the newest writes: {failure}; try again, or at the primary"
                );
                Failure::new(Code::Unavailable, problem)
            })?;
            ts = theirs.ts;
        }
        self.streams.point_of_channel(channel, ts).await
    }

    /// The records of a channel from `from` on, without a gap, and then new ones as they come. The
    /// stream ends only after an error.
    ///
    /// # Errors
    /// As [`Reader::into_stream`].
    pub async fn records(
        &self,
        channel: ChannelId,
        from: Lsn,
    ) -> Result<BoxStream<'static, Result<WalEntry, Failure>>, Failure> {
        self.records_of(None, channel, from).await
    }

    /// Like [`Self::records`], for a reader that needs `only` some collections. Purged records of
    /// other collections then read as empty writes, which must not be stored anywhere.
    ///
    /// # Errors
    /// As [`Reader::into_stream`].
    pub async fn records_of(
        &self,
        only: Option<&[CollectionId]>,
        channel: ChannelId,
        from: Lsn,
    ) -> Result<BoxStream<'static, Result<WalEntry, Failure>>, Failure> {
        let timeline = self.fence.started()?.archive_timeline;
        let store = Arc::clone(&self.store);
        let only = only.map(<[_]>::to_vec);
        let reader = Reader::new(&self.wal, channel, from, async move {
            let archive = Archive::new(store, timeline, channel);
            Ok(match only {
                Some(ids) => archive.for_collections(
                    ids.into_iter()
                        .map(|id| (id, Lsn(from.0.saturating_sub(1)))),
                ),
                None => archive,
            })
        });
        Box::pin(reader.into_stream()).await
    }
}
