//! Asks for scrubs: on behalf of an operator, and when a role of this process meets damage.

use std::{collections::BTreeSet, time::Duration};

use holdfast_node_api::coordinator::{ScrubFinding, ScrubRequest};
use holdfast_proto::admin::{ScrubStoreRequest, cluster_client::ClusterClient};
use holdfast_runtime::Backoff;
use holdfast_types::Failure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{AdminService, report::Reporter};

/// Interval between checks for shards that this process refuses to serve.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Longest pause before the same collections are scrubbed again.
const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// The result of a scrub. `holdfast store scrub --json` prints it, so keys are never renamed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Scrubbed {
    /// Objects that were checked.
    pub objects: u64,
    /// Bytes that were read.
    pub bytes: u64,
    /// What was damaged or missing.
    pub findings: Vec<Finding>,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
}

/// An object that was damaged or missing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ScrubFinding")]
pub struct Finding {
    /// Its site, unless that is the one that was asked.
    pub site: Option<String>,
    /// Whether it is in the second bucket, and not in the store.
    pub in_second_bucket: bool,
    /// Its name.
    pub object: String,
    /// What is wrong, and what needs it.
    pub problem: String,
    /// How it was repaired, if it was.
    pub repair: Option<String>,
}

impl AdminService {
    /// Scrubs this site, and then its standby sites, which may need the objects repaired here.
    pub(crate) async fn scrub(&self, request: ScrubStoreRequest) -> Result<Scrubbed, Failure> {
        let ScrubStoreRequest {
            repairs,
            is_local,
            bytes_per_second,
            locations,
        } = request;
        let own = ScrubRequest {
            repairs,
            bytes_per_second,
            locations,
            ..ScrubRequest::default()
        };
        let own = self.reporter.coordinator.scrub(&own).await?;
        let finding = |it: ScrubFinding| Finding {
            site: None,
            in_second_bucket: it.in_second_bucket,
            object: it.object,
            problem: it.problem,
            repair: it.repair,
        };
        let mut all = Scrubbed {
            objects: own.objects,
            bytes: own.bytes,
            findings: own.findings.into_iter().map(finding).collect(),
            unchecked: own.unchecked,
        };
        let topology = self.region.topology().ok();
        let Some(topology) =
            topology.filter(|it| !is_local && it.groups.iter().any(|group| it.is_home(group)))
        else {
            return Ok(all);
        };
        for site in &topology.sites {
            if site.id == topology.me {
                continue;
            }
            let request = ScrubStoreRequest {
                repairs,
                is_local: true,
                bytes_per_second,
                locations: Vec::new(),
            };
            let theirs = self.scrub_at(&site.address, request).await;
            let theirs = theirs.unwrap_or_else(|error| Scrubbed {
                unchecked: vec![format!("{error}; --local leaves it out")],
                ..Scrubbed::default()
            });
            all.objects += theirs.objects;
            all.bytes += theirs.bytes;
            all.findings
                .extend(theirs.findings.into_iter().map(|it| Finding {
                    site: Some(site.name.clone()),
                    ..it
                }));
            all.unchecked.extend(
                theirs
                    .unchecked
                    .iter()
                    .map(|it| format!("site {}: {it}", site.name)),
            );
        }
        Ok(all)
    }

    async fn scrub_at(
        &self,
        address: &str,
        request: ScrubStoreRequest,
    ) -> anyhow::Result<Scrubbed> {
        let client = ClusterClient::new(self.region.link.connect_separately(address)?);
        match client
            .max_decoding_message_size(usize::MAX)
            .scrub_store(request)
            .await
        {
            Ok(reply) => Ok(serde_json::from_str(&reply.get_ref().json)?),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                anyhow::bail!("its release has no scrub")
            }
            Err(status) => anyhow::bail!("{}", status.message()),
        }
    }
}

impl Reporter {
    /// Has the coordinator repair the collections that this process refuses because of damage.
    pub async fn request_repairs(self) -> ! {
        let mut backoff = Backoff::new(LOOK_EVERY, RETRY_MAX);
        let mut asked = BTreeSet::new();
        let mut due = Instant::now();
        loop {
            sleep(LOOK_EVERY).await;
            let damaged =
                BTreeSet::from_iter(self.damaged_shards().keys().map(|shard| shard.collection.0));
            if !damaged.is_subset(&asked) {
                backoff.reset();
                due = Instant::now();
            }
            asked = damaged;
            if !asked.is_empty() && Instant::now() >= due {
                let collections = asked.iter().copied().collect();
                let request = ScrubRequest {
                    repairs: true,
                    only_live: true,
                    collections,
                    ..ScrubRequest::default()
                };
                // The coordinator logs the outcome, and the next look shows whether it has helped.
                drop(self.coordinator.scrub(&request).await);
                due = Instant::now() + backoff.next_pause();
            }
        }
    }
}
