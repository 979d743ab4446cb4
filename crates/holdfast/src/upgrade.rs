//! `holdfast upgrade`: shows the format level of a server, or raises it.

use std::time::Duration;

use anyhow::Context;
use holdfast_proto::admin::{UpgradeRequest, UpgradeStatus, upgrade_client::UpgradeClient};
use serde_json::json;

use crate::{
    backups::remote,
    cli::{RemoteFlags, UpgradeCommand},
    ctl::table::Table,
};

/// Timeout for the server's response.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the command. Returns its output.
pub(crate) async fn run(flags: &RemoteFlags, command: UpgradeCommand) -> anyhow::Result<String> {
    let mut client = UpgradeClient::new(remote::open(flags).await?);
    let asking = async {
        match command {
            UpgradeCommand::Status => client.status(UpgradeRequest {}).await,
            UpgradeCommand::Finish => client.finish(UpgradeRequest {}).await,
        }
    };
    let silent = || format!("{} does not answer: try again", flags.server);
    let answer = tokio::time::timeout(TIMEOUT, asking).await;
    let answer = answer.with_context(silent)?;
    let status = answer.map_err(|refused| remote::explain(flags, &refused))?;
    Ok(match flags.json {
        true => as_json(status.get_ref()),
        false => as_text(status.get_ref()),
    })
}

fn as_json(status: &UpgradeStatus) -> String {
    let processes = status.processes.iter();
    let processes =
        processes.map(|p| json!({ "node": p.node, "level": p.level, "log_node": p.is_log_node }));
    let all = json!({
        "level": status.level,
        "newest_level": status.newest_level,
        "processes": processes.collect::<Vec<_>>(),
        "waiting": status.waiting,
    });
    format!("{all:#}\n")
}

fn as_text(status: &UpgradeStatus) -> String {
    let (level, newest) = (status.level, status.newest_level);
    let mut text = match level < newest {
        true => {
            format!("format level {level} of {newest}: the release before can be started again\n")
        }
        false => format!("format level {level}, the newest that this server knows\n"),
    };
    if !status.processes.is_empty() {
        let mut table = Table::new(&["NODE", "KNOWS LEVEL"]);
        for process in &status.processes {
            table.row([process.node.clone(), process.level.to_string()]);
        }
        text.push('\n');
        table.print(&mut text, "");
    }
    if !status.waiting.is_empty() {
        text += "\nwaiting for `holdfast upgrade finish`:\n";
        for feature in &status.waiting {
            text += &format!("  {feature}\n");
        }
    }
    text
}
