//! `holdfast ctl wal`: log-nodes, logs, log segments and their copies.

#[cfg(test)]
mod tests;

use anyhow::{anyhow, bail, ensure};
use holdfast_admin::{
    ClusterClient,
    wal::{self, DamagedLog, DrainOptions, Loss, LostDisk, Survey, Verification},
};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    CopyHolder,
    meta::{LogView, Phase, SegmentDescriptor, SegmentState},
};
use serde_json::{Value, json};

use super::{Answer, table::Table};
use crate::cli::WalCommand;

/// Maximum number of segments that are listed by number.
const LISTED_MAX: usize = 8;

/// Runs a command. Returns its answer, and an error if that is incomplete or tells of damage.
pub(super) async fn run(
    client: &ClusterClient,
    command: &WalCommand,
) -> anyhow::Result<(Answer, anyhow::Result<()>)> {
    let mut verdict = Ok(());
    let answer = match command {
        WalCommand::Status => {
            let survey = wal::read_survey(client).await?;
            if !survey.damaged.is_empty() {
                verdict = Err(anyhow!("the metadata of some logs can't be read"));
            }
            status(&survey)
        }
        WalCommand::Inspect { log } => inspect(&wal::read_survey(client).await?, ChannelId(*log))?,
        WalCommand::Verify { log } => {
            let found = wal::verify(client, log.map(ChannelId)).await?;
            if !found.problems.is_empty() {
                verdict = Err(anyhow!(
                    "some copies are damaged, incomplete or unreachable"
                ));
            }
            verified(&found)
        }
        &WalCommand::Drain {
            ref node,
            cancel,
            wait,
            force,
        } => {
            let how = DrainOptions {
                cancel,
                wait,
                force,
            };
            drained(node, cancel, &wal::drain(client, node, how).await?)
        }
        WalCommand::Forget { node } => {
            wal::forget(client, node).await?;
            Answer {
                json: json!({ "node": node, "forgotten": true }),
                text: format!("{node} is no longer a log-node of this cluster\n"),
            }
        }
        WalCommand::GiveUp { disk, yes } => give_up(client, disk, *yes).await?,
    };
    Ok((answer, verdict))
}

fn status(survey: &Survey) -> Answer {
    let mut text = String::new();
    let mut table = Table::new(&[
        "LOG-NODE", "ZONE", "ADDRESS", "STATE", "FREE", "STARTS", "DISK",
    ]);
    let mut nodes = Vec::new();
    for node in &survey.nodes.nodes {
        let (state, free) = survey.state(node);
        let share = free.map_or(String::new(), |(free, all)| {
            format!("{} %", free * 100 / all.max(1))
        });
        table.row([
            node.node.to_string(),
            node.zone.0.to_string(),
            node.address.to_string(),
            state.clone(),
            share,
            node.generation.to_string(),
            node.storage.to_string(),
        ]);
        nodes.push(json!({
            "node": &*node.node, "zone": &*node.zone.0, "address": &*node.address, "state": state,
            "free_bytes": free.map(|f| f.0), "disk_bytes": free.map(|f| f.1),
            "generation": node.generation, "storage": node.storage.to_string(),
        }));
    }
    table.print(&mut text, "no log-node is known");
    text.push('\n');
    let mut table = Table::new(&[
        "LOG", "EPOCH", "WRITER", "PHASE", "SEGMENTS", "STORED", "FROM", "COPIES",
    ]);
    let mut logs = Vec::new();
    for (log, view) in &survey.logs {
        let under_replicated = survey.under_replicated(*log, view);
        let stored = stored(view);
        let copies = match under_replicated.len() {
            0 => format!("all {} there", copies_min(view)),
            n => {
                let named: Vec<String> = under_replicated
                    .iter()
                    .take(LISTED_MAX)
                    .map(u64::to_string)
                    .collect();
                let more = if n > LISTED_MAX { ", ..." } else { "" };
                format!("{n} segments lack a copy: {}{more}", named.join(", "))
            }
        };
        let first = view.segments.values().next().map_or(0, |d| d.first.0);
        let (epoch, owner, phase) = match &view.head {
            Some(head) => (
                head.epoch.0,
                head.owner.to_string(),
                match head.phase {
                    Phase::Open => "open",
                    Phase::Recovering => "recovering",
                },
            ),
            None => (0, "-".to_owned(), "never opened"),
        };
        table.row([
            log.to_string(),
            epoch.to_string(),
            owner.clone(),
            phase.to_owned(),
            view.segments.len().to_string(),
            stored.to_string(),
            first.to_string(),
            copies,
        ]);
        logs.push(json!({
            "log": log.0, "epoch": epoch, "writer": owner, "phase": phase,
            "segments": view.segments.len(), "stored": stored, "first": first, "under_replicated": under_replicated,
        }));
    }
    table.print(&mut text, "no log was written yet");
    let damaged = survey.damaged_logs();
    print_damaged(&damaged, &mut text);
    Answer {
        json: json!({ "nodes": nodes, "logs": logs, "damaged": damaged }),
        text,
    }
}

/// The smallest number of copies of any segment that is not in object storage.
fn copies_min(view: &LogView) -> usize {
    let unsettled = view.segments.values().filter(|d| !d.is_settled());
    unsettled.map(|d| d.copies.holders.len()).min().unwrap_or(0)
}

/// Number of segments in object storage.
fn stored(view: &LogView) -> usize {
    let is_stored = |d: &&SegmentDescriptor| matches!(d.state, SegmentState::Tiered { .. });
    view.segments.values().filter(is_stored).count()
}

