//! Which crate may depend on which. The dependencies go in one direction, and this list is the
//! rule.

use serde_json::Value;

/// Stands for all crates that are listed above the one that has it.
const ALL_ABOVE: &str = "*";

/// Each crate of the workspace, with the crates of the workspace that it may depend on. The check
/// fails for a crate or a dependency that is not listed.
///
/// Dev-dependencies are not restricted.
pub const ARROWS: &[(&str, &[&str])] = &[
    ("holdfast-types", &[]),
    // A separate crate, because it replaces a published one in the build of a dependency.
    ("tonic-prost-build", &[]),
    // The protocol of the quorum log: values and state machines without I/O.
    ("holdfast-wal-protocol", &["holdfast-types"]),
    ("holdfast-expr", &["holdfast-types"]),
    ("holdfast-index", &["holdfast-types"]),
    // A separate crate for its dictionaries and tokenizers.
    ("holdfast-text", &["holdfast-types"]),
    (
        "holdfast-segment",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-text",
        ],
    ),
    ("holdfast-runtime", &["holdfast-types"]),
    // Connections with and without TLS. A separate crate, so that only what opens connections must
    // build the tools for certificates.
    ("holdfast-tls", &[]),
    ("holdfast-proto", &["holdfast-types", "tonic-prost-build"]),
    // A separate crate, so that the protocol and its simulation need no protobuf.
    (
        "holdfast-wal-codec",
        &["holdfast-types", "holdfast-proto", "holdfast-wal-protocol"],
    ),
    (
        "holdfast-meta",
        &["holdfast-types", "holdfast-proto", "holdfast-runtime"],
    ),
    // The disk interface of both logs, so that the tests of both share one failing disk.
    ("holdfast-disk", &[]),
    // A separate crate, so that only the binary must build an HTTP client.
    ("holdfast-storage-s3", &[]),
    // A separate crate, so that only the binary must build the etcd client.
    (
        "holdfast-meta-etcd",
        &["holdfast-types", "holdfast-runtime", "holdfast-meta"],
    ),
    (
        "holdfast-wal",
        &[
            "holdfast-types",
            "holdfast-disk",
            "holdfast-proto",
            "holdfast-runtime",
        ],
    ),
    // The journal of a log-node: the records of `wal-protocol`, on a disk.
    (
        "holdfast-journal",
        &["holdfast-types", "holdfast-disk", "holdfast-wal-protocol"],
    ),
    // Sealed segments of the quorum log in object storage; `journal` for the format.
    (
        "holdfast-log-store",
        &[
            "holdfast-types",
            "holdfast-wal-protocol",
            "holdfast-journal",
        ],
    ),
    // The servers of the quorum log.
    (
        "holdfast-log-node",
        &[
            "holdfast-wal-codec",
            "holdfast-types",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-disk",
            "holdfast-journal",
            "holdfast-wal-protocol",
        ],
    ),
    // The clients of the quorum log.
    (
        "holdfast-quorum-wal",
        &[
            "holdfast-wal-codec",
            "holdfast-types",
            "holdfast-runtime",
            "holdfast-tls",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-wal-protocol",
            "holdfast-wal",
            "holdfast-log-store",
        ],
    ),
    // Maintenance of a log-node: uploads, new copies after a loss, eviction, and scrubbing. A
    // separate crate because it is a client of other log-nodes, which a log-node is not.
    (
        "holdfast-log-maintenance",
        &[
            "holdfast-types",
            "holdfast-runtime",
            "holdfast-meta",
            "holdfast-journal",
            "holdfast-wal-protocol",
            "holdfast-log-node",
            "holdfast-log-store",
            "holdfast-quorum-wal",
        ],
    ),
    // Whole clusters of the protocol under a seeded scheduler. Nothing depends on it.
    (
        "holdfast-wal-sim",
        &[
            "holdfast-types",
            "holdfast-disk",
            "holdfast-wal-protocol",
            "holdfast-journal",
        ],
    ),
    // The complete quorum log on a simulated network. Nothing depends on it.
    (
        "holdfast-wal-turmoil",
        &[
            "holdfast-types",
            "holdfast-runtime",
            "holdfast-meta",
            "holdfast-wal",
            "holdfast-disk",
            "holdfast-journal",
            "holdfast-wal-protocol",
            "holdfast-log-node",
            "holdfast-log-maintenance",
            "holdfast-log-store",
            "holdfast-quorum-wal",
        ],
    ),
    // `meta` for the pointers to manifests.
    (
        "holdfast-storage",
        &[
            "holdfast-types",
            "holdfast-proto",
            "holdfast-runtime",
            "holdfast-meta",
        ],
    ),
    // The format of backups. Both the coordinator and `holdfast bootstrap` use it.
    (
        "holdfast-backup",
        &[
            "holdfast-types",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-storage",
        ],
    ),
    // The rows of files, for bulk imports. A separate crate for its decoders.
    (
        "holdfast-row-files",
        &["holdfast-types", "holdfast-runtime", "holdfast-proto"],
    ),
    // The traits through which services reach each other, so that no service uses another. `wal` for
    // the rows of a write, which travel as they are logged.
    (
        "holdfast-node-api",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-proto",
            "holdfast-wal",
        ],
    ),
    // The clients of model servers, which rank texts and turn them into vectors.
    ("holdfast-models", &["holdfast-types", "holdfast-runtime"]),
    // Runs jobs. A separate crate, because both the coordinator and the proxy do their work.
    (
        "holdfast-jobs",
        &["holdfast-types", "holdfast-runtime", "holdfast-meta"],
    ),
    // The members of the cluster. What a process does with the list is decided elsewhere.
    (
        "holdfast-members",
        &[
            "holdfast-types",
            "holdfast-proto",
            "holdfast-runtime",
            "holdfast-meta",
            "holdfast-node-api",
        ],
    ),
    // Who may log in, and who may do what. The proxy and the HTTP endpoints of every process ask it.
    (
        "holdfast-access",
        &[
            "holdfast-types",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
        ],
    ),
    // The same traits over all members of a cluster: they select the node to ask, fall back to
    // others, and merge answers.
    (
        "holdfast-routing",
        &[
            "holdfast-types",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-meta",
            "holdfast-members",
            "holdfast-node-api",
        ],
    ),
    // The same traits over gRPC. `meta` because nodes wait for each other's catalogs, `wal-protocol` for
    // the cluster's id.
    (
        "holdfast-node-rpc",
        &[
            "holdfast-tls",
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-wal-protocol",
            "holdfast-node-api",
        ],
    ),
    // Shared by the nodes that have segments: the rows that a read sees at a manifest version.
    (
        "holdfast-scan",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-meta",
            "holdfast-storage",
        ],
    ),
    (
        "holdfast-stream-node",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-members",
            "holdfast-wal",
            "holdfast-storage",
            "holdfast-node-api",
            "holdfast-scan",
        ],
    ),
    (
        "holdfast-query-node",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-members",
            "holdfast-wal",
            "holdfast-storage",
            "holdfast-node-api",
            "holdfast-scan",
        ],
    ),
    (
        "holdfast-worker",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-storage",
            "holdfast-node-api",
            "holdfast-scan",
        ],
    ),
    // `index` for the memory that building one needs, `access` for the users in backups.
    (
        "holdfast-coordinator",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-storage",
            "holdfast-backup",
            "holdfast-access",
            "holdfast-jobs",
            "holdfast-wal",
            "holdfast-scan",
            "holdfast-node-api",
        ],
    ),
    // `segment` and `index` for the search that is sent out and the hits that are merged, `row-files` for
    // imports. Never storage or the log.
    (
        "holdfast-proxy",
        &[
            "holdfast-types",
            "holdfast-text",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-access",
            "holdfast-jobs",
            "holdfast-node-api",
            "holdfast-models",
            "holdfast-row-files",
        ],
    ),
    // REST over the public gRPC service. It knows neither the proxy nor any data.
    (
        "holdfast-rest",
        &["holdfast-types", "holdfast-runtime", "holdfast-proto"],
    ),
    (
        "holdfast-testkit",
        &[
            "holdfast-types",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-segment",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-wal",
            "holdfast-storage",
            "holdfast-node-api",
            "holdfast-members",
            "holdfast-routing",
            "holdfast-scan",
            "holdfast-stream-node",
            "holdfast-query-node",
            "holdfast-worker",
        ],
    ),
    // Fuzz targets for code that parses untrusted bytes.
    (
        "holdfast-fuzz",
        &[
            "holdfast-types",
            "holdfast-disk",
            "holdfast-journal",
            "holdfast-wal-protocol",
            "holdfast-expr",
            "holdfast-index",
            "holdfast-text",
            "holdfast-segment",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-wal",
            "holdfast-storage",
            "holdfast-node-rpc",
            "holdfast-log-node",
            "holdfast-row-files",
            "holdfast-runtime",
        ],
    ),
    // Operations: what the command line, the HTTP endpoints and a console share.
    ("holdfast-stores", &[ALL_ABOVE]),
    ("holdfast-settings", &[ALL_ABOVE]),
    ("holdfast-recovery", &[ALL_ABOVE]),
    ("holdfast-admin", &[ALL_ABOVE]),
    ("holdfast", &[ALL_ABOVE]),
    // Drills with real processes. Nothing depends on it. A separate crate so that fault injection
    // is never part of the product.
    (
        "holdfast-drill",
        &[
            "holdfast-types",
            "holdfast-runtime",
            "holdfast-proto",
            "holdfast-meta",
            "holdfast-meta-etcd",
            "holdfast-members",
            "holdfast-wal-protocol",
            "holdfast-wal",
            "holdfast-quorum-wal",
            "holdfast-log-store",
            "holdfast-storage-s3",
            "holdfast-tls",
        ],
    ),
    ("holdfast-tidy", &[]),
    // A specification: it shares no code with the product. A separate crate because of its one
    // external dependency.
    ("holdfast-wal-model", &[]),
];

