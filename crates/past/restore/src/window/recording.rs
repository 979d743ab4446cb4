//! Writes the history: a base when shards have changed, and each definition before it changes.
//!
//! One clock issues the timestamps of bases and changes. A drop or a change of fields is later than
//! every write that was acknowledged before it, and stream-nodes give rows timestamps above the last
//! change that they know.

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use futures::future::{BoxFuture, join_all, try_join, try_join_all};
use holdfast_meta::{ChangeRecorder, CollectionMeta, Definition, DefinitionChange, MetaError};
use holdfast_runtime::Shutdown;
use holdfast_storage::{
    history::{Base, Subject},
    manifests::LoadError,
};
use holdfast_types::{ChannelId, Code, Coded, CollectionId, Failure, Timestamp};

use super::Window;
use crate::window::WINDOW;

/// Interval between checks of whether a base is due.
const BASE_PERIOD: Duration = Duration::from_secs(60);
/// How long one attempt of a change waits for the owner of a channel. Other changes wait meanwhile,
/// so a longer take-over is left to the caller's retries.
const CHANNEL_WAIT: Duration = Duration::from_secs(3);
/// How long a change waits for an object store that is down.
const STORE_WAIT: Duration = Duration::from_secs(1);

/// What is known to be in the history.
#[derive(Default)]
pub(super) struct Written {
    /// Whether there may be a base; `None` until the store was asked. If so, every change has to be
    /// recorded, whatever the windows are.
    pub(super) has_base: Option<bool>,
    /// The last base of all collections that this coordinator has stored, unless a change
    /// came after it.
    pub(super) last: Option<Base>,
}

#[async_trait]
impl ChangeRecorder for Window {
    async fn record(&self, changes: &[DefinitionChange]) -> Result<Option<Timestamp>, Failure> {
        let preparing = Box::pin(async {
            let mut written = self.written.lock().await;
            let bases = self.bases_for(changes, &mut written).await?;
            Ok((written, bases))
        });
        let (_written, bases) = self.unless_store_is_down(preparing).await?;
        for change in changes {
            self.order_after_rows(change).await?;
        }
        let Some(bases) = bases else {
            return Ok(None);
        };
        let writing = Box::pin(self.write_changes(changes, bases));
        self.unless_store_is_down(writing).await.map(Some)
    }

    fn date(&self, changes: &[DefinitionChange]) -> Timestamp {
        // Another site may have made the last change.
        self.hlc.observe(self.catalog.snapshot().last_change());
        let existing = changes
            .iter()
            .filter_map(|c| c.before.as_ref()?.collection());
        for meta in existing.clone() {
            self.hlc.observe(meta.redefined.max(meta.updated));
        }
        let mut pending = self.pending_changes();
        let ts = self.hlc.next();
        pending.extend(existing.map(|meta| (meta.id, ts)));
        ts
    }
}

impl Window {
    /// Writes bases until `shutdown`.
    pub(crate) async fn write_bases(&self, shutdown: &Shutdown) {
        let mut is_first = true;
        loop {
            let writing = async {
                self.write_base().await?;
                if is_first {
                    Box::pin(self.protect_history()).await?;
                    is_first = false;
                }
                Ok::<_, Failure>(())
            };
            tokio::select! {
                () = shutdown.triggered() => return,
                written = writing => if let Err(failure) = written {
                    tracing::warn!(error = %failure, "a base of the recovery window could not be written; it is tried again");
                }
            }
            if shutdown.triggered_within(BASE_PERIOD).await {
                return;
            }
        }
    }

    /// Writes what is needed to detect a loss of the existing history: a copy of its oldest base,
    /// its beginning, and its inventory. Runs at every start, because an earlier release may have
    /// run in between, after a rollback.
    async fn protect_history(&self) -> Result<(), Failure> {
        let history = &self.history;
        history.copy_oldest_base().await;
        self.note_beginning(&history.list().await?).await?;
        let changes = history.build_inventory(&self.catalog.snapshot()).await?;
        if changes > 0 {
            tracing::info!(
                changes,
                "earlier changes were added to the inventory of the history"
            );
        }
        Ok(())
    }

