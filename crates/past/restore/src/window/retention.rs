//! Decides what the windows of all collections need, and deletes the history that none does.

use std::{collections::HashMap, sync::Arc, time::Duration};

use holdfast_meta::{CollectionMeta, Definition};
use holdfast_storage::{
    history::{Entry, FirstBases, Kind, Listing, Needs, Subject},
    manifests::LoadError,
    paths::ObjectName,
};
use holdfast_types::{ChannelId, Code, Coded, CollectionId, DatabaseId, Failure, Lsn, Timestamp};

use super::recording::Written;
use crate::RestoreService;

/// A collection that exists, or whose drop is in the history.
#[derive(Clone, Debug)]
pub(crate) struct Retained {
    /// The collection's database and last name. `None` if its definition is damaged.
    pub(crate) name: Option<(DatabaseId, String)>,
    pub(crate) channels: Vec<ChannelId>,
    pub(crate) window: Duration,
    pub(crate) created: Timestamp,
    pub(crate) dropped: Option<Timestamp>,
    /// The collection's earliest moment that must be kept. `None` if it needs no history.
    pub(crate) horizon: Option<Timestamp>,
}

impl Retained {
    fn keep_from(&mut self, horizon: Option<Timestamp>) {
        self.horizon = horizon.filter(|ts| self.dropped.is_none_or(|dropped| dropped >= *ts));
    }
}

/// The history, and what it needs.
#[derive(Clone)]
pub(crate) struct Retention {
    pub(crate) listing: Listing,
    pub(crate) collections: HashMap<CollectionId, Retained>,
    /// The earliest moment that the server's default window keeps. `None` if it keeps nothing.
    pub(crate) default: Option<Timestamp>,
    /// What the bases need. It is empty until they were read.
    pub(crate) needs: Arc<Needs>,
}

impl Retention {
    /// The base from which the start of a collection's window is replayed. The history may be shorter
    /// than the window.
    fn first_base(&self, id: CollectionId) -> Option<Entry> {
        let horizon = self.collections.get(&id)?.horizon?;
        let start = horizon.max(self.listing.oldest_base()?.ts);
        self.listing.bases_of(id, start).first().copied()
    }

    /// Returns the timestamp of [`Self::first_base`] for each collection that needs history, or
    /// zero if there is no history.
    pub(crate) fn first_bases(&self) -> FirstBases {
        let first = |id| self.first_base(id).map_or(Timestamp::ZERO, |base| base.ts);
        let kept = self
            .collections
            .iter()
            .filter(|(_, it)| it.horizon.is_some());
        FirstBases {
            own: kept.map(|(id, _)| (*id, first(*id))).collect(),
            others: None,
        }
    }

    /// The timestamps of the bases of all collections, in order.
    pub(crate) fn full_bases(&self) -> impl Iterator<Item = Timestamp> {
        let full = self
            .listing
            .bases()
            .filter(|base| base.kind == Kind::Base(None));
        full.map(|base| base.ts)
    }

    /// Returns the position in `channel` after which the archive is needed to restore moments from
    /// `at` on, for collection `of` or for all. Zero if the base for `at` is damaged.
    pub(crate) fn replayed_after(
        &self,
        of: Option<CollectionId>,
        at: Timestamp,
        channel: ChannelId,
    ) -> Lsn {
        let base = match of {
            Some(id) => self.listing.bases_of(id, at).first().copied(),
            None => self
                .full_bases()
                .filter(|ts| *ts <= at)
                .last()
                .map(|ts| Entry {
                    ts,
                    kind: Kind::Base(None),
                }),
        };
        let base = base.or(self.listing.oldest_base());
        base.map_or(Lsn(0), |base| self.needs.records_after(base, channel))
    }
}

