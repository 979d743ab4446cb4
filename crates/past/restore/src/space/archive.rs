//! Removes from the archive what no collection needs.
//!
//! The owner of a channel only deletes what precedes the oldest base. After that base there may be
//! records that were purged, and others whose window has passed while a dropped collection holds the base.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use holdfast_storage::{
    archive::{Archive, Cursor, FolderSizes, Verdict},
    history::Base,
};
use holdfast_types::{ChannelId, CollectionId, Failure, Lsn, Timestamp};

use super::{Passes, Space};
use crate::window::{Retention, last_write};

/// How soon unneeded records are removed from the archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// Unneeded records stay for one more pass, for whoever is copying the archive.
    Routine,
    Expedited,
}

/// How far the archive of a channel was swept. A new coordinator begins again.
#[derive(Default)]
pub(super) struct Swept {
    pub(super) sizes: FolderSizes,
    /// The checkpoint at the last pass.
    checkpoint: Lsn,
    deleted: Cursor,
    /// The dropped collections that alone need the oldest part of the archive, and how far that
    /// part was swept.
    dropped: (BTreeSet<CollectionId>, Cursor),
    /// The progress of each purge, by collection and the timestamp up to which its records are
    /// removed.
    purges: HashMap<(CollectionId, Timestamp), Cursor>,
}

/// One pass over the archive of a channel.
struct Sweep<'a> {
    archive: Archive,
    channel: ChannelId,
    kept: &'a Retention,
    /// The sweep stops at this position, because a restart needs the records after it.
    upto: Lsn,
    /// For each collection with a recovery window, the position after which it needs records.
    needed_after: HashMap<CollectionId, Lsn>,
}

/// The part of a channel's archive that the replays of one collection read.
#[derive(Clone, Copy)]
struct Lifetime {
    /// The position after which the earliest replay begins.
    after: Lsn,
    /// A position up to which the collection certainly existed.
    existed_upto: Lsn,
    /// No record of the collection has a later timestamp.
    last_write: Timestamp,
}

impl Space {
    pub(super) async fn archive_of(&self, channel: ChannelId) -> Result<Archive, Failure> {
        Ok(self.window.history.archive(channel).await?)
    }

    /// Removes the records again that a repair has brought back to the archive of a channel.
    pub(crate) async fn sweep_again(&self, channel: ChannelId) -> Result<(), Failure> {
        let passes = &mut *self.passes.lock().await;
        let checkpoints = self.window.history.checkpoints().await?;
        let unswept = Swept {
            checkpoint: checkpoints.checkpoint(channel),
            ..Swept::default()
        };
        passes.archives.insert(channel, unswept);
        if self.is_reseeding() {
            return Ok(());
        }
        let kept = self.window.retention().await?;
        self.sweep_archives(passes, &checkpoints, &kept, Pace::Routine)
            .await
            .map(drop)
    }

    /// Sweeps all channels, even if one fails. Returns the bytes that are freed.
    pub(super) async fn sweep_archives(
        &self,
        passes: &mut Passes,
        checkpoints: &Base,
        kept: &Retention,
        pace: Pace,
    ) -> Result<u64, Failure> {
        let snapshot = self.catalog.snapshot();
        let may_filter = kept.listing.oldest_base().is_some();
        // With other sites, don't routinely purge drops: a lagging standby site would have to be
        // reseeded because of a scratch collection.
        let purges_drops = pace == Pace::Expedited || snapshot.topology().is_none();
        let mut freed = 0;
        let mut outcome = Ok(());
        for channel in self.channels.now() {
            let swept = passes.archives.entry(channel).or_default();
            let before = std::mem::replace(&mut swept.checkpoint, checkpoints.checkpoint(channel));
            let on_channel = kept
                .collections
                .iter()
                .filter(|(_, it)| it.channels.contains(&channel));
            let needed_after = on_channel
                .filter_map(|(id, it)| {
                    Some((*id, kept.replayed_after(Some(*id), it.horizon?, channel)))
                })
                .collect();
            // A routine sweep stays one pass behind the checkpoint, or it could remove records
            // while they are being copied.
            let upto = if pace == Pace::Expedited {
                swept.checkpoint
            } else {
                before.min(swept.checkpoint)
            };
            let sweep = Sweep {
                archive: self.archive_of(channel).await?,
                channel,
                kept,
                upto,
                needed_after,
            };
            let sweeping = async {
                if pace == Pace::Expedited {
                    freed += sweep.delete_oldest(swept).await?;
                }
                if may_filter {
                    let filtered = sweep.keep_only_dropped(swept).await?
                        + sweep.purge(swept, purges_drops).await?;
                    if filtered > 0 {
                        swept.sizes = FolderSizes::default();
                    }
                    freed += filtered;
                }
                Ok::<_, Failure>(())
            };
            outcome = outcome.and(Box::pin(sweeping).await);
        }
        outcome.map(|()| freed)
    }
}

