//! From facts to a verdict, without I/O. docs/operations/verdict.md has the same rules.

mod command;
mod copies;
mod sites;

use std::time::Duration;

use holdfast_meta::{Schedule, ScheduleStatus};
use holdfast_node_api::coordinator::CopiesReport;
use holdfast_region::SiteStatus;
use holdfast_settings::Config;
use holdfast_types::{counted, shell::operand};
use humantime_serde::re::humantime::format_duration;

use super::{
    Concern, Recovery,
    Safety::{self, Unknown, Unsafe},
    Verdict,
};
use crate::check::rules::{DAY_MS, TEST_RESTORE_DAYS_MAX, runs_schedules};

/// The loss of a copy whose age is not known. It is longer than any real one.
const UNKNOWN_AGE: Duration = Duration::from_secs(u32::MAX as u64);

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
    /// A copy that is named only if there is no other.
    last_resort: Option<Recovery>,
    concerns: Vec<Concern>,
}

pub(super) fn judge(facts: &Facts<'_>) -> Verdict {
    let mut assessment = Assessment {
        facts,
        recoveries: Vec::new(),
        last_resort: None,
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
        last_resort,
        mut concerns,
        ..
    } = assessment;
    concerns.sort_by_key(|it| std::cmp::Reverse(it.state));
    let recovery = with_least_loss(recoveries).or(last_resort);
    let loss = match &recovery {
        Some(it) if is_age_unknown(it) => match it.findings.loss_records {
            Some(records) => format!("the last {}", counted(records, "log record")),
            None => "an unknown amount".to_owned(),
        },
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

/// Returns the recovery that would lose the least. Seconds are compared if every copy has them.
/// Otherwise the lost records are, if they could be counted for every copy.
fn with_least_loss(mut recoveries: Vec<Recovery>) -> Option<Recovery> {
    recoveries.sort_by(|a, b| a.loss_seconds.total_cmp(&b.loss_seconds));
    let are_records_counted = (recoveries.iter()).all(|it| it.findings.loss_records.is_some());
    if recoveries.iter().any(is_age_unknown) && are_records_counted {
        // The sort is stable, so seconds still decide between copies that lack the same.
        recoveries.sort_by_key(|it| (it.findings.loss_records, it.findings.lacks.len()));
    }
    recoveries.into_iter().next()
}

fn is_age_unknown(recovery: &Recovery) -> bool {
    recovery.loss_seconds >= UNKNOWN_AGE.as_secs_f64()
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
                format!("objects are damaged or missing, and the first problem is: {first}"),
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

    fn check_schedules(&mut self) {
        for (schedule, status) in &self.facts.schedules {
            let name = schedule.name();
            if let Some(problem) = shrinkage(status) {
                let remedy = format!(
                    "restore the rows; if they were deleted on purpose, run `holdfast backup schedule remove {}` and add the schedule again",
                    operand(name)
                );
                self.concern(Unsafe, format!("schedule {name}: {problem}"), remedy);
            }
            if let Some(why) = &status.backup.problem {
                let problem = format!("the last backup of schedule {name} has failed: {why}");
                let remedy = "remove the cause; the backup is then tried again within 15 minutes, or at once if you add the schedule again. To see its state, run: holdfast backup schedule list";
                self.concern(Unsafe, problem, remedy);
            }
        }
    }
}

/// Says that the backups of a schedule have lost most of their rows or all of one collection, if they have.
pub(crate) fn shrinkage(status: &ScheduleStatus) -> Option<String> {
    let since = holdfast_types::Timestamp::from_unix_ms(status.shrunk_ms?).to_utc();
    Some(match &status.emptied {
        Some(name) => format!(
            "its backups since {since} have no rows of the collection {name}, which had some before, so the earlier backups are kept"
        ),
        None => format!(
            "its backups since {since} have less than half of the {} rows that the earlier backups have, so those are kept",
            status.rows
        ),
    })
}
