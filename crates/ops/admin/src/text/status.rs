//! The text of `holdfast status`.

use crate::status::{
    ChannelStatus, CollectionStatus, EtcdMemberStatus, LogStatus, NodeStatus, ServedPart, Standby,
    Status, StorageStatus,
};
use bytesize::ByteSize;
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_meta_etcd::health::MemberState;
use holdfast_runtime::escape::one_line;
use holdfast_types::counted;

use super::Table;
use crate::wal::DamagedLog;

/// The status for people.
pub fn text(status: &Status) -> String {
    let mut text = String::new();
    if let Some(node) = &status.reported_by {
        let is_outdated = status
            .etcd_problem
            .as_ref()
            .is_some_and(|it| it.contains("etcd is older than"));
        let cause = if is_outdated {
            "etcd is older than the cluster, which refuses it"
        } else {
            "etcd does not answer"
        };
        text += &format!(
            "{cause}. These are the processes that {node} knows, and what they report. Log-nodes and logs are \
             missing: only etcd knows them.\n\n"
        );
    }
    print_nodes(&status.nodes, &mut text);
    print_etcd(&status.etcd_members, &mut text);
    text.push('\n');
    print_channels(&status.channels, &mut text);
    print_archive(&status.channels, &mut text);
    text.extend(status.storage.as_ref().map(storage));
    if let Some(second) = &status.second_bucket {
        text += &match second.lag_ms {
            0 => "the second bucket is up to date\n".to_owned(),
            ms => format!("the second bucket is {:.1} s behind\n", ms as f64 / 1e3),
        };
        let problems = second.problems.iter();
        text.extend(problems.map(|problem| format!("second bucket: {}\n", one_line(problem))));
    }
    text.push('\n');
    print_collections(&status.collections, &mut text);
    print_problems(status, &mut text);
    print_stored(&status.collections, &mut text);
    if let (Some(logs), Some(damaged)) = (&status.logs, &status.damaged_logs) {
        text.push('\n');
        print_logs(logs, &mut text);
        print_damaged(damaged, &mut text);
    }
    text
}

fn storage(it: &StorageStatus) -> String {
    let purposes = [
        ("live", it.live_bytes),
        ("dead rows", it.dead_rows_bytes),
        ("window", it.window_bytes),
        ("archive", it.archive_bytes),
        ("backups", it.backups_bytes),
        ("garbage", it.garbage_bytes),
    ];
    let purposes = purposes.map(|(name, bytes)| format!("{name} {}", ByteSize(bytes)));
    let mut text = format!("stored at {}: {}\n", it.measured, purposes.join(", "));
    if let Some(from) = &it.history_from {
        let limit = it
            .history_bytes_max
            .map(|max| format!(" of at most {}", ByteSize(max)));
        text += &format!(
            "history since {from}: {}{}\n",
            ByteSize(it.window_bytes + it.archive_bytes),
            limit.unwrap_or_default()
        );
    }
    text += &format!(
        "local disk: {} free of {}\n",
        ByteSize(it.disk_free_bytes),
        ByteSize(it.disk_bytes)
    );
    text.extend(
        it.warning
            .iter()
            .map(|it| format!("warning: {}\n", one_line(it))),
    );
    text
}

fn print_nodes(nodes: &[NodeStatus], text: &mut String) {
    let mut table = Table::new(&["NODE", "ZONE", "ROLES", "STATE", "VERSION", "ADDRESS"]);
    let mut problems = String::new();
    for node in nodes {
        let address = match &node.process {
            Some(process) if node.address.is_empty() => process.http_address.clone(),
            Some(process) if !process.public_address.is_empty() => {
                format!("{}, clients {}", node.address, process.public_address)
            }
            _ => node.address.clone(),
        };
        let roles = node.roles.join(",");
        let cells = [
            &node.node,
            &node.zone,
            &roles,
            &node.state,
            &node.version,
            &address,
        ];
        // A node that is not running has neither version nor address.
        let known = if roles.is_empty() { 4 } else { cells.len() };
        table.row(cells.into_iter().take(known).cloned());
        if let Some(process) = &node.process
            && let Some(problem) = &process.problem
        {
            problems += &if process.answers {
                format!("{} is not ready: {problem}\n", node.node)
            } else {
                format!("{} does not answer: {problem}\n", node.node)
            };
        }
    }
    table.print(text, "there are no nodes");
    text.push_str(&problems);
}

