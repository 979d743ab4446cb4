//! What happened to a collection within its window, and when.
//!
//! Changes of the definition are found by comparing it before and after, so one that was recorded and
//! then failed shows nothing. Deletes, large updates and truncates are found in the archive.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use holdfast_history::{Change, Decoder};
use holdfast_meta::{CollectionMeta, differences};
use holdfast_proto::backup::{BackupReport, History, HistoryEvent};
use holdfast_storage::history::{Entry, Kind, Subject};
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, Timestamp, backup::DeleteId, shell::operand,
};

use super::{
    Window,
    deletes::{LARGE_KEYS, deleted_keys, updated_keys},
    dropped::not_dropped,
    lineage::Incarnation,
    moments::{Past, earlier},
    records::gap_as_damage,
    states::concerns_one,
    times::explain,
};

/// Number of runs of deletes, and of updates, that are shown; the largest are chosen.
const RUNS_MAX: usize = 20;
/// The channels of a collection log a truncate within this time.
const TRUNCATE_SPREAD: Duration = Duration::from_secs(60);

/// Deletes, or updates, without a pause of a whole second between them.
#[derive(Clone, Copy)]
struct Run {
    id: DeleteId,
    keys: u64,
}

impl Run {
    fn add(&mut self, other: Self) {
        self.id.first = self.id.first.min(other.id.first);
        self.id.last = self.id.last.max(other.id.last);
        self.keys += other.keys;
    }

    fn describe(&self) -> String {
        let DeleteId { first, last, .. } = self.id;
        let what = match self.keys {
            rows if self.id.is_update => format!("{rows} rows updated"),
            1 => "1 key deleted".to_owned(),
            keys => format!("{keys} keys deleted"),
        };
        match last.unix_ms() - first.unix_ms() {
            ..1_000 => what,
            _ => format!("{what}, until {}", last.to_utc()),
        }
    }
}

impl Incarnation {
    fn event(&self, ts: Timestamp, what: String) -> HistoryEvent {
        let mut later = self.changes.iter().filter(|(changed, _)| *changed >= ts);
        let then = later.find_map(|(_, before)| before.as_ref());
        HistoryEvent {
            timestamp: ts.0,
            what,
            delete_id: String::new(),
            database_id: then.unwrap_or(&self.meta).database.0,
            before: None,
        }
    }
}

type Runs = BTreeMap<(bool, u64), Run>;

/// The deletes, updates and truncates of a collection that were found in the archive.
#[derive(Default)]
struct Removals {
    /// The deletes, keyed by whether their requests are large, and by second.
    deletes: Runs,
    /// Like `deletes`. Small updates are everyday writes, and are left out.
    updates: Runs,
    first_truncate: Option<Timestamp>,
}

