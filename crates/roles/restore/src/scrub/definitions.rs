//! Verifies and repairs the history, and the mirror of the definitions.

use std::sync::Arc;

use holdfast_storage::{
    Mirror,
    history::{Entry, Kind},
};
use holdfast_types::{Code, Failure};
use tokio::time::{Instant, sleep};

use super::{
    Pass,
    pass::{ARRIVAL_MAX, POLL, Target},
};

impl Pass<'_> {
    pub(super) async fn scrub_mirror(&self, target: &Target) -> Result<(), Failure> {
        let (mirror, era) = (
            Mirror::new(Arc::clone(&target.store)),
            target.history.era().await?,
        );
        let present = self.service.parts.manifests.meta().range("").await?;
        if mirror.verify(era, &present).await?.is_empty() {
            return Ok(());
        }
        // Damaged definitions keep a second bucket from following, so they can't wait for it.
        if !target.is_second || mirror.read().await.is_ok() {
            self.wait_for_changes(target).await?;
        }
        for (object, problem) in mirror.verify(era, &present).await? {
            let is_repaired = self.request.repairs
                && mirror
                    .repair(era, &present, &object, target.is_second)
                    .await?;
            let repair = is_repaired.then(|| "copied from the metadata store".to_owned());
            self.note_other(target, object, problem, repair).await;
        }
        Ok(())
    }

    pub(super) async fn scrub_history(&self, target: &Target) -> Result<(), Failure> {
        let suspects = target.history.check().await?;
        if suspects.is_empty() {
            return Ok(());
        }
        self.wait_for_changes(target).await?;
        let mut holes = target.history.check().await?;
        holes.retain(|hole| suspects.iter().any(|it| it.name == hole.name));
        for hole in holes {
            let repair = match Entry::parse(&hole.name) {
                Some((_, entry)) if self.request.repairs => {
                    self.repair_entry(target, entry).await?
                }
                _ => None,
            };
            self.note_other(target, hole.name, hole.problem, repair)
                .await;
        }
        Ok(())
    }

    /// Gives the changes of definitions that were made so far the time to reach a store.
    async fn wait_for_changes(&self, target: &Target) -> Result<(), Failure> {
        self.service.parts.catalog.at_rest(|| ()).await;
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
            "it is behind: see `holdfast ctl status`",
        ))
    }

    /// Returns how it was repaired.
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
        let is_discarded = target.history.discard_base(entry).await?;
        Ok(is_discarded.then(|| "replays begin at the base before it".to_owned()))
    }
}
