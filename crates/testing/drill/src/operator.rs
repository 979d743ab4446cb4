//! Runs `holdfast` commands as a cluster's operator would.

use std::{fs, path::Path};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::{
    member::ClusterEnv,
    programs::holdfast_command,
    security::{PASSWORD, Security, USER},
};

/// Runs commands for one cluster.
#[derive(Clone, Debug)]
pub(crate) struct Operator {
    /// Settings of the cluster, as environment variables.
    variables: Vec<(String, String)>,
    /// Addresses of etcd, separated by commas.
    etcd: String,
    /// Flags with which commands reach a server.
    remote: Vec<String>,
}

impl Operator {
    /// An operator who uses the proxy at this address. `dir` gets a file with the login, if the
    /// cluster asks for one.
    pub(crate) fn new(env: &ClusterEnv, proxy: &str, dir: &Path) -> anyhow::Result<Self> {
        let mut remote = vec!["--server".to_owned(), proxy.to_owned()];
        if let Some(ca) = env.security.as_ref().map(Security::ca) {
            let login = dir.join("login");
            fs::write(&login, format!("{USER}:{PASSWORD}"))?;
            for (flag, file) in [("--ca-file", ca), ("--token-file", login)] {
                remote.extend([flag.to_owned(), file.display().to_string()]);
            }
        }
        Ok(Self {
            variables: env.variables(),
            etcd: env.etcd.clone(),
            remote,
        })
    }

    /// Bootstraps the cluster's metadata from its bucket. Returns what the command says.
    pub(crate) async fn bootstrap(&self, bucket: &str, more: &[&str]) -> anyhow::Result<String> {
        let from = format!("s3://{bucket}");
        let words = ["bootstrap", "--from", &from, "--etcd", &self.etcd];
        run(&[&words, more].concat(), &self.variables).await
    }

    /// Has a server run a backup command, and returns its report.
    pub(crate) async fn ask(&self, words: &[&str]) -> anyhow::Result<Value> {
        let remote = self.remote.iter().map(String::as_str);
        let words: Vec<&str> = words
            .iter()
            .copied()
            .chain(remote)
            .chain(["--json"])
            .collect();
        let said = run(&words, &[]).await?;
        serde_json::from_str(&said).with_context(|| format!("not a report: {said}"))
    }
}

/// Runs a command with these environment variables, and returns what it prints.
pub(crate) async fn run(words: &[&str], variables: &[(String, String)]) -> anyhow::Result<String> {
    let variables = variables.iter().map(|(name, value)| (name, value));
    let mut command = holdfast_command()?;
    command.args(words).envs(variables).kill_on_drop(true);
    let done = command.output().await.context("holdfast")?;
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    let errors = String::from_utf8_lossy(&done.stderr);
    tracing::debug!(?words, %said, %errors, "ran a command");
    // A copy that was made under load may lack objects. The drill checks the rows against the report.
    let lacks_objects =
        words.contains(&"--assume-dead") && errors.contains("went back to an earlier state");
    ensure!(
        done.status.success() || lacks_objects,
        "holdfast {}: {errors}{said}",
        words.join(" ")
    );
    Ok(said)
}