impl Window {
    /// The window of the collection that has this name, or had it last, and what happened in there.
    /// Deletes are looked for from `deletes_since` on.
    ///
    /// # Errors
    /// As [`Self::collection_at`].
    pub(crate) async fn report_history(
        &self,
        database: &str,
        collection: &str,
        deletes_since: Timestamp,
    ) -> Result<BackupReport, Failure> {
        let past = self.past().await?;
        let id = match past.snapshot.resolve(database, collection) {
            Ok(meta) => meta.id,
            Err(_) => {
                let found = self.dropped_from(&past, database, Some(collection), past.now);
                let found = found.await?.1.pop();
                found
                    .ok_or_else(|| not_dropped(database, collection))?
                    .meta
                    .id
            }
        };
        let it = self.incarnation(&past, id).await?;
        let mut it = it.ok_or_else(|| not_dropped(database, collection))?;
        let to = it.until;
        let mut events = Vec::new();
        let mut report = BackupReport::default();
        let is_needed = |of: Option<Subject>| of.is_none_or(|of| of == Subject::Collection(id));
        let damaged_entries = self.history.check_where(is_needed).await?;
        report
            .damage
            .extend(damaged_entries.into_iter().map(|damaged| damaged.problem));
        let mut from = self.first_restorable(&past, &it, &mut report).await?;
        if to < from {
            return Err(not_dropped(database, collection));
        }
        report.notes.extend(self.about_snapshots(&past, id).await?);
        if past.snapshot.collection(id).is_some() {
            report.notes.extend(
                match self.about_namesake(&past, database, &it.meta.name).await {
                    Err(damaged) if damaged.code == Code::Corrupt => Some(damaged.message),
                    note => note?,
                },
            );
        }
        // Before a takeover, the name means the collection that lost it.
        let mut takeovers = past.lineage(id).into_iter();
        loop {
            let has_name = it.meta.id == id && to == past.now;
            let damage = &mut report.damage;
            let own = self.events_of(&past, &it, deletes_since, has_name, damage);
            let mut own = own.await?;
            if it.until < to {
                own.retain(|event| event.timestamp < it.until.0);
            }
            let takeover = takeovers.next().filter(|takeover| takeover.ts >= from);
            let old = match takeover {
                Some(takeover) => self.incarnation(&past, takeover.from).await?,
                None => None,
            };
            let Some((takeover, mut old)) = takeover.zip(old) else {
                events.extend(own);
                break;
            };
            from = takeover.ts;
            old.until = from;
            events.extend(own.into_iter().filter(|event| event.timestamp > from.0));
            let what = if takeover.is_restore {
                "restored in place"
            } else if it.meta.created > old.meta.created {
                "replaced"
            } else {
                "brought back"
            };
            events.push(it.event(from, what.to_owned()));
            match self.first_restorable(&past, &old, &mut report).await {
                Ok(first) if first < from => (from, it) = (first, old),
                Err(failure) if !concerns_one(&failure) => return Err(failure),
                Ok(_) | Err(_) => break,
            }
        }
        if deletes_since > from {
            let since = deletes_since.to_utc();
            report.notes.push(format!(
                "deletes before {since} are not shown; --deletes-since looks further back"
            ));
        }
        let gaps = past.listing.entries().filter(|entry| entry.ts > from);
        for Entry { ts, kind } in gaps {
            if let Kind::Gap(after) = kind
                && after < to
            {
                let after = after.to_utc();
                let until = ts.to_utc();
                report.notes.push(format!("moments between {after} and {until} can't be restored: the second bucket missed when schemas changed"));
            }
        }
        let ambiguous = self.ambiguous_times(past.now).await?;
        for period in ambiguous.periods() {
            if period.until_ms >= from.unix_ms() && period.from_ms <= to.unix_ms() {
                let why = explain(*period);
                report.notes.push(format!(
                    "{why}: those times are refused, but --at takes a timestamp too"
                ));
            }
        }
        for event in &mut events {
            let ms_before = Timestamp(event.timestamp).unix_ms().saturating_sub(1);
            let before = Timestamp(event.timestamp.saturating_sub(1)).as_position();
            event.before = ambiguous.at(ms_before).map(|_| before.0);
        }
        events.sort_by_key(|event| event.timestamp);
        Ok(BackupReport {
            history: Some(History {
                from: from.0,
                to: to.0,
                events,
            }),
            ..report
        })
    }

    /// What happened to a collection under one id, within its window. Deletes can be undone only if
    /// it `has_name` today.
    async fn events_of(
        &self,
        past: &Past,
        it: &Incarnation,
        deletes_since: Timestamp,
        has_name: bool,
        damage: &mut Vec<String>,
    ) -> Result<Vec<HistoryEvent>, Failure> {
        let Incarnation {
            meta,
            changes,
            until,
            ..
        } = it;
        let from = self.first_moment(past, meta, changes)?;
        let present = past.snapshot.collection(meta.id);
        let mut events = Vec::new();
        for (i, (ts, before)) in changes.iter().enumerate().filter(|(_, c)| c.0 >= from) {
            let next = changes.get(i + 1);
            // The result of a change is unknown if the history object of the next change can't be
            // read.
            let listed = past
                .listing
                .changes(Subject::Collection(meta.id), *ts)
                .next();
            if listed.filter(|ts| *ts <= past.now) != next.map(|(ts, _)| *ts) {
                continue;
            }
            let after = next.map_or(present.map(|meta| &**meta), |(_, next)| next.as_ref());
            // Stop at the collection's replacement, after which it has another name.
            if ts > until || (ts == until && after.is_some()) {
                break;
            }
            let found = differences(before.as_ref(), after).into_iter();
            events.extend(found.map(|what| it.event(*ts, what)));
            if let (Some(before), Some(after)) = (before, after)
                && after.truncated > before.truncated
            {
                // The catalog has the truncate's timestamp on the last channel, but a restore must
                // precede it on all channels.
                let since = earlier(after.truncated, TRUNCATE_SPREAD).max(before.truncated.next());
                let found = self.removals(past, meta, since.max(from), after.truncated);
                let first = or_damage(found.await, "a truncate may have begun earlier", damage)?;
                let ts = first.first_truncate.unwrap_or(after.truncated);
                events.push(it.event(ts, "truncated".to_owned()));
            }
        }
        let found = self
            .removals(past, meta, deletes_since.max(from), *until)
            .await;
        let found = or_damage(found, "deletes are not shown", damage)?;
        for run in largest_runs(found.deletes).chain(largest_runs(found.updates)) {
            let mut event = it.event(run.id.first, run.describe());
            let can_undo = has_name && meta.truncated < run.id.first;
            if can_undo {
                event.delete_id = run.id.to_string();
            }
            events.push(event);
        }
        Ok(events)
    }

