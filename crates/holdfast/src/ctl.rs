//! `holdfast ctl`: commands for operators of a cluster, with answers as text or JSON.

mod status;
pub(crate) mod table;
mod wal;

use std::path::Path;

use anyhow::{Context, anyhow};
use holdfast_admin::{ClusterClient, nodes, status::Status};
use serde_json::json;

use crate::cli::{ClusterFlags, CtlCommand};

/// Runs a command. Returns its output, and an error if the output is incomplete.
pub(crate) async fn run(
    flags: &ClusterFlags,
    command: &CtlCommand,
) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let config = flags.sources().load_client(None)?;
    let connect = || ClusterClient::connect(&config);
    let mut complete = Ok(());
    let answer = match command {
        CtlCommand::Status => {
            let login = authorization(flags.token_file.as_deref())?;
            let status = Status::read(config.clone(), login).await?;
            if let Some(problem) = &status.etcd_problem {
                complete = Err(anyhow!("{problem}"));
            }
            Answer {
                text: status::text(&status),
                json: json!(status),
            }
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
        CtlCommand::Wal { command } => wal::run(&connect().await?, command).await?,
    };
    Ok((answer.shown(flags.json), complete))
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
