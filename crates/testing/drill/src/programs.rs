//! Finds the programs that drills run.

use std::{path::PathBuf, time::Duration};

use anyhow::Context;
use tokio::{process::Command, time::timeout};

/// Timeout for one `holdfast ctl` command.
const CTL_TIMEOUT: Duration = Duration::from_secs(60);

/// The `holdfast` binary: the one that `HOLDFAST_BIN` names, or the one in the build directory of
/// this program.
///
/// # Errors
/// Fails if the binary does not exist.
pub fn holdfast_binary() -> anyhow::Result<PathBuf> {
    match std::env::var_os("HOLDFAST_BIN") {
        Some(named) => Ok(named.into()),
        None => built_binary("holdfast").context("build holdfast, or set HOLDFAST_BIN to its path"),
    }
}

/// A `holdfast` command without the settings of this program's own environment.
///
/// # Errors
/// The binary does not exist.
pub(crate) fn holdfast_command() -> anyhow::Result<Command> {
    let mut command = Command::new(holdfast_binary()?);
    remove_settings(&mut command);
    Ok(command)
}

/// Prevents `command` from inheriting `holdfast` settings from this program's environment.
pub(crate) fn remove_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HOLDFAST_") {
            command.env_remove(name);
        }
    }
}

/// A binary in the build directory of this program.
///
/// # Errors
/// Fails if the binary does not exist.
pub fn built_binary(name: &str) -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let mut candidates = own.ancestors().skip(1).take(2).map(|d| d.join(name));
    let found = candidates.find(|path| path.is_file());
    found.with_context(|| format!("there is no {name} next to this program: build it"))
}

/// Runs `holdfast ctl` for the cluster with this etcd and these settings, as environment variables,
/// and returns its JSON output.
///
/// # Errors
/// The command fails, or its output is not JSON.
pub(crate) async fn ctl(
    etcd: &str,
    settings: &[(String, String)],
    words: &[&str],
) -> anyhow::Result<serde_json::Value> {
    let asked = holdfast_command()?
        .args(["ctl", "--etcd", etcd, "--json"])
        .args(words)
        .envs(settings.iter().map(|(name, value)| (name, value)))
        .kill_on_drop(true)
        .output();
    let done = timeout(CTL_TIMEOUT, asked).await.context("ctl")??;
    let said = String::from_utf8_lossy(&done.stderr).into_owned();
    serde_json::from_slice(&done.stdout).with_context(|| said)
}