/// Appends a line about etcd, and one for each member that is not known to work.
fn print_etcd(members: &[EtcdMemberStatus], text: &mut String) {
    if members.is_empty() {
        return;
    }
    let working = members.iter().filter(|it| it.is(MemberState::Ok)).count();
    *text += &format!(
        "etcd: {working} of {} ok\n",
        counted(members.len(), "member")
    );
    for member in members.iter().filter(|it| !it.is(MemberState::Ok)) {
        let EtcdMemberStatus {
            name,
            address,
            state,
        } = member;
        *text += &one_line(&format!("etcd member {name} at {address}: {state}"));
        text.push('\n');
    }
}

fn print_channels(channels: &[ChannelStatus], text: &mut String) {
    let standby = "STANDBY (RECORDS BEHIND)";
    let mut table = Table::new(&["CHANNEL", "EPOCH", "OWNER", standby, "MOVED TO"]);
    let words = |Standby { node, hot, behind }: &Standby| match (hot, behind) {
        (true, Some(behind)) => format!("{node} ({behind})"),
        (true, None) => format!("{node} (ready)"),
        (false, _) => format!("{node} (not ready)"),
    };
    for channel in channels {
        table.row([
            channel.channel.to_string(),
            channel.epoch.map(|e| e.to_string()).unwrap_or_default(),
            channel.owner.as_deref().unwrap_or("nobody").to_owned(),
            Vec::from_iter(channel.standbys.iter().map(words)).join(", "),
            channel.moved_to.clone().unwrap_or_default(),
        ]);
    }
    table.print(text, "no process has a channel");
}

/// Appends the archive's lag to `text`, and names the channels without an archive.
fn print_archive(channels: &[ChannelStatus], text: &mut String) {
    let lags = channels.iter();
    let lags = lags.filter_map(|c| Some((c.archive_lag_ms?, c.channel)));
    match lags.max() {
        Some((0, _)) => *text += "the archive is up to date\n",
        Some((ms, channel)) => {
            let seconds = ms as f64 / 1e3;
            *text += &format!("the archive is {seconds:.1} s behind (channel {channel})\n");
        }
        None => {}
    }
    let owned = channels.iter().filter(|c| c.owner.is_some());
    let without = owned.filter(|c| c.archive_lag_ms.is_none());
    let without: Vec<String> = without.map(|c| c.channel.to_string()).collect();
    if !without.is_empty() {
        *text += &format!("channels that are not archived: {}\n", without.join(", "));
    }
}

fn print_collections(collections: &[CollectionStatus], text: &mut String) {
    let mut table = Table::new(&[
        "COLLECTION",
        "ROWS",
        "REPLICAS",
        "SEGMENTS BY QUERY-NODE",
        "SEARCHES",
    ]);
    let words = |part: &ServedPart| match part.opening {
        0 => format!("{}: {}", part.node, part.segments),
        opening => format!("{}: {} ({opening} being opened)", part.node, part.segments),
    };
    for collection in collections {
        table.row([
            name_of(collection),
            match collection.rows {
                Some(rows) if collection.rows_are_estimated => format!("~{rows}"),
                Some(rows) => rows.to_string(),
                None => "?".to_owned(),
            },
            collection.replicas.to_string(),
            Vec::from_iter(collection.nodes.iter().map(words)).join(", "),
            search_shares(&collection.nodes),
        ]);
    }
    table.print(text, "no collections");
    for collection in collections {
        if let Some(indexing) = &collection.indexing {
            *text += &format!("indexing {}: {}\n", name_of(collection), indexing.summary);
        }
        if let Some(effort) = collection.search_effort.filter(|effort| *effort > 1.0) {
            *text += &format!(
                "search effort of {}: {effort} times the calibrated one (property search.effort)\n",
                name_of(collection)
            );
        }
    }
}

