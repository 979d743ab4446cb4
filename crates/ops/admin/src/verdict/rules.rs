//! From facts to a verdict, without I/O. docs/operations/verdict.md has the same rules.

use std::time::Duration;

use holdfast_meta::{Schedule, ScheduleStatus};
use holdfast_node_api::coordinator::{CopiesReport, InspectedBackup};
use holdfast_region::{GroupStatus, Role, SiteStatus};
use holdfast_settings::Config;
use humantime_serde::re::humantime::format_duration;

use super::{
    Concern, CopyKind, Recovery,
    Safety::{self, Unknown, Unsafe},
    Verdict,
};
use crate::check::rules::{
    BACKUP_DAYS_MAX, DAY_MS, KEY_REMEDY, LAG_SECONDS_MAX, TEST_RESTORE_DAYS_MAX, add_schedule,
    is_in_own_bucket, runs_schedules, why_not_following,
};

/// The state of a site at one moment.
pub(super) struct Facts<'c> {
    pub(super) config: &'c Config,
    pub(super) copies: CopiesReport,
    pub(super) schedules: Vec<(Schedule, ScheduleStatus)>,
    /// The status of this site and of the other sites.
    pub(super) site: SiteStatus,
    pub(super) unapplied_salvages: Vec<String>,
    /// Why sites could not be asked for their salvages.
    pub(super) unasked_for_salvages: Vec<String>,
    pub(super) is_encrypted: bool,
}

/// What the rules have found so far.
struct Assessment<'f> {
    facts: &'f Facts<'f>,
    recoveries: Vec<Recovery>,
    concerns: Vec<Concern>,
}

pub(super) fn judge(facts: &Facts<'_>) -> Verdict {
    let mut assessment = Assessment {
        facts,
        recoveries: Vec::new(),
        concerns: Vec::new(),
    };
    assessment.check_store();
    assessment.check_sites();
    assessment.check_salvages();
    assessment.check_second_bucket();
    if runs_schedules(&facts.site) {
        assessment.check_schedules();
        assessment.check_backups();
    }

    let Assessment {
        recoveries,
        mut concerns,
        ..
    } = assessment;
    concerns.sort_by_key(|it| std::cmp::Reverse(it.state));
    let recovery = recoveries
        .into_iter()
        .min_by(|a, b| a.loss_seconds.total_cmp(&b.loss_seconds));
    let loss = match &recovery {
        Some(it) if it.loss_seconds > 0.0 => format!(
            "the last {} of writes",
            format_duration(Duration::from_secs_f64(it.loss_seconds.ceil()))
        ),
        Some(_) => "nothing".to_owned(),
        None if concerns.iter().any(|it| it.state == Unknown) => "an unknown amount".to_owned(),
        None => "everything".to_owned(),
    };
    let without_concerns = if recovery.is_some() {
        Safety::Safe
    } else {
        Unknown
    };
    Verdict {
        state: concerns.first().map_or(without_concerns, |it| it.state),
        loss,
        recovery,
        concerns,
    }
}

