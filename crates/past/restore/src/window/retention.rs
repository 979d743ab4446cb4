//! Decides what the windows of all collections need, and deletes the history that none does.

use std::{collections::HashMap, sync::Arc, time::Duration};

use holdfast_meta::{CollectionMeta, Definition};
use holdfast_storage::{
    history::{Entry, FirstBases, Kind, Listing, Needs, Subject},
    manifests::LoadError,
    paths::ObjectName,
};
use holdfast_types::{ChannelId, Code, Coded, CollectionId, DatabaseId, Failure, Lsn, Timestamp};

use super::{Window, recording::Written};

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
    /// Sets the earliest moment to keep.
    fn keep_from(&mut self, horizon: Option<Timestamp>) {
        // A collection that was dropped before its horizon has no moment left to restore. With a
        // horizon, it would still keep a base and the proof of its drop.
        self.horizon = horizon.filter(|ts| self.dropped.is_none_or(|dropped| dropped >= *ts));
    }

    /// The moment before which the collection needs no history, wherever its window begins.
    /// `default` is the server's window, and `purged` the collection's last purge, or zero.
    fn horizon_min(&self, default: Duration, purged: Timestamp) -> Timestamp {
        // A long window would keep what others wrote before its collection existed. Within the
        // server's window, that history stays anyway.
        let created = if self.window > default {
            self.created
        } else {
            Timestamp::ZERO
        };
        // Bases from before a purge stay for other collections, and would keep the purged files.
        created.max(purged)
    }
}

