//! Scrubbing: regularly reads all sealed log segments on this disk, so that damage is found while
//! other copies can repair it.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;
use holdfast_quorum_wal::registry::RegistryError;
use holdfast_types::{ChannelId, LogSegment, Lsn};
use tokio::time::Instant;

use crate::{cluster_state::ClusterState, copies::READ_BYTES, maintenance::Maintenance, metrics};

/// Result of a scrub.
#[derive(Clone, Copy, Debug, Default)]
struct Found {
    segments: u64,
    bytes: u64,
    /// Segments with an entry that could neither be read nor repaired.
    bad: u64,
}

impl Maintenance {
    /// Scrubs repeatedly.
    pub(crate) async fn run_scrubs(&self) {
        loop {
            tokio::time::sleep(self.options.scrub_interval).await;
            let began = Instant::now();
            match AssertUnwindSafe(self.scrub()).catch_unwind().await {
                Ok(Ok(found)) => {
                    let Found {
                        segments,
                        bytes,
                        bad,
                    } = found;
                    tracing::info!(
                        segments, bytes, bad, took = ?began.elapsed(),
                        "scrubbed this disk"
                    );
                }
                Ok(Err(error)) => tracing::warn!(%error, "cannot scrub this disk: will try again"),
                Err(_) => tracing::error!("scrubbing this disk has panicked: will try again"),
            }
        }
    }

    async fn scrub(&self) -> Result<Found, RegistryError> {
        let state = ClusterState::read(&self.registry, &self.connect).await?;
        let mut found = Found::default();
        let Ok(status) = self.log_node.status().await else {
            return Ok(found);
        };
        for (log, image) in &status.image.logs {
            for (segment, held) in &image.segments {
                let view = state.logs.get(log);
                let descriptor = view.and_then(|view| view.segments.get(segment));
                // Open segments are read by standbys anyway, and trimmed ones will be dropped.
                let Some(end) = descriptor.and_then(|d| d.end()) else {
                    continue;
                };
                found.segments += 1;
                let through = end.min(held.certain);
                match self.scrub_one(*log, *segment, held.first, through).await {
                    Ok(bytes) => found.bytes += bytes,
                    Err(()) => found.bad += 1,
                }
            }
        }
        Ok(found)
    }

    async fn scrub_one(
        &self,
        log: ChannelId,
        segment: LogSegment,
        first: Lsn,
        through: Lsn,
    ) -> Result<u64, ()> {
        let mut next = first;
        let mut all = 0;
        while next <= through {
            let entries = match self.read_whole(log, segment, next).await {
                Ok(entries) => entries,
                // The segment was dropped during the scrub.
                Err(
                    holdfast_journal::ReadError::UnknownSegment { .. }
                    | holdfast_journal::ReadError::BeforeFirst { .. },
                ) => return Ok(all),
                Err(error) => {
                    tracing::error!(
                        %log, %segment, %error,
                        "a log segment on this disk is damaged and could not be repaired"
                    );
                    return Err(());
                }
            };
            let Some(last) = entries.last() else {
                return Ok(all);
            };
            next = last.lsn.next();
            let bytes: u64 = entries.iter().map(|e| e.payload.len() as u64).sum();
            all += bytes;
            ::metrics::counter!(metrics::SCRUBBED).increment(bytes);
            let rate = self.options.scrub_bytes_per_second.get();
            let paced = bytes.min(4 * READ_BYTES as u64) as f64 / rate as f64;
            tokio::time::sleep(Duration::from_secs_f64(paced)).await;
        }
        Ok(all)
    }
}