impl RestoreService {
    /// Prunes the history, also of what precedes `cut`, and returns what garbage collection has to
    /// keep. With [`Timestamp::MAX`] no history is left.
    ///
    /// # Errors
    /// A store is unreachable. Then it is unknown what is needed, and nothing may be deleted.
    pub(crate) async fn keep_window(&self, cut: Timestamp) -> Result<Retention, Failure> {
        // Complete restored collections before their first bases are pruned. Only log a failure: a
        // full disk must not stop garbage collection.
        let snapshot = self.parts.catalog.snapshot();
        if let Err(error) = Box::pin(self.complete_restored(&snapshot)).await {
            tracing::warn!(%error, "the bases of restored collections could not be completed");
        }
        let mut kept = self.horizons(cut).await?;
        let horizons = kept.collections.values().filter_map(|it| it.horizon);
        let horizons: Vec<Timestamp> = horizons.chain(kept.default).collect();
        let loses_all = horizons.is_empty() && kept.listing.oldest_base().is_some();
        let gives_up = loses_all || cut > Timestamp::ZERO;
        // On a full disk this may succeed only after the pruning.
        let must_forget = gives_up && self.window.history.forget_beginning().await.is_err();
        let pruned = self
            .window
            .history
            .prune(kept.listing, horizons, self.wall_clock())
            .await;
        if loses_all {
            *self.window.written.lock().await = Written::default();
        }
        if cut > Timestamp::ZERO {
            *self.window.listed.lock() = None;
        }
        // On a full disk this may fail, and garbage has to be collected all the more.
        if let Err(error) = self.window.history.prune_inventory().await {
            tracing::warn!(%error, "the inventory of the history could not be pruned yet; it is tried again");
        }
        kept.listing = pruned?;
        let noting = async {
            if must_forget {
                self.window.history.forget_beginning().await?;
            }
            self.note_beginning(&kept.listing).await
        };
        if let Err(error) = Box::pin(noting).await {
            tracing::warn!(%error, "the beginning of the recovery window could not be noted yet; it is tried again");
        }
        for error in self.read_bases(&mut kept).await? {
            tracing::error!(%error, "a base of the recovery window is damaged; moments that need it can't be restored");
        }
        Ok(kept)
    }

    /// What the history needs at present. Changes nothing.
    pub(crate) async fn retention(&self) -> Result<Retention, Failure> {
        self.retention_since(None).await
    }

    /// Like [`Self::retention`], but reads no base, and covers only the moments that can be restored
    /// now. Until the clock is verified, that method also covers earlier moments, whose files may have
    /// been deleted before this process started.
    pub(crate) async fn restorable_retention(&self) -> Result<Retention, Failure> {
        let mut kept = self.horizons(Timestamp::ZERO).await?;
        for it in kept.collections.values_mut() {
            it.keep_from(it.horizon.map(|ts| ts.max(self.start_of_window(it.window))));
        }
        Ok(kept)
    }

    /// Like [`Self::retention`], but reads no base if the windows need the same ones as `earlier`. That
    /// may overlook a repair, so nothing may be deleted by the result.
    pub(crate) async fn retention_since(
        &self,
        earlier: Option<Retention>,
    ) -> Result<Retention, Failure> {
        let mut kept = self.horizons(Timestamp::ZERO).await?;
        let is_same = |it: &Retention| {
            it.listing.bases().eq(kept.listing.bases()) && it.first_bases() == kept.first_bases()
        };
        match earlier.filter(is_same) {
            Some(it) => kept.needs = it.needs,
            None => drop(self.read_bases(&mut kept).await?),
        }
        Ok(kept)
    }

    /// Ends a collection's history at the current time. If the collection still exists, it gets a
    /// new base at which its history starts again.
    pub(crate) async fn record_purge(&self, id: CollectionId) -> Result<Timestamp, Failure> {
        let history = &self.window.history;
        let _in_order = self.window.written.lock().await;
        let base = if self.parts.catalog.snapshot().collection(id).is_some() {
            Some(history.present_base(Some(id)).await?)
        } else {
            None
        };
        let ts = self.hlc.next();
        if let Some(base) = base {
            history.write_base(ts, Some(id), &base).await?;
        }
        history.write_purge(ts, id).await?;
        *self.window.listed.lock() = None;
        Ok(ts)
    }

    /// The earliest time for which a window needs history; `None` if it keeps nothing.
    pub(crate) fn horizon(&self, window: Duration) -> Option<Timestamp> {
        (!window.is_zero()).then(|| {
            if self.parts.clock.is_proven(window) {
                self.start_of_window(window)
            } else {
                Timestamp::ZERO
            }
        })
    }

    /// The earliest moment that the history must still have, if it ever had it.
    pub(crate) fn first_wanted_moment(&self) -> Timestamp {
        let window = self.parts.recovery.window;
        if window.is_zero() {
            return Timestamp::MAX;
        }
        self.start_of_window(window).max(self.trimmed().all)
    }