    /// Writes a base of all collections, unless nothing has changed or no window is kept.
    ///
    /// # Errors
    /// A store is unreachable. A restore then replays more of the archive.
    pub async fn write_base(&self) -> Result<(), Failure> {
        let snapshot = self.catalog.snapshot();
        let is_wanted = !self.recovery.window.is_zero()
            || snapshot.collections().any(|meta| self.has_window(meta));
        if !is_wanted {
            return Ok(());
        }
        let writing = Box::pin(async {
            let mut guard = self.written.lock().await;
            let written = &mut *guard;
            self.has_base(written).await?;
            self.write_full_base(written).await?;
            drop(guard);
            self.complete_followed(&snapshot).await.map(drop)
        });
        Ok(self.store.unless_down(STORE_WAIT, writing).await?)
    }

    /// Waits for the bases that are being written.
    pub(crate) async fn wait_for_bases(&self) {
        drop(self.written.lock().await);
    }

    async fn unless_store_is_down<T>(
        &self,
        work: BoxFuture<'_, Result<T, LoadError>>,
    ) -> Result<T, Failure> {
        let done = self.store.unless_down(STORE_WAIT, work).await;
        done.map_err(|error| match error {
            LoadError::Storage(error) => {
                let problem = error.to_failure().message;
                MetaError::NotMirrored { problem }.into()
            }
            other => other.into(),
        })
    }

    /// Returns the bases to store with these changes, or `None` if no history is kept.
    async fn bases_for(
        &self,
        changes: &[DefinitionChange],
        written: &mut Written,
    ) -> Result<Option<Vec<(CollectionId, Base)>>, LoadError> {
        if !self.has_base(written).await? {
            let mut after = changes
                .iter()
                .filter_map(|c| c.after.as_ref()?.collection());
            if self.recovery.window.is_zero() && !after.any(|meta| self.has_window(meta)) {
                return Ok(None);
            }
            self.write_full_base(written).await?;
        }
        // Changes are deleted only once there is a base after them.
        written.last = None;
        let mut bases = Vec::new();
        for change in changes {
            bases.extend(self.base_for(change).await?);
        }
        Ok(Some(bases))
    }

    async fn write_changes(
        &self,
        changes: &[DefinitionChange],
        bases: Vec<(CollectionId, Base)>,
    ) -> Result<Timestamp, LoadError> {
        let history = &self.history;
        let ts = self.date(changes);
        let bases = bases.iter();
        let bases = bases.map(|(id, base)| history.write_base(ts, Some(*id), base));
        let bases: Vec<_> = bases.collect();
        let mut puts = Vec::new();
        for change in changes {
            let subject = Subject::from(&change.at(ts));
            puts.push(history.write_change(ts, subject, &change.stored));
        }
        // The order of these writes does not matter: the change is made only if all succeed.
        try_join(try_join_all(bases), try_join_all(puts)).await?;
        Ok(ts)
    }

    /// Returns the base to store with a change, if it needs one. A restored collection does,
    /// because no log has its rows. So does a collection that loses rows, so that they come back
    /// with their indexes. Advances the clock past the timestamps of restored rows.
    async fn base_for(
        &self,
        change: &DefinitionChange,
    ) -> Result<Option<(CollectionId, Base)>, LoadError> {
        let history = &self.history;
        let before = change.before.as_ref().and_then(Definition::collection);
        let after = change.after.as_ref().and_then(Definition::collection);
        let (id, base) = match (before, after) {
            (None, Some(new)) => {
                let base = history.present_base(Some(new.id)).await?;
                for object in base.manifests().values() {
                    self.hlc.observe(history.manifest(object).await?.covers_ts);
                }
                (new.id, base)
            }
            (Some(old), new) if new.is_none_or(|new| loses_rows(old, new)) => {
                let base = match history.present_base(Some(old.id)).await {
                    // A damaged collection can be dropped.
                    Err(LoadError::Meta(MetaError::Damaged { .. })) => Base::default(),
                    base => base?,
                };
                (old.id, base)
            }
            _ => return Ok(None),
        };
        Ok((!base.manifests().is_empty()).then_some((id, base)))
    }

