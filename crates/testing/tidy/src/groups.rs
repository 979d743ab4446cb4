//! The folders of `crates/` are layers: a crate depends only on its own group and on those below.

use std::{collections::BTreeMap, path::Path};

use serde_json::Value;

use crate::arrows::{list, text};

/// The groups, lowest first. `holdfast` and `fuzz` are groups of one crate.
pub const GROUPS: &[&str] = &[
    "base",
    "persistence",
    "search",
    "log",
    "cluster",
    "api",
    "past",
    "roles",
    // Replication drives the roles, whereas the roles use the other crates of its folder.
    "past/region",
    "ops",
    "holdfast",
    "fuzz",
    "testing",
];

/// Checks the dependencies of a workspace, as `cargo metadata --no-deps` describes them. Returns
/// those that run upwards, and the crates that are in no group. Dev-dependencies are not restricted.
///
/// # Errors
/// The text is not what cargo prints.
pub fn check(metadata: &str, groups: &[&str]) -> Result<Vec<String>, String> {
    let metadata: Value =
        serde_json::from_str(metadata).map_err(|e| format!("cargo metadata is not JSON: {e}"))?;
    let root = Path::new(text(&metadata, "workspace_root")?);
    let packages = list(&metadata, "packages")?;
    let mut findings = Vec::new();
    let mut levels = BTreeMap::new();
    for package in packages {
        let name = text(package, "name")?;
        let manifest = text(package, "manifest_path")?;
        let is_in = |group: &&str| {
            let folders = [root.join("crates").join(group), root.join(group)];
            folders.iter().any(|f| Path::new(manifest).starts_with(f))
        };
        match groups.iter().rposition(is_in) {
            Some(level) => drop(levels.insert(name, level)),
            None => findings.push(format!("{name}: its folder is not in GROUPS")),
        }
    }
    for package in packages {
        let name = text(package, "name")?;
        for dependency in list(package, "dependencies")? {
            let used = text(dependency, "name")?;
            if let (Some(&own), Some(&other)) = (levels.get(name), levels.get(used))
                && other > own
                && dependency.get("kind").and_then(Value::as_str) != Some("dev")
            {
                let own = groups[own];
                let other = groups[other];
                findings.push(format!("{name} uses {used}, but {other} is above {own}"));
            }
        }
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_one(folder: &str, kind: &str, expect: &[&str]) {
        let metadata = format!(
            r#"{{"workspace_root": "/w", "packages": [
                {{"name": "wal", "manifest_path": "/w/crates/log/wal/Cargo.toml", "dependencies": []}},
                {{"name": "new", "manifest_path": "/w/crates/{folder}/new/Cargo.toml",
                  "dependencies": [{{"name": "wal", "kind": {kind}}}, {{"name": "serde"}}]}}
            ]}}"#
        );
        assert_eq!(check(&metadata, &["base", "log", "roles"]).unwrap(), expect);
    }

    #[test]
    fn a_crate_may_use_its_own_group_and_lower_ones() {
        check_one("log", "null", &[]);
        check_one("roles", "null", &[]);
    }

    #[test]
    fn only_tests_may_use_a_higher_group() {
        let upwards = ["new uses wal, but log is above base"];
        check_one("base", "null", &upwards);
        check_one("base", r#""build""#, &upwards);
        check_one("base", r#""dev""#, &[]);
    }

    #[test]
    fn every_crate_is_in_a_group() {
        check_one("logs", "null", &["new: its folder is not in GROUPS"]);
    }
}
