//! The rules about standby sites and salvages.

use holdfast_region::{GroupStatus, Role, SiteStatus};

use super::Assessment;
use crate::{
    check::rules::{KEY_REMEDY, why_not_following},
    shell::operand as quoted,
    verdict::{
        CopyKind, Findings, Recovery,
        Safety::{Unknown, Unsafe},
    },
};

impl Assessment<'_> {
    pub(super) fn check_sites(&mut self) {
        let here = &self.facts.site;
        for site in std::iter::once(here).chain(&here.others) {
            let name = if here.groups.is_empty() {
                "this server"
            } else {
                &site.site
            };
            if let Some(problem) = site.key_problems.first() {
                self.concern(
                    Unsafe,
                    format!("{name} can't unwrap the keyring of {problem}"),
                    KEY_REMEDY,
                );
            }
            if !site.problem.is_empty() {
                self.concern(
                    Unknown,
                    format!("site {name} can't be checked: {}", site.problem),
                    format!(
                        "bring it back; if it is gone for good: holdfast region {}",
                        if here.groups.iter().any(|it| it.primary == name) {
                            "failover --assume-dead".to_owned()
                        } else {
                            format!("remove {}", quoted(name))
                        }
                    ),
                );
            }
            for group in &site.groups {
                self.check_group(name, group);
            }
        }
        for other in here.others.iter().filter(|it| it.key_problems.is_empty()) {
            let losses: Option<Vec<f64>> = here
                .groups
                .iter()
                .map(|ours| loss_at(other, ours))
                .collect();
            let Some(losses) = losses else {
                continue;
            };
            let action = if here.groups.iter().any(|it| it.role == Role::Primary) {
                "failover --assume-dead".to_owned()
            } else {
                format!("remove {}", quoted(&here.site))
            };
            self.recoveries.push(Recovery {
                kind: CopyKind::Site,
                source: other.site.clone(),
                loss_seconds: losses.into_iter().fold(0.0, f64::max),
                command: format!(
                    "holdfast region {action} --server {}",
                    quoted(&other.address)
                ),
                assumes: format!("{} outlives this site", other.site),
                findings: Findings::default(),
            });
        }
    }

    fn check_group(&mut self, site: &str, group: &GroupStatus) {
        if let Some(name) = group.incomplete.first() {
            self.concern(
                Unsafe,
                format!("a failover has left {name} incomplete at {site}"),
                "holdfast region salvage apply",
            );
        }
        let problem = match group.role {
            Role::Primary => Some(group.protection.problem.clone()).filter(|it| !it.is_empty()),
            Role::Standby if group.phase == "seeding" => Some("it is being seeded".to_owned()),
            Role::Standby | Role::Fenced => why_not_following(group),
        };
        if let Some(problem) = problem {
            self.concern(
                Unsafe,
                format!("site {site}, group {}: {problem}", group.group),
                "holdfast region status",
            );
        }
    }

    pub(super) fn check_salvages(&mut self) {
        let facts = self.facts;
        for id in &facts.unapplied_salvages {
            self.concern(
                Unsafe,
                format!("salvage {id} has acknowledged changes that the primary lacks"),
                format!("holdfast region salvage apply {}", quoted(id)),
            )
            .lowers_tier = true;
        }
        if let Some(why) = facts.unasked_for_salvages.first()
            && facts.site.others.iter().all(|it| it.problem.is_empty())
        {
            self.concern(
                Unknown,
                format!("a site can't be asked for its salvages: {why}"),
                "holdfast region salvage list",
            );
        }
    }
}

/// Returns how many seconds of a replication group's writes the site `other` lacks, or `None` if
/// that site could not take over the group.
fn loss_at(other: &SiteStatus, ours: &GroupStatus) -> Option<f64> {
    let theirs = other
        .groups
        .iter()
        .find(|it| it.group == ours.group && it.term == ours.term && it.phase != "seeding")?;
    let is_partner = ours.protection.is_synchronous && ours.protection.partner == other.site;
    match (ours.role, theirs.role) {
        (Role::Standby, Role::Primary) => Some(0.0),
        (Role::Primary, Role::Standby) if is_partner => Some(0.0),
        (Role::Primary | Role::Standby, Role::Standby) => Some(theirs.lag_seconds.max(0.001)),
        (Role::Fenced, _) | (_, Role::Fenced) | (Role::Primary, Role::Primary) => None,
    }
}
