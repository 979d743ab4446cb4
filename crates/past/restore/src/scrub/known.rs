//! Tells the plan of a failover which files of the store are damaged or missing, without reading
//! them all.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed, time::Duration};

use holdfast_node_api::coordinator::{ScrubFinding, ScrubReport, ScrubRequest};
use holdfast_types::{Code, Failure};

use super::Pass;
use crate::RestoreService;

impl RestoreService {
    /// Reports the damage that is known. Lists the files of all collections first, unless a pass
    /// that began within `age_max` has done so. With a new listing, it also checks the mirror.
    pub(super) async fn known_damage(&self, age_max: Duration) -> Result<ScrubReport, Failure> {
        let scrubber = &self.scrubber;
        let Some(parts) = scrubber.parts.lock().clone() else {
            let problem = "the coordinator is starting or stopping";
            return Err(Failure::new(Code::Unavailable, problem));
        };
        let clock = &self.parts.clock;
        let since = clock.monotonic().saturating_sub(age_max);
        let is_outdated = || scrubber.listed.lock().is_none_or(|began| began < since);
        let mut unchecked = Vec::new();
        let mut of_mirror = Vec::new();
        if is_outdated() {
            let _turn = scrubber.listing.lock().await;
            if is_outdated() {
                let request = ScrubRequest {
                    only_live: true,
                    ..ScrubRequest::default()
                };
                let mut pass = Pass::new(self, request);
                pass.reads_new = false;
                let (listed, mirror) = tokio::join!(pass.run(), Box::pin(self.mirror_damage()));
                unchecked = listed.unchecked;
                match mirror {
                    Ok(found) => of_mirror = found,
                    Err(failure) => {
                        unchecked.push(format!("the definitions in the store: {failure}"));
                    }
                }
            }
        }
        // A lost folder has very many findings, and one for each collection says enough.
        let mut seen = BTreeSet::new();
        let mut findings = parts.findings.in_store();
        findings.append(&mut of_mirror);
        findings.retain(|it| seen.insert(it.collections.clone()));
        let listed = *scrubber.listed.lock();
        let listed_ago = listed.map(|began| clock.monotonic().saturating_sub(began));
        Ok(ScrubReport {
            findings,
            unchecked,
            listed_ms: listed_ago.map_or(0, |ago| clock.unix_ms_ago(ago)),
            verified_ms: scrubber.clean_ms.load(Relaxed),
            ..ScrubReport::default()
        })
    }

    /// What a start without the metadata store would miss in the store's copy of the definitions.
    async fn mirror_damage(&self) -> Result<Vec<ScrubFinding>, Failure> {
        let pass = Pass::new(self, ScrubRequest::default());
        let (timeline, present) = pass.present_definitions().await?;
        let damaged = pass.check_mirror(&pass.first, timeline, &present).await?;
        let findings = damaged.into_iter().map(|(object, problem)| ScrubFinding {
            object,
            problem,
            ..ScrubFinding::default()
        });
        Ok(findings.collect())
    }
}
