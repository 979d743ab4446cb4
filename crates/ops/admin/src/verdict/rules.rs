//! From facts to a verdict, without I/O. docs/operations/verdict.md has the same rules.

mod command;
mod sites;

use std::time::Duration;

use holdfast_meta::{Schedule, ScheduleStatus};
use holdfast_node_api::coordinator::{CopiesReport, InspectedBackup};
use holdfast_region::{Role, SiteStatus};
use holdfast_settings::Config;
use humantime_serde::re::humantime::format_duration;

use super::{
    Concern, CopyKind, Recovery,
    Safety::{self, Unknown, Unsafe},
    Verdict,
};
use crate::check::rules::{
    BACKUP_DAYS_MAX, DAY_MS, LAG_SECONDS_MAX, TEST_RESTORE_DAYS_MAX, add_schedule,
    is_in_own_bucket, runs_schedules,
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
