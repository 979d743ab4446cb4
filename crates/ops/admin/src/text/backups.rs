//! Progress and reports, as human-readable text or JSON.

use std::time::Duration;

use bytesize::ByteSize;
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_proto::backup::{
    BackupReport, BackupSummary, BackupTask, DroppedCollection, EarlierState, History,
    HistoryEvent, ListBackups, RestoreNamespace, RestoreRows, RestoredCollection, RestoredRows,
    UndoDelete, logins_from_wire,
};
use holdfast_types::{
    Timestamp,
    backup::{BackupProgress, Logins},
    counted,
    shell::{Commands, operand, option},
};
use serde_json::json;

use super::Table;

/// One line about a task that is running.
pub fn progress(progress: &BackupProgress) -> String {
    let BackupProgress {
        phase,
        bytes,
        bytes_done,
        bytes_copied,
        elapsed,
        ..
    } = progress;
    if *bytes == 0 {
        return format!("{phase} …");
    }
    let mut text = format!("{phase}: {} of {}", size(*bytes_done), size(*bytes));
    let seconds = elapsed.as_secs_f64();
    // Objects that already existed took no time, so the rate is based on the copied bytes.
    let slow = match *bytes_copied {
        0 => *bytes_done,
        copied => copied,
    };
    if slow > 0 && seconds > 1.0 {
        let rate = slow as f64 / seconds;
        let left = bytes.saturating_sub(*bytes_done) as f64 / rate;
        text += &format!(", {}/s, {} left", size(rate as u64), short(left));
    }
    text
}

/// How far an export is.
pub fn rows_progress(rows: Option<u64>, rows_done: u64, elapsed: Duration) -> String {
    let Some(rows) = rows else {
        return format!("exporting: {}", counted(rows_done, "row"));
    };
    let mut text = format!("exporting: {rows_done} of {}", counted(rows, "row"));
    if rows_done > 0 && elapsed.as_secs() > 0 {
        let left = rows.saturating_sub(rows_done) as f64 / rows_done as f64;
        text += &format!(", {} left", short(left * elapsed.as_secs_f64()));
    }
    text
}