    /// Says that the snapshots of a dropped collection expire with it.
    async fn about_snapshots(
        &self,
        past: &Past,
        id: CollectionId,
    ) -> Result<Option<String>, Failure> {
        if past.snapshot.collection(id).is_some() {
            return Ok(None);
        }
        let snapshots = self.catalog.collection_snapshots(Some(id)).await?;
        let names: Vec<String> = snapshots.into_iter().map(|it| it.name).collect();
        Ok((!names.is_empty()).then(|| {
            format!(
                "its snapshots come back with it, and are dropped when it leaves the window: {}",
                names.join(", ")
            )
        }))
    }

    /// Says what can be restored of a dropped collection that had the same name.
    async fn about_namesake(
        &self,
        past: &Past,
        database: &str,
        name: &str,
    ) -> Result<Option<String>, Failure> {
        let (_, mut dropped) = self
            .dropped_from(past, database, Some(name), past.now)
            .await?;
        let Some(dropped) = dropped.pop() else {
            return Ok(None);
        };
        let Some(old) = self.incarnation(past, dropped.meta.id).await? else {
            return Ok(None);
        };
        Ok(
            match self
                .first_restorable(past, &old, &mut BackupReport::default())
                .await
            {
                Ok(from) if from <= old.until => Some(format!(
                    "an earlier collection {name} was dropped at {}, and its moments from {} on are kept: `holdfast restore dropped {} --as NAME` brings it back",
                    old.until.to_utc(),
                    from.to_utc(),
                    operand(&format!("{database}.{name}"))
                )),
                Err(failure) if !concerns_one(&failure) => return Err(failure),
                Ok(_) | Err(_) => None,
            },
        )
    }

    /// Reads the archive for what a collection has lost from `since` to `until`.
    async fn removals(
        &self,
        past: &Past,
        meta: &CollectionMeta,
        since: Timestamp,
        until: Timestamp,
    ) -> Result<Removals, Failure> {
        let mut found = Removals::default();
        let bases = past.listing.bases_of(meta.id, since);
        let Some(base) = bases.first().filter(|_| since <= until) else {
            return Ok(found);
        };
        let base = self.history.base(*base).await?;
        let channels: BTreeSet<ChannelId> = meta.shards.iter().copied().collect();
        for channel in channels {
            let mut records = self
                .records(channel, vec![(meta.id, base.checkpoint(channel))], until)
                .await?;
            'channel: while let Some(batch) = records.next_batch().await.map_err(gap_as_damage)? {
                let decoder = Decoder::for_collections(self.store.keys(), &batch, &[meta.id]).await;
                for entry in &batch {
                    match decoder.decode(channel, entry)? {
                        record if record.ts() > until => break 'channel,
                        record if record.ts() < since => {}
                        record => found.note(meta, &Change::of(&record)),
                    }
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(found)
    }
}

impl Removals {
    fn note(&mut self, meta: &CollectionMeta, change: &Change<'_>) {
        if change.collection != meta.id {
            return;
        }
        let ts = change.ts;
        if change.truncates {
            self.first_truncate = Some(self.first_truncate.map_or(ts, |first| first.min(ts)));
        }
        let add = |runs: &mut Runs, keys: u64, is_update: bool| {
            let is_large = keys >= LARGE_KEYS;
            let id = DeleteId {
                first: ts,
                last: ts,
                is_large: Some(is_large),
                is_update,
            };
            let run = Run { id, keys };
            let second = runs.entry((is_large, ts.unix_ms() / 1_000));
            second.and_modify(|known| known.add(run)).or_insert(run);
        };
        if let keys @ 1.. = deleted_keys(change) {
            add(&mut self.deletes, keys, false);
        }
        if let keys @ LARGE_KEYS.. = updated_keys(change) {
            add(&mut self.updates, keys, true);
        }
    }
}

/// Joins the runs of consecutive seconds, and returns the largest.
fn largest_runs(of_seconds: Runs) -> impl Iterator<Item = Run> {
    let mut runs: Vec<Run> = Vec::new();
    let mut previous = None;
    for ((is_large, second), run) in of_seconds {
        match runs.last_mut() {
            Some(last) if previous == Some((is_large, second.wrapping_sub(1))) => last.add(run),
            _ => runs.push(run),
        }
        previous = Some((is_large, second));
    }
    runs.sort_by_key(|run| std::cmp::Reverse(run.keys));
    runs.into_iter().take(RUNS_MAX)
}

/// Turns a gap in the archive into an entry in `damage`, so that it does not hide the other events.
fn or_damage(
    found: Result<Removals, Failure>,
    consequence: &str,
    damage: &mut Vec<String>,
) -> Result<Removals, Failure> {
    found.or_else(|failure| {
        if failure.code != Code::Corrupt {
            return Err(failure);
        }
        damage.push(format!("{consequence}: {failure}"));
        Ok(Removals::default())
    })
}
