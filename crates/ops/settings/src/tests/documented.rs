//! Tests that `docs/reference/configuration.md` and `configs/holdfast.toml` match the code.

use std::collections::BTreeMap;

use crate::{Config, load::sources::ENVIRONMENT};

const PAGE: &str = include_str!("../../../../../docs/reference/configuration.md");
const FILE: &str = include_str!("../../../../../configs/holdfast.toml");

/// Every key with its default, written as TOML.
fn defaults() -> BTreeMap<String, String> {
    let shown = Config::default().to_toml().unwrap();
    let table: toml::Table = toml::from_str(&shown).unwrap();
    let mut out = BTreeMap::new();
    flatten("", &table, &mut out);
    out
}

pub(super) fn flatten(prefix: &str, table: &toml::Table, out: &mut BTreeMap<String, String>) {
    for (key, value) in table {
        let key = format!("{prefix}{key}");
        match value {
            toml::Value::Table(inner) => flatten(&format!("{key}."), inner, out),
            value => assert_eq!(out.insert(key, value.to_string()), None),
        }
    }
}

/// The cells of all table rows whose first cell is code, without the backquotes.
fn rows(page: &str) -> Vec<Vec<&str>> {
    page.lines()
        .filter(|line| line.starts_with("| `"))
        .map(|line| {
            let cells = line.trim_matches('|').split(" | ").map(str::trim);
            cells
                .map(|cell| {
                    cell.strip_prefix('`')
                        .and_then(|c| c.strip_suffix('`'))
                        .filter(|c| !c.contains('`'))
                        .unwrap_or(cell)
                })
                .collect()
        })
        .collect()
}

/// The file with its settings enabled. A commented-out setting starts with `#` and no space;
/// comments have a space.
fn uncommented(file: &str) -> String {
    let lines = file.lines().map(|line| match line.strip_prefix('#') {
        Some(setting) if setting.starts_with(|c: char| c.is_ascii_lowercase()) => setting,
        _ => line,
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn the_page_has_every_key_with_its_default_and_its_variable() {
    let mut listed = BTreeMap::new();
    for row in rows(PAGE).into_iter().filter(|row| row.len() == 5) {
        let [key, default, unit, variable, meaning] = row[..] else {
            unreachable!("rows were filtered by length");
        };
        let expected = format!("{ENVIRONMENT}{}", key.to_uppercase().replace('.', "__"));
        assert_eq!(variable, expected, "{key}");
        assert!(!unit.is_empty() && !meaning.is_empty(), "{key}");
        let before = listed.insert(key.to_owned(), default.to_owned());
        assert_eq!(before, None, "{key} is listed twice");
    }
    assert_eq!(listed, defaults());
}

#[test]
fn each_flag_on_the_page_has_its_key() {
    let listed: BTreeMap<&str, &str> = rows(PAGE)
        .into_iter()
        .filter(|row| row.len() == 2)
        .map(|row| (row[0], row[1]))
        .collect();
    let defaults = defaults();
    for (flag, key) in &listed {
        let known = defaults.contains_key(*key) || *flag == "--config";
        assert!(known, "{flag}: {key} is not a key");
        assert_eq!(
            flag.trim_start_matches('-'),
            if *flag == "--config" {
                "config".to_owned()
            } else if *key == "region.standby_of" {
                "standby-of".to_owned()
            } else {
                key.replace(['_', '.'], "-")
            }
        );
    }
}

#[test]
fn the_annotated_file_changes_no_setting() {
    let read: Config = toml::from_str(FILE).unwrap();
    assert_eq!(read, Config::default());
}

#[test]
fn the_annotated_file_has_every_key_with_its_default() {
    let file = uncommented(FILE);
    let table: toml::Table = toml::from_str(&file).unwrap();
    let mut listed = BTreeMap::new();
    flatten("", &table, &mut listed);
    assert_eq!(listed, defaults());
}