impl Assessment<'_> {
    fn concern(
        &mut self,
        state: Safety,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> &mut Concern {
        self.concerns.push_mut(Concern {
            state,
            problem: problem.into(),
            remedy: remedy.into(),
            lowers_tier: false,
        })
    }

    fn bootstrap_from(&mut self, kind: CopyKind, source: String, loss_ms: u64) {
        let keys = if self.facts.is_encrypted {
            " and the root keys outlive"
        } else {
            " outlives"
        };
        // Only the settings say where a named location is.
        let is_named = !source.starts_with('/') && !source.contains("://");
        let settings = if is_named { " --config FILE" } else { "" };
        self.recoveries.push(Recovery {
            kind,
            loss_seconds: Duration::from_millis(loss_ms).as_secs_f64(),
            command: format!(
                "holdfast bootstrap --from {} --data-dir NEW_DIR{settings}",
                quoted(&source)
            ),
            assumes: format!("{source}{keys} this site"),
            source,
        });
    }

    fn check_store(&mut self) {
        let Facts { copies, config, .. } = self.facts;
        if let Some(first) = copies.damage.first() {
            self.concern(
                Unsafe,
                format!("objects are damaged or missing, first: {first}"),
                "holdfast store scrub --repair",
            );
        }
        let days = copies.unscrubbed_ms / DAY_MS;
        // A scrub pass may take a whole interval, and may have to be repeated once.
        let interval_days = config.scrub.interval.as_secs().div_ceil(DAY_MS / 1_000);
        let days_max = if interval_days == 0 {
            TEST_RESTORE_DAYS_MAX
        } else {
            3 * interval_days
        };
        if days >= days_max {
            self.concern(
                Unknown,
                format!("no scrub has verified the whole store for {days} days"),
                "holdfast store scrub --repair",
            );
        }
    }

    fn check_sites(&mut self) {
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

    fn check_salvages(&mut self) {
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

    fn check_second_bucket(&mut self) {
        let Facts {
            copies,
            config,
            site,
            ..
        } = self.facts;
        let location = &config.second_bucket.location;
        let Some(lag_ms) = copies
            .second_bucket_lag_ms
            .filter(|_| !is_in_own_bucket(config, location))
        else {
            return;
        };
        let remedy = format!(
            "holdfast store check --config FILE --location {}",
            quoted(location)
        );
        if let Some(problem) = copies.second_bucket_problems.first() {
            self.concern(Unsafe, format!("second bucket: {problem}"), remedy);
            return;
        }
        if lag_ms / 1_000 > LAG_SECONDS_MAX {
            self.concern(
                Unsafe,
                format!("the second bucket is {} s behind", lag_ms / 1_000),
                remedy,
            );
        }
        // The second bucket of a standby site also lacks what that site lacks.
        if site.groups.iter().all(|it| it.role == Role::Primary) && site.key_problems.is_empty() {
            self.bootstrap_from(
                CopyKind::SecondBucket,
                location.clone(),
                lag_ms + SECOND_BUCKET_MARGIN_MS,
            );
        }
    }

    fn check_schedules(&mut self) {
        for (schedule, status) in &self.facts.schedules {
            let name = schedule.name();
            if let Some(problem) = shrinkage(status) {
                self.concern(Unsafe, format!("schedule {name}: {problem}"), format!("restore the rows; if they were deleted on purpose, run `holdfast backup schedule remove {name}` and add the schedule again"));
            }
            if let Some(why) = &status.backup.problem {
                self.concern(Unsafe, format!("the last backup of schedule {name} has failed: {why}"), "remove the cause, and it is retried within 15 minutes: holdfast backup schedule list");
            }
        }
    }

    /// Backups must be recent and tested if a schedule makes them, or if there is no other copy.
    fn check_backups(&mut self) {
        let Facts {
            copies,
            config,
            schedules,
            site,
            ..
        } = self.facts;
        let is_outside =
            |location: &str| !location.is_empty() && !is_in_own_bucket(config, location);
        let scheduled = schedules
            .iter()
            .map(|(it, _)| &it.template)
            .find(|it| it.scopes.is_empty() && is_outside(&it.backup().location));
        let has_other_copy = !site.others.is_empty()
            || (copies.second_bucket_lag_ms.is_some()
                && !is_in_own_bucket(config, &config.second_bucket.location));
        let mut backups: Vec<_> = copies
            .backups
            .iter()
            .filter(|it| is_outside(&it.location))
            .collect();
        backups.sort_by_key(|it| it.age_ms);
        let intact = backups.iter().find(|it| it.problem.is_none());
        if let Some(backup) = intact {
            self.bootstrap_from(CopyKind::Backup, path_of(backup), backup.age_ms.max(1));
        }

        match (backups.first(), scheduled) {
            (_, None) if has_other_copy => {}
            (None, None) => {
                self.concern(Unsafe, "this server has no backup of everything outside its store, no second bucket and no standby site", add_schedule(schedules.iter().map(|(it, _)| it.name()), "LOCATION"));
            }
            (None, Some(template)) => {
                self.concern(
                    Unsafe,
                    "this server has not completed a backup of everything yet",
                    create_backup(&template.backup().location),
                );
            }
            (Some(newest), _) => {
                // An extra backup in another location does not make a tested one worthless.
                let is_proven = backups.iter().any(|it| flaw_of(it).is_none());
                if let Some((state, problem, remedy)) =
                    flaw_of(newest).filter(|_| newest.problem.is_some() || !is_proven)
                {
                    self.concern(state, problem, remedy).lowers_tier = newest.problem.is_some();
                }
            }
        }
    }
}

/// Safety margin for the second bucket's lag: it learns of a write only some time after the
/// acknowledgement.
const SECOND_BUCKET_MARGIN_MS: u64 = 1_000;

/// Why a backup can't be relied on, and the remedy.
fn flaw_of(backup: &InspectedBackup) -> Option<(Safety, String, String)> {
    let path = path_of(backup);
    let test = format!("holdfast backup verify {} --restore", quoted(&path));
    let days = backup.age_ms / DAY_MS;
    Some(match &backup.problem {
        Some(why) if backup.is_unreachable => (
            Unknown,
            format!("backup {path} can't be checked: {why}"),
            test,
        ),
        Some(why) => (
            Unsafe,
            format!("backup {path} can't be restored: {why}"),
            create_backup(&backup.location),
        ),
        None if days >= BACKUP_DAYS_MAX => (
            Unsafe,
            format!("the newest backup is {days} days old"),
            create_backup(&backup.location),
        ),
        None if backup
            .test_age_ms
            .is_none_or(|ms| ms / DAY_MS >= TEST_RESTORE_DAYS_MAX) =>
        {
            (
                Unknown,
                format!(
                    "no backup in {} has passed a test restore in the last {TEST_RESTORE_DAYS_MAX} days",
                    backup.location
                ),
                test,
            )
        }
        None => return None,
    })
}

/// Says that the backups of a schedule have lost most of their rows, if they have.
pub(crate) fn shrinkage(status: &ScheduleStatus) -> Option<String> {
    let since = holdfast_types::Timestamp::from_unix_ms(status.shrunk_ms?).to_utc();
    Some(format!(
        "its backups since {since} have less than half of the {} rows before, so the earlier backups are kept",
        status.rows
    ))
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

fn path_of(backup: &InspectedBackup) -> String {
    format!("{}/{}", backup.location.trim_end_matches('/'), backup.name)
}

fn create_backup(location: &str) -> String {
    format!("holdfast backup create NAME --to {}", quoted(location))
}

/// Quotes `text` as one word of a shell command.
fn quoted(text: &str) -> String {
    if text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/:._-".contains(c))
    {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
