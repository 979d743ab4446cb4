//! Which crate may depend on which. The dependencies go in one direction, and this list is the
//! rule.

use serde_json::Value;

/// In a crate's list of allowed dependencies, stands for all crates that are listed above it.
const ALL_ABOVE: &str = "*";

/// Each crate of the workspace, with the crates of the workspace that it may depend on. The check
/// fails for a crate or a dependency that is not listed.
///
/// Names lack the prefix `holdfast-`. Dev-dependencies are not restricted.
#[rustfmt::skip]
pub const ARROWS: &[(&str, &str)] = &[
    ("types", ""),
    // The text and the bytes of geometries. A separate crate, because it is fuzzed and needs no other.
    ("geometry", ""),
    // What differs between operating systems. A separate crate, because crates of all layers need it.
    ("os", ""),
    // A separate crate, because it replaces a published one in the build of a dependency.
    ("tonic-prost-build", ""),
    // The protocol of the quorum log: values and state machines without I/O.
    ("wal-protocol", "types"),
    ("expr", "geometry types"),
    ("index", "geometry types os"),
    // A separate crate for its dictionaries and tokenizers.
    ("text", "types"),
    // A separate crate for `geo`, whose generic code is then compiled once.
    ("spatial", "geometry"),
    ("segment", "types geometry expr index spatial text"),
    ("runtime", "types os"),
    // Encryption at rest. A separate crate, because it is fuzzed, and holds all use of ciphers.
    ("crypto", "types"),
    // Connections with and without TLS. A separate crate, so that only what opens connections must
    // build the tools for certificates.
    ("tls", ""),
    ("proto", "types geometry tonic-prost-build"),
    // What the proxy computes from hits. A separate crate, so that it can't wait for anything.
    ("ranking", "types expr segment proto"),
    // A separate crate, so that the protocol and its simulation need no protobuf.
    ("wal-codec", "types proto wal-protocol"),
    ("meta", "types crypto proto runtime os"),
    // The disk interface of both logs, so that the tests of both share one failing disk.
    ("disk", "os"),
    // A separate crate, so that only the binary must build an HTTP client.
    ("storage-s3", "types runtime tls"),
    // A separate crate, so that only the binary must build the etcd client.
    ("meta-etcd", "types runtime meta"),
    ("wal", "crypto types disk proto runtime"),
    // The journal of a log-node: the records of `wal-protocol`, on a disk.
    ("journal", "types disk wal-protocol"),
    // Sealed segments of the quorum log in object storage; `journal` for the format.
    ("log-store", "types wal-protocol journal"),
    // The servers of the quorum log.
    ("log-node", "wal-codec types runtime proto meta disk journal wal-protocol"),
    // The clients of the quorum log.
    ("quorum-wal", "wal-codec types runtime tls proto meta wal-protocol wal log-store"),
    // Maintenance of a log-node: uploads, new copies after a loss, eviction, and scrubbing. A
    // separate crate because it is a client of other log-nodes, which a log-node is not.
    ("log-maintenance", "types runtime meta journal wal-protocol log-node log-store quorum-wal"),
    // `meta` for the pointers to manifests.
    ("storage", "types crypto proto runtime meta os"),
    // Whole clusters of the protocol under a seeded scheduler. Nothing depends on it.
    ("wal-sim", "types disk wal-protocol journal"),
    // The complete quorum log on a simulated network. Nothing depends on it.
    ("wal-turmoil", "types runtime meta wal disk journal wal-protocol log-node log-maintenance \
        log-store quorum-wal storage"),
    // The format of backups. Both the coordinator and `holdfast bootstrap` use it.
    ("backup", "types crypto proto meta storage"),
    // The rows of files, for bulk imports. A separate crate for its decoders.
    ("row-files", "types geometry runtime proto os"),
    // The traits through which services reach each other, so that no service uses another. `wal` for
    // the rows of a write, which travel as they are logged.
    ("node-api", "types expr index segment proto wal"),
    // The clients of model servers, which rank texts and turn them into vectors.
    ("models", "types runtime tls storage"),
    // Runs jobs. A separate crate, because both the coordinator and the proxy do their work.
    ("jobs", "types runtime proto meta"),
    // The members of the cluster. What a process does with the list is decided elsewhere.
    ("members", "types proto runtime meta node-api"),
    // Who may log in, and who may do what. The proxy and the HTTP endpoints of every process ask it.
    ("access", "types runtime proto meta tls"),
    // The checks that every service of the public port makes before it answers. `node-api` to
    // measure disk usage.
    ("admission", "types runtime proto meta node-api members access"),
    // The traits of `node-api` over all members of a cluster: they select the node to ask, fall
    // back to others, and merge answers.
    ("routing", "types segment runtime meta members node-api"),
    // The traits of `node-api` over gRPC. `meta` because nodes wait for each other's catalogs,
    // `wal-protocol` for the cluster's id.
    ("node-rpc", "geometry tls types expr index segment runtime proto meta wal-protocol node-api"),
    // Connections to the public ports of other regions. `node-rpc` for how a failure travels.
    ("sites", "types runtime node-rpc"),
    // Shared by the nodes that have segments: the rows that a read sees at a manifest version.
    ("scan", "types expr index segment runtime meta storage"),
    // Shared by all that replay records, so that they reach the same rows.
    ("history", "crypto types segment runtime meta wal storage scan"),
    // Writes earlier rows again, for restores, salvages and the proxy's backfills.
    ("rewrite", "types segment runtime meta node-api"),
    ("stream-node", "crypto types expr index segment runtime proto meta members wal storage node-api \
        scan history"),
    ("query-node", "types expr index segment runtime proto meta members wal storage node-api \
        scan history"),
    ("worker", "types expr index segment runtime proto meta storage node-api scan"),
    // Runs beside the active coordinator, which it reaches only through a trait. `access` for the users
    // in backups.
    ("restore", "types crypto expr index segment runtime proto meta storage backup access jobs wal scan \
        history node-api rewrite"),
    // Uses `index` to estimate the memory that an index build needs.
    ("coordinator", "types expr index segment runtime proto meta storage backup access jobs scan \
        wal node-api restore"),
    // `segment` and `index` for the search that is sent out and the hits that are merged, `row-files` for
    // imports. Never storage or the log.
    ("proxy", "crypto members types text expr index segment runtime proto meta access jobs node-api models \
        row-files admission ranking history rewrite"),
    // REST over the public gRPC service. It knows neither the proxy nor any data.
    ("rest", "types runtime proto"),
    ("testkit", "types expr index segment runtime proto meta wal storage node-api members \
        routing scan stream-node query-node worker"),
    // Parses outside input, and is fuzzed.
    ("documents", "os"),
    // Fuzz targets for code that parses untrusted bytes.
    ("fuzz", "crypto geometry spatial types disk journal wal-protocol expr index text segment proto meta wal storage \
        node-rpc log-node row-files documents runtime"),
    // The only crate that has root keys. `storage-s3` for the credentials of AWS.
    ("keys", "types crypto runtime meta storage-s3 tls"),
    // Operations: what the command line, the HTTP endpoints and a console share.
    ("stores", "*"),
    ("region", "*"),
    ("settings", "*"),
    ("recovery", "*"),
    // The change stream. Not in the proxy, because it reads the log and the object store.
    ("changes", "*"),
    // A client of the public API, which must work with servers that are not Holdfast.
    ("client", "types proto"),
    ("copy", "proto client types"),
    // Runs in the command and in the server, so it may only be a client.
    ("import", "types runtime proto row-files client copy documents os"),
    ("admin", "*"),
    ("commands", "types runtime proto meta client admin region"),
    // The only crate that knows Kubernetes.
    ("kubernetes", "meta meta-etcd admin tls"),
    // The only crate that knows systemd and ssh.
    ("machines", "types proto tls meta meta-etcd wal-protocol members settings admin storage-s3"),
    ("process", "*"),
    ("holdfast", "*"),
    // Servers for tests. They share no code with the product.
    ("mock-etcd", ""),
    ("mock-s3", ""),
    ("sim-os", ""),
    ("sim", "types runtime proto settings holdfast sim-os mock-etcd mock-s3"),
    // Drills with real processes. Nothing depends on it. A separate crate so that fault injection
    // is never part of the product.
    ("drill", "types runtime proto meta meta-etcd members wal-protocol wal quorum-wal log-store \
        mock-s3 tls"),
    ("tidy", ""),
    // A specification: it shares no code with the product. A separate crate because of its one
    // external dependency.
    ("wal-model", ""),
    // Has no code. Its dependencies give all test builds the same features.
    ("features", "*"),
];