/// Checks the dependencies of a workspace, as `cargo metadata --no-deps` describes them. Returns
/// the violations.
///
/// # Errors
/// The text is not what cargo prints.
pub fn check(metadata: &str, arrows: &[(&str, &[&str])]) -> Result<Vec<String>, String> {
    let metadata: Value =
        serde_json::from_str(metadata).map_err(|e| format!("cargo metadata is not JSON: {e}"))?;
    let packages = list(&metadata, "packages")?;
    let members: Vec<&str> = packages
        .iter()
        .map(|p| text(p, "name"))
        .collect::<Result<_, _>>()?;
    let mut findings = Vec::new();
    for package in packages {
        let name = text(package, "name")?;
        let Some((_, allowed)) = arrows.iter().find(|(known, _)| *known == name) else {
            findings.push(format!(
                "{name}: is not in ARROWS; say there what it may use, and why it is a crate of its own"
            ));
            continue;
        };
        for dependency in list(package, "dependencies")? {
            let used = text(dependency, "name")?;
            let for_tests_only = dependency.get("kind").and_then(Value::as_str) == Some("dev");
            let mut above = arrows.iter().take_while(|(known, _)| *known != name);
            let is_allowed = allowed.contains(&used)
                || allowed.contains(&ALL_ABOVE) && above.any(|(known, _)| *known == used);
            if members.contains(&used) && !for_tests_only && !is_allowed {
                findings.push(format!("{name}: may not use {used}"));
            }
        }
    }
    Ok(findings)
}

