//! Compares the tables of docs/reference/compatibility.md with the code.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::{DataType, Metric};

const PAGE: &str = include_str!("../../../../../docs/reference/compatibility.md");
const SERVICE: &str = "milvus.proto.milvus.MilvusService/";

/// The page between two headings.
fn section(from: &str, to: &str) -> &'static str {
    let (_, after) = PAGE
        .split_once(from)
        .unwrap_or_else(|| panic!("no heading {from:?}"));
    let (section, _) = after
        .split_once(to)
        .unwrap_or_else(|| panic!("no heading {to:?} after {from:?}"));
    section
}

/// The rows of tables whose first cell is a name in backticks: the name, `yes`, `partly` or `no`,
/// and the note.
fn rows(section: &'static str) -> Vec<(&'static str, &'static str, &'static str)> {
    let rows = section.lines().filter(|line| line.starts_with("| `"));
    rows.map(|line| {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [name, works, note] = cells[..] else {
            panic!("not three cells: {line}")
        };
        assert!(
            ["yes", "partly", "no"].contains(&works),
            "neither yes nor partly nor no: {line}"
        );
        (name.trim_matches('`'), works, note)
    })
    .collect()
}

fn calls() -> Vec<(&'static str, &'static str, &'static str)> {
    rows(section("\n## Calls\n", "\n### Other services"))
}

#[test]
fn every_call_of_the_service_is_listed_once() {
    let mut listed = BTreeMap::new();
    for (name, works, _) in calls() {
        assert_eq!(
            listed.insert(name.to_owned(), works),
            None,
            "{name} is listed twice"
        );
    }
    let names = holdfast_proto::rpc_names();
    let expect: BTreeSet<_> = names
        .iter()
        .filter_map(|name| name.strip_prefix(SERVICE))
        .collect();
    assert_eq!(
        listed.keys().map(String::as_str).collect::<BTreeSet<_>>(),
        expect
    );
    assert_eq!(expect.len(), 150);
}

#[test]
fn a_call_is_listed_as_working_if_and_only_if_a_function_answers_it() {
    let of = |is_built: bool| -> BTreeSet<&str> {
        let found = calls()
            .into_iter()
            .filter(|(_, works, _)| (*works != "no") == is_built);
        found.map(|(name, ..)| name).collect()
    };
    assert_eq!((of(true), of(false)), super::tests::built_and_unbuilt());
}

#[test]
fn only_calls_that_work_partly_have_a_note_about_what_is_missing() {
    for (name, works, note) in calls() {
        assert_eq!(
            works == "partly",
            !note.is_empty(),
            "{name}: {works}, {note:?}"
        );
    }
}

#[test]
fn the_page_states_how_many_calls_work() {
    let count = |wanted: &str| {
        calls()
            .into_iter()
            .filter(|(_, works, _)| *works == wanted)
            .count()
    };
    let yes = count("yes");
    let partly = count("partly");
    let no = count("no");
    let sentence = format!(
        "Of the {} calls of `MilvusService`, {yes} work, {partly} work in part, and {no} do not.",
        yes + partly + no
    );
    assert!(
        PAGE.contains(&sentence),
        "the page does not say: {sentence}"
    );
}

#[test]
fn the_listed_data_types_are_those_of_the_code() {
    let rows = rows(section("\n## Data types\n", "\n| of a collection"));
    let mut have: BTreeSet<_> = DataType::all().iter().map(ToString::to_string).collect();
    // A struct is stored as its fields, and only those can be arrays of vectors.
    have.extend(["ArrayOfStruct", "ArrayOfVector"].map(String::from));
    let listed = rows.iter().filter(|(_, works, _)| *works != "no");
    assert_eq!(
        listed
            .map(|(name, ..)| (*name).to_owned())
            .collect::<BTreeSet<_>>(),
        have
    );
    assert!(
        rows.iter()
            .all(|(name, works, _)| *works != "no" || !have.contains(*name))
    );
}

#[test]
fn the_listed_metrics_are_those_of_the_code() {
    let rows = rows(section("\n## Metrics\n", "\n## Indexes\n"));
    for (name, works, _) in &rows {
        assert_eq!(name.parse::<Metric>().is_ok(), *works == "yes", "{name}");
    }
    let all = [
        Metric::L2,
        Metric::Ip,
        Metric::Cosine,
        Metric::Hamming,
        Metric::Jaccard,
        Metric::Bm25,
    ];
    for metric in all.map(|metric| metric.to_string()) {
        assert!(
            rows.iter().any(|(name, ..)| *name == metric),
            "{metric} is not listed"
        );
    }
}