impl Sweep<'_> {
    fn is_needed(&self, id: CollectionId, lsn: Lsn) -> bool {
        self.needed_after.get(&id).is_some_and(|after| lsn > *after)
    }

    /// The position after which the moments of all collections from `at` on are replayed.
    fn position(&self, at: Timestamp) -> Lsn {
        self.kept.replayed_after(None, at, self.channel)
    }

    /// Deletes what precedes the oldest base, without waiting for the channel's owner.
    async fn delete_oldest(&self, swept: &mut Swept) -> Result<u64, Failure> {
        let oldest = self.kept.listing.oldest_base();
        let upto = oldest.map_or(self.upto, |base| self.position(base.ts).min(self.upto));
        Ok(self
            .archive
            .sweep(
                &mut swept.deleted,
                upto,
                &|_, _| Verdict::Delete,
                &|_, _| false,
            )
            .await?)
    }

    /// In the part of the archive that no existing collection's window needs, keeps only the
    /// records from the lifetimes of dropped collections. Returns the bytes freed.
    async fn keep_only_dropped(&self, swept: &mut Swept) -> Result<u64, Failure> {
        let all = &self.kept.collections;
        let existing = all.values().filter(|it| it.dropped.is_none());
        let horizon = existing
            .filter_map(|it| it.horizon)
            .chain(self.kept.default)
            .min();
        // From the start of the longest window on, existing collections need the records, so the
        // sweep must end there.
        let upto = horizon.map_or(self.upto, |ts| self.position(ts).min(self.upto));
        let mut ids = BTreeSet::new();
        let mut lifetimes = Vec::new();
        for (id, after) in self.needed_after.iter().filter(|(_, after)| **after < upto) {
            let lifetime = match all[id].dropped {
                Some(ts) => Lifetime {
                    after: *after,
                    existed_upto: self.kept.replayed_after(Some(*id), ts, self.channel),
                    last_write: last_write(ts),
                },
                None => Lifetime {
                    after: *after,
                    existed_upto: upto,
                    last_write: Timestamp::MAX,
                },
            };
            ids.insert(*id);
            lifetimes.push(lifetime);
        }
        // The sweep starts over, or the files that it has kept for a collection would stay after
        // that collection has expired.
        if swept.dropped.0 != ids {
            swept.dropped = (ids, Cursor::default());
        }
        let cursor = &mut swept.dropped.1;
        cursor.lsn = cursor.lsn.max(self.position(Timestamp::ZERO));
        let judge = |last: Lsn, before: Timestamp| verdict(&lifetimes, last, before);
        Ok(self
            .archive
            .sweep(cursor, upto, &judge, &|id, lsn| self.is_needed(id, lsn))
            .await?)
    }

    /// Removes the records of purged collections and, if `with_drops` is set, of those dropped
    /// without a window. Returns the bytes freed.
    async fn purge(&self, swept: &mut Swept, with_drops: bool) -> Result<u64, Failure> {
        let mut purges = HashMap::new();
        for (id, it) in self
            .kept
            .collections
            .iter()
            .filter(|(_, it)| it.channels.contains(&self.channel))
        {
            let purged = self.kept.listing.purged(*id);
            let Some(until) = purge_until(it.dropped, it.window, purged, with_drops) else {
                continue;
            };
            let start = Cursor {
                lsn: self.position(it.created),
                ts: Timestamp::ZERO,
            };
            purges.insert(
                (*id, until),
                swept.purges.get(&(*id, until)).copied().unwrap_or(start),
            );
        }
        swept.purges.clone_from(&purges);
        purges.retain(|(_, until), cursor| cursor.ts <= *until);
        let (Some(mut cursor), Some(until)) = (
            purges.values().copied().min(),
            purges.keys().map(|(_, until)| *until).max(),
        ) else {
            return Ok(0);
        };
        let ids: BTreeSet<CollectionId> = purges.keys().map(|(id, _)| *id).collect();
        let judge = |_, before| {
            if before > until {
                Verdict::Keep
            } else {
                Verdict::Filter
            }
        };
        // The files also have the records of other collections, and those that a purged collection
        // has written since its new base. Both must stay.
        let is_needed = |id, lsn| !ids.contains(&id) || self.is_needed(id, lsn);
        let freed = self
            .archive
            .sweep(&mut cursor, self.upto, &judge, &is_needed)
            .await?;
        swept.purges.extend(
            purges
                .into_iter()
                .map(|(purge, own)| (purge, own.max(cursor))),
        );
        Ok(freed)
    }
}

