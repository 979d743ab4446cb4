//! Checks this repository.

use std::{path::PathBuf, process::Command};

use holdfast_tidy::{
    arrows::{self, ARROWS},
    data_types,
    groups::{self, GROUPS},
    metrics,
    sources::{self, LONGER, Source},
    tree, words,
};

#[track_caller]
fn assert_tidy(findings: &[String]) {
    assert!(findings.is_empty(), "\n  {}\n", findings.join("\n  "));
}

fn root() -> PathBuf {
    tree::root().expect("the test runs inside the project")
}

fn files() -> Vec<(String, String)> {
    tree::texts(&root()).expect("the project can be read")
}

fn is_ours(path: &str) -> bool {
    path.ends_with(".rs") && (path.starts_with("crates/") || path.starts_with("fuzz/"))
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test with real programs")]
fn crates_use_only_allowed_dependencies() {
    let done = Command::new(env!("CARGO"))
        .args([
            "metadata",
            "--no-deps",
            "--format-version",
            "1",
            "--offline",
        ])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(
        done.status.success(),
        "{}",
        String::from_utf8_lossy(&done.stderr)
    );
    let metadata = String::from_utf8(done.stdout).expect("cargo prints UTF-8");
    assert_tidy(&arrows::check(&metadata, ARROWS).expect("cargo prints metadata"));
    assert_tidy(&groups::check(&metadata, GROUPS).expect("cargo prints metadata"));
}

#[test]
fn source_files_have_module_docs_and_tests_do_not_sleep() {
    let files = files();
    let ours: Vec<_> = files.iter().filter(|(path, _)| is_ours(path)).collect();
    assert!(ours.len() > 10, "the walk finds the sources");
    let findings: Vec<String> = ours
        .iter()
        .flat_map(|(path, text)| sources::check_rust(Source { path, text }))
        .collect();
    assert_tidy(&findings);
}

#[test]
fn matches_on_data_types_have_no_catch_all_arm() {
    let is_test = |path: &str| {
        ["test", "fixture", "fuzz/"]
            .iter()
            .any(|part| path.contains(part))
    };
    let findings: Vec<String> = files()
        .iter()
        .filter(|(path, _)| is_ours(path) && !is_test(path))
        .flat_map(|(path, text)| data_types::check(Source { path, text }))
        .collect();
    assert_tidy(&findings);
}

#[test]
fn source_files_are_short() {
    let files = files();
    let lengths: Vec<(&str, usize)> = files
        .iter()
        .filter(|(path, _)| is_ours(path))
        .map(|(path, text)| (path.as_str(), text.lines().count()))
        .collect();
    assert_tidy(&sources::check_lengths(&lengths, LONGER));
    let binary = lengths
        .iter()
        .filter(|f| f.0.starts_with("crates/holdfast/"));
    let lines: usize = binary.map(|(_, lines)| lines).sum();
    assert!(
        lines < sources::BINARY_LINES_MAX,
        "crates/holdfast has {lines} lines: move logic to a crate in crates/ops"
    );
}

#[test]
fn no_file_contains_a_machine_specific_path() {
    let findings: Vec<String> = files()
        .iter()
        .flat_map(|(path, text)| sources::check_paths(Source { path, text }))
        .collect();
    assert_tidy(&findings);
}

#[test]
fn names_comments_and_pages_use_the_words_of_the_glossary() {
    // The list of words itself.
    let lists = ["crates/testing/tidy/src/words.rs", "CHANGELOG.md"];
    let findings: Vec<String> = files()
        .iter()
        .filter(|(path, _)| is_ours(path) || path.ends_with(".md"))
        .filter(|(path, _)| !lists.contains(&path.as_str()))
        .flat_map(|(path, text)| words::check(Source { path, text }))
        .collect();
    assert_tidy(&findings);
}

#[test]
fn metrics_are_documented_and_used_metrics_exist() {
    let files = files();
    let sources: Vec<Source<'_>> = files
        .iter()
        .map(|(path, text)| Source { path, text })
        .collect();
    let code: Vec<Source<'_>> = sources
        .iter()
        .copied()
        .filter(|file| is_ours(file.path) && file.path.contains("/src/"))
        .filter(|file| !file.path.starts_with("crates/testing/tidy/"))
        .collect();
    let (recorded, mut findings) = metrics::recorded(&code);
    assert!(recorded.len() > 10, "the walk finds metrics");
    let one = |path: &str| *sources.iter().find(|file| file.path == path).expect(path);
    findings.extend(metrics::check_page(
        one("docs/reference/metrics.md"),
        &recorded,
    ));
    for asks in [
        "deploy/grafana/holdfast.json",
        "deploy/prometheus/alerts.yaml",
    ] {
        findings.extend(metrics::check_queries(one(asks), &recorded));
    }
    findings.extend(metrics::check_runbooks(
        one("deploy/prometheus/alerts.yaml"),
        one("docs/operations/runbook.md"),
    ));
    assert_tidy(&findings);
}