/// Checks the dependencies of a workspace, as `cargo metadata --no-deps` describes them. Returns
/// the violations.
///
/// # Errors
/// The text is not what cargo prints.
pub fn check(metadata: &str, arrows: &[(&str, &str)]) -> Result<Vec<String>, String> {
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
        let Some((_, allowed)) = arrows.iter().find(|(known, _)| *known == short(name)) else {
            findings.push(format!(
                "{name}: is not in ARROWS; say there what it may use, and why it is a crate of its own"
            ));
            continue;
        };
        for dependency in list(package, "dependencies")? {
            let used = text(dependency, "name")?;
            let for_tests_only = dependency.get("kind").and_then(Value::as_str) == Some("dev");
            let mut above = arrows.iter().take_while(|(known, _)| *known != short(name));
            let is_allowed = allowed.split(' ').any(|known| known == short(used))
                || *allowed == ALL_ABOVE && above.any(|(known, _)| *known == short(used));
            if members.contains(&used) && !for_tests_only && !is_allowed {
                findings.push(format!("{name}: may not use {used}"));
            }
        }
    }
    Ok(findings)
}

fn short(name: &str) -> &str {
    name.strip_prefix("holdfast-").unwrap_or(name)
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

    const WORKSPACE: &[(&str, &str)] = &[("disk", ""), ("log", "disk")];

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
            for used in allowed.split_whitespace().filter(|used| *used != ALL_ABOVE) {
                let above = ARROWS[..at].iter().any(|(known, _)| *known == used);
                assert!(above, "{name} uses {used}, which is not listed above it");
            }
        }
    }

    #[test]
    fn services_never_use_each_other() {
        const SERVICES: [&str; 5] = [
            "proxy",
            "coordinator",
            "stream-node",
            "query-node",
            "worker",
        ];
        for (name, allowed) in ARROWS.iter().filter(|(name, _)| SERVICES.contains(name)) {
            for used in allowed.split(' ') {
                assert!(!SERVICES.contains(&used), "{name} uses {used}");
            }
        }
    }

    #[test]
    fn invalid_metadata_is_an_error() {
        assert!(check("nonsense", WORKSPACE).is_err());
        assert!(check("{}", WORKSPACE).is_err());
    }
}
