//! Decides whether a second bucket has only the history of this server.
//!
//! After the restore of a volume snapshot, the bucket may have the only copy of later writes, and the
//! server uses their positions, ids and names again. The [lineage] shows that. A bootstrap inherits
//! the lineage, but may give up records and manifests, so it is also checked for those.

mod without_labels;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_meta::{Range, keys};
use holdfast_proto::persisted::mirror::Label;
use holdfast_types::{ChannelId, Code, Failure, Lsn};
use tokio::time::timeout;

use super::{Files, Session, lineage};
use crate::{archive::Archive, manifests, mirror::Position, timeline::Timeline};

/// How long the owner of a channel may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// What a second bucket has.
pub(super) struct Contents<'c> {
    /// The labels that the server must know.
    pub(super) labels: &'c [Label],
    /// The position and the timeline of its catalog; `None` if that is missing or damaged.
    pub(super) catalog: Option<(Position, Timeline)>,
    pub(super) files: &'c Files,
    /// The last records that are kept of the channels whose history a seeding has replaced.
    pub(super) forks: &'c BTreeMap<ChannelId, Lsn>,
}

impl Session<'_> {
    /// Returns why the second bucket must not be continued, if there is a reason. `present` must have
    /// been read after `bucket`.
    pub(super) async fn compare(
        &self,
        bucket: &Contents<'_>,
        present: &Range,
    ) -> Result<Option<String>, Failure> {
        let known = lineage::read(&*self.parts.meta).await?;
        if !bucket.labels.iter().all(|it| lineage::knows(&known, *it)) {
            return Ok(Some(has_later("records, schemas or files")));
        }
        let label = bucket.labels.iter().copied().max_by_key(|it| it.number);
        if label.is_none() && self.has_later_revision(bucket, present) {
            return Ok(Some(has_later("schemas")));
        }
        let is_vouched_for = label.is_some() && self.is_bootstrapped(bucket) == Some(false);
        if !is_vouched_for
            && bucket.forks.is_empty()
            && let Some(what) = later_files(bucket.files, present)
        {
            return Ok(Some(has_later(&what)));
        }
        let channels = self.parts.channels.now().into_iter();
        let comparing: Vec<_> = channels
            .map(|channel| self.compare_channel(bucket, channel, label))
            .collect();
        let reasons = futures::future::try_join_all(comparing).await?;
        Ok(reasons.into_iter().flatten().next())
    }

    /// Whether the server was bootstrapped since it last wrote to the bucket, if that can be told.
    fn is_bootstrapped(&self, bucket: &Contents<'_>) -> Option<bool> {
        let (position, _) = bucket.catalog?;
        Some(position.timeline != self.mirror_timeline)
    }

    async fn compare_channel(
        &self,
        bucket: &Contents<'_>,
        channel: ChannelId,
        label: Option<Label>,
    ) -> Result<Option<String>, Failure> {
        let timeline = bucket.catalog.map_or(self.timeline, |(_, it)| it);
        let theirs = Archive::new(Arc::clone(&self.second), timeline, channel);
        let last = theirs.list().await?.last();
        let last = bucket.forks.get(&channel).map_or(last, |it| last.min(*it));
        if last == Lsn(0) {
            return Ok(None);
        }
        let first = Arc::clone(self.parts.manifests.store());
        let ours = Archive::new(first, self.timeline, channel);
        let listing = ours.list().await?;
        // Once the server has reached the position, the owner that took it there has noted its start.
        let reached = if self.is_bootstrapped(bucket) == Some(true) {
            listing.fork()
        } else if listing.last() >= last {
            last
        } else {
            // The first store may have been wiped, so only the log can tell.
            self.last_record(channel).await?
        };
        let later = has_later(&format!("records of channel {channel}"));
        if reached < last {
            return Ok(Some(later));
        }
        let Some(label) = label else {
            let comparing = self.compare_record(bucket, channel, [&ours, &theirs], last);
            return Box::pin(comparing).await;
        };
        let unchanged = lineage::unchanged_until(&*self.parts.meta, channel, label).await?;
        Ok(unchanged.is_some_and(|it| it < last).then_some(later))
    }

    async fn last_record(&self, channel: ChannelId) -> Result<Lsn, Failure> {
        let asking = timeout(ANSWER_MAX, self.parts.server.last_record(channel));
        asking.await.map_err(|_| {
            let problem = format!("the owner of channel {channel} does not answer");
            Failure::new(Code::Unavailable, problem)
        })?
    }
}

/// Names a state of a collection that is later in `files` than in the `present` metadata. A bootstrap
/// would prefer that state to all that are copied from now on.
fn later_files(files: &Files, present: &Range) -> Option<String> {
    present.items.iter().find_map(|item| {
        if keys::collection_id(&item.key).is_some_and(|id| files.dropped.contains(&id)) {
            return Some("schemas".to_owned());
        }
        if !item.key.starts_with(keys::MANIFESTS) {
            return None;
        }
        let (shard, pointer) = manifests::parse(&item.key, &item.value).ok()?;
        let (newest, _) = files.newest.get(&shard)?;
        (*newest > pointer.version).then(|| format!("manifests of shard {shard}"))
    })
}

fn has_later(what: &str) -> String {
    format!("it has later {what} than this server, which went back to an older state")
}
