//! Lists, shows and verifies backups without a server: after a disaster there is none.

use std::{path::Path, time::Duration};

use anyhow::bail;
use holdfast_backup::Progress;
use holdfast_types::backup::{BackupName, BackupProgress, BackupReport, BackupTask};

use super::{Locations, remote::ProgressLine};
use crate::{cli::LocalFlags, store::StoreConfig};

/// Time between two looks at how far a task is.
const SHOW_EVERY: Duration = Duration::from_millis(500);

/// Says why a task needs a server, if it does.
pub(super) fn can_run(task: &BackupTask) -> Result<(), &'static str> {
    match task {
        BackupTask::List { location, .. } | BackupTask::Verify(BackupName { location, .. }) => {
            match location.is_empty() {
                true => Err(
                    "backups in a server's own store are read by that server: give the place of a copy with --from, or make a server from the store with `holdfast bootstrap`",
                ),
                false => Ok(()),
            }
        }
        BackupTask::VerifyByRestore(_) => Err(
            "--restore needs a server: leave it out, or prove the backup with `holdfast bootstrap --from PLACE/NAME --data-dir DIR`",
        ),
        BackupTask::Create(_)
        | BackupTask::Delete(_)
        | BackupTask::Restore(_)
        | BackupTask::Undo { .. } => Err("only a server does this"),
    }
}

/// Runs a task in this process.
pub(super) async fn run(
    flags: &LocalFlags,
    task: &BackupTask,
) -> anyhow::Result<(BackupReport, BackupProgress)> {
    can_run(task).map_err(anyhow::Error::msg)?;
    // No data directory is in the way.
    let locations = Locations::new(&StoreConfig::load(flags.config.as_deref())?, Path::new(""));
    let progress = Progress::new(None);
    let mut working = Box::pin(async {
        Ok(match task {
            BackupTask::List { location, name } => {
                let place = locations.open_here(location).await?;
                place.listing(name.as_deref()).await?
            }
            BackupTask::Verify(BackupName { location, name }) => {
                let place = locations.open_here(location).await?;
                place.verification(name, &progress).await?
            }
            _ => bail!("only a server does this"),
        })
    });
    let mut line = ProgressLine::default();
    let report: anyhow::Result<BackupReport> = loop {
        match tokio::time::timeout(SHOW_EVERY, &mut working).await {
            Ok(report) => break report,
            Err(_) => line.show(&progress.now()),
        }
    };
    line.clear();
    Ok((report?, progress.now()))
}