/// The report of a task, for people.
pub fn text(
    task: &BackupTask,
    report: &BackupReport,
    progress: &BackupProgress,
    commands: &Commands,
) -> String {
    let restored = |collection| restored(collection, commands);
    if !report.plan.is_empty() {
        return format!("{}\nnothing was written\n", report.plan.join("\n"));
    }
    let mut text = match task {
        BackupTask::Create(_) => report
            .backups
            .iter()
            .map(|backup| {
                format!(
                    "{}{} copied in {}\n{}",
                    described(backup),
                    size(progress.bytes_copied),
                    short(progress.elapsed.as_secs_f64()),
                    users(backup)
                )
            })
            .collect(),
        BackupTask::List(ListBackups { name: None, .. }) => listed(&report.backups),
        BackupTask::List(_) => report.backups.iter().map(contents).collect(),
        BackupTask::Verify(backup) | BackupTask::VerifyByRestore(backup)
            if !report.damage.is_empty() =>
        {
            format!("backup {} is damaged\n", backup.name)
        }
        BackupTask::Verify(backup) => format!(
            "backup {} is whole: {} with {} read back as written\n",
            backup.name,
            counted(progress.objects, "object"),
            size(progress.bytes)
        ),
        BackupTask::VerifyByRestore(backup) => {
            let collections = report.backups.iter().flat_map(|found| &found.collections);
            format!(
                "backup {} is whole: its {} passed a test restore, and queries return the {} with the values in the backup\n",
                backup.name,
                counted(collections.clone().count(), "collection"),
                counted(
                    collections.map(|collection| collection.rows).sum::<u64>(),
                    "row"
                )
            )
        }
        BackupTask::Delete(backup) => format!(
            "backup {} is deleted, and {} that no other one needs\n",
            backup.name,
            size(progress.bytes_done)
        ),
        BackupTask::Restore(_) | BackupTask::RestoreSnapshot(_) => {
            report.restored.iter().map(restored).collect()
        }
        BackupTask::RestoreDropped(_) if report.restored.is_empty() => {
            "the database is restored, without any collection\n".to_owned()
        }
        BackupTask::RestoreDropped(restore) if report.rows.is_some() => {
            let (database, collection, partition) =
                restore.partition_in_place().unwrap_or_default();
            format!(
                "partition {partition} of {database}.{collection} is restored, with {}\n",
                counted(report.rows.unwrap_or_default().deleted, "row")
            )
        }
        BackupTask::RestoreDropped(_) => report.restored.iter().map(restored).collect(),
        BackupTask::RestoreAt(restore) => {
            let at = utc(restore.at);
            match report.restored.iter().map(restored).collect::<String>() {
                none if none.is_empty() => {
                    format!("there were no such collections at {at}: nothing was restored\n")
                }
                collections => format!("as of {at}:\n{collections}"),
            }
        }
        BackupTask::Branch(branch) => {
            let at = branch.at.map(|at| format!(" as of {}", utc(at)));
            let of = format!(
                "{}.{}{}",
                branch.database,
                branch.collection,
                at.unwrap_or_default()
            );
            let line = |c: &RestoredCollection| {
                format!(
                    "{}.{} is a branch of {of}, with {}\n",
                    c.database,
                    c.name,
                    counted(c.rows, "row")
                )
            };
            report.restored.iter().map(line).collect()
        }
        BackupTask::RestoreRows(restore) => restored_rows(restore, report.rows.unwrap_or_default()),
        BackupTask::RestoreNamespace(restore) => {
            restored_namespace(restore, report.rows.unwrap_or_default(), commands)
        }
        BackupTask::UndoDelete(undo) => undone(undo, report.rows.unwrap_or_default()),
        BackupTask::ListDropped(_) => dropped(&report.dropped),
        BackupTask::CreateSnapshot(_) => String::new(),
        BackupTask::History(it) => {
            let shown = |found| {
                history(
                    &format!("{}.{}", it.database, it.collection),
                    found,
                    commands,
                )
            };
            report.history.iter().map(shown).collect()
        }
        BackupTask::Undo(_) => report
            .restored
            .iter()
            .map(|c| {
                format!(
                    "{}.{} is as before the restore or import; the newer state is kept as {}\n",
                    c.database,
                    c.name,
                    c.previous.as_deref().unwrap_or_default()
                )
            })
            .collect(),
    };
    if let BackupTask::Restore(restore) = task
        && report.restored.is_empty()
    {
        text += if restore.with_users {
            "the backup has no collections\n"
        } else {
            "the backup has no such collections: nothing was restored\n"
        };
    }
    for damage in &report.damage {
        text += &format!("damaged: {}\n", commands.complete(damage));
    }
    for note in &report.notes {
        text += &format!("note: {}\n", commands.complete(note));
    }
    text
}

fn restored(collection: &RestoredCollection, commands: &Commands) -> String {
    let RestoredCollection {
        database,
        name,
        rows,
        previous,
    } = collection;
    let mut text = format!(
        "{database}.{name} is restored, with {}\n",
        counted(rows, "row")
    );
    if let Some(previous) = previous {
        let whole = match database.as_str() {
            DEFAULT_DATABASE => name.clone(),
            database => format!("{database}.{name}"),
        };
        text += &format!(
            "  what it was before is kept as {previous}; `{}` brings it back\n",
            commands.line(format!("restore undo {}", operand(&whole)))
        );
    }
    text
}

fn restored_rows(restore: &RestoreRows, rows: RestoredRows) -> String {
    format!(
        "{} of {}.{} matched at {}\n{}",
        counted(rows.deleted + rows.changed + rows.unchanged, "row"),
        restore.database,
        restore.collection,
        utc(restore.at),
        row_counts(rows, restore.is_dry_run)
    )
}

fn restored_namespace(
    restore: &RestoreNamespace,
    rows: RestoredRows,
    commands: &Commands,
) -> String {
    let collection = format!("{}.{}", restore.database, restore.collection);
    let namespace = &restore.namespace;
    let from = match &restore.from {
        Some(EarlierState::At(at)) => format!("at {}", utc(*at)),
        Some(EarlierState::Undo(at)) => format!("before its restore at {}", utc(*at)),
        Some(EarlierState::Backup(backup)) => format!("in backup {}", backup.name),
        None => String::new(),
    };
    let mut text = format!(
        "namespace '{namespace}' of {collection} had {} {from}\n{}",
        counted(rows.deleted + rows.changed + rows.unchanged, "row"),
        row_counts(rows, restore.is_dry_run)
    );
    if let Some(at) = rows.undo_at {
        // After an operand that begins with a dash, the user could not append flags such as --server.
        let namespace = if namespace.starts_with('-') {
            option("--namespace", namespace)
        } else {
            operand(namespace)
        };
        let undo = commands.line(format!(
            "restore namespace {} {namespace} --undo {}",
            operand(&collection),
            Timestamp(at).to_moment()
        ));
        text += &format!("within the recovery window, this undoes it: {undo}\n");
    }
    text
}

