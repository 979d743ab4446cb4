//! The rules about standby sites and salvages.

#[cfg(test)]
mod tests;

use holdfast_meta::topology::DEFAULT_GROUP;
use holdfast_region::{GroupPlan, GroupStatus, Role, SiteStatus};
use holdfast_types::shell::{operand, option};

use super::{Assessment, UNKNOWN_AGE};
use crate::{
    check::rules::{KEY_REMEDY, why_not_following},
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
            if let Some(problem) = site.model_problems.first() {
                self.concern(
                    Unsafe,
                    format!("{name} can't embed the texts of {problem}"),
                    "give it that model in the table [models] of its settings, and restart it",
                );
            }
            if !site.problem.is_empty() {
                self.concern(
                    Unknown,
                    format!("site {name} can't be checked: {}", site.problem),
                    format!(
                        "bring it back; if it is gone for good: {}",
                        give_up(here, name)
                    ),
                );
            }
            for group in &site.groups {
                self.check_group(name, group);
            }
        }
        for other in &here.others {
            self.check_plans(other);
            self.recoveries.extend(recovery_at(here, other));
        }
    }

    /// Reports the damage that another site knows of, and what it can't say.
    fn check_plans(&mut self, other: &SiteStatus) {
        let name = &other.site;
        let server = option("--server", &other.address);
        let Some(plans) = plans_of(other.groups.iter()) else {
            self.concern(
                Unknown,
                format!("site {name} runs an earlier release, which does not say whether its files are intact"),
                format!("upgrade it; until then, ask it too: holdfast ctl check {server}"),
            );
            return;
        };
        let missing = GroupPlan::join(&plans).problem();
        let problem = match (
            missing,
            plans.iter().find_map(|it| it.other_damage.as_ref()),
        ) {
            (Some(missing), _) => Some(format!("site {name} can't give {missing}")),
            (None, damage) => damage.map(|it| format!("site {name} has damaged objects: {it}")),
        };
        if let Some(problem) = problem {
            let remedy = format!("holdfast store scrub --repair {server}");
            self.concern(Unsafe, problem, remedy);
        }
        if let Some(what) = plans.iter().find_map(|it| it.unchecked.first()) {
            self.concern(
                Unknown,
                format!("site {name} could not check {what}"),
                format!("holdfast status {server}"),
            );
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
        } else if group.is_lag_unknown {
            self.concern(
                Unknown,
                format!(
                    "the lag of site {site} in group {} is not known, because a clock has jumped",
                    group.group
                ),
                "wait until it has caught up: holdfast region status",
            );
        }
    }

    pub(super) fn check_salvages(&mut self) {
        let facts = self.facts;
        for id in &facts.unapplied_salvages {
            self.concern(
                Unsafe,
                format!("salvage {id} has acknowledged changes that the primary lacks"),
                format!("holdfast region salvage apply {}", operand(id)),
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

/// The command, for this site, that goes on without the site `lost`.
fn give_up(here: &SiteStatus, lost: &str) -> String {
    let groups = Vec::from_iter(here.groups.iter().filter(|it| it.primary == lost));
    if !groups.is_empty() {
        return format!("holdfast region failover --assume-dead{}", only(&groups));
    }
    let server = match here.others.iter().find(|it| leads_default(it)) {
        Some(primary) => option("--server", &primary.address) + " ",
        None => String::new(),
    };
    format!("holdfast region remove {server}{}", operand(lost))
}

/// How the site `other` would go on without this one. `None` if it could not give everything.
fn recovery_at(here: &SiteStatus, other: &SiteStatus) -> Option<Recovery> {
    let is_damaged = |it: &GroupStatus| it.plan.as_ref().is_some_and(|it| !it.missing.is_empty());
    // A model that is missing at both sites is no loss.
    let mut model_problems = other.model_problems.iter();
    if here.groups.is_empty()
        || !other.key_problems.is_empty()
        || model_problems.any(|it| !it.is_among(&here.model_problems))
        || other.groups.iter().any(is_damaged)
    {
        return None;
    }
    let mut loss_seconds = 0.0_f64;
    for ours in &here.groups {
        loss_seconds = loss_seconds.max(loss_at(other, ours)?);
    }
    let led = Vec::from_iter(here.groups.iter().filter(|it| it.role == Role::Primary));
    let command = if led.is_empty() {
        // Only the primary of the first group removes sites.
        let server = leads_default(other).then(|| option("--server", &other.address))?;
        format!("holdfast region remove {server} {}", operand(&here.site))
    } else {
        failover(&led, other)
    };
    Some(Recovery {
        kind: CopyKind::Site,
        source: other.site.clone(),
        loss_seconds,
        command,
        assumes: format!("{} outlives this site", other.site),
        findings: compare(&led, other).unwrap_or_default(),
    })
}

/// Compares the plans of `other` with the groups of which this site is the primary. `None` if a plan
/// is absent.
fn compare(led: &[&GroupStatus], other: &SiteStatus) -> Option<Findings> {
    let is_led = |theirs: &&GroupStatus| led.iter().any(|it| it.group == theirs.group);
    let theirs = other.groups.iter().filter(is_led);
    let live = GroupPlan::join(&plans_of(led.iter().copied())?);
    let shortfall = GroupPlan::join(&plans_of(theirs.clone())?).lacks(&live);
    let loss_records = if led.iter().all(|it| waits_for(it, other)) {
        // What has not arrived is not acknowledged yet.
        Some(0)
    } else if theirs.clone().all(|it| it.problem.is_empty()) {
        shortfall.records
    } else {
        // A site that does not follow may have other records at the same positions.
        None
    };
    let files = other.groups.first()?.plan.as_ref()?;
    let all_at = |time: &String| format!("all its files, at {time}");
    Some(Findings {
        loss_records,
        lacks: shortfall.phrases(),
        listed: files.listed.as_ref().map(all_at),
        verified: files.verified.as_ref().map(all_at),
    })
}

/// The command that makes `other` the primary of these groups.
fn failover(groups: &[&GroupStatus], other: &SiteStatus) -> String {
    let force = if groups.iter().any(|it| needs_force(it, other)) {
        " --force"
    } else {
        ""
    };
    let server = option("--server", &other.address);
    let command =
        |group: &str| format!("holdfast region failover --assume-dead{force}{group} {server}");
    if groups.len() == 1 || plans_of(other.groups.iter()).is_some() {
        return command(&only(groups));
    }
    // An earlier release takes one group at a time.
    let each = groups
        .iter()
        .map(|it| command(&format!(" {}", option("--group", &it.group))));
    Vec::from_iter(each).join(" && ")
}

/// The flag for the only group of a site, unless that is the first group. With it, a repeated
/// failover can't take the first group from its working primary.
fn only(groups: &[&GroupStatus]) -> String {
    match groups {
        [only] if only.group != DEFAULT_GROUP => format!(" {}", option("--group", &only.group)),
        _ => String::new(),
    }
}

fn plans_of<'s>(groups: impl Iterator<Item = &'s GroupStatus>) -> Option<Vec<&'s GroupPlan>> {
    groups.map(|it| it.plan.as_ref()).collect()
}

fn leads_default(site: &SiteStatus) -> bool {
    let mut groups = site.groups.iter();
    groups.any(|it| it.group == DEFAULT_GROUP && it.role == Role::Primary)
}

/// Whether the primary of a group acknowledges only what the site `other` has.
fn waits_for(ours: &GroupStatus, other: &SiteStatus) -> bool {
    ours.protection.is_synchronous && ours.protection.partner == other.site
}

/// Whether the site `other` would refuse a failover of a group without `--force`.
fn needs_force(ours: &GroupStatus, other: &SiteStatus) -> bool {
    let is_synchronous = ours.wants_synchronous();
    // A site decides by what it has last heard, and learns of a new pairing only when it next asks
    // the primary.
    let theirs = other.groups.iter().find(|it| it.group == ours.group);
    let heard = theirs.and_then(|it| it.protection.last_partner.as_ref());
    let objection = heard.and_then(|it| it.why_writes_may_be_missing(&other.site, is_synchronous));
    objection.is_some() || (is_synchronous && !waits_for(ours, other))
}

/// Returns how many seconds of a replication group's writes the site `other` lacks, or `None` if
/// that site could not take over the group.
fn loss_at(other: &SiteStatus, ours: &GroupStatus) -> Option<f64> {
    let theirs = other
        .groups
        .iter()
        .find(|it| it.group == ours.group && it.term == ours.term && it.phase != "seeding")?;
    match (ours.role, theirs.role) {
        (Role::Standby, Role::Primary) => Some(0.0),
        (Role::Primary, Role::Standby) if waits_for(ours, other) => Some(0.0),
        (Role::Primary | Role::Standby, Role::Standby) if theirs.is_lag_unknown => {
            Some(UNKNOWN_AGE.as_secs_f64())
        }
        (Role::Primary | Role::Standby, Role::Standby) => Some(theirs.lag_seconds.max(0.001)),
        (Role::Fenced, _) | (_, Role::Fenced) | (Role::Primary, Role::Primary) => None,
    }
}
