//! Coverage: which API calls the operations make, and which events and overlaps a sweep of seeds
//! has reached.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use prost_types::FileDescriptorSet;
use rand::{SeedableRng, rngs::StdRng};

use crate::{History, Kind, Layout, Operation, Record, Refutation, disasters};

/// Work that servers do by themselves, and the log line that shows it.
const BACKGROUND_WORK: &[(&str, &str)] = &[
    ("merge", "segments merged"),
    ("division by vector", "divided by vector"),
    ("division by namespace", "divided by namespace"),
    ("index build", "index built"),
    ("fold", "delete logs folded"),
    ("direct import", "imported as segments"),
    ("garbage collection", "unreachable objects deleted"),
    ("take-over", "taking over"),
    ("change of coordinator", "is no longer active"),
    ("parking", "parked the records of a locked shard"),
    ("unlocking", "the shard is unlocked"),
    ("upload of the log", "uploaded a log segment"),
    ("interrupted commit", "a commit was interrupted"),
];

/// The events that show whether a run has reached what only some runs have.
const SUMMARIZED: &[&str] = &[
    "write to a namespace",
    "read of a namespace",
    "changes of a namespace",
    "list_namespaces",
    "drop_namespace",
    "restore_namespace",
    "restore_namespace_from_backup",
    "division by namespace",
    "division by vector",
    "search_nearest",
    "search_range",
    "search_in_pages",
    "a verdict is not safe",
    "altered bytes fail a recovery",
    "a verdict says when it read an altered class",
];

/// Name prefixes of the calls that change nothing.
const READ_ONLY: &[&str] = &[
    "Get",
    "List",
    "Describe",
    "BatchDescribe",
    "Show",
    "Has",
    "Select",
    "Read",
    "Check",
    "Status",
    "Search",
    "HybridSearch",
    "Query",
    "Connect",
    "Dummy",
    "AllocTimestamp",
    "BackupRBAC",
    "RunAnalyzer",
    "ComputePhraseMatchSlop",
];

/// Calls and services that no operation uses, each with the reason.
const EXCUSED: &[(&str, &str)] = &[
    ("CreateNamespace", "a namespace exists only by its rows"),
    ("AddCollectionFunction", "it changes no stored row"),
    ("AlterCollectionFunction", "it changes no stored row"),
    ("DropCollectionFunction", "it changes no stored row"),
];

/// The page that lists the public calls. Another test checks that it matches the code.
const COMPATIBILITY: &str = include_str!("../../../../docs/reference/compatibility.md");

/// Returns the calls that no operation makes and that are not read-only, unimplemented or excused.
/// Also returns listed names that match no call.
pub fn unaccounted_calls() -> anyhow::Result<Vec<String>> {
    let drawn = Operation::all()
        .flat_map(|operation| operation.calls)
        .copied();
    let excused = EXCUSED
        .iter()
        .chain(disasters::EXCUSED)
        .map(|(call, _)| *call);
    let mut listed: BTreeSet<&str> = drawn.chain(excused).collect();
    let is_unbuilt = |name: &str| COMPATIBILITY.contains(&format!("| `{name}` | no |"));
    let mut unaccounted = Vec::new();
    for descriptor in [
        holdfast_proto::FILE_DESCRIPTOR_SET,
        holdfast_proto::admin::FILE_DESCRIPTOR_SET,
    ] {
        let files = FileDescriptorSet::decode(descriptor)?.file;
        for service in files.iter().flat_map(|file| &file.service) {
            let is_skipped = listed.remove(service.name()) || is_unbuilt(service.name());
            for method in service.method.iter().map(|method| method.name()) {
                let call = format!("{}/{method}", service.name()).replace("MilvusService/", "");
                let is_read_only = READ_ONLY.iter().any(|start| method.starts_with(start));
                if !(listed.remove(&*call) || is_skipped || is_read_only || is_unbuilt(&call)) {
                    unaccounted.push(call);
                }
            }
        }
    }
    unaccounted.extend(
        listed
            .into_iter()
            .map(|name| format!("{name}, which is no call")),
    );
    Ok(unaccounted)
}

pub(crate) fn count_background_work(history: &History, log: &str) {
    for (event, _) in BACKGROUND_WORK
        .iter()
        .filter(|(_, line)| log.contains(line))
    {
        history.count(event);
        history.overlap(event);
    }
}

/// The coverage of many runs together.
#[derive(Default)]
pub struct Coverage {
    events: BTreeMap<String, u64>,
    overlaps: BTreeMap<(String, String), u64>,
}

