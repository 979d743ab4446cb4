//! Collects what the rules of the tiers look at, from within a running process.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use holdfast_access::{Gate, model::ROOT, password};
use holdfast_members::available_query_nodes;
use holdfast_meta::ScheduleStep;
use holdfast_region::SiteStatus;
use holdfast_settings::Config;
use holdfast_types::{Code, Failure};
use tokio::time::timeout;

use super::{Check, rules};
use crate::{AdminService, status::Status, verdict::Verdict};

/// The password that `root` has in a new Milvus, and so in many scripts and clients.
const MILVUS_PASSWORD: &str = "Milvus";
/// How long the metadata store may take to list the schedules.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a deployment at one moment.
pub(super) struct Facts {
    pub(super) verdict: Verdict,
    pub(super) now_ms: u64,
    /// The settings of the process that answers.
    pub(super) config: Arc<Config>,
    pub(super) status: Status,

    pub(super) has_default_password: bool,
    /// The schedules that back up everything, outside the server's own store.
    pub(super) schedules: Vec<FullSchedule>,
    /// Database and name of each collection that is loaded with one replica.
    pub(super) with_one_replica: Vec<(String, String)>,
    /// The collections that are loaded with several replicas.
    pub(super) replicated: Vec<Replicated>,
    /// The status of this site and of the other sites.
    pub(super) site: SiteStatus,
}

/// A collection with several replicas, and where they can be placed.
pub(super) struct Replicated {
    /// The collection's name, as `DATABASE.NAME`.
    pub(super) name: String,
    /// For each resource group of the collection, the zones of the query-nodes that serve it.
    pub(super) zones: Vec<BTreeSet<Arc<str>>>,
}

/// A schedule that backs up the whole server, with the results of its runs.
pub(super) struct FullSchedule {
    pub(super) name: String,
    pub(super) location: String,
    pub(super) backup: ScheduleStep,
    pub(super) test_restore: ScheduleStep,
}

impl AdminService {
    /// Checks the server or cluster of this process. Settings are taken from this process.
    ///
    /// # Errors
    /// `Unavailable` if the metadata store does not answer.
    pub fn check(&self) -> BoxFuture<'_, Result<Check, Failure>> {
        // Boxed, here and below: the types of these futures are nested too deeply for the compiler.
        self.collect_and_judge().boxed()
    }

    async fn collect_and_judge(&self) -> Result<Check, Failure> {
        let unknown =
            |why: String| Failure::new(Code::Unavailable, format!("the tier is unknown: {why}"));
        let status = Status::read_in(self).boxed().await;
        let status = status.map_err(|error| unknown(format!("{error:#}")))?;
        if let Some(problem) = &status.etcd_problem {
            return Err(unknown(problem.clone()));
        }
        let catalog = &self.reporter.catalog;
        let listed = timeout(METADATA_TIMEOUT, catalog.schedules()).await;
        let silent = |_| unknown("the metadata store does not answer".to_owned());
        let (stored, _) = listed.map_err(silent)??;
        let (site, verdict, erasure) = tokio::join!(
            self.region.status(false).boxed(),
            Verdict::assess(&self.region, &self.config, true),
            self.erasure_costs().boxed()
        );
        let site = site?;
        let has_default_password = has_default_password(&self.gate).await?;

        let mut schedules = Vec::new();
        for stored in stored {
            let template = stored.schedule.template;
            if template.scopes.is_empty() && !template.backup().location.is_empty() {
                schedules.push(FullSchedule {
                    name: template.backup().name.clone(),
                    location: template.backup().location.clone(),
                    backup: stored.status.backup,
                    test_restore: stored.status.trial,
                });
            }
        }
        let snapshot = catalog.snapshot();
        let members = self.reporter.members.now();
        let nodes = available_query_nodes(&members).map(|it| (&*it.node, &it.zone));
        let zone_of: BTreeMap<&str, &Arc<str>> = nodes.collect();
        let assignment = snapshot
            .resource_groups()
            .assign_nodes(zone_of.keys().copied());
        let mut with_one_replica = Vec::new();
        let mut replicated = Vec::new();
        for meta in snapshot.collections() {
            let (Some(load), Some(database)) = (&meta.load, snapshot.database_by_id(meta.database))
            else {
                continue;
            };
            if load.replicas < 2 {
                with_one_replica.push((database.name.clone(), meta.name.clone()));
                continue;
            }
            let zones = assignment.serving(load).into_iter().map(|group| {
                let nodes = group.nodes.into_iter();
                nodes.map(|node| Arc::clone(zone_of[node])).collect()
            });
            replicated.push(Replicated {
                name: format!("{}.{}", database.name, meta.name),
                zones: zones.collect(),
            });
        }
        with_one_replica.sort();
        replicated.sort_by(|a, b| a.name.cmp(&b.name));
        let mut check = rules::judge(&Facts {
            verdict,
            now_ms: self.gate.clock().unix_ms(),
            config: Arc::clone(&self.config),
            status,

            has_default_password,
            schedules,
            with_one_replica,
            replicated,
            site,
        });
        match erasure {
            Ok(erasure) => check.erasure = Some(erasure),
            Err(failure) => check
                .unchecked
                .push(format!("what erasure costs: {failure}")),
        }
        Ok(check)
    }
}

/// Whether `root` can log in with Milvus's password. This is no login, so nothing is throttled.
async fn has_default_password(gate: &Gate) -> Result<bool, Failure> {
    if !gate.requires_login() {
        return Ok(false);
    }
    let directory = gate.access().directory();
    let root = directory.account(ROOT);
    let hash = root.map(|root| root.user.password_hash.clone());
    let verify = move || password::verify(MILVUS_PASSWORD, hash.as_deref());
    let verified = tokio::task::spawn_blocking(verify).await;
    verified.map_err(|error| Failure::internal(error.to_string()))
}
