//! Verifies and repairs the history, the mirror of the definitions, and the documents of own backups.

use std::sync::Arc;

use holdfast_meta::Range;
use holdfast_storage::{
    Mirror,
    history::{Entry, Kind},
    mirror::Position,
    salvage::Salvages,
};
use holdfast_types::{Code, Failure, shell::operand};
use tokio::time::{Instant, sleep};

use super::{
    Pass,
    pass::{ARRIVAL_MAX, POLL, Target},
};

/// The report's text for an object that was repaired from its second copy in the same store.
const FROM_COPY: &str = "replaced by its second copy";

impl Pass<'_> {
    pub(super) async fn scrub_mirror(&self, target: &Target) -> Result<(), Failure> {
        let mirror = Mirror::new(Arc::clone(&target.store));
        let (timeline, present) = self.present_definitions().await?;
        for (object, problem) in self.check_mirror(target, timeline, &present).await? {
            let is_repaired = self.request.repairs
                && mirror
                    .repair(timeline, &present, &object, target.is_second)
                    .await?;
            let repair = is_repaired.then(|| "copied from the metadata store".to_owned());
            self.note_other(target, object, problem, repair).await;
        }
        Ok(())
    }

    /// Returns the timeline of the mirror, and all metadata.
    pub(super) async fn present_definitions(&self) -> Result<(u64, Range), Failure> {
        let meta = self.scrub.manifests.meta();
        Ok((Position::of(meta).await?.timeline, meta.range("").await?))
    }

    /// Returns the name and the problem of each damaged or missing object of a store's mirror.
    pub(super) async fn check_mirror(
        &self,
        target: &Target,
        timeline: u64,
        present: &Range,
    ) -> Result<Vec<(String, String)>, Failure> {
        let mirror = Mirror::new(Arc::clone(&target.store));
        if mirror.verify(timeline, present).await?.is_empty() {
            return Ok(Vec::new());
        }
        // Don't wait for a second bucket whose mirror is damaged: the damage keeps it from catching
        // up.
        if !target.is_second || mirror.read().await.is_ok() {
            self.wait_for_changes(target).await?;
        }
        Ok(mirror.verify(timeline, present).await?)
    }

    pub(super) async fn scrub_own_backups(&self) -> Result<(), Failure> {
        let repairs = self.request.repairs;
        let Some(place) = self.scrub.own_backups.used_place().await? else {
            return Ok(());
        };
        for (name, problem) in place.compare_with_copies(repairs).await? {
            let repair = repairs.then(|| FROM_COPY.to_owned());
            self.note_other(
                &self.first,
                own_backup(&name),
                format!("backup {name}: {problem}"),
                repair,
            )
            .await;
        }
        Ok(())
    }

    /// Verifies the salvages. A salvage is the only copy of its writes, so damage is reported but
    /// not repaired.
    pub(super) async fn scrub_salvages(&self) -> Result<(), Failure> {
        let salvages = Salvages(&self.first.store);
        for id in salvages.ids().await? {
            match salvages.verify(&id).await.map_err(Failure::from) {
                Err(damage) if damage.code == holdfast_types::Code::Corrupt => {
                    // The salvage may have been discarded meanwhile.
                    if salvages.ids().await?.contains(&id) {
                        let problem = format!(
                            "salvage {id} can't be applied: {damage}; put the object back from a copy, or run `holdfast region salvage discard {}`",
                            operand(&id)
                        );
                        self.note_other(&self.first, format!("salvage/{id}"), problem, None)
                            .await;
                    }
                }
                verified => verified?,
            }
        }
        Ok(())
    }

    /// Reports a missing oldest base, and restores it if this pass repairs. Skips the second
    /// bucket, where the inventory would not show what else of that time was lost.
    pub(super) async fn scrub_oldest_base(&self) -> Result<(), Failure> {
        let history = &self.first.history;
        if let Some(entry) = history.missing_base().await? {
            let name = entry.name(history.timeline().await?.number);
            let is_back = self.request.repairs && history.restore_base(entry).await?;
            let problem = format!("the history has lost its beginning: object {name} is missing");
            self.note_other(
                &self.first,
                name,
                problem,
                is_back.then(|| FROM_COPY.to_owned()),
            )
            .await;
        }
        Ok(())
    }

    /// Reports a recovery window that was lost with the store. It is not copied back from the second
    /// bucket, because nothing says any more which of its moments were purged.
    async fn scrub_beginning(&self) -> Result<(), Failure> {
        let history = &self.first.history;
        let Some(due) = history
            .lost_since(self.scrub.window.first_wanted_moment())
            .await?
        else {
            return Ok(());
        };
        if history.missing_base().await?.is_none() {
            let problem = format!(
                "the recovery window should reach back to {}, but the store has lost that history: restore what you \
                 need of it at a standby site, or at a server that is bootstrapped from a copy of the second bucket; \
                 then accept the loss with `holdfast store trim --keep {}s`",
                due.to_utc(),
                self.scrub.recovery.window.as_secs()
            );
            self.note_other(&self.first, "history/".to_owned(), problem, None)
                .await;
        }
        Ok(())
    }

    pub(super) async fn scrub_history(&self, target: &Target) -> Result<(), Failure> {
        if !target.is_second {
            self.scrub_oldest_base().await?;
            self.scrub_beginning().await?;
        }
        target.history.copy_oldest_base().await;
        let suspects = target.history.check().await?;
        if suspects.is_empty() {
            return Ok(());
        }
        self.wait_for_changes(target).await?;
        let mut damaged_entries = target.history.check().await?;
        damaged_entries.retain(|damaged| suspects.iter().any(|it| it.name == damaged.name));
        for damaged in damaged_entries {
            let repair = match Entry::parse(&damaged.name) {
                Some((_, entry)) if self.request.repairs => {
                    self.repair_entry(target, entry).await?
                }
                _ => None,
            };
            self.note_other(target, damaged.name, damaged.problem, repair)
                .await;
        }
        Ok(())
    }

    /// Gives the changes of definitions that were made so far the time to reach a store.
    async fn wait_for_changes(&self, target: &Target) -> Result<(), Failure> {
        self.scrub.catalog.at_rest(|| ()).await;
        let began = Instant::now();
        while began.elapsed() < ARRIVAL_MAX {
            sleep(POLL).await;
            if !target.is_second
                || self
                    .second_status()
                    .is_some_and(|it| it.lag < began.elapsed())
            {
                return Ok(());
            }
        }
        Err(Failure::new(
            Code::Unavailable,
            "it is behind: see `holdfast status`",
        ))
    }

    /// Repairs an object of the history. Returns how it was repaired, or `None` if that was
    /// impossible.
    async fn repair_entry(&self, target: &Target, entry: Entry) -> Result<Option<String>, Failure> {
        let mut copy = None;
        // Each store has its own bases of all collections, and keeps only their manifests.
        if entry.kind != Kind::Base(None) {
            if let Some((other, name)) = self.other_in_step(target).await {
                copy = other
                    .history
                    .read(entry)
                    .await
                    .ok()
                    .map(|keys| (keys, name.to_owned()));
            }
            if let (None, Some(parts)) = (&copy, self.parts.as_deref()) {
                copy = parts.replicas.fetch_history(entry).await;
            }
        }
        if let Some((keys, source)) = copy {
            target.history.write(entry, &keys).await?;
            return Ok(Some(format!("copied from {source}")));
        }
        if target.history.restore_base(entry).await? {
            return Ok(Some(FROM_COPY.to_owned()));
        }
        let is_discarded = target.history.discard_base(entry).await?;
        Ok(is_discarded.then(|| "replays begin at the base before it".to_owned()))
    }
}

/// What findings call a backup in the server's own store.
pub(super) fn own_backup(name: &str) -> String {
    format!("own-backups/{name}")
}
