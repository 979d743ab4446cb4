//! `holdfast ctl`: commands for operators of a cluster, with answers as text or JSON.

mod check;
mod status;
pub(crate) mod table;
mod wal;

use std::{path::Path, time::Duration};

use anyhow::{Context, anyhow, ensure};
use holdfast_admin::{ClusterClient, channels, nodes, status::Status};
use holdfast_proto::admin::{ChannelCount, GetStatusRequest, cluster_client};
use serde_json::json;

use crate::{
    backups::remote,
    cli::{ClusterFlags, CtlCommand, ProxyFlags, RemoteFlags},
};

/// Timeout for the answer of a proxy.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command. Returns its output, and an error if the output is incomplete.
pub(crate) async fn run(
    flags: &ClusterFlags,
    proxy: ProxyFlags,
    command: &CtlCommand,
) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let uses_etcd = flags.config.is_some() || flags.etcd.is_some() || flags.http_address.is_some();
    ensure!(
        proxy.server.is_some() || proxy.ca_file.is_none(),
        "--ca-file needs --server"
    );
    ensure!(
        proxy.server.is_none()
            || matches!(
                command,
                CtlCommand::Status | CtlCommand::Check { .. } | CtlCommand::Channels { .. }
            ) && !uses_etcd,
        "--server is only for `status`, `check` and `channels`, in place of --etcd, --config and --http-address"
    );
    let server = proxy.server.map(|server| RemoteFlags {
        server,
        token_file: flags.token_file.clone(),
        ca_file: proxy.ca_file,
        json: flags.json,
    });
    let config = || flags.sources().load_client(None);
    let connect = async || ClusterClient::connect(&config()?).await;
    let mut complete = Ok(());
    let answer = match command {
        CtlCommand::Status => {
            let status = match &server {
                Some(server) => ask_server(server).await?,
                None => {
                    Status::read(config()?, authorization(flags.token_file.as_deref())?).await?
                }
            };
            if let Some(problem) = &status.etcd_problem {
                complete = Err(anyhow!("{problem}"));
            }
            Answer {
                text: status::text(&status),
                json: json!(status),
            }
        }
        CtlCommand::Check { expect } => {
            let (answer, verdict) = check::run(flags, server.as_ref(), *expect).await?;
            complete = verdict;
            answer
        }
        CtlCommand::Drain { node, cancel, .. } if *cancel => {
            nodes::cancel_drain(&connect().await?, node).await?;
            Answer {
                json: json!({ "node": node, "drained": false }),
                text: format!("{node} gets new work again\n"),
            }
        }
        CtlCommand::Drain { node, wait, .. } => drain(&connect().await?, node, *wait).await?,
        CtlCommand::Move { channel, node } => {
            nodes::move_channel(&connect().await?, *channel, node).await?;
            Answer {
                json: json!({ "channel": channel, "owner": node }),
                text: format!("{node} owns channel {channel}\n"),
            }
        }
        CtlCommand::Rebalance => rebalance(&connect().await?).await?,
        CtlCommand::Channels { count } => {
            match &server {
                Some(server) => grow_channels_of(server, *count).await?,
                None => channels::grow(&connect().await?, *count).await?,
            }
            Answer {
                json: json!({ "channels": count }),
                text: format!("there are {count} channels\n"),
            }
        }
        CtlCommand::Wal { command } => {
            let (answer, verdict) = wal::run(&connect().await?, command).await?;
            complete = verdict;
            answer
        }
    };
    Ok((answer.shown(flags.json), complete))
}

/// Asks a proxy for the status.
async fn ask_server(flags: &RemoteFlags) -> anyhow::Result<Status> {
    let client = cluster_client::ClusterClient::new(remote::open(flags).await?);
    let mut client = client.max_decoding_message_size(usize::MAX);
    let asking = tokio::time::timeout(SERVER_TIMEOUT, client.get_status(GetStatusRequest {}));
    let silent = || format!("{} does not answer", flags.server);
    let answer = asking.await.with_context(silent)?;
    let answer = answer.map_err(|refused| remote::explain(flags, &refused))?;
    serde_json::from_str(&answer.into_inner().json).context("invalid answer from the server")
}

/// Has a proxy add channels.
async fn grow_channels_of(flags: &RemoteFlags, count: u32) -> anyhow::Result<()> {
    let mut client = cluster_client::ClusterClient::new(remote::open(flags).await?);
    let asking = tokio::time::timeout(SERVER_TIMEOUT, client.grow_channels(ChannelCount { count }));
    let silent = || format!("{} does not answer", flags.server);
    let answer = asking.await.with_context(silent)?;
    answer.map_err(|refused| remote::explain(flags, &refused))?;
    Ok(())
}

async fn drain(client: &ClusterClient, node: &str, wait: bool) -> anyhow::Result<Answer> {
    let left = nodes::drain(client, node, wait).await?;
    let (channels, segments) = (&left.channels, left.segments);
    let text = match left.is_empty() {
        true => format!("{node} has no work left: it can be stopped\n"),
        false => format!(
            "{node} gets no new work; other nodes are taking over {} channels and {segments} segments\n",
            channels.len()
        ),
    };
    Ok(Answer {
        json: json!({ "node": node, "drained": true, "owns": channels, "segments": segments }),
        text,
    })
}

async fn rebalance(client: &ClusterClient) -> anyhow::Result<Answer> {
    let (mut text, mut moves) = (String::new(), Vec::new());
    for (id, node) in nodes::rebalance(client).await? {
        text += &format!("channel {id} moves to {node}\n");
        moves.push(json!({ "channel": id.0, "to": &*node }));
    }
    if moves.is_empty() {
        text += "every stream-node has its share of the channels\n";
    }
    let json = json!({ "moves": moves });
    Ok(Answer { json, text })
}

/// The `Authorization` header for a `--token-file`.
pub(crate) fn authorization(token_file: Option<&Path>) -> anyhow::Result<Option<String>> {
    let Some(file) = token_file else {
        return Ok(None);
    };
    let text = std::fs::read_to_string(file);
    let text = text.with_context(|| format!("--token-file: {}", file.display()))?;
    Ok(Some(format!("Bearer {}", text.trim())))
}

/// The output of a command, in both formats.
pub(crate) struct Answer {
    pub(crate) json: serde_json::Value,
    pub(crate) text: String,
}

impl Answer {
    fn shown(self, json: bool) -> String {
        match json {
            true => format!("{:#}\n", self.json),
            false => self.text,
        }
    }
}
