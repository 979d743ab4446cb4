//! A second bucket does not delay trimming, so records can be trimmed before it has them. A scrub
//! reports that as damage. This module tells such a gap from records that the bucket has lost, or
//! could still get.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use holdfast_proto::persisted::{mirror::Keys, topology::Topology};
use prost::Message;
use serde_json::Value;

use super::objects::Objects;
use crate::{Context, Done, Node, Site};

/// The size of the envelope before a value of the metadata store.
const VALUE_HEADER_BYTES: usize = 5;

/// The objects that servers have deleted from second buckets, each with its site.
pub(super) type Deleted = Arc<Mutex<Vec<(usize, String)>>>;

pub(super) fn record_deletions(cx: &Context) {
    for site in cx.sites() {
        let deleted = Arc::clone(&cx.disasters.deleted);
        let index = site.index;
        if let Some(bucket) = &site.second_bucket {
            bucket.mock.on_delete(move |name| {
                let mut deleted = deleted.lock().expect("no holder panics");
                deleted.push((index, name.to_owned()));
            });
        }
    }
}

/// Runs a scrub on a server. Fails for any finding but a gap that could not be avoided.
pub(super) async fn scrub(cx: &Context, node: &Node) -> Done {
    let done = Box::pin(cx.command(node, &["store", "scrub", "--json"])).await;
    let report = done.report();
    let sites = cx.sites();
    let is_excused = |found: &Value| {
        let site = sites.iter().find(|site| match found["site"].as_str() {
            Some(name) => site.name == name,
            None => site.nodes.iter().any(|it| it.name == node.name),
        });
        site.and_then(|site| is_unavoidable(cx, site, found)) == Some(true)
    };
    let findings = report["findings"].as_array();
    if findings.is_some_and(|all| !all.is_empty() && all.iter().all(is_excused))
        && report["unchecked"][0].is_null()
    {
        cx.note("records were trimmed before a second bucket had them");
        return Ok(());
    }
    done.success()
}

/// Whether a scrub's finding is a gap that could not be avoided. `None` if it is not a gap in a
/// second bucket.
fn is_unavoidable(cx: &Context, site: &Site, found: &Value) -> Option<bool> {
    let second = Objects::second(site).filter(|_| found["in_second_bucket"] == true)?;
    let object = found["object"].as_str()?;
    let (folder, _) = object.rsplit_once('/')?;
    let channel: u32 = folder.strip_prefix("archive/")?.parse().ok()?;
    let (first, last) = positions(object)?;
    let folder = format!("{folder}/");
    let has_any_up_to = |names: &BTreeSet<String>, last: u64| {
        let files = names.iter().filter(|name| name.starts_with(&folder));
        let mut spans = files.filter_map(|name| positions(name));
        spans.any(|(from, to)| from.max(first) <= to.min(last))
    };

    let mut had = second.list();
    let deleted = cx.disasters.deleted.lock().ok()?.clone();
    had.extend(
        deleted
            .into_iter()
            .filter(|it| it.0 == site.index)
            .map(|it| it.1),
    );
    // A seeding rightly deletes what follows a forced failover or a bootstrap.
    let mut forks = failovers(&second, channel);
    for name in &had {
        if cx.layout.has_regions() && name.starts_with(&folder) && name.contains(".fork.") {
            forks.push(name.rsplit_once('.')?.1.parse().ok()?);
        }
    }
    let was_lost = has_any_up_to(&had, forks.into_iter().fold(last, u64::min));
    let can_be_copied = has_any_up_to(&Objects::first(site).list(), first);
    let tables = cx.model.all_tables();
    let is_all_kept = tables.iter().all(|it| cx.is_in_window(it, Duration::ZERO));
    Some(!(was_lost || can_be_copied || is_all_kept))
}

/// The first and the last record in the name of a gap, or of a file that is not filtered.
fn positions(name: &str) -> Option<(u64, u64)> {
    let (first, last) = name.rsplit_once('/')?.1.split_once('-')?;
    first.parse().ok().zip(last.parse().ok())
}

/// The last record of a channel before each forced failover that the mirror in a store knows.
fn failovers(store: &Objects, channel: u32) -> Vec<u64> {
    let names = store.list().into_iter();
    names
        .filter(|name| name.starts_with("catalog/"))
        .flat_map(|name| store.read::<Keys>(&name).unwrap_or_default().keys)
        .filter(|it| it.key == "catalog/topology")
        .filter_map(|it| Topology::decode(it.value?.get(VALUE_HEADER_BYTES..)?).ok())
        .flat_map(|topology| topology.groups)
        .flat_map(|group| group.forks)
        .filter(|fork| !fork.is_planned)
        .flat_map(|fork| fork.positions)
        .filter(|position| position.channel == channel)
        .map(|position| position.lsn)
        .collect()
}
