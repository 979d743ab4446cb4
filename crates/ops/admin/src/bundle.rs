//! Collects what a bug report needs from all nodes, without secrets and without rows.

use std::{
    collections::BTreeMap,
    io::{Cursor, Write},
    time::Duration,
};

use anyhow::Context;
use futures::{StreamExt, stream};
use holdfast_runtime::recent_warnings;
use holdfast_settings::{Config, Kind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use zip::{ZipWriter, write::SimpleFileOptions};

use crate::{AdminService, ClusterClient, http::HttpClient, status::Status, verdict::Verdict, wal};

/// Time that a process gets to send its diagnostics, and to assess the verdict.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const NODES_AT_ONCE: usize = 16;

/// What one process contributes to a bundle. Its HTTP port serves this at `/diagnostics`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Diagnostics {
    settings: String,
    metrics: String,
    warnings: String,
}

impl Diagnostics {
    /// Collects the diagnostics of this process, which was started with `config`.
    ///
    /// # Errors
    /// The settings can't be written as TOML.
    pub fn of_this_process(config: &Config, metrics: String) -> anyhow::Result<Self> {
        Ok(Self {
            settings: without_url_secrets(&config.to_toml()?),
            metrics,
            warnings: without_url_secrets(&recent_warnings::text()),
        })
    }
}

/// The files of a bug report.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Bundle {
    /// The text of each file, by its path.
    pub files: BTreeMap<String, String>,
    /// What could not be collected, and why.
    pub missing: Vec<String>,
}

impl Bundle {
    /// Collects the bundle with the same settings and login as [`Status::read`].
    ///
    /// # Errors
    /// Neither etcd nor a process answers.
    pub async fn read(config: &Config, authorization: Option<String>) -> anyhow::Result<Self> {
        let status = Box::pin(Status::read(config.clone(), authorization.clone())).await?;
        let mut bundle = Self::begin(
            &status,
            Box::pin(status.ask_for_verdict(config, authorization.clone())),
        )
        .await;
        let mut http = HttpClient::new(&config.tls)?.authorized_by(authorization);
        let mut cluster = None;
        if status.logs.is_some() {
            http = cluster
                .insert(ClusterClient::connect(config).await?)
                .status_client()
                .await?;
        }
        bundle.ask_nodes(&status, cluster.as_ref(), http).await;
        Ok(bundle)
    }

    /// Collects the bundle from within a running process.
    pub(crate) async fn read_in(process: &AdminService) -> anyhow::Result<Self> {
        let config = &process.config;
        let status = Box::pin(Status::read_in(process)).await?;
        let verdict = async { Ok(Verdict::assess(&process.region, config, false).await) };
        let mut bundle = Self::begin(&status, Box::pin(verdict)).await;
        if config.kind == Kind::Standalone {
            bundle.add_node(
                config.name(),
                Diagnostics::of_this_process(config, (process.metrics)()),
            );
        } else {
            let cluster = ClusterClient::new(process.meta.clone(), config)?;
            let http = HttpClient::new(&config.tls)?.authorized_by(process.gate.operator_token());
            bundle
                .ask_nodes(&status, status.logs.is_some().then_some(&cluster), http)
                .await;
        }
        Ok(bundle)
    }

    async fn begin(
        status: &Status,
        verdict: impl Future<Output = anyhow::Result<Verdict>>,
    ) -> Self {
        let mut bundle = Self::default();
        bundle.add_json("status.json", status);
        bundle.missing.extend(
            status
                .etcd_problem
                .iter()
                .map(|why| format!("the log-nodes: {why}")),
        );
        match tokio::time::timeout(ANSWER_TIMEOUT, verdict)
            .await
            .context("no answer in time")
            .flatten()
        {
            Ok(verdict) => bundle.add_json("verdict.json", &verdict),
            Err(error) => bundle.missing.push(format!("the verdict: {error:#}")),
        }
        bundle
    }

