//! The definitions that a collection has had since a timestamp, for the change stream.

use std::{collections::BTreeSet, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{CollectionMeta, collection_not_found, collection_to_bytes, differences};
use holdfast_node_api::coordinator::{
    ChannelStart, DefinitionsReply, DefinitionsRequest, Redefinition,
};
use holdfast_storage::history::{Entry, Kind, Subject};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Timestamp};

use super::{
    READS, WINDOW, Window,
    moments::{Before, Past},
};

/// Maximum number of changes in one response. A definition has up to a megabyte.
const CHANGES_MAX: usize = 16;
/// How often the history is listed while the collection keeps changing.
const LISTINGS_MAX: usize = 8;

impl Window {
    /// See [`holdfast_node_api::Coordinator::definitions`]. The caller may not have checked its
    /// client's privileges yet, so no error names the collection.
    ///
    /// # Errors
    /// The history does not reach back so far, or is unreadable.
    pub async fn definitions(
        &self,
        request: &DefinitionsRequest,
    ) -> Result<DefinitionsReply, Failure> {
        let id = CollectionId(request.collection);
        // Only the position of a new reader may come from a time.
        if request.wants_starts {
            self.check_moment(Timestamp(request.position)).await?;
        }
        let past = self.past_with(id, request).await?;
        let present = past.snapshot.collection(id).map(|meta| &**meta);
        let present = present.filter(|meta| meta.moment.is_none());
        let changes = past
            .listing
            .changes(Subject::Collection(id), Timestamp(request.after));
        let reads = changes.take(CHANGES_MAX + 1).map(|ts| self.before(id, ts));
        let reads: Vec<_> = reads.collect();
        let changes: Vec<Before> = stream::iter(reads).buffered(READS).try_collect().await?;
        let has_more = changes.len() > CHANGES_MAX;
        let mut versions: Vec<_> = changes.iter().map(|(_, meta)| meta.as_ref()).collect();
        versions.extend((!has_more).then_some(present));
        let any = versions.iter().flatten().next_back();
        let meta = *any.ok_or_else(|| collection_not_found(id))?;

        let begin = self.begin_of(&past, meta, &changes).map_err(|_| {
            let problem = format!("no changes are kept of this collection: its {WINDOW} is zero");
            Failure::new(Code::SnapshotTooOld, problem)
        })?;
        let absent = changes.iter().take_while(|(_, before)| before.is_none());
        let created = absent.last().map(|(ts, _)| *ts);
        let position = Timestamp(request.position).max(created.unwrap_or_default());
        if position < begin {
            return Err(before_window(position, begin));
        }
        if let Some(ts) = created {
            check_rows_are_logged(&past, id, ts)?;
        }
        let encode = |meta: Option<&CollectionMeta>| meta.map(collection_to_bytes);
        let mut found = Vec::new();
        for (i, ((ts, _), pair)) in changes.iter().zip(versions.windows(2)).enumerate() {
            // The transaction of the last change may still be under way.
            if pair[0] != pair[1] || i + 1 < changes.len() {
                found.push(Redefinition {
                    ts: ts.0,
                    definition: encode(pair[1]).unwrap_or_default(),
                    differences: differences(pair[0], pair[1]),
                });
            }
        }
        let all = (past.listing).changes(Subject::Collection(id), Timestamp::ZERO);
        let defined = all.take_while(|ts| ts.0 <= request.after).last();
        // The history of another site may go back further than this one.
        let defined = defined.unwrap_or(past.begin.min(Timestamp(request.after)));
        Ok(DefinitionsReply {
            defined: defined.0,
            definition: encode(versions[0]).unwrap_or_default(),
            changes: found,
            has_more,
            begin: begin.0,
            starts: if request.wants_starts {
                self.starts(&past, meta, position).await?
            } else {
                Vec::new()
            },
        })
    }

    /// A history that has every change of a collection that any process knows.
    async fn past_with(
        &self,
        id: CollectionId,
        request: &DefinitionsRequest,
    ) -> Result<Arc<Past>, Failure> {
        let catalog = &self.catalog;
        let until = Timestamp(request.until);
        catalog.at_rest(|| self.hlc.observe(until)).await;
        catalog.latest(id).await?;
        // Bases come and go without a change of the catalog.
        let listed = self.listed.lock().clone();
        let mut listed = listed.filter(|_| !request.wants_starts);
        for _ in 0..LISTINGS_MAX {
            let changed = catalog.last_change_revision_of(id);
            if let Some(past) = listed.filter(|past| changed <= past.snapshot.revision()) {
                return Ok(past);
            }
            listed = Some(Arc::new(self.past_of(catalog.snapshot(), until).await?));
            self.listed.lock().clone_from(&listed);
        }
        let problem = "the definition of the collection keeps changing: try again";
        Err(Failure::new(Code::Unavailable, problem))
    }

    /// Returns where to start reading a collection's channels: the checkpoints of the newest base
    /// that covers no record after `at`.
    async fn starts(
        &self,
        past: &Past,
        meta: &CollectionMeta,
        at: Timestamp,
    ) -> Result<Vec<ChannelStart>, Failure> {
        let channels: BTreeSet<ChannelId> = meta.shards.iter().copied().collect();
        for entry in past.listing.bases_of(meta.id, at) {
            let base = self.history.base(entry).await?;
            if channels.iter().all(|it| base.checkpoint_ts(*it) <= at) {
                let starts = channels.iter().map(|channel| ChannelStart {
                    channel: channel.0,
                    lsn: base.checkpoint(*channel).0,
                });
                return Ok(starts.collect());
            }
        }
        Err(before_window(at, past.begin.max(at)))
    }
}

/// Refuses to begin before the creation of a branch or a restored collection.
fn check_rows_are_logged(past: &Past, id: CollectionId, ts: Timestamp) -> Result<(), Failure> {
    let kind = Kind::Base(Some(id));
    if !past.listing.bases_of(id, ts).contains(&Entry { ts, kind }) {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "the collection was restored or branched at {}, and the rows that it began with are no changes: export it, and read the changes since the moment of the export",
        ts.to_utc()
    )))
}

fn before_window(at: Timestamp, begin: Timestamp) -> Failure {
    let at = at.to_utc();
    let begin = begin.to_utc();
    Failure::new(
        Code::SnapshotTooOld,
        format!(
            "{at} is before the recovery window of the collection, which begins after {begin}: export it, and read the changes since the moment of the export"
        ),
    )
}