/// Appends the logs whose metadata are damaged to `text`.
pub(super) fn print_damaged(damaged: &[DamagedLog], text: &mut String) {
    for DamagedLog { log, problem } in damaged {
        text.push_str(&format!(
            "log {log} cannot be read, and nothing is done with it until that is repaired: {problem}\n"
        ));
    }
}

fn inspect(survey: &Survey, log: ChannelId) -> anyhow::Result<Answer> {
    if let Some(bad) = survey.damaged.get(&log) {
        bail!("log {log} cannot be read: {bad}");
    }
    let Some(view) = survey.logs.get(&log) else {
        bail!("there is no log {log}: holdfast ctl wal status lists them");
    };
    let mut text = String::new();
    let mut table = Table::new(&[
        "SEGMENT",
        "EPOCH",
        "FROM",
        "TO",
        "STATE",
        "COPIES (last entry)",
    ]);
    let mut segments = Vec::new();
    for (segment, descriptor) in &view.segments {
        let (state, end) = match &descriptor.state {
            SegmentState::Open => ("open", None),
            SegmentState::Sealed { end } => ("ended", Some(*end)),
            SegmentState::Tiered { end, .. } => ("in object storage", Some(*end)),
        };
        let last_entry = |holder: &CopyHolder| survey.last_entry(log, *segment, holder);
        let copies: Vec<String> = descriptor
            .copies
            .holders
            .iter()
            .map(|holder| match last_entry(holder) {
                Some(last) => format!("{} ({last})", holder.node),
                None => format!("{} (none)", holder.node),
            })
            .collect();
        table.row([
            segment.to_string(),
            descriptor.epoch.to_string(),
            descriptor.first.to_string(),
            end.map_or(String::new(), |end| end.to_string()),
            state.to_owned(),
            copies.join(", "),
        ]);
        let holders = descriptor.copies.holders.iter();
        let holders: Vec<Value> = holders
            .map(|holder| {
                json!({
                    "node": &*holder.node, "zone": &*holder.zone.0,
                    "storage": holder.storage.to_string(), "last": last_entry(holder).map(|l| l.0),
                })
            })
            .collect();
        segments.push(json!({
            "segment": segment.0, "epoch": descriptor.epoch.0, "first": descriptor.first.0,
            "end": end.map(|e| e.0), "state": state, "copies": holders,
        }));
    }
    table.print(&mut text, "it has no segment yet");
    Ok(Answer {
        json: json!({ "log": log.0, "segments": segments }),
        text,
    })
}

fn verified(verification: &Verification) -> Answer {
    let Verification { entries, problems } = verification;
    let lines = problems.iter().map(|p| {
        format!(
            "log {}, segment {}, {}: {}\n",
            p.log, p.segment, p.node, p.problem
        )
    });
    let (lines, count) = (String::from_iter(lines), problems.len());
    Answer {
        json: json!(verification),
        text: format!("{lines}{entries} entries read in sealed segments, {count} problems\n"),
    }
}

fn drained(name: &str, is_cancelled: bool, needed: &[(u32, u64)]) -> Answer {
    let text = match (is_cancelled, needed.len()) {
        (true, _) => format!("{name} gets new segments again\n"),
        (false, 0) => format!(
            "{name} is not needed any more: stop it, then run holdfast ctl wal forget {name}\n"
        ),
        (false, n) => format!("{name} gets no new segments; {n} segments still need its copy\n"),
    };
    let needed = needed.iter();
    let needed = needed.map(|(log, segment)| json!({ "log": log, "segment": segment }));
    Answer {
        json: json!({ "node": name, "draining": !is_cancelled, "needed_by": Vec::from_iter(needed) }),
        text,
    }
}

async fn give_up(client: &ClusterClient, disk: &str, confirmed: bool) -> anyhow::Result<Answer> {
    let lost = wal::read_complete_survey(client).await?.lost_disk(disk)?;
    let (text, storage) = (describe(&lost), lost.storage);
    ensure!(
        confirmed,
        "{text}Nothing was changed. To confirm that the disk is lost for good: holdfast ctl wal give-up {storage} --yes"
    );
    wal::give_up(client, &lost).await?;
    let losses = lost.losses.iter().map(|(log, loss)| match loss {
        Loss::Tail { last, waiting_for } => {
            json!({ "log": log.0, "after": last.0, "away": waiting_for })
        }
        Loss::Range { first, last } => json!({ "log": log.0, "first": first.0, "last": last.0 }),
    });
    Ok(Answer {
        json: json!({ "node": &*lost.node, "storage": storage.to_string(), "losses": Vec::from_iter(losses) }),
        text: text + "The disk is given up. A log-node that starts with it will be refused.\n",
    })
}

fn describe(lost: &LostDisk) -> String {
    let mut text = format!("disk {} of {}:\n", lost.storage, lost.node);
    for (log, loss) in &lost.losses {
        text += &match loss {
            Loss::Tail { last, waiting_for } if waiting_for.is_empty() => format!(
                "  log {log}: writes that were acknowledged after record {last} may be lost\n"
            ),
            Loss::Tail { last, waiting_for } => format!(
                "  log {log}: writes that were acknowledged after record {last} may be lost, unless {} has them. The log waits for it: \
                 bring it back, or give it up as well\n",
                waiting_for.join(" or ")
            ),
            Loss::Range { first, last } => format!(
                "  log {log}: no log-node that answers has all records from {first} to {last}\n"
            ),
        };
    }
    if lost.losses.is_empty() {
        text += "  nothing is lost with it, other log-nodes have copies\n";
    }
    text
}