/// What is left of a window's `horizon` once the history before `cut` is given up.
fn horizon_after_cut(horizon: Option<Timestamp>, cut: Timestamp) -> Option<Timestamp> {
    // Every horizon keeps the last base before it. Even one at `Timestamp::MAX` would keep the newest
    // base and its files, although all history is to go.
    horizon
        .filter(|_| cut < Timestamp::MAX)
        .map(|ts| ts.max(cut))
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
        // A history that is shorter than the window has no base before the horizon. Without a first
        // base, the files of every import would count as needed.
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

impl Window {
    /// Prunes the history, also of what precedes `cut`, and returns what garbage collection has to
    /// keep. With [`Timestamp::MAX`] no history is left.
    ///
    /// # Errors
    /// A store is unreachable. Then it is unknown what is needed, and nothing may be deleted.
    pub(crate) async fn keep_window(&self, cut: Timestamp) -> Result<Retention, Failure> {
        // Complete restored collections before their first bases are pruned. Only log a failure: a
        // full disk must not stop garbage collection.
        let snapshot = self.catalog.snapshot();
        if let Err(error) = Box::pin(self.complete_restored(&snapshot)).await {
            tracing::warn!(%error, "the bases of restored collections could not be completed");
        }
        let mut kept = self.horizons(cut).await?;
        let horizons = kept.collections.values().filter_map(|it| it.horizon);
        let horizons: Vec<Timestamp> = horizons.chain(kept.default).collect();
        let loses_all = horizons.is_empty() && kept.listing.oldest_base().is_some();
        // The scrub would report history that is given up on purpose as lost, unless the note of
        // its beginning is removed.
        let gives_up = loses_all || cut > Timestamp::ZERO;
        // On a full disk this may succeed only after the pruning.
        let must_forget = gives_up && self.history.forget_beginning().await.is_err();
        let pruned = self
            .history
            .prune(
                kept.listing,
                horizons,
                Timestamp::from_unix_ms(self.clock.unix_ms()),
            )
            .await;
        if loses_all {
            *self.written.lock().await = Written::default();
        }
        if cut > Timestamp::ZERO {
            *self.listed.lock() = None;
        }
        // On a full disk this may fail, and garbage has to be collected all the more.
        if let Err(error) = self.history.prune_inventory().await {
            tracing::warn!(%error, "the inventory of the history could not be pruned yet; it is tried again");
        }
        kept.listing = pruned?;
        let noting = async {
            if must_forget {
                self.history.forget_beginning().await?;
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
        let history = &self.history;
        let _in_order = self.written.lock().await;
        let base = if self.catalog.snapshot().collection(id).is_some() {
            Some(history.present_base(Some(id)).await?)
        } else {
            None
        };
        let ts = self.hlc.next();
        if let Some(base) = base {
            history.write_base(ts, Some(id), &base).await?;
        }
        history.write_purge(ts, id).await?;
        *self.listed.lock() = None;
        Ok(ts)
    }

    /// The earliest time for which a window needs history; `None` if it keeps nothing.
    pub(crate) fn horizon(&self, window: Duration) -> Option<Timestamp> {
        (!window.is_zero()).then(|| {
            // Soon after a start, the clock may be far ahead without having jumped. Trusting it
            // would let the whole history expire.
            if self.clock.is_proven(window) {
                self.start_of_window(window)
            } else {
                Timestamp::ZERO
            }
        })
    }

    /// The earliest moment that the history must still have, if it ever had it.
    pub(crate) fn first_wanted_moment(&self) -> Timestamp {
        let window = self.recovery.window;
        if window.is_zero() {
            return Timestamp::MAX;
        }
        self.start_of_window(window).max(self.trimmed().all)
    }

    /// Remembers where the history begins, so that the scrub notices its loss.
    pub(super) async fn note_beginning(&self, listing: &Listing) -> Result<(), Failure> {
        if let Some(oldest) = listing.oldest_base() {
            self.history
                .note_beginning(oldest.ts, self.first_wanted_moment())
                .await?;
        }
        Ok(())
    }

    /// Lists the history, and computes each collection's earliest moment to keep, which is never
    /// before `cut`.
    async fn horizons(&self, cut: Timestamp) -> Result<Retention, Failure> {
        let earlier = self.catalog.snapshot();
        // A collection whose drop can't be read from the history keeps its files, because that
        // object may be repaired.
        let listing = self.history.list_repairable().await?;
        // Take the snapshot after the listing and between changes, so that it has the outcome of
        // every listed change.
        let (snapshot, ()) = self.catalog.at_rest(|| ()).await;
        let mut collections = HashMap::new();
        for (subject, at) in listing.changed() {
            if let Subject::Collection(id) = subject
                && snapshot.collection(id).is_none()
            {
                collections.extend(self.retained_after_drop(id, at).await?.map(|it| (id, it)));
            }
        }
        self.dropped.lock().clone_from(&collections);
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
            horizon_after_cut(own, cut)
        };
        let default = self.recovery.window;
        for (id, it) in &mut collections {
            let horizon_min = it.horizon_min(default, listing.purged(*id));
            let own = horizon(it.window).map(|ts| ts.max(horizon_min));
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
        let known = self.dropped.lock().get(&id).cloned();
        // An entry without a name comes from a damaged definition. Reusing it would hide a repair.
        if let Some(known) = known.filter(|it| it.dropped == dropped && it.name.is_some()) {
            return Ok(Some(known));
        }
        match self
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
            // The damaged definition may be repaired. Until then the collection counts as being on
            // every channel with the server's window, or its records and files would be deleted.
            Err(error) if error.code() == Code::Corrupt => Ok(Some(Retained {
                name: None,
                channels: self.channels.now(),
                window: self.recovery.window,
                created: Timestamp::ZERO,
                dropped,
                horizon: None,
            })),
            Err(error) => Err(error.into()),
        }
    }

    /// Fills in what the bases need, and returns the errors of damaged bases and manifests.
    async fn read_bases(&self, kept: &mut Retention) -> Result<Vec<LoadError>, Failure> {
        let history = &self.history;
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

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    /// A collection that was created at timestamp 20.
    fn collection(window: Duration, dropped: Option<u64>) -> Retained {
        Retained {
            name: None,
            channels: Vec::new(),
            window,
            created: Timestamp(20),
            dropped: dropped.map(Timestamp),
            horizon: None,
        }
    }

    #[test]
    fn a_dropped_collection_needs_history_until_its_drop_leaves_the_window() {
        // The case, the drop, the start of the window, and the horizon.
        let rows = [
            ("it exists", None, Some(50), Some(50)),
            ("it has no window", None, None, None),
            ("dropped within the window", Some(60), Some(50), Some(50)),
            ("dropped at its start", Some(50), Some(50), Some(50)),
            ("dropped before it", Some(49), Some(50), None),
        ];
        for (name, dropped, start, expected) in rows {
            let mut retained = collection(DAY, dropped);
            retained.keep_from(start.map(Timestamp));
            assert_eq!(retained.horizon, expected.map(Timestamp), "{name}");
        }
    }

    #[test]
    fn a_purge_and_the_creation_of_a_collection_limit_its_history() {
        // The case, the collection's window, its last purge, and its earliest possible horizon.
        let rows = [
            ("the server's window", DAY, 0, 0),
            ("a longer window", DAY * 2, 0, 20),
            ("purged", DAY, 30, 30),
            ("a longer window, purged", DAY * 2, 30, 30),
        ];
        for (name, window, purged, expected) in rows {
            let found = collection(window, None).horizon_min(DAY, Timestamp(purged));
            assert_eq!(found, Timestamp(expected), "{name}");
        }
    }

    #[test]
    fn a_cut_only_shortens_a_window() {
        // The case, the horizon, the cut, and the horizon after it.
        let rows = [
            ("a cut before the window", Some(50), 40, Some(50)),
            ("a cut within the window", Some(50), 60, Some(60)),
            ("a cut of everything", Some(50), u64::MAX, None),
            ("no window", None, 60, None),
        ];
        for (name, horizon, cut, expected) in rows {
            let found = horizon_after_cut(horizon.map(Timestamp), Timestamp(cut));
            assert_eq!(found, expected.map(Timestamp), "{name}");
        }
    }
}
