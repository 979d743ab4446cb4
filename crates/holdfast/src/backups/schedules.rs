//! `holdfast backup schedule`: adds, lists and removes the schedules of a server.

use std::{fmt::Write, time::Duration};

use anyhow::{bail, ensure};
use clap::{ArgGroup, Args, Subcommand};
use holdfast_admin::text::Table;
use holdfast_commands::{RemoteFlags, jobs::utc};
use holdfast_meta::{Retention, Timing};
use holdfast_proto::admin::{self as pb, method};
use holdfast_runtime::escape::one_line;
use holdfast_storage_s3::{Provider, storage_class};
use humantime_serde::re::humantime::{format_duration, parse_duration};
use serde_json::json;

use crate::cli::CreateFlags;

/// Part of the server's error message when a different schedule already has the name.
const NAME_IS_TAKEN: &str = "there is another schedule";

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Add a schedule. Its first backup begins at once.
    Add(Box<AddFlags>),
    /// List the schedules, with their newest backups and what has failed.
    List,
    /// Remove a schedule. Its backups stay.
    Remove {
        /// Name of the schedule.
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("when").required(true))]
pub(crate) struct AddFlags {
    /// The location of its backups, and its name. They get names like NAME-20270105T100000Z.
    #[arg(value_name = "[LOCATION/]NAME")]
    name: String,
    /// Interval between backups, such as 1h.
    #[arg(long, value_name = "DURATION", group = "when")]
    every: Option<Timing>,
    /// When to make backups, as a five-field cron expression in UTC, such as "30 2 * * *".
    #[arg(long, value_name = "EXPRESSION", group = "when")]
    cron: Option<Timing>,
    /// Which backups to keep, such as hourly=24,daily=14; also last, weekly and monthly. Without
    /// this, all are kept.
    #[arg(long, value_name = "RULES")]
    keep: Option<Retention>,
    /// Interval between test restores of the newest backup, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    test_restore_every: Option<Duration>,
    /// A cheaper storage class for the objects that only old backups need, such as STANDARD_IA,
    /// NEARLINE or Cool.
    #[arg(long, value_name = "CLASS")]
    storage_class: Option<String>,
    /// The age at which a backup is old.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(default_value = "30d", requires = "storage_class")]
    storage_class_after: Duration,
    /// Replace a different schedule of this name. Its backups stay, and count as those of the new
    /// one.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    create: CreateFlags,
}

/// Runs `holdfast backup schedule`. Returns the resulting list of schedules.
pub(super) async fn run(flags: &RemoteFlags, command: ScheduleCommand) -> anyhow::Result<String> {
    let client = flags.connect().await?;
    let remove = |name| client.call(method::SCHEDULES_REMOVE, pb::ScheduleName { name });
    let list = || client.call(method::SCHEDULES_LIST, pb::ListSchedules {});
    let answer = match command {
        ScheduleCommand::Add(add) => {
            let name = add
                .name
                .trim_end_matches('/')
                .rsplit('/')
                .next()
                .unwrap_or_default()
                .to_owned();
            let replaces = add.replace;
            let schedule = to_wire(*add)?;
            match client.call(method::SCHEDULES_ADD, schedule.clone()).await {
                // The server reports a taken name only for a valid schedule, so a typo does not
                // remove the existing one.
                Err(refused) if replaces && refused.to_string().contains(NAME_IS_TAKEN) => {
                    remove(name).await?;
                    client.call(method::SCHEDULES_ADD, schedule).await
                }
                added => added,
            }
        }
        ScheduleCommand::List => list().await,
        ScheduleCommand::Remove { name } => remove(name).await,
    };
    show(answer?, flags.json)
}

fn to_wire(add: AddFlags) -> anyhow::Result<pb::Schedule> {
    ensure!(
        add.test_restore_every
            .is_none_or(|every| every.as_secs() > 0),
        "--test-restore-every: it must be at least 1s; leave it out for none"
    );
    let template = add.create.named(add.name)?;
    // Only the server knows the provider of a named location.
    let provider = Provider::of_url(&template.backup().location);
    let providers = provider.map_or(Provider::ALL.to_vec(), |(provider, _)| vec![provider]);
    let find = |name: String| storage_class::find(&name, &providers);
    let class = add.storage_class.map(find).transpose();
    let class = class.map_err(anyhow::Error::msg)?.unwrap_or_default();
    let Some(when) = add.every.or(add.cron) else {
        bail!("a schedule needs --every or --cron");
    };
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Ok(pb::Schedule {
        create: Some(template),
        when: when.to_string(),
        keep: add.keep.unwrap_or_default().to_string(),
        trial_every_ms: ms(add.test_restore_every.unwrap_or_default()),
        storage_class: class.to_owned(),
        storage_class_after_ms: ms(add.storage_class_after),
    })
}

fn show(all: pb::ScheduleList, as_json: bool) -> anyhow::Result<String> {
    let mut table = Table::new(&[
        "NAME",
        "WHEN",
        "KEEP",
        "TO",
        "NEXT",
        "NEWEST BACKUP",
        "NEWEST TEST RESTORE",
    ]);
    let mut listed = Vec::new();
    let mut problems = String::new();
    for info in all.schedules {
        let schedule = info.schedule.unwrap_or_default();
        let create = schedule.create.unwrap_or_default();
        let pb::BackupName { location, name } = create.backup.unwrap_or_default();
        let backup = info.backup_ms.map(utc);
        let test_restore = info.trial_ms.map(utc);
        let test_restore_every = Duration::from_millis(schedule.trial_every_ms);
        let class = Some(schedule.storage_class).filter(|class| !class.is_empty());
        let after = format_duration(Duration::from_millis(schedule.storage_class_after_ms));
        let scopes = create.scopes.iter();
        let scopes = scopes.map(|it| json!({"database": it.database, "collection": it.collection}));
        listed.push(json!({
            "name": name, "when": schedule.when, "keep": schedule.keep, "to": location,
            "only": scopes.collect::<Vec<_>>(), "users": create.with_users, "full": create.is_full,
            "rate": create.bytes_per_second,
            "trial_every": (!test_restore_every.is_zero()).then(|| format_duration(test_restore_every).to_string()),
            "storage_class": class, "storage_class_after": class.as_ref().map(|_| after.to_string()),
            "next": utc(info.next_ms), "newest_backup": backup, "newest_trial": test_restore,
            "problems": info.problems,
        }));
        for problem in &info.problems {
            writeln!(problems, "{name}: {}", one_line(problem))?;
        }
        let or = |text: String, empty: &str| {
            if text.is_empty() {
                empty.to_owned()
            } else {
                text
            }
        };
        table.row([
            name,
            schedule.when,
            or(schedule.keep, "all"),
            match class {
                Some(class) => format!("{location}, {class} after {after}"),
                None => or(location, "own store"),
            },
            utc(info.next_ms),
            backup.unwrap_or_default(),
            test_restore.unwrap_or_default(),
        ]);
    }
    for note in &all.notes {
        writeln!(problems, "note: {}", one_line(note))?;
    }
    let mut text = String::new();
    table.print(&mut text, "no schedules");
    let mut json = json!({ "schedules": listed });
    if !all.notes.is_empty() {
        json["notes"] = json!(all.notes);
    }
    Ok(if as_json {
        format!("{json:#}\n")
    } else {
        text + &problems
    })
}