/// Appends a table of the bytes by collection, if the server has measured any.
fn print_stored(collections: &[CollectionStatus], text: &mut String) {
    if collections.iter().all(|it| it.stored.is_none()) {
        return;
    }
    let mut table = Table::new(&["STORED", "ROWS", "INDEXES", "HISTORY WITHOUT THE ARCHIVE"]);
    for collection in collections {
        let cells = match collection.stored {
            Some(it) => [it.rows_bytes, it.indexes_bytes, it.history_bytes]
                .map(|bytes| ByteSize(bytes).to_string()),
            None => ["?"; 3].map(str::to_owned),
        };
        table.row([name_of(collection)].into_iter().chain(cells));
    }
    text.push('\n');
    table.print(text, "no collections");
}

fn name_of(collection: &CollectionStatus) -> String {
    match &*collection.database {
        "" | DEFAULT_DATABASE => collection.name.clone(),
        database => format!("{database}.{}", collection.name),
    }
}

/// Each query-node's share of the recent searches; empty if there were none.
fn search_shares(nodes: &[ServedPart]) -> String {
    let total: u64 = nodes.iter().filter_map(|part| part.searches).sum();
    if total == 0 {
        return String::new();
    }
    let share = |part: &ServedPart| match part.searches {
        Some(searches) => format!("{}: {}%", part.node, (searches * 100 + total / 2) / total),
        None => format!("{}: ?", part.node),
    };
    Vec::from_iter(nodes.iter().map(share)).join(", ")
}

fn print_problems(status: &Status, text: &mut String) {
    if let Some(problem) = &status.rows_problem {
        *text += &format!("not all rows could be counted: {problem}\n");
    }
    for found in &status.problems {
        let name = &found.name;
        let who = found.nodes.join(", ");
        let why = one_line(&found.problem);
        *text += &format!("collection {name} can't be served by {who}: {why}\n");
    }
    text.extend(
        status
            .damage
            .iter()
            .map(|it| format!("damaged: {}\n", one_line(it))),
    );
    if status.damaged_objects > 0 {
        *text += &format!(
            "found {} damaged or missing: run `holdfast store scrub --repair`\n",
            counted(status.damaged_objects, "object")
        );
    }
    for found in &status.failing_stores {
        let store = one_line(&found.store);
        let who = found.nodes.join(", ");
        let why = one_line(&found.problem);
        *text += &format!("the object store {store} fails for {who}: {why}\n");
    }
    // Processes of earlier releases name neither the store nor the cause.
    if status.failing_stores.is_empty() && !status.without_object_store.is_empty() {
        *text += &format!(
            "the object store failed the last time that it was asked by {}: their logs say how, `holdfast store check` says more\n",
            status.without_object_store.join(", ")
        );
    }
    for NodeStatus { node, process, .. } in &status.nodes {
        if let Some(address) = process.as_ref().and_then(|process| process.open_at) {
            *text += &format!(
                "everybody who reaches {node} at {address} can read, change and drop everything: set auth.enabled = true\n"
            );
        }
    }
}

fn print_logs(logs: &[LogStatus], text: &mut String) {
    if logs.iter().all(|log| log.under_replicated.is_empty()) {
        *text += &format!("{} logs, every copy is there\n", logs.len());
    }
    for status in logs.iter().filter(|log| !log.under_replicated.is_empty()) {
        let log = status.log;
        let count = status.under_replicated.len();
        *text += &format!(
            "log {log}: segments that lack a copy: {count} (`holdfast ctl wal inspect {log}`)\n"
        );
    }
}

/// Appends the logs whose metadata are damaged to `text`.
pub fn print_damaged(damaged: &[DamagedLog], text: &mut String) {
    for DamagedLog { log, problem } in damaged {
        text.push_str(&format!(
            "log {log} cannot be read, and nothing is done with it until that is repaired: {problem}\n"
        ));
    }
}

#[cfg(test)]
mod tests;