    /// Makes a drop or a change of fields later than the acknowledged writes to its collection.
    ///
    /// # Errors
    /// `NotOwner`, which routers and jobs retry, if the owner of a channel does not answer.
    async fn order_after_rows(&self, change: &DefinitionChange) -> Result<(), Failure> {
        let Some(old) = change.before.as_ref().and_then(Definition::collection) else {
            return Ok(());
        };
        let new = change.after.as_ref().and_then(Definition::collection);
        if new.is_some_and(|new| old.schema.fields == new.schema.fields && !loses_rows(old, new)) {
            return Ok(());
        }
        let Err(silent) = self.observe_channels(old).await else {
            return Ok(());
        };
        let remedy = match new {
            Some(_) => String::new(),
            None if self.has_window(old) => {
                format!(", or give up its past by setting its {WINDOW} to 0s")
            }
            // No moment of this collection can be read again. Its damage may be what keeps the channel down.
            None => return Ok(()),
        };
        let name = &old.name;
        let problem = format!(
            "collection {name} is unchanged, because {silent}: try again when the channel has an owner{remedy}"
        );
        Err(Failure::new(Code::NotOwner, problem))
    }

    /// Advances the clock past the timestamps of all acknowledged writes to a collection.
    async fn observe_channels(&self, meta: &CollectionMeta) -> Result<(), String> {
        let channels: BTreeSet<ChannelId> = meta.shards.iter().copied().collect();
        let asked = channels.iter().map(|channel| {
            let point = self.streams.point_of_channel(*channel, Timestamp::ZERO);
            tokio::time::timeout(CHANNEL_WAIT, point)
        });
        let asked: Vec<_> = asked.collect();
        for (point, channel) in join_all(asked).await.into_iter().zip(&channels) {
            match point {
                Ok(Ok(point)) => self.hlc.observe(point.ts),
                Ok(Err(failure)) => return Err(format!("channel {channel} fails ({failure})")),
                Err(_) => return Err(format!("channel {channel} does not answer")),
            }
        }
        Ok(())
    }

    fn has_window(&self, meta: &CollectionMeta) -> bool {
        !self.window_of(meta).is_zero()
    }

    async fn has_base(&self, written: &mut Written) -> Result<bool, LoadError> {
        if let Some(known) = written.has_base {
            return Ok(known);
        }
        let listing = self.history.list().await?;
        // Timestamps continue after those of earlier coordinators, whatever their clocks showed.
        self.hlc.observe(listing.newest());
        Ok(*written.has_base.insert(listing.oldest_base().is_some()))
    }

    async fn write_full_base(&self, written: &mut Written) -> Result<(), LoadError> {
        let history = &self.history;
        let base = history.present_base(None).await?;
        if written.last.as_ref() == Some(&base) {
            return Ok(());
        }
        // The base must be later than any drop by another site that it reflects.
        self.hlc.observe(self.catalog.snapshot().last_change());
        // Set this before the put, which may take effect even if it fails.
        written.has_base = Some(true);
        history.write_base(self.hlc.next(), None, &base).await?;
        written.last = Some(base);
        Ok(())
    }
}

/// Whether a change drops a partition or a field.
fn loses_rows(old: &CollectionMeta, new: &CollectionMeta) -> bool {
    let mut partitions = old.partitions.iter();
    let mut fields = old.schema.fields.iter();
    partitions.any(|partition| new.partition_by_id(partition.id).is_none())
        || fields.any(|field| new.schema.fields.iter().all(|kept| kept.id != field.id))
}