impl Coverage {
    /// Adds a run.
    pub fn add(&mut self, record: &Record) {
        for (event, count) in &record.events {
            *self.events.entry(event.clone()).or_default() += count;
        }
        for pair in &record.overlaps {
            *self.overlaps.entry(pair.clone()).or_default() += 1;
        }
    }

    /// Operations that never succeeded, public calls that were never made, and events that never
    /// happened.
    pub fn missing_events(&self) -> BTreeSet<&'static str> {
        let mut expected: BTreeSet<&str> =
            BACKGROUND_WORK.iter().map(|(event, _)| *event).collect();
        for operation in Operation::all().filter(|operation| operation.weight > 0) {
            expected.insert(operation.name);
            expected.extend(operation.events);
            expected.extend(operation.calls.iter().filter(|call| !call.contains('/')));
        }
        expected.retain(|event| !self.events.contains_key(*event));
        expected
    }

    /// The operations that a plan can draw, and that never succeeded.
    pub fn missing_steps(&self) -> BTreeSet<&'static str> {
        let drawn = Operation::all().filter(|it| it.weight > 0);
        let names = drawn.map(|it| it.name);
        names.filter(|it| !self.events.contains_key(*it)).collect()
    }

    /// The mishaps that a [`Refutation`] can draw, and that never happened.
    pub fn missing_mishaps(&self) -> BTreeSet<String> {
        let mut mishaps = Refutation::steps();
        mishaps.retain(|it| !self.events.contains_key(it));
        mishaps
    }

    /// The kinds of copies from which no [`Refutation`] has recovered.
    pub fn missing_recoveries(&self) -> BTreeSet<String> {
        let events = Refutation::events();
        events.filter(|it| !self.events.contains_key(it)).collect()
    }

    /// An operation that never succeeded, or one of whose events never happened.
    pub fn missing_operation(&self) -> Option<&'static str> {
        let missing = self.missing_events();
        Operation::all()
            .filter(|it| it.weight > 0)
            .find(|it| {
                missing.contains(it.name) || it.events.iter().any(|event| missing.contains(event))
            })
            .map(|it| it.name)
    }

    /// Reports how many of the operation pairs that can run together have overlapped.
    pub fn summary(&self) -> String {
        let pairs = self.pairs();
        let share = |faults: usize| {
            let is_fault = |operation: &&&Operation| operation.kind == Kind::Fault;
            let pairs = pairs
                .iter()
                .filter(|(pair, _)| pair.iter().filter(is_fault).count() == faults);
            format!(
                "{} of {}",
                pairs.clone().filter(|(_, runs)| *runs > 0).count(),
                pairs.count()
            )
        };
        format!(
            "pairs that overlapped: two operations {}, operation and fault {}, two faults {}",
            share(0),
            share(1),
            share(2)
        )
    }

    /// The counts of the events about namespaces, division and refutations, or `None` if there were
    /// none.
    pub fn counters(&self) -> Option<String> {
        let counter = |event: String| Some(format!("{event} {}", self.events.get(&event)?));
        let events = SUMMARIZED.iter().map(|event| (*event).to_owned());
        let events = events.chain(Refutation::events());
        let counters: Vec<String> = events.filter_map(counter).collect();
        (!counters.is_empty()).then(|| counters.join(", "))
    }

    /// Lists each event with its count, and each pair of operations with the number of runs in
    /// which they overlapped.
    pub fn details(&self) -> String {
        let mut overlaps = self.overlaps.clone();
        overlaps.extend(
            self.pairs()
                .into_iter()
                .map(|([a, b], runs)| ((a.name.to_owned(), b.name.to_owned()), runs)),
        );
        let events = self
            .events
            .iter()
            .map(|(event, count)| format!("{count}\t{event}\n"));
        let pairs = overlaps
            .iter()
            .map(|((a, b), runs)| format!("{runs}\t{a}\t{b}\n"));
        events.chain(pairs).collect()
    }

    /// Returns the pairs of operations that apply to a common layout, each with the number of runs
    /// in which they overlapped.
    fn pairs(&self) -> Vec<([&'static Operation; 2], u64)> {
        let rng = &mut StdRng::seed_from_u64(0);
        let layouts: Vec<Layout> = (0..500).map(|seed| Layout::draw(rng, seed)).collect();
        let mut pairs = Vec::new();
        for a in Operation::all() {
            for b in Operation::all().filter(|b| a.name < b.name) {
                if layouts
                    .iter()
                    .any(|layout| (a.applies)(layout) && (b.applies)(layout))
                {
                    let runs = self.overlaps.get(&(a.name.to_owned(), b.name.to_owned()));
                    pairs.push(([a, b], runs.copied().unwrap_or(0)));
                }
            }
        }
        pairs
    }
}
