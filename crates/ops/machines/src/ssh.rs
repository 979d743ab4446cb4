//! Installs and stops machines over ssh. Without a user for that, it tells the operator what to run.

use std::process::Stdio;

use anyhow::{Context, ensure};
use tokio::{io::AsyncWriteExt, process::Command};

use crate::{Say, files::INSTALLED, folder::Folder, inventory::Machine};

/// Unpacks a machine's folder from standard input, and runs its script.
const INSTALL: &str = "d=$(mktemp -d) || exit; mkdir $d/new && tar -xm --no-same-owner -C $d/new && sh $d/new/install; code=$?; rm -r $d; exit $code";

/// Copies a machine's folder to it, and starts its services unless they run.
pub(crate) async fn install(
    folder: &Folder,
    machine: &Machine,
    say: Say<'_>,
) -> anyhow::Result<()> {
    let Machine { name, host, .. } = machine;
    let dir = folder.of(machine);
    let Some(user) = &folder.inventory.ssh_user else {
        say(&format!(
            "to do: copy {} to {host}, and run there as root: sh {name}/install",
            dir.display()
        ));
        return Ok(());
    };
    say(&format!("installing {name} on {host}"));
    let packed = Command::new("tar")
        .args(["-cf", "-", "."])
        .current_dir(dir)
        .output()
        .await
        .context("cannot run tar")?;
    ensure!(
        packed.status.success(),
        "tar: {}",
        String::from_utf8_lossy(&packed.stderr).trim()
    );
    for line in run_as_root(user, host, INSTALL, &packed.stdout)
        .await?
        .lines()
    {
        say(&format!("{name}: {line}"));
    }
    Ok(())
}

/// Stops a machine's services for good, and deletes its keys. Its data stay.
pub(crate) async fn uninstall(
    folder: &Folder,
    machine: &Machine,
    say: Say<'_>,
) -> anyhow::Result<()> {
    let Machine { name, host, .. } = machine;
    let etcd = if machine.has_etcd {
        " holdfast-etcd.service"
    } else {
        ""
    };
    let script =
        format!("systemctl disable --quiet --now holdfast.service{etcd} && rm -r {INSTALLED}");
    let Some(user) = &folder.inventory.ssh_user else {
        say(&format!("to do: run on {host} as root: {script}"));
        return Ok(());
    };
    say(&format!("stopping {name} on {host}"));
    // The address may have been given to another machine.
    let guard = format!(
        "grep -qxF \"{}\" {INSTALLED}/identity || exit 0",
        folder.inventory.identity(machine)
    );
    run_as_root(user, host, &format!("{guard}; {script}"), &[])
        .await
        .map(drop)
}

/// Runs a shell script, which must have no single quote, and returns its output.
async fn run_as_root(user: &str, host: &str, script: &str, input: &[u8]) -> anyhow::Result<String> {
    let sudo = if user == "root" { "" } else { "sudo -n " };
    let mut ssh = Command::new("ssh")
        .args([
            "-o",
            "ConnectTimeout=10",
            "-o",
            "ServerAliveInterval=10",
            "-l",
            user,
            "--",
            host,
        ])
        .arg(format!("{sudo}sh -c '{script}'"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("cannot run ssh")?;
    let mut stdin = ssh.stdin.take().context("ssh has no input")?;
    // If ssh does not take all input, its exit code and its message say why.
    let sending = async move { drop(stdin.write_all(input).await) };
    let ((), output) = tokio::join!(sending, ssh.wait_with_output());
    let output = output?;
    ensure!(
        output.status.success(),
        "{user}@{host}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
