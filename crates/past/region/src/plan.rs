//! What this site would give as the primary of a group. A failover makes that plan first, and the
//! verdict of another site compares it with that site's own catalog and logs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{join_all, try_join_all};
use holdfast_backup::{PlannedCollection, RecoveryPlan};
use holdfast_meta::topology::{DEFAULT_GROUP, Group, Topology};
use holdfast_node_api::coordinator::{ScrubReport, ScrubRequest};
use holdfast_types::{ChannelId, CollectionId, Failure, Lsn, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Region, terms::within};

/// How long a new listing of the files may take. A failover must not wait for a large or a silent
/// store, so after this it goes by an earlier listing.
pub(crate) const LISTING_MAX: Duration = Duration::from_secs(5);
/// How long the coordinator may take to say what it knows, and a channel to say where its log ends.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// For how long a listing counts. The scrub's quick passes make one far more often, unless they are
/// off.
const LISTING_VALID_FOR: Duration = Duration::from_secs(3_600);

/// What a site would give as the primary of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GroupPlan {
    /// The collections that are neither incomplete nor damaged.
    pub collections: Vec<SiteCollection>,
    /// The names of the users, which only the group `default` has.
    pub users: BTreeSet<String>,
    /// The root keys that wrap the keyrings of the group's databases.
    pub root_keys: BTreeSet<String>,
    /// Where the log of each channel ends. Empty if a channel does not say.
    pub last_records: Vec<LastRecord>,
    /// For each collection with a damaged or missing file, what is wrong with one of them.
    pub missing: Vec<String>,
    /// Damage at the site that no collection's present rows depend on, such as in the recovery window.
    pub other_damage: Option<String>,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
    /// When the files of the site were last listed.
    pub listed: Option<String>,
    /// When the last scrub began that has read all files of the site, and found no damage.
    pub verified: Option<String>,
}

/// A collection in a [`GroupPlan`].
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiteCollection {
    /// The collection's id, which is the same at all sites.
    pub id: i64,
    /// The collection's name, as `database.collection`.
    pub name: String,
}

/// The end of a channel's log in a [`GroupPlan`].
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LastRecord {
    /// The channel.
    pub channel: u32,
    /// The position of its last record.
    pub lsn: u64,
}

impl GroupPlan {
    /// Joins the plans of several groups. The result has positions only if all of them have.
    #[must_use]
    pub fn join(plans: &[&Self]) -> RecoveryPlan {
        let mut all = RecoveryPlan::default();
        let has_positions = plans.iter().all(|it| !it.last_records.is_empty());
        for plan in plans {
            for SiteCollection { id, name } in &plan.collections {
                let name = name.clone();
                let planned = PlannedCollection { name, rows: None };
                all.collections.insert(CollectionId(*id), planned);
            }
            let users = all.users.get_or_insert_default();
            users.extend(plan.users.iter().cloned());
            all.root_keys.extend(plan.root_keys.iter().cloned());
            all.missing.extend(plan.missing.iter().cloned());
            for last in plan.last_records.iter().filter(|_| has_positions) {
                all.last_records
                    .insert(ChannelId(last.channel), Lsn(last.lsn));
            }
        }
        all
    }

    /// Adds what the scrub knows about the files of the site.
    fn add_files(&mut self, report: &ScrubReport) {
        let mut damaged = BTreeMap::new();
        for found in &report.findings {
            if found.collections.is_empty() {
                self.other_damage = Some(found.problem.clone());
            }
            // The finding begins with only one of the collections that share the file.
            let problem = found.problem.as_str();
            let problem = problem.split_once(": ").map_or(problem, |(_, rest)| rest);
            damaged.extend(found.collections.iter().map(|id| (*id, problem)));
        }
        for SiteCollection { id, name } in &self.collections {
            if let Some(problem) = damaged.get(id) {
                self.missing.push(format!("collection {name}: {problem}"));
            }
        }
        self.collections.retain(|it| !damaged.contains_key(&it.id));
        self.unchecked.extend(report.unchecked.iter().cloned());
        let time = |ms: u64| (ms > 0).then(|| Timestamp::from_unix_ms(ms).to_utc());
        self.listed = time(report.listed_ms);
        self.verified = time(report.verified_ms);
    }

    /// Names the collections whose local model has not arrived. Their rows are there.
    fn add_lacking_models(&mut self, lacking: &[(i64, holdfast_storage::Digest)]) {
        for SiteCollection { id, name } in &self.collections {
            if let Some((_, hash)) = lacking.iter().find(|(collection, _)| collection == id) {
                self.missing.push(format!(
                    "collection {name}: its local model {hash} has not arrived, so it would take no texts"
                ));
            }
        }
    }
}

