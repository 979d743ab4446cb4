//! Generates the settings files of the roles in `configs/` from the code: keys, comments and
//! defaults. The test compares them, and writes them if the variable `UPDATE` is set.

use std::{collections::BTreeMap, fmt::Write, path::Path};

use crate::{Config, Kind};

/// A TOML table: its name, the source file of its struct, and the struct's name.
struct Table {
    name: &'static str,
    source: &'static str,
    struct_name: &'static str,
}

macro_rules! tables {
    ($($name:literal $path:literal $struct_name:ident,)*) => {
        &[$(Table {
            name: $name,
            source: include_str!(concat!("../../../../", $path)),
            struct_name: stringify!($struct_name),
        }),*]
    };
}

const TABLES: &[Table] = tables! {
    "" "ops/settings/src/config.rs" Config,
    "tls" "base/tls/src/options.rs" Options,
    "peer_tls" "base/tls/src/options.rs" PeerOptions,
    "auth" "api/access/src/options.rs" Options,
    "etcd" "persistence/meta-etcd/src/options.rs" Options,
    "etcd.tls" "persistence/meta-etcd/src/options.rs" Tls,
    "store" "ops/stores/src/store.rs" StoreConfig,
    "store.s3" "persistence/storage-s3/src/options.rs" Options,
    "audit" "api/admission/src/audit/file.rs" Options,
    "log" "ops/settings/src/telemetry.rs" Log,
    "trace" "ops/settings/src/telemetry.rs" Trace,
    "proxy" "roles/proxy/src/options.rs" Options,
    "limits" "api/admission/src/limits/options.rs" LimitOptions,
    "limits.database" "api/admission/src/limits/options.rs" DefaultLimits,
    "limits.collection" "api/admission/src/limits/options.rs" DefaultLimits,
    "models" "api/models/src/options.rs" Options,
    "import" "api/row-files/src/options.rs" Options,
    "coordinator" "roles/coordinator/src/options.rs" Options,
    "recovery" "roles/restore/src/window.rs" RecoveryOptions,
    "second_bucket" "ops/stores/src/second_bucket.rs" SecondBucketConfig,
    "scrub" "roles/restore/src/scrub/options.rs" ScrubOptions,
    "region" "cluster/sites/src/options.rs" Options,
    "stream_node" "roles/stream-node/src/options.rs" Options,
    "query_node" "roles/query-node/src/options.rs" Options,
    "worker" "roles/worker/src/options.rs" Options,
    "quorum_wal" "log/quorum-wal/src/options.rs" Options,
    "log_node" "roles/log-node/src/options.rs" Options,
    "log_node.journal" "log/journal/src/options.rs" Options,
    "log_maintenance" "roles/log-maintenance/src/options.rs" Options,
    "log_objects" "log/log-store/src/options.rs" Options,
};

/// Tables that every process of a cluster reads.
const COMMON: [&str; 11] = [
    "", "tls", "peer_tls", "auth", "etcd", "etcd.tls", "store", "store.s3", "audit", "log", "trace",
];