    /// Adds the diagnostics of all processes. Those that are only log-nodes are found through `cluster`.
    async fn ask_nodes(
        &mut self,
        status: &Status,
        cluster: Option<&ClusterClient>,
        mut http: HttpClient,
    ) {
        let members = status
            .nodes
            .iter()
            .filter_map(|it| Some((it.node.clone(), it.process.as_ref()?.http_address.clone())));
        let mut nodes: BTreeMap<String, String> = members.collect();
        if let Some(cluster) = cluster {
            match wal::read_survey(cluster).await {
                Ok(survey) => self.add_log_nodes(&survey, &mut nodes),
                Err(error) => self.missing.push(format!("the log-nodes: {error:#}")),
            }
        }
        http.read_timeout = ANSWER_TIMEOUT;
        let asking: Vec<_> = nodes
            .values()
            .map(|address| ask_node(&http, address))
            .collect();
        let answers: Vec<_> = stream::iter(asking).buffered(NODES_AT_ONCE).collect().await;
        for (node, answer) in nodes.keys().zip(answers) {
            self.add_node(node, answer);
        }
    }

    /// Adds the state of the quorum log, and puts the HTTP addresses of separate log-nodes into `nodes`.
    fn add_log_nodes(&mut self, survey: &wal::Survey, nodes: &mut BTreeMap<String, String>) {
        self.add_json("wal.json", &survey.summary());
        for (node, report) in &survey.reports {
            match report.as_ref().map(|report| &report.status.http_address) {
                Err(why) => self.missing.push(format!("log-node {node}: {why}")),
                Ok(address) if address.is_empty() => self
                    .missing
                    .push(format!("log-node {node}: its release has no diagnostics")),
                Ok(address) if nodes.get(&**node) == Some(address) => {}
                Ok(address) => {
                    nodes.insert(format!("log-node-{node}"), address.clone());
                }
            }
        }
    }

    fn add_node(&mut self, node: &str, diagnostics: anyhow::Result<Diagnostics>) {
        match diagnostics {
            Ok(Diagnostics {
                settings,
                metrics,
                warnings,
            }) => {
                for (file, text) in [
                    ("settings.toml", settings),
                    ("metrics.txt", metrics),
                    ("warnings.log", warnings),
                ] {
                    self.files.insert(format!("nodes/{node}/{file}"), text);
                }
            }
            Err(error) => self.missing.push(format!("node {node}: {error:#}")),
        }
    }

    fn add_json(&mut self, file: &str, value: &impl Serialize) {
        self.files.insert(
            file.to_owned(),
            without_url_secrets(&format!("{:#}\n", serde_json::json!(value))),
        );
    }

    /// Packs the files into a ZIP archive. What is missing is listed in `missing.txt`.
    ///
    /// # Errors
    /// A path would lead out of the archive.
    pub fn to_zip(&self) -> anyhow::Result<Vec<u8>> {
        let mut files = self.files.clone();
        if !self.missing.is_empty() {
            files.insert(
                "missing.txt".to_owned(),
                without_url_secrets(&self.missing.join("\n")) + "\n",
            );
        }
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        for (path, text) in files {
            anyhow::ensure!(
                path.split(['/', '\\'])
                    .all(|part| !matches!(part, "" | "..")),
                "{path:?} is not a path within the archive"
            );
            zip.start_file(path, SimpleFileOptions::default())?;
            zip.write_all(text.as_bytes())?;
        }
        Ok(zip.finish()?.into_inner())
    }
}

async fn ask_node(http: &HttpClient, address: &str) -> anyhow::Result<Diagnostics> {
    let answer = http
        .get(address, "/diagnostics")
        .await
        .with_context(|| format!("no diagnostics from {address}"))?;
    Ok(serde_json::from_str(&answer)?)
}

/// Removes the login and the query from each URL in a text. Proxies and signed URLs have secrets there.
fn without_url_secrets(mut text: &str) -> String {
    let mut clean = String::new();
    while let Some((before, rest)) = text.split_once("://") {
        let (url, after) = rest.split_at(
            rest.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\\'))
                .unwrap_or(rest.len()),
        );
        let url = url.split_once('?').map_or(url, |(path, _)| path);
        clean.extend([
            before,
            "://",
            url.rsplit_once('@').map_or(url, |(_, host)| host),
        ]);
        text = after;
    }
    clean + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lose_their_logins_and_queries() {
        assert_eq!(
            without_url_secrets(
                "proxy = \"http://me:p@ss@proxy:3128\"\nGET https://store/a?sig=key failed"
            ),
            "proxy = \"http://proxy:3128\"\nGET https://store/a failed"
        );
    }
}
