//! Notices that this primary has lost definitions which a standby site has, because it was started
//! from an earlier copy of its disks.
//!
//! Revisions alone can't show a rollback, because the metadata reach them again with other changes.
//! So a watermark key is written before definitions are sent, and its revision is sent with them.
//! Nothing else writes that key, so after a rollback it stays behind.
//!
//! The watermark also dates the starts of owners, which show lost records after a trim: see [`Sent`].

use std::time::Duration;

use bytes::Bytes;
use holdfast_meta::{
    Txn, TxnOutcome,
    topology::{Group, SiteId, group_of_key},
};
use holdfast_proto::admin as pb;
use holdfast_stream_node::Sent;
use holdfast_types::{ChannelId, Code, Failure};

use crate::{Region, copy::is_definition, terms::within};

/// How long definitions wait for the key to be written.
const WRITE_MAX: Duration = Duration::from_secs(3);

/// The watermark key for one group and one standby site.
#[derive(Clone)]
pub(crate) struct Watermark {
    region: Region,
    group: String,
    sent: Sent,
    timeline: u64,
}

impl Watermark {
    pub(crate) fn new(region: &Region, group: &Group, site: SiteId) -> Result<Self, Failure> {
        Ok(Self {
            region: region.clone(),
            group: group.name.clone(),
            sent: Sent::new(group, group.term, site),
            timeline: region.fence.started()?.timeline,
        })
    }

    /// Fails with `Corrupt` if the standby site has a later watermark than this primary. A
    /// bootstrap begins a timeline without the key; a gap in its logs then shows whether anything
    /// was lost.
    pub(crate) async fn check(&self, request: &pb::FollowRequest) -> Result<(), Failure> {
        let ours = (self.timeline, self.stored().await?.unwrap_or(0));
        if request
            .watermark
            .is_none_or(|theirs| (theirs.timeline, theirs.revision) <= ours)
        {
            return Ok(());
        }
        let problem = "the standby site has schemas that the primary lacks: fail over to it, or start it with empty data";
        Err(Failure::new(Code::Corrupt, problem))
    }

    /// Fails with `Corrupt` if the standby site's log ends at a record that this primary can't have
    /// sent. That needs no record, so it also works after a trim.
    pub(crate) async fn check_end(&self, end: &pb::ReplicatedEnd) -> Result<(), Failure> {
        let channel = ChannelId(end.channel);
        let start = self.sent.start(&*self.region.meta, channel).await?;
        let Some(start) = start.filter(|start| start.after.0 < end.lsn) else {
            return Ok(());
        };
        let why = format!("the primary went back to record {}", start.after);
        Err(lacks_records(channel, &why))
    }

    /// Whether `key` notes the start of an owner. A stream that sees it must advance the watermark.
    pub(crate) fn is_start(&self, key: &str) -> bool {
        self.sent.is_start(key)
    }

    /// Returns the revision up to which the other site really has all definitions. It is below
    /// `claimed` if this site reused revisions for definitions that it never sent.
    pub(crate) async fn shared(&self, claimed: u64) -> Result<u64, Failure> {
        let Some(sent) = self.stored().await? else {
            return Ok(claimed);
        };
        let mut all = self.region.meta.range("").await?.items.into_iter();
        if all.any(|it| (sent + 1..=claimed).contains(&it.mod_revision) && self.covers(&it.key)) {
            Ok(sent)
        } else {
            Ok(claimed)
        }
    }

    async fn stored(&self) -> Result<Option<u64>, Failure> {
        // Listed, because `get` may wait for the object store.
        let key = self.sent.watermark_key();
        let mut listed = self.region.meta.range(key).await?.items.into_iter();
        Ok(listed.find(|it| it.key == key).map(|it| it.mod_revision))
    }

    fn covers(&self, key: &str) -> bool {
        is_definition(key)
            && self.region.topology().is_ok_and(|topology| {
                group_of_key(&topology, key).is_some_and(|it| it.name == self.group)
            })
    }

    /// Advances the watermark if one of `keys` is a definition of the group, and returns its new
    /// value.
    pub(crate) async fn advance_for(
        &self,
        keys: &[pb::ReplicatedKey],
    ) -> Option<pb::DefinitionsWatermark> {
        if keys.iter().any(|it| self.covers(&it.key)) {
            self.advance().await
        } else {
            None
        }
    }

    /// Advances the watermark. Returns `None` if its key can't be written: such a primary is about
    /// to be replaced, so the definitions must be sent anyway.
    pub(crate) async fn advance(&self) -> Option<pb::DefinitionsWatermark> {
        let timeline = self.timeline;
        let put = Txn::new().put(self.sent.watermark_key().to_owned(), Bytes::new());
        let writing = async { Ok(self.region.meta.txn(put).await?) };
        match within(WRITE_MAX, "the metadata store", writing).await {
            Ok(TxnOutcome::Done { revision }) => {
                Some(pb::DefinitionsWatermark { timeline, revision })
            }
            Ok(TxnOutcome::Failed) => None,
            Err(error) => {
                tracing::warn!(%error, "schemas are sent to a standby site without a watermark");
                None
            }
        }
    }
}

/// The refusal of a standby site whose log is not a prefix of the primary's.
pub(crate) fn lacks_records(channel: ChannelId, why: &dyn std::fmt::Display) -> Failure {
    let problem = format!(
        "the standby site has records of channel {channel} that the primary lacks ({why}): fail over to it, or start it with empty data"
    );
    Failure::new(Code::Corrupt, problem)
}