fn row_counts(rows: RestoredRows, is_dry_run: bool) -> String {
    let RestoredRows {
        deleted,
        changed,
        unchanged,
        added,
        ..
    } = rows;
    let (back, old, gone) = if is_dry_run {
        (
            "would come back",
            "would get their old values",
            "would be deleted",
        )
    } else {
        ("are back", "have their old values again", "are deleted")
    };
    let mut text = format!(
        "  {deleted} were deleted since, and {back}\n  {changed} were changed since, and {old}\n  {unchanged} are as they were\n"
    );
    if let Some(added) = added {
        text += &format!("  {added} more were added since, and {gone}\n");
    }
    text
}

fn undone(
    undo: &UndoDelete,
    RestoredRows {
        deleted, changed, ..
    }: RestoredRows,
) -> String {
    let back = if undo.is_dry_run {
        "would come back"
    } else {
        "are back"
    };
    let is_update = undo.delete_id().is_ok_and(|id| id.is_update);
    let event = if is_update {
        "the update changed"
    } else {
        "the delete removed"
    };
    format!(
        "{event} {} of {}.{}\n  {deleted} {back}\n  {changed} were written or deleted again since, and stay as they are\n",
        counted(deleted + changed, "row"),
        undo.database,
        undo.collection
    )
}

fn dropped(collections: &[DroppedCollection]) -> String {
    let mut table = Table::new(&["COLLECTION", "DROPPED", "KEPT UNTIL"]);
    for it in collections {
        table.row([
            format!("{}.{}", it.database, it.name),
            utc(it.dropped),
            utc(it.kept_until),
        ]);
    }
    let mut text = String::new();
    table.print(
        &mut text,
        "no collection was dropped within the recovery window",
    );
    text
}

fn history(name: &str, History { from, to, events }: &History, commands: &Commands) -> String {
    let from = utc(*from);
    let to = utc(*to);
    let mut text = format!("{name} can be restored to any moment from {from} to {to}\n\n");
    let mut table = Table::new(&["TIME", "WHAT HAPPENED", "JUST BEFORE, FOR --at"]);
    for event in events {
        table.row([utc(event.timestamp), event.what.clone(), just_before(event)]);
    }
    table.print(&mut text, "nothing was dropped, altered or deleted");
    for (is_update, what, flag) in [
        (false, "a delete", "--undo-delete"),
        (true, "an update", "--undo-update"),
    ] {
        let mut heading = format!("\nto undo {what}:\n");
        for event in events {
            if let Some(id) = event.delete().filter(|id| id.is_update == is_update) {
                text += &std::mem::take(&mut heading);
                let undo = commands.line(format!("restore rows {} {flag} {id}", operand(name)));
                text += &format!("  {}  {undo}\n", utc(event.timestamp));
            }
        }
    }
    text
}

/// The last whole millisecond before an event, or a timestamp if that time is ambiguous.
fn just_before(event: &HistoryEvent) -> String {
    let time = Timestamp::end_of_unix_ms(Timestamp(event.timestamp).unix_ms().saturating_sub(1));
    event.before.map_or(time, Timestamp).to_moment()
}

fn described(backup: &BackupSummary) -> String {
    let rows: u64 = backup.collections.iter().map(|c| c.rows).sum();
    format!(
        "backup {}: everything written up to {}\n  {}, {}, {} in {}, ",
        backup.name,
        utc(backup.timestamp),
        counted(backup.collections.len(), "collection"),
        counted(rows, "row"),
        size(backup.bytes),
        counted(backup.objects, "object")
    )
}

/// A line about the users of a backup.
fn users(backup: &BackupSummary) -> String {
    let users = backup
        .users
        .map_or("no users".to_owned(), |counts| counts.to_string());
    let logins = match logins_from_wire(backup.logins).unwrap_or_default() {
        Logins::On => "its server asked for logins",
        Logins::Off => "its server asked for no login",
        Logins::Unknown => "it does not say whether its server asked for logins",
    };
    format!("  {users}; {logins}\n")
}