    /// Remembers where the history begins, so that the scrub notices its loss.
    pub(super) async fn note_beginning(&self, listing: &Listing) -> Result<(), Failure> {
        if let Some(oldest) = listing.oldest_base() {
            self.window
                .history
                .note_beginning(oldest.ts, self.first_wanted_moment())
                .await?;
        }
        Ok(())
    }

    /// Lists the history, and computes each collection's earliest moment to keep, which is never
    /// before `cut`.
    async fn horizons(&self, cut: Timestamp) -> Result<Retention, Failure> {
        let earlier = self.parts.catalog.snapshot();
        // A collection whose drop can't be read from the history keeps its files, because that
        // object may be repaired.
        let listing = self.window.history.list_repairable().await?;
        // Take the snapshot after the listing and between changes, so that it has the outcome of
        // every listed change.
        let (snapshot, ()) = self.parts.catalog.at_rest(|| ()).await;
        let mut collections = HashMap::new();
        for (subject, at) in listing.changed() {
            if let Subject::Collection(id) = subject
                && snapshot.collection(id).is_none()
            {
                collections.extend(self.retained_after_drop(id, at).await?.map(|it| (id, it)));
            }
        }
        self.window.dropped.lock().clone_from(&collections);
        // The listing may lack a drop that was made meanwhile, so that collection counts as existing.
        collections.extend(
            earlier
                .collections()
                .filter(|meta| snapshot.collection(meta.id).is_none())
                .chain(snapshot.collections())
                .map(|meta| (meta.id, self.retained(meta))),
        );
        let mut known = HashMap::new();
        let mut horizon = |window| {
            let own = *known.entry(window).or_insert_with(|| self.horizon(window));
            own.filter(|_| cut < Timestamp::MAX).map(|ts| ts.max(cut))
        };
        let default = self.parts.recovery.window;
        for (id, it) in &mut collections {
            // A long window does not keep what others wrote before its collection existed.
            let created = if it.window > default {
                it.created
            } else {
                Timestamp::ZERO
            };
            let own = horizon(it.window).map(|ts| ts.max(created).max(listing.purged(*id)));
            it.keep_from(own);
        }
        Ok(Retention {
            listing,
            collections,
            default: horizon(default),
            needs: Arc::default(),
        })
    }

    fn retained(&self, meta: &CollectionMeta) -> Retained {
        Retained {
            name: Some((meta.database, meta.name.clone())),
            channels: meta.shards.clone(),
            window: self.window_of(meta),
            created: meta.created,
            dropped: None,
            horizon: None,
        }
    }

    /// A collection that is gone, and whose last change was `at`. `None` if it was never created.
    async fn retained_after_drop(
        &self,
        id: CollectionId,
        at: Timestamp,
    ) -> Result<Option<Retained>, Failure> {
        let dropped = Some(at);
        let known = self.window.dropped.lock().get(&id).cloned();
        if let Some(known) = known.filter(|it| it.dropped == dropped && it.name.is_some()) {
            return Ok(Some(known));
        }
        match self
            .window
            .history
            .definition_before(Subject::Collection(id), at)
            .await
        {
            Ok(Some(Definition::Collection(meta))) => {
                // The clocks of two sites may differ.
                let created = meta.created.min(at);
                Ok(Some(Retained {
                    created,
                    dropped,
                    ..self.retained(&meta)
                }))
            }
            Ok(_) => Ok(None),
            Err(error) if error.code() == Code::Corrupt => Ok(Some(Retained {
                name: None,
                channels: self.parts.channels.now(),
                window: self.parts.recovery.window,
                created: Timestamp::ZERO,
                dropped,
                horizon: None,
            })),
            Err(error) => Err(error.into()),
        }
    }

    /// Fills in what the bases need, and returns the errors of damaged bases and manifests.
    async fn read_bases(&self, kept: &mut Retention) -> Result<Vec<LoadError>, Failure> {
        let history = &self.window.history;
        let (mut needs, damage) = history.needs(&kept.listing, kept.first_bases()).await?;
        // A replay writes objects under its collection's id. Without proof of the drop, those of a
        // dropped collection would stay forever.
        for (&collection, it) in &kept.collections {
            if it.dropped.and(it.horizon).is_some() {
                needs.pin(&ObjectName::Dropped { collection }.into());
            }
        }
        kept.needs = Arc::new(needs);
        Ok(damage)
    }
}
