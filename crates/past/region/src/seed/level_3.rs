//! Seeding at format level 3, without a new timeline: release 0.4.0 does not know timelines begun
//! by a seeding.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_storage::{archive::Archive, timeline::Timeline};
use holdfast_types::{ChannelId, Failure, Lsn};

use super::Seeder;

impl Seeder<'_> {
    /// Deletes the archived records after these positions, in place.
    pub(super) async fn truncate_archives(
        &self,
        shared: &BTreeMap<ChannelId, Lsn>,
    ) -> Result<(), Failure> {
        let timeline = Timeline::of(&**self.meta).await?;
        for (channel, last) in shared {
            Archive::new(Arc::clone(self.store), timeline, *channel)
                .truncate(*last)
                .await?;
        }
        Ok(())
    }
}
