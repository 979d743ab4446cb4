//! Loads settings of both kinds from files and flags.

use std::path::Path;

use holdfast_stores::Size;

use crate::{Config, Kind, Sources};

fn load(file: &Path, kind: Option<Kind>) -> anyhow::Result<Config> {
    Sources::new(Some(file)).load(kind)
}

/// Checks that a file is refused for this kind of process, with `expect` in the message.
#[track_caller]
fn check_refused(kind: Option<Kind>, file: &str, expect: &str) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("holdfast.toml");
    std::fs::write(&path, file).unwrap();
    let error = load(&path, kind).unwrap_err();
    assert!(format!("{error:#}").contains(expect), "{error:#}");
}

#[test]
fn shown_settings_can_be_read_back() {
    let shown = Config::default().to_toml().unwrap();
    let read: Config = toml::from_str(&shown).unwrap();
    assert_eq!(read, Config::default());
}

#[test]
fn a_wrong_key_or_value_is_refused_by_name() {
    let check = |file, expect| check_refused(Some(Kind::Standalone), file, expect);
    check("no_such_key = 1", "no_such_key");
    check(
        "[etcd]\nprefix = \"a/\"",
        "not a setting of a standalone server",
    );
    check("[wal]\nno_such_key = 1", "no_such_key");
    check("channels = 0", "channels: 0");
    check("[store]\nkind = \"ftp\"", "kind");
    check("[store]\nkind = \"s3\"", "store: s3: bucket");
    check("[store]\nkind = \"gcs\"", "store: gcs: bucket");
    check(
        "[store]\nkind = \"azure\"\nazure.bucket = \"books\"",
        "store: azure: account",
    );
    check("[store.s3]\nsecret_key = \"x\"", "secret_key");
    check("[tls]\ncert_file = \"x\"", "tls: key_file");
    check(
        "grpc_socket = \"s\"\n[tls]\ncert_file = \"x\"\nkey_file = \"y\"",
        "a Unix socket is served without TLS",
    );
    check("[trace]\nendpoint = \"collector\"", "trace: endpoint");
    check("[trace]\nsample = 2.0", "trace: sample");
    check("grpc_address = \"here\"", "grpc_address");
    check(
        "grpc_address = \"localhost:19530\"",
        "an IP address and a port, such as 127.0.0.1:19530",
    );
    check(
        "http_address = \":9091\"",
        "an IP address and a port, such as 127.0.0.1:9091",
    );
    check("memory_budget = \"lots\"", "memory_budget");
    check(
        "[wal]\nsegment_bytes = \"lots\"",
        "it takes bytes, such as 67108864 or \"64MiB\"",
    );
    check("channels = \"4KiB\"", "channels");
    check("[log]\nfilter = \"holdfast_wal=debgu,==\"", "log: filter");
    check(
        "[worker]\ngraph_builder = \"hnswlib\"",
        "`holdfast` or `hnsw_rs`",
    );
    check("[log]\nfilter = \"infoo\"", "\"infoo\" is no level");
    check("[stream_node]\nsegment_bytes_max = 1", "segment_bytes_max");
    check(
        "[query_node]\nmaintenance_interval = \"0s\"",
        "query_node: maintenance_interval",
    );
}

#[test]
fn every_size_accepts_a_unit() {
    let shown = Config::default().to_toml().unwrap();
    let mut table: toml::Table = toml::from_str(&shown).unwrap();
    let mut changed = 0;
    for (_, value) in table.iter_mut().filter(|(_, value)| value.is_table()) {
        for (key, value) in value.as_table_mut().unwrap() {
            if let Some(bytes) = value.as_integer().filter(|_| key.contains("bytes")) {
                *value = format!("{}KiB", bytes >> 10).into();
                changed += 1;
            }
        }
    }
    assert!(changed > 10, "{changed}");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("holdfast.toml");
    std::fs::write(&path, toml::to_string(&table).unwrap()).unwrap();
    assert_eq!(load(&path, None).unwrap(), Config::default());
}

#[test]
fn flags_override_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("holdfast.toml");
    std::fs::write(
        &path,
        "memory_budget = \"1GiB\"\n[log]\nfilter = \"warn\"\n",
    )
    .unwrap();
    let flags = Sources::new(Some(&path)).flag("memory_budget", Some("64MiB"));
    let config = flags.load(None).unwrap();
    assert_eq!(config.memory_budget, Size(64 << 20));
    assert_eq!(config.log.filter, "warn");
}

#[test]
fn the_files_in_configs_are_valid() {
    let mut nodes = 0;
    for file in std::fs::read_dir("../../../configs").unwrap() {
        let file = file.unwrap().path();
        if file.extension().is_none_or(|end| end != "toml") {
            continue;
        }
        let read = load(&file, None).unwrap_or_else(|e| panic!("{}: {e:#}", file.display()));
        let is_for_a_node = read.kind == Kind::Node;
        assert_eq!(
            is_for_a_node,
            !file.ends_with("holdfast.toml"),
            "{}",
            file.display()
        );
        nodes += usize::from(is_for_a_node);
        let dir = tempfile::tempdir().unwrap();
        let shown = dir.path().join("shown.toml");
        std::fs::write(&shown, read.to_toml().unwrap()).unwrap();
        load(&shown, None).unwrap();
    }
    assert_eq!(nodes, 6);
}

#[test]
fn settings_that_a_node_would_refuse_are_refused() {
    let check = |file, expect| check_refused(None, file, expect);
    check("node = \"a\"", "roles: none is given");
    check(
        "roles = [\"worker\"]\nnode = \"a\"\n[wal]\nsegment_bytes = 1",
        "wal",
    );
    check(
        "roles = [\"worker\"]\nnode = \"a\"\n[log]\nfilter = \"infoo\"",
        "infoo",
    );
}

fn node_flags() -> Sources {
    Sources::default()
        .flag("roles", Some(["log-node"].as_slice()))
        .flag("node", Some("log-1"))
        .flag("etcd.endpoints", Some(vec!["http://127.0.0.1:2379"]))
}

#[test]
fn flags_are_enough() {
    let config = node_flags().load(Some(Kind::Node)).unwrap();
    assert_eq!(config.node, "log-1");
    assert_eq!(config.etcd.endpoints, ["http://127.0.0.1:2379"]);
}

#[test]
fn missing_and_invalid_settings_are_named() {
    #[track_caller]
    fn check(key: &'static str, value: impl serde::Serialize, expect: &str) {
        let loaded = node_flags().flag(key, Some(value)).load(Some(Kind::Node));
        let error = format!("{:#}", loaded.unwrap_err());
        assert!(error.contains(expect), "{error}");
    }
    check("roles", Vec::<&str>::new(), "roles: none is given");
    check("node", "", "node: \"\"");
    check("node", "../x", "node: \"../x\"");
    check("zone", "", "zone: \"\"");
    check("etcd.endpoints", Vec::<&str>::new(), "etcd");
    let roles = vec!["log-node", "query-node"];
    check("roles", roles, "store: a cluster's objects");
    check("roles", vec!["all"], "store: a cluster's objects");
    check("grpc_socket", "s", "is not a setting of a cluster node");
}