fn listed(backups: &[BackupSummary]) -> String {
    let mut table = Table::new(&["NAME", "TIME", "COLLECTIONS", "ROWS", "SIZE"]);
    for backup in backups {
        let rows: u64 = backup.collections.iter().map(|c| c.rows).sum();
        table.row([
            backup.name.clone(),
            utc(backup.timestamp),
            backup.collections.len().to_string(),
            rows.to_string(),
            size(backup.bytes),
        ]);
    }
    let mut text = String::new();
    table.print(&mut text, "there are no backups");
    text
}

fn contents(backup: &BackupSummary) -> String {
    let mut table = Table::new(&[
        "COLLECTION",
        "ROWS",
        "SIZE",
        "PARTITIONS",
        "INDEXES",
        "ALIASES",
    ]);
    for collection in &backup.collections {
        table.row([
            format!("{}.{}", collection.database, collection.name),
            collection.rows.to_string(),
            size(collection.bytes),
            collection.partitions.len().to_string(),
            collection.indexes.join(" "),
            collection.aliases.join(" "),
        ]);
    }
    let mut text = format!(
        "{}made by Holdfast {}\n{}\n",
        described(backup),
        backup.release,
        users(backup)
    );
    table.print(&mut text, "it has no collections");
    text
}

/// The report of a task, for programs.
pub fn json(report: &BackupReport, progress: &BackupProgress) -> String {
    let backups = report.backups.iter().map(|backup| {
        let collections = backup.collections.iter().map(|c| {
            json!({
                "database": c.database, "name": c.name, "aliases": c.aliases, "partitions": c.partitions,
                "indexes": c.indexes, "rows": c.rows, "bytes": c.bytes,
            })
        });
        let users = backup.users.map(|counts| {
            json!({ "users": counts.users, "roles": counts.roles, "privilege_groups": counts.groups, "api_keys": counts.keys })
        });
        let logins = logins_from_wire(backup.logins).unwrap_or_default();
        let logins = (logins != Logins::Unknown).then_some(logins == Logins::On);
        json!({
            "name": backup.name, "time": utc(backup.timestamp), "timestamp": backup.timestamp, "release": backup.release,
            "bytes": backup.bytes, "objects": backup.objects, "databases": backup.databases,
            "collections": collections.collect::<Vec<_>>(), "users": users, "logins": logins,
        })
    });
    let history = report.history.as_ref().map(|History { from, to, events }| {
        let event = |event: &HistoryEvent| {
            json!({ "time": utc(event.timestamp), "what": event.what, "restore_at": just_before(event), "delete_id": event.delete().map(|id| id.to_string()) })
        };
        let events: Vec<_> = events.iter().map(event).collect();
        json!({ "from": utc(*from), "to": utc(*to), "events": events })
    });
    let restored = report.restored.iter().map(|c| {
        json!({ "database": c.database, "name": c.name, "rows": c.rows, "previous": c.previous })
    });
    let rows = report.rows.map(|rows| {
        let RestoredRows {
            deleted,
            changed,
            unchanged,
            added,
            undo_at,
        } = rows;
        let mut shown = json!({ "deleted": deleted, "changed": changed, "unchanged": unchanged });
        if let Some(added) = added {
            shown["added"] = json!(added);
            shown["undo_at"] = json!(undo_at.map(|at| Timestamp(at).to_moment()));
        }
        shown
    });
    let dropped = report.dropped.iter().map(|c| {
        json!({ "database": c.database, "name": c.name, "dropped": utc(c.dropped), "kept_until": utc(c.kept_until) })
    });
    let answer = json!({
        "dropped": dropped.collect::<Vec<_>>(),
        "backups": backups.collect::<Vec<_>>(),
        "restored": restored.collect::<Vec<_>>(),
        "rows": rows,
        "damage": report.damage,
        "history": history,
        "plan": report.plan,
        "notes": report.notes,
        "bytes": progress.bytes,
        "bytes_copied": progress.bytes_copied,
        "seconds": progress.elapsed.as_secs_f64(),
    });
    format!("{answer:#}\n")
}

fn utc(timestamp: u64) -> String {
    Timestamp(timestamp).to_utc()
}

fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

fn short(seconds: f64) -> String {
    if seconds < 100.0 {
        return format!("{seconds:.1} s");
    }
    let whole = Duration::from_secs_f64(seconds).as_secs();
    match whole / 3_600 {
        0 => format!("{} min", whole / 60),
        hours => format!("{hours} h {} min", whole / 60 % 60),
    }
}
