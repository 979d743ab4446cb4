//! Compares copies of the collections, which may lack the latest writes, with the history.

use std::sync::atomic::Ordering;

use anyhow::Context;
use tokio::time::Instant;

use super::{GIVEN, Load, MADE, READ_MAX, read_all, retry};
use crate::{
    checker::{Anomaly, Lost, check_copy},
    client::Client,
    public_api::PublicApi,
    violations::Violations,
};

/// What a copy must have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyOf {
    /// The copy must have all writes that were acknowledged by this moment.
    pub(crate) acknowledged: Option<Instant>,
    /// The copy must have all writes from before the last flush that had ended by this moment.
    pub(crate) flushed: Option<Instant>,
    /// The copy must have nothing that was written after this moment.
    pub(crate) until: Instant,
}

impl Load {
    /// Stops the clients.
    ///
    /// # Errors
    /// Fails if a client panicked.
    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        self.recorder.stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a client panicked")?;
        }
        Ok(())
    }

    /// Reads everything from a server that has copies of the collections, and compares it with the
    /// history. Returns what is wrong, and what is missing.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub(crate) async fn check_copy(
        &self,
        api: &PublicApi,
        copy: CopyOf,
    ) -> anyhow::Result<(Violations<Anomaly>, Lost)> {
        let mut violations = Violations::default();
        let mut lost = Lost::default();
        let mut client = Client::new(api.clone(), 0, READ_MAX);
        for (name, history) in [(GIVEN, &self.recorder.given), (MADE, &self.recorder.made)] {
            let keys = history.lock().keys().to_vec();
            let rows = read_all(&mut client, name, keys, false).await;
            let rows = rows.with_context(|| format!("the copy of {name}"))?;
            let flushed = copy
                .flushed
                .and_then(|moment| self.flushed_by(name, moment));
            let complete = copy.acknowledged.max(flushed);
            let history = history.lock();
            let (wrong, missing) = check_copy(history.events(), complete, copy.until, &rows);
            violations.extend(wrong);
            lost.rows += missing.rows;
            let since = [lost.since, missing.since].into_iter().flatten();
            lost.since = since.min();
        }
        Ok((violations, lost))
    }

    /// Returns the start time of the collection's last flush that had succeeded by `moment`.
    fn flushed_by(&self, name: &str, moment: Instant) -> Option<Instant> {
        let flushes = self.recorder.flushes.lock();
        let flushes = flushes
            .iter()
            .filter(|f| f.name == name && f.ended <= moment);
        flushes.map(|flush| flush.began).max()
    }

    /// Drops the collections, and starts again with empty ones.
    ///
    /// # Errors
    /// The collections cannot be dropped or created.
    pub(crate) async fn start_over(&mut self, seed: u64) -> anyhow::Result<()> {
        let mut client = Client::new(self.api.clone(), 0, READ_MAX);
        for name in [GIVEN, MADE] {
            retry(&mut client, async |client| {
                client.drop_collection(name).await
            })
            .await?;
        }
        *self = Self::start(self.api.clone(), self.profile.clone(), seed).await?;
        Ok(())
    }
}
