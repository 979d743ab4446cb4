//! Tells the plan of a failover which files of the store are damaged or missing, without reading
//! them all.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed, time::Duration};

use futures::future::try_join_all;
use holdfast_node_api::coordinator::{ScrubFinding, ScrubReport, ScrubRequest};
use holdfast_types::{Code, Failure};

use super::{Pass, Scrub};

impl Scrub {
    /// Reports the damage that is known. Lists the files of all collections first, unless a pass
    /// that began within `age_max` has done so. With a new listing, it also checks the mirror and the archive.
    pub(super) async fn known_damage(&self, age_max: Duration) -> Result<ScrubReport, Failure> {
        let Some(parts) = self.started.lock().clone() else {
            let problem = "the coordinator is starting or stopping";
            return Err(Failure::new(Code::Unavailable, problem));
        };
        let clock = &self.clock;
        let since = clock.monotonic().saturating_sub(age_max);
        let is_outdated = || self.listed.lock().is_none_or(|began| began < since);
        let mut unchecked = Vec::new();
        let mut for_start = Vec::new();
        if is_outdated() {
            let _turn = self.listing.lock().await;
            if is_outdated() {
                let request = ScrubRequest {
                    only_live: true,
                    ..ScrubRequest::default()
                };
                let mut pass = Pass::new(self, request);
                pass.reads_new = false;
                let (listed, checked) = tokio::join!(pass.run(), Box::pin(self.damage_for_start()));
                unchecked = listed.unchecked;
                match checked {
                    Ok(found) => for_start = found,
                    Err(failure) => {
                        unchecked.push(format!("the schemas and the archive: {failure}"));
                    }
                }
            }
        }
        // A lost folder has very many findings, and one for each collection says enough.
        let mut seen = BTreeSet::new();
        let mut findings = parts.findings.in_store();
        findings.append(&mut for_start);
        findings.retain(|it| seen.insert(it.collections.clone()));
        let listed = *self.listed.lock();
        let listed_ago = listed.map(|began| clock.monotonic().saturating_sub(began));
        Ok(ScrubReport {
            findings,
            unchecked,
            listed_ms: listed_ago.map_or(0, |ago| clock.unix_ms_ago(ago)),
            verified_ms: self.clean_ms.load(Relaxed),
            ..ScrubReport::default()
        })
    }

    /// What the store lacks of the definitions and the unflushed records. A running process does not
    /// read them, so their loss would show only at a start without the metadata or the log.
    async fn damage_for_start(&self) -> Result<Vec<ScrubFinding>, Failure> {
        let pass = Pass::new(self, ScrubRequest::default());
        let (timeline, present) = pass.present_definitions().await?;
        let mut damaged = pass.check_mirror(&pass.first, timeline, &present).await?;
        let channels = self.channels.now().into_iter();
        let checks = Vec::from_iter(channels.map(|it| pass.check_unflushed(it)));
        damaged.extend(try_join_all(checks).await?.into_iter().flatten());
        let findings = damaged.into_iter().map(|(object, problem)| ScrubFinding {
            object,
            problem,
            ..ScrubFinding::default()
        });
        Ok(findings.collect())
    }
}