/// Keys without a default, each with an example value.
const EXAMPLES: [(&str, &str); 7] = [
    ("auth.root_password", r#""secret""#),
    ("etcd.username", r#""holdfast""#),
    ("etcd.password", r#""secret""#),
    ("etcd.tls.ca_file", r#""/etc/holdfast/etcd-ca.pem""#),
    ("etcd.tls.cert_file", r#""/etc/holdfast/etcd-client.pem""#),
    ("etcd.tls.key_file", r#""/etc/holdfast/etcd-client.key""#),
    ("etcd.tls.server_name", r#""etcd.example""#),
];

/// The settings file of one role: its tables in addition to [`COMMON`], and the prefixes of
/// top-level keys that do not concern it.
struct RoleFile {
    name: &'static str,
    tables: &'static [&'static str],
    excluded_prefixes: &'static [&'static str],
}

const NO_LOG_NODE: &str = "log_node_";
const NO_PUBLIC: &str = "grpc_";
const NO_DELAY: &str = "shutdown_delay";

const ROLE_FILES: [RoleFile; 6] = [
    RoleFile {
        name: "proxy",
        tables: &[
            "proxy",
            "limits",
            "limits.database",
            "limits.collection",
            "models",
            "import",
            "recovery",
            "region",
        ],
        excluded_prefixes: &[NO_LOG_NODE, "weight"],
    },
    RoleFile {
        name: "coordinator",
        tables: &[
            "coordinator",
            "recovery",
            "second_bucket",
            "scrub",
            "limits",
            "limits.database",
            "limits.collection",
            "region",
            "models",
            "import",
            "worker",
        ],
        excluded_prefixes: &[NO_LOG_NODE, NO_PUBLIC, NO_DELAY, "weight"],
    },
    RoleFile {
        name: "stream-node",
        tables: &["region", "stream_node", "quorum_wal"],
        excluded_prefixes: &[NO_LOG_NODE, NO_PUBLIC, NO_DELAY],
    },
    RoleFile {
        name: "query-node",
        tables: &["region", "query_node", "quorum_wal"],
        excluded_prefixes: &[NO_LOG_NODE, NO_PUBLIC, NO_DELAY],
    },
    RoleFile {
        name: "worker",
        tables: &["import", "region", "worker"],
        excluded_prefixes: &[NO_LOG_NODE, NO_PUBLIC, NO_DELAY],
    },
    RoleFile {
        name: "log-node",
        tables: &[
            "log_node",
            "log_node.journal",
            "log_maintenance",
            "log_objects",
        ],
        excluded_prefixes: &[
            NO_PUBLIC,
            NO_DELAY,
            "rpc_",
            "weight",
            "channels",
            "session_ttl",
        ],
    },
];

/// Settings that have no useful default, with example values.
fn example_settings(role: &str) -> BTreeMap<&'static str, String> {
    let mut given = BTreeMap::from([
        ("roles", format!("[{role:?}]")),
        ("node", format!("\"{role}-1\"")),
        ("zone", "\"zone-1\"".to_owned()),
        ("data_dir", "\"/var/lib/holdfast\"".to_owned()),
        ("http_address", "\"10.0.0.1:9091\"".to_owned()),
        ("auth.enabled", "true".to_owned()),
        (
            "etcd.endpoints",
            r#"["http://10.0.0.1:2379", "http://10.0.0.2:2379", "http://10.0.0.3:2379"]"#
                .to_owned(),
        ),
        ("store.kind", "\"s3\"".to_owned()),
        ("store.s3.bucket", "\"books\"".to_owned()),
        ("store.s3.endpoint", "\"http://10.0.0.9:9000\"".to_owned()),
    ]);
    let (key, address) = match role {
        "log-node" => ("log_node_address", "\"10.0.0.1:19540\""),
        _ => ("rpc_address", "\"10.0.0.1:19531\""),
    };
    given.insert(key, address.to_owned());
    if role != "log-node" {
        given.insert("channels", "4".to_owned());
    }
    if role == "proxy" {
        given.insert("grpc_address", "\"10.0.0.1:19530\"".to_owned());
    }
    given
}

/// The fields of a struct in order, each with its doc comment.
fn fields(table: &Table) -> Vec<(&'static str, String)> {
    let opening = format!("struct {} {{", table.struct_name);
    let (_, body) = table.source.split_once(&opening).expect(table.name);
    let mut fields = Vec::new();
    let mut comment = String::new();
    for line in body.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(text) = line.strip_prefix("///") {
            comment += text;
        } else if let Some((name, _)) = line.split_once(": ").filter(|_| line.starts_with("pub")) {
            let name = name.rsplit(' ').next().expect("every field has a name");
            fields.push((name, std::mem::take(&mut comment)));
        }
    }
    fields
}

/// Formats a comment with at most 100 characters per line.
fn wrap_comment(comment: &str) -> String {
    let mut out = String::from("#");
    let mut width = 1;
    for word in comment.replace('`', "").split_whitespace() {
        if width + 1 + word.len() > 100 {
            out += "\n#";
            width = 1;
        }
        out += " ";
        out += word;
        width += 1 + word.len();
    }
    out
}

fn file(role: &RoleFile, defaults: &BTreeMap<String, String>) -> String {
    let name = role.name;
    let mut given = example_settings(name);
    let mut out = format!(
        "# Settings of a {name}: holdfast server --config {name}.toml\n#\n\
         # Commented-out settings show the default, or an example if there is none. Remove the # to change one.\n\
         # A process with several roles needs the tables of each role. Generated from the code by `just configs`:\n\
         # change comments in the code.\n"
    );
    for table in TABLES {
        if !COMMON.contains(&table.name) && !role.tables.contains(&table.name) {
            continue;
        }
        let prefix = match table.name {
            "" => String::new(),
            name => {
                writeln!(out, "\n[{name}]").expect("writing to a String cannot fail");
                format!("{name}.")
            }
        };
        let mut first = !table.name.is_empty();
        for (field, comment) in fields(table) {
            let key = format!("{prefix}{field}");
            let is_for_others = table.name.is_empty()
                && role
                    .excluded_prefixes
                    .iter()
                    .any(|start| field.starts_with(start));
            // Fields that are tables are written as separate tables.
            let Some(default) = defaults.get(&key).filter(|_| !is_for_others) else {
                continue;
            };
            assert!(!comment.is_empty(), "{key} has no comment");
            let (sign, value) = match given.remove(&*key) {
                Some(value) => ("", value),
                None => ("#", default.clone()),
            };
            let gap = if std::mem::take(&mut first) { "" } else { "\n" };
            write!(
                out,
                "{gap}{}\n{sign}{field} = {value}\n",
                wrap_comment(&comment)
            )
            .expect("writing to a String cannot fail");
        }
    }
    assert!(
        given.is_empty(),
        "{name}: no setting has the name of {given:?}"
    );
    out
}

#[test]
fn each_role_has_a_file_that_matches_the_code() {
    let node = Config {
        kind: Kind::Node,
        ..Config::default()
    };
    let shown = node.to_toml().unwrap();
    let unset = EXAMPLES.map(|(key, example)| (key.to_owned(), example.to_owned()));
    let mut defaults = BTreeMap::from(unset);
    super::documented::flatten("", &toml::from_str(&shown).unwrap(), &mut defaults);
    for key in defaults.keys() {
        let (table, field) = key.rsplit_once('.').unwrap_or(("", key));
        let table = TABLES.iter().find(|t| t.name == table).expect(key);
        assert!(
            fields(table).iter().any(|(name, _)| *name == field),
            "{key}"
        );
    }
    let folder = Path::new("../../../configs");
    let mut differ = Vec::new();
    for role in &ROLE_FILES {
        let generated = file(role, &defaults);
        toml::from_str::<Config>(&generated).expect(role.name);
        let path = folder.join(format!("{}.toml", role.name));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &generated).unwrap();
        }
        if std::fs::read_to_string(&path).ok() != Some(generated) {
            differ.push(role.name);
        }
    }
    assert!(
        differ.is_empty(),
        "configs/ differs from the code for {differ:?}: run `just configs`"
    );
}
