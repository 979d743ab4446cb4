//! The tier of resilience that a running server or cluster has, and what the higher ones lack.
//!
//! The JSON of these types is what `holdfast ctl check --json` prints, so keys are never renamed.

mod facts;
pub(crate) mod rules;
#[cfg(test)]
pub(crate) mod tests;

use std::{fmt, str::FromStr, time::Duration};

use anyhow::Context;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{erasure::Erasure, http::HttpClient, verdict::Verdict};

/// Time that a server gets to answer. It asks all its processes and the other sites.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// What a deployment survives. Each tier includes those before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Tier {
    /// A crash, or a loss of power.
    Single,
    /// A mistake, or the loss of the store.
    Backups,
    /// The loss of all disks.
    Bucket,
    /// The loss of a zone.
    Zones,
    /// The loss of the bucket or the region.
    SecondBucket,
    /// The loss of the region, with a site that takes over.
    Standby,
    /// The same, without losing a write.
    Synchronous,
}

impl Tier {
    /// All tiers, from the lowest.
    pub const ALL: [Self; 7] = [
        Self::Single,
        Self::Backups,
        Self::Bucket,
        Self::Zones,
        Self::SecondBucket,
        Self::Standby,
        Self::Synchronous,
    ];

    /// Returns the tier's name, as in docs/operations/resilience.md.
    pub fn name(self) -> &'static str {
        match self {
            Self::Single => "single",
            Self::Backups => "backups",
            Self::Bucket => "bucket",
            Self::Zones => "zones",
            Self::SecondBucket => "second-bucket",
            Self::Standby => "standby",
            Self::Synchronous => "synchronous",
        }
    }

    /// Describes the failures that this tier survives and lower tiers do not.
    pub fn survives(self) -> &'static str {
        match self {
            Self::Single => "a crash or a loss of power",
            Self::Backups => "a mistake, or the loss of the store back to the last backup",
            Self::Bucket => "the loss of all disks, except for the last second",
            Self::Zones => "the loss of a zone, without losing a write",
            Self::SecondBucket => "the loss of the bucket or region, except for the last seconds",
            Self::Standby => "the loss of the region, with a site that takes over",
            Self::Synchronous => "the loss of the region, without losing a write",
        }
    }

    /// Returns the next higher tier, or `None` for the highest.
    pub fn next(self) -> Option<Self> {
        Self::ALL.into_iter().find(|tier| *tier > self)
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Tier {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|tier| tier.name() == name);
        found.ok_or_else(|| format!("the tiers are {}", Self::ALL.map(Self::name).join(", ")))
    }
}

/// The result of a check.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Check {
    /// What the loss of this site would mean now. An earlier release does not say.
    #[serde(default)]
    pub verdict: Option<Verdict>,
    /// The highest tier that lacks nothing, like those before it.
    pub tier: Tier,
    /// What the higher tiers lack, from the lowest.
    pub findings: Vec<Finding>,
    /// What the tiers also depend on, and a server cannot see.
    pub unchecked: Vec<String>,
    /// What is worth changing, although no tier needs it.
    #[serde(default)]
    pub advice: Vec<String>,
    /// What the deadlines for erasure cost, if that is known.
    #[serde(default)]
    pub erasure: Option<Erasure>,
}

/// Something that a tier lacks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The lowest tier that needs it.
    pub tier: Tier,
    /// What is wrong.
    pub problem: String,
    /// The command or the setting that repairs it.
    pub remedy: String,
}

impl Check {
    /// Fetches the resilience check from the process whose HTTP port is at `address` (`host:port`).
    ///
    /// # Errors
    /// The process does not answer, or refuses the request.
    pub async fn ask(mut client: HttpClient, address: String) -> anyhow::Result<Self> {
        client.read_timeout = ANSWER_TIMEOUT;
        let asking = client.get(&address, "/check");
        serde_json::from_str(&asking.await?).context("invalid answer from the server")
    }
}