impl Region {
    /// The plan of each group, by name. With `is_fresh` the files are listed anew. What fails or is
    /// slow is left `unchecked`, so that no outage prevents a failover.
    pub(crate) async fn plans(
        &self,
        topology: &Topology,
        is_fresh: bool,
    ) -> BTreeMap<String, GroupPlan> {
        let (mut plans, files) = tokio::join!(self.contents(topology), self.check_files(is_fresh));
        for plan in plans.values_mut() {
            match &files {
                Ok(report) => plan.add_files(report),
                Err(failure) => plan.unchecked.push(format!("the files: {failure}")),
            }
        }
        for group in topology.groups.iter().filter(|it| !topology.is_home(it)) {
            let lacking = within(
                ANSWER_MAX,
                "the store",
                self.lacking_models(topology, group),
            );
            let (lacking, Some(plan)) = (lacking.await, plans.get_mut(&group.name)) else {
                continue;
            };
            match lacking {
                Ok(lacking) => plan.add_lacking_models(&lacking),
                Err(failure) => plan.unchecked.push(format!("the local models: {failure}")),
            }
        }
        plans
    }

    /// Like [`Self::plans`], but only with what the catalog and the logs say.
    pub(crate) async fn contents(&self, topology: &Topology) -> BTreeMap<String, GroupPlan> {
        let mut plans = Vec::new();
        for group in &topology.groups {
            plans.push(async move {
                let mut plan = self.planned_definitions(topology, group);
                match self.last_records(topology, group).await {
                    Ok(last) => plan.last_records = last,
                    Err(failure) => plan.unchecked.push(format!("the logs: {failure}")),
                }
                (group.name.clone(), plan)
            });
        }
        join_all(plans).await.into_iter().collect()
    }

    fn planned_definitions(&self, topology: &Topology, group: &Group) -> GroupPlan {
        let mut plan = GroupPlan::default();
        let incomplete = topology.incomplete_in(&group.name);
        for (id, planned) in RecoveryPlan::of_catalog(&self.catalog.snapshot()).collections {
            if topology.group_of_id(id.0).name == group.name && !incomplete.contains(&id) {
                let name = planned.name;
                plan.collections.push(SiteCollection { id: id.0, name });
            }
        }
        for own in self.own_keyrings() {
            if topology.group_of_database(&own.database).name == group.name {
                plan.root_keys.extend(own.keyring.root_keys());
            }
        }
        if group.name == DEFAULT_GROUP {
            let directory = self.proxy.admission.gate.access().directory();
            let accounts = directory.accounts();
            plan.users = accounts.map(|it| it.user.name.clone()).collect();
        }
        plan
    }

    async fn last_records(
        &self,
        topology: &Topology,
        group: &Group,
    ) -> Result<Vec<LastRecord>, Failure> {
        let mut calls = Vec::new();
        for id in self.channels_of(group) {
            calls.push(async move {
                let last = if topology.is_home(group) {
                    let point = self.streams.point_of_channel(id, Timestamp::ZERO);
                    point.await?.lsn
                } else {
                    self.log_end(id).await?
                };
                Ok::<_, Failure>(LastRecord {
                    channel: id.0,
                    lsn: last.0,
                })
            });
        }
        within(ANSWER_MAX, "a stream-node", try_join_all(calls)).await
    }

    async fn check_files(&self, is_fresh: bool) -> Result<ScrubReport, Failure> {
        if is_fresh && let Some(report) = self.known_damage(Duration::ZERO, LISTING_MAX).await? {
            return Ok(report);
        }
        let known = self.known_damage(LISTING_VALID_FOR, ANSWER_MAX).await?;
        Ok(known.unwrap_or_else(|| ScrubReport {
            unchecked: vec!["the files: they have not been listed in time".to_owned()],
            ..ScrubReport::default()
        }))
    }

    /// Asks for the damage that a listing within `age_max` has found. `None` if that takes longer
    /// than `wait_max`.
    async fn known_damage(
        &self,
        age_max: Duration,
        wait_max: Duration,
    ) -> Result<Option<ScrubReport>, Failure> {
        let request = ScrubRequest {
            only_live: true,
            listed_within_ms: Some(u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX)),
            ..ScrubRequest::default()
        };
        let coordinator = Arc::clone(&self.coordinator);
        // Use a separate task, so that a slow listing still serves the next plan.
        let listing = async move { coordinator.scrub(&request).await };
        let listing = tokio::spawn(self.shutdown.token().run_until_cancelled_owned(listing));
        match tokio::time::timeout(wait_max, listing).await {
            Ok(Ok(report)) => report.transpose(),
            Ok(Err(error)) => Err(Failure::internal(error.to_string())),
            Err(_) => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_node_api::coordinator::ScrubFinding;

    use super::*;

    #[test]
    fn a_shared_file_is_missing_in_each_of_its_collections_but_in_no_other_group() {
        let collection = |id, name: &str| SiteCollection {
            id,
            name: name.to_owned(),
        };
        let mut plan = GroupPlan {
            collections: vec![collection(2, "a.branch"), collection(3, "a.intact")],
            ..GroupPlan::default()
        };
        plan.add_files(&ScrubReport {
            findings: vec![ScrubFinding {
                problem: "collection b.parent: object x is missing".to_owned(),
                collections: vec![1, 2],
                ..ScrubFinding::default()
            }],
            ..ScrubReport::default()
        });
        assert_eq!(plan.missing, ["collection a.branch: object x is missing"]);
        assert_eq!(Vec::from_iter(plan.collections.iter().map(|it| it.id)), [3]);
        assert_eq!(plan.other_damage, None);
    }
}