/// Decides about a file of the archive that is needed only for `lifetimes`. The file ends at position
/// `last`, and `before` is a lower bound of its timestamps.
fn verdict(lifetimes: &[Lifetime], last: Lsn, before: Timestamp) -> Verdict {
    let verdicts = lifetimes.iter().map(|lifetime| {
        // A replay begins after its base, and ends at the first record that is later than its
        // moment. If files outside of that stayed, one dropped collection with a long window would
        // keep the whole archive.
        if last <= lifetime.after || before > lifetime.last_write {
            Verdict::Delete
        } else if last <= lifetime.existed_upto {
            // Filtering here too would read every file of the collection's lifetime.
            Verdict::Keep
        } else {
            // Only reading the file shows whether it has the collection's last records.
            Verdict::Filter
        }
    });
    // The verdict that keeps most wins, or one collection would delete what another needs.
    verdicts.max().unwrap_or(Verdict::Delete)
}

/// The timestamp up to which the archive is searched for unneeded records of a collection, if at all.
/// `purged` is the collection's last purge, or zero. With `with_drops`, a drop without a window counts
/// as a purge.
fn purge_until(
    dropped: Option<Timestamp>,
    window: Duration,
    purged: Timestamp,
    with_drops: bool,
) -> Option<Timestamp> {
    match dropped {
        // Writes that were under way during the drop may be later than both the drop and the purge,
        // and would stay. A purge from before the drop does not cover the records after it, and a
        // collection with a window still needs those.
        Some(ts) if purged > ts || with_drops && window.is_zero() => Some(last_write(ts)),
        _ if purged > Timestamp::ZERO => Some(purged),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_stays_only_within_the_lifetime_of_a_collection() {
        let early = Lifetime {
            after: Lsn(10),
            existed_upto: Lsn(20),
            last_write: Timestamp(300),
        };
        let late = Lifetime {
            after: Lsn(22),
            existed_upto: Lsn(50),
            last_write: Timestamp(600),
        };
        // The case, the lifetimes, the file's last position and earliest timestamp, and the verdict.
        let rows = [
            ("no collection", vec![], 15, 0, Verdict::Delete),
            ("before the base", vec![early], 10, 0, Verdict::Delete),
            ("after the base", vec![early], 11, 0, Verdict::Keep),
            ("before the drop", vec![early], 20, 0, Verdict::Keep),
            ("around the drop", vec![early], 21, 300, Verdict::Filter),
            ("after the drop", vec![early], 40, 301, Verdict::Delete),
            ("one needs it", vec![early, late], 40, 301, Verdict::Keep),
            ("one may need it", vec![early, late], 21, 0, Verdict::Filter),
        ];
        for (name, lifetimes, last, before, expected) in rows {
            let found = verdict(&lifetimes, Lsn(last), Timestamp(before));
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn a_purge_covers_late_writes_only_if_the_whole_collection_is_given_up() {
        let day = Duration::from_secs(86_400);
        let zero = Duration::ZERO;
        let never = Timestamp::ZERO;
        let earlier = Timestamp(10);
        let gone = Some(Timestamp(20));
        let later = Timestamp(30);
        let all = gone.map(last_write);
        // The case, the drop, the window, the purge, whether drops count, and the end of the search.
        let rows = [
            ("in use", None, zero, never, true, None),
            ("purged", None, day, earlier, true, Some(earlier)),
            ("dropped with a window", gone, day, never, true, None),
            ("dropped without one", gone, zero, never, true, all),
            ("drops do not count", gone, zero, never, false, None),
            ("dropped, then purged", gone, day, later, false, all),
            (
                "purged, then dropped",
                gone,
                day,
                earlier,
                true,
                Some(earlier),
            ),
        ];
        for (name, dropped, window, purged, with_drops, expected) in rows {
            let found = purge_until(dropped, window, purged, with_drops);
            assert_eq!(found, expected, "{name}");
        }
    }
}
