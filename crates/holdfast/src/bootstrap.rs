//! `holdfast bootstrap`: chooses what to bootstrap from, and describes the result.

use std::io::Write;

use anyhow::{anyhow, bail};
use holdfast_recovery::bootstrap::{self, FromBackup, InEtcd, Summary};
use holdfast_settings::{Config, Kind, Sources};
use holdfast_storage::mirror::bootstrap::Completeness;

use crate::cli::{BootstrapFlags, parse_backup};

/// Advice for objects that may come from a copy.
const AS_COPIED: &str = "definitions, users and roles are as this object store has them. If it is a copy, later \
    changes are undone: drop the users and API keys again that were dropped since, and repeat revocations and new passwords\n";

/// Runs the command. Returns its output, and an error if more than the last writes is missing.
pub(crate) async fn run(flags: &BootstrapFlags) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let (from, assume_dead) = (&flags.from, flags.assume_dead);
    let sources = Sources::new(flags.config.as_deref())
        .flag("data_dir", flags.data_dir.as_ref())
        .flag("etcd.endpoints", flags.etcd.as_ref());
    if flags.data_dir.is_none() {
        let config = sources.load_client(Some(Kind::Node))?;
        // The bootstrap continues if standard error is closed.
        let say = |text: &str| drop(writeln!(std::io::stderr(), "{text}"));
        let done = bootstrap::in_etcd(from, &config, assume_dead, &say).await?;
        return Ok((in_etcd(&done), done.summary.verdict()));
    }
    let config = sources.load(Some(Kind::Standalone))?;
    match bootstrap::find_store(from, &config.store).await? {
        Some(_) if flags.no_users => bail!(
            "--no-users: {from} is an object store, whose users always come back, and no backup"
        ),
        Some(store) => {
            let summary = bootstrap::from_store(&store, &config, assume_dead).await?;
            Ok((from_store(&summary, &config), summary.verdict()))
        }
        None => {
            let backup = parse_backup(from).map_err(|problem| anyhow!("--from: {problem}"))?;
            let done = bootstrap::from_backup(&backup, &config, !flags.no_users).await?;
            Ok((from_backup(&done, &config), Ok(())))
        }
    }
}

fn in_etcd(done: &InEtcd) -> String {
    let Summary {
        collections,
        losses,
        ..
    } = &done.summary;
    let mut text = format!(
        "bootstrapped the metadata of {} collections, with the logs on {} log-nodes\n",
        collections.len(),
        done.log_nodes
    );
    if let Some(count) = done.given_up {
        text += &match count {
            0 => "the disks that had the logs are given up".to_owned(),
            count => format!("{count} disks are given up"),
        };
        text += ": what only they had is missing\n";
    }
    text.extend(losses.iter().map(|line| format!("{line}\n")));
    if done.given_up.is_none() && losses.is_empty() {
        text += "nothing that was acknowledged is missing, provided that this object store is the cluster's own and not an older copy\n";
    } else {
        if collections.values().any(|c| *c == Completeness::Complete) {
            text += "the other collections are complete\n";
        }
        text += AS_COPIED;
    }
    text + "the processes of the cluster go on; start those that are stopped\n"
}

fn from_store(summary: &Summary, config: &Config) -> String {
    let shown = config.data_dir.display();
    let mut text = format!(
        "{shown} has {} collections; what was only in the log of the old server is missing\n",
        summary.collections.len()
    );
    text.extend(summary.losses.iter().map(|line| format!("{line}\n")));
    format!("{text}{AS_COPIED}start it with: holdfast standalone --data-dir {shown}\n")
}

fn from_backup(done: &FromBackup, config: &Config) -> String {
    let (backup, shown) = (&done.backup, config.data_dir.display());
    let mut text = format!(
        "{shown} has {} collections with {} rows, as they were at {}\n",
        backup.collections.len(),
        done.rows,
        backup.ts.to_utc(),
    );
    text.extend(done.notes.iter().map(|note| format!("note: {note}\n")));
    if let Some(warning) = backup.logins.warning_if_open()
        && !config.auth.enabled
    {
        text += &format!("warning: {warning}\n");
    }
    let settings = match config.store.is_separate() || config.auth.enabled {
        true => "start it with the same settings",
        false => "start it with",
    };
    format!("{text}{settings}: holdfast standalone --data-dir {shown}\n")
}