pub(crate) fn list<'a>(value: &'a Value, key: &str) -> Result<&'a Vec<Value>, String> {
    value
        .get(key)
        .and_then(Value::as_array)
        .ok_or_else(|| format!("cargo metadata has no list `{key}`"))
}

pub(crate) fn text<'a>(value: &'a Value, key: &str) -> Result<&'a str, String> {
    value
        .get(key)
        .and_then(Value::as_str)
        .ok_or_else(|| format!("cargo metadata has no text `{key}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKSPACE: &[(&str, &[&str])] = &[("disk", &[]), ("log", &["disk"])];

    fn metadata(package: &str, dependency: &str, kind: &str) -> String {
        format!(
            r#"{{"packages": [
                {{"name": "disk", "dependencies": [{{"name": "serde", "kind": null}}]}},
                {{"name": "log", "dependencies": [{{"name": "disk", "kind": null}}]}},
                {{"name": "{package}", "dependencies": [{{"name": "{dependency}", "kind": {kind}}}]}}
            ]}}"#
        )
    }

    #[track_caller]
    fn check_one(package: &str, dependency: &str, kind: &str, expect: &[&str]) {
        assert_eq!(
            check(&metadata(package, dependency, kind), WORKSPACE).unwrap(),
            expect
        );
    }

    #[test]
    fn an_allowed_dependency_passes() {
        check_one("log", "disk", "null", &[]);
    }

    #[test]
    fn a_dependency_that_is_not_listed_fails() {
        check_one("disk", "log", "null", &["disk: may not use log"]);
        check_one("disk", "log", r#""build""#, &["disk: may not use log"]);
    }

    #[test]
    fn dev_dependencies_are_not_restricted() {
        check_one("disk", "log", r#""dev""#, &[]);
    }

    #[test]
    fn a_crate_that_is_not_listed_fails() {
        check_one(
            "cache",
            "disk",
            "null",
            &[
                "cache: is not in ARROWS; say there what it may use, and why it is a crate of its own",
            ],
        );
    }

    #[test]
    fn the_listed_dependencies_have_no_cycle() {
        // Each crate may use only crates listed above it.
        for (at, (name, allowed)) in ARROWS.iter().enumerate() {
            for used in allowed.iter().filter(|used| **used != ALL_ABOVE) {
                let above = ARROWS[..at].iter().any(|(known, _)| known == used);
                assert!(above, "{name} uses {used}, which is not listed above it");
            }
        }
    }

    #[test]
    fn services_never_use_each_other() {
        const SERVICES: [&str; 5] = [
            "holdfast-proxy",
            "holdfast-coordinator",
            "holdfast-stream-node",
            "holdfast-query-node",
            "holdfast-worker",
        ];
        for (name, allowed) in ARROWS.iter().filter(|(name, _)| SERVICES.contains(name)) {
            for used in *allowed {
                assert!(!SERVICES.contains(used), "{name} uses {used}");
            }
        }
    }

    #[test]
    fn invalid_metadata_is_an_error() {
        assert!(check("nonsense", WORKSPACE).is_err());
        assert!(check("{}", WORKSPACE).is_err());
    }
}
