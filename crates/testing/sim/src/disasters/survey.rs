//! Asks the sites for their roles, as an operator's monitoring does.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use anyhow::ensure;
use holdfast_proto::admin::{RegionAnswer, RegionCommand};
use serde::Deserialize;

use super::{PATIENCE, moments::DATED_AHEAD_MAX};
use crate::{Context, Done, now, outages::Part};

/// A group of channels, as `region status` shows it at one site.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Group {
    #[serde(rename = "group")]
    pub(super) name: String,
    pub(super) role: String,
    phase: String,
    primary: String,
    pub(super) term: u64,
    lag_seconds: f64,
    lag_bytes: u64,
    pub(super) incomplete: Vec<String>,
    problem: String,
    pub(super) protection: Protection,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Protection {
    pub(super) is_synchronous: bool,
    pub(super) automatic_failover: bool,
    pub(super) partner: String,
}

#[derive(Deserialize)]
struct Status {
    groups: Vec<Group>,
}

/// What the sites have answered so far.
#[derive(Default)]
pub(super) struct Survey {
    /// The latest term of each group, and its primary.
    terms: RefCell<BTreeMap<String, (u64, usize)>>,
    /// For each site, the time up to which it has reported having all changes.
    caught_up: [Cell<Duration>; 3],
}

pub(super) async fn watch(cx: Context, site: usize) {
    loop {
        // A site that does not answer is asked again.
        drop(cx.groups_at(site).await);
        cx.sleep(800..1200).await;
    }
}

impl Context {
    pub(super) async fn groups_at(&self, site: usize) -> anyhow::Result<Vec<Group>> {
        let mut client = self.client_at(site)?;
        let began = now();
        let survey = &self.disasters.survey;
        client.patience = Duration::from_secs(6);
        let request = RegionCommand {
            name: "status".to_owned(),
            json: r#"{"local": true}"#.to_owned(),
        };
        let answer: RegionAnswer = client.admin("Regions/Run", request).await?;
        let Status { groups } = serde_json::from_str(&answer.json)?;
        ensure!(!groups.is_empty(), "{} has no other site", client.node.name);
        for group in &groups {
            let primary = self
                .sites()
                .iter()
                .position(|site| site.name == group.primary);
            let mut terms = survey.terms.borrow_mut();
            let latest = terms.entry(group.name.clone()).or_default();
            if let Some(primary) = primary.filter(|_| group.term > latest.0) {
                self.note(format_args!(
                    "{} is the primary of {} in term {}",
                    group.primary, group.name, group.term
                ));
                *latest = (group.term, primary);
            }
        }
        if !self.is_following(&groups) {
            // The sites may take a moment to meet at the start.
            if !self.model.all_tables().is_empty() {
                let is_active = |it: &Group| it.role == "primary" && it.phase == "active";
                let part = if groups.iter().all(is_active) {
                    Part::Replication
                } else {
                    Part::Site(site)
                };
                self.history.disturb_part(Some(part));
            }
        } else if groups.iter().all(|group| group.lag_bytes == 0)
            && !self.disasters.past.had_wrong_clock.get()
        {
            let lag = Duration::from_secs_f64(
                groups
                    .iter()
                    .map(|group| group.lag_seconds)
                    .fold(0.0, f64::max),
            );
            survey.caught_up[site].set(began.saturating_sub(lag + DATED_AHEAD_MAX));
        }
        Ok(groups)
    }

    fn is_following(&self, groups: &[Group]) -> bool {
        let terms = self.terms();
        let follows = |it: &Group| {
            it.phase == "active"
                && it.role != "fenced"
                && it.problem.is_empty()
                && it.term == terms[&it.name].0
        };
        groups.iter().all(follows)
    }

    /// The latest term of each group, and its primary.
    pub(super) fn terms(&self) -> BTreeMap<String, (u64, usize)> {
        self.disasters.survey.terms.borrow().clone()
    }

    /// The primary of the group `default`.
    pub(super) fn primary(&self) -> usize {
        self.home_of("default")
    }

    pub(super) fn home_of(&self, database: &str) -> usize {
        let terms = self.terms();
        terms
            .get(database)
            .or(terms.get("default"))
            .map_or(0, |(_, site)| *site)
    }

    /// Whether a database has a group of its own.
    pub(super) fn has_homes(&self) -> bool {
        self.terms().len() > 1
    }

    /// The time up to which all sites have reported having all changes. A failover may lose only
    /// later ones.
    pub(super) fn replicated_until(&self) -> Duration {
        let sites = self
            .disasters
            .survey
            .caught_up
            .iter()
            .take(self.layout.sites.len());
        sites.map(Cell::get).min().unwrap_or_default()
    }

    /// Fails unless all sites are ready, and agree on their roles.
    pub(super) async fn check_sites(&self) -> Done {
        let mut answers = Vec::new();
        for site in self.sites() {
            site.ready().await?;
            answers.push((site.name, self.groups_at(site.index).await?));
        }
        for (site, groups) in answers {
            ensure!(
                self.is_following(&groups),
                "{site} does not follow: {groups:?}"
            );
        }
        Ok(())
    }

    pub(super) async fn wait_for_sites(&self) -> Done {
        Box::pin(self.retry(PATIENCE, async || self.check_sites().await)).await
    }
}
