//! Sites copy each other's objects and keys, so they finish an upgrade together.

use std::time::Duration;

use holdfast_meta::{FormatLevel, topology::Site};
use holdfast_proto::admin::{UpgradeRequest, UpgradeStatus, upgrade_client::UpgradeClient};
use holdfast_sites::failure_of;
use holdfast_types::{Code, Failure, shell::operand};
use tokio::time::timeout;

use crate::Region;

/// How long another site may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(15);

enum Call {
    Status,
    Finish,
}

/// The format level in a message of another site. The first release with sites sends none.
pub(crate) fn sent_level(number: u32) -> u32 {
    match number {
        0 => FormatLevel::V2.number(),
        number => number,
    }
}

impl Region {
    /// Refuses a standby site that would misread what this one writes.
    pub(crate) fn check_level(&self, theirs: u32, remedy: &str) -> Result<(), Failure> {
        let ours = self.catalog.snapshot().format_level();
        let theirs = sent_level(theirs);
        if theirs >= ours.number() {
            Ok(())
        } else {
            Err(Failure::invalid(format!(
                "the primary writes format level {ours}, and the standby site is at level {theirs}: {remedy}"
            )))
        }
    }

    /// The other sites that are below the newest format level.
    ///
    /// # Errors
    /// A site does not answer, or has a process of an older release.
    pub async fn sites_to_upgrade(&self) -> Result<Vec<Site>, Failure> {
        let Some(topology) = self.catalog.snapshot().topology().cloned() else {
            return Ok(Vec::new());
        };
        let newest = FormatLevel::NEWEST.number();
        let mut waiting = Vec::new();
        for site in topology.sites.iter().filter(|it| it.id != topology.me) {
            let status = self.ask_upgrade(site, Call::Status).await?;
            if status.newest_level < newest || status.processes.iter().any(|it| it.level < newest) {
                return Err(Failure::invalid(format!(
                    "the upgrade can't be finished while site {} does not know format level {newest}: start all its processes with this release first",
                    site.name
                )));
            }
            if status.level < newest {
                waiting.push(site.clone());
            }
        }
        Ok(waiting)
    }

    /// Finishes the upgrade of another site. This site must have finished first, or the other site
    /// will ask it in turn.
    ///
    /// # Errors
    /// The site does not answer, or refuses.
    pub async fn finish_upgrade_at(&self, site: &Site) -> Result<(), Failure> {
        self.ask_upgrade(site, Call::Finish).await.map(drop)
    }

    async fn ask_upgrade(&self, site: &Site, call: Call) -> Result<UpgradeStatus, Failure> {
        let mut client = UpgradeClient::new(self.link.connect(&site.address)?);
        let asking = async {
            match call {
                Call::Status => client.status(UpgradeRequest {}).await,
                Call::Finish => client.finish(UpgradeRequest {}).await,
            }
        };
        let why = match timeout(ANSWER_MAX, asking).await {
            Ok(Ok(status)) => return Ok(status.into_inner()),
            Ok(Err(status)) => failure_of(&site.address, &status).message,
            Err(_) => format!("{} does not answer", site.address),
        };
        let problem = format!(
            "the upgrade needs site {} ({why}): repeat the command when it is back, or after `holdfast region remove {}`",
            site.name,
            operand(&site.name)
        );
        Err(Failure::new(Code::Conflict, problem))
    }
}
