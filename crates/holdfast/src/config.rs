//! Settings of a standalone server. Each source overrides the one before: defaults, a file, the
//! environment (`HOLDFAST_WAL__SEGMENT_BYTES=...`), flags.

mod any;
#[cfg(test)]
mod documented;
mod renamed;
#[cfg(test)]
mod role_files;
mod size;
mod sources;
mod trace;

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::ValueEnum;
use figment::{
    Figment, Provider,
    providers::{Env, Format, Serialized},
    value::{Dict, Map},
};
use holdfast_runtime::telemetry;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use any::AnyConfig;
pub(crate) use size::Size;
pub(crate) use trace::Trace;

use self::sources::{Coerced, ENVIRONMENT, Environment, Toml};
use crate::{cli::Flags, store::StoreConfig};

/// All settings of a standalone server. An unknown key is refused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    /// Directory for all data.
    pub(crate) data_dir: PathBuf,
    /// Address of the public gRPC API.
    pub(crate) grpc_address: SocketAddr,
    /// A Unix socket that serves the public API instead of `grpc_address`. Empty: none.
    pub(crate) grpc_socket: PathBuf,
    /// Address for health, readiness, metrics, status and version.
    pub(crate) http_address: SocketAddr,
    /// Memory that data and queries may use. 0: half of the memory of the machine or its container.
    pub(crate) memory_budget: Size,
    /// Number of threads for short computing jobs. Long ones, such as index builds, run on further
    /// threads with a lower priority. 0: one per core.
    pub(crate) cpu_threads: usize,
    /// Number of channels, each with its own log, over which the shards of all collections are
    /// spread. Fixed once there is data.
    pub(crate) channels: u32,
    pub(crate) auth: holdfast_access::Options,
    pub(crate) tls: holdfast_tls::Options,
    pub(crate) audit: holdfast_proxy::audit::file::Options,
    pub(crate) log: Log,
    pub(crate) trace: Trace,
    pub(crate) store: StoreConfig,
    pub(crate) wal: holdfast_wal::local::Options,
    pub(crate) proxy: holdfast_proxy::Options,
    pub(crate) models: holdfast_models::Options,
    pub(crate) import: holdfast_row_files::Options,
    pub(crate) coordinator: holdfast_coordinator::Options,
    pub(crate) stream_node: holdfast_stream_node::Options,
    pub(crate) query_node: holdfast_query_node::Options,
    pub(crate) worker: holdfast_worker::Options,
}

/// Settings of the log lines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Log {
    /// `text` for people, `json` for programs.
    pub(crate) format: LogFormat,
    /// Filter for log lines: a level, then exceptions by module, such as `info,holdfast_wal=debug`.
    pub(crate) filter: String,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// JSON for programs.
    Json,
}

impl From<LogFormat> for holdfast_runtime::telemetry::LogFormat {
    fn from(format: LogFormat) -> Self {
        match format {
            LogFormat::Text => Self::Text,
            LogFormat::Json => Self::Json,
        }
    }
}

impl Log {
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        telemetry::check(&self.filter).context("filter")
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            format: LogFormat::default(),
            // That crate reports every build in several lines.
            filter: "info,hnsw_rs=warn".to_owned(),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            data_dir: PathBuf::from("holdfast-data"),
            grpc_address: local(19_530),
            grpc_socket: PathBuf::new(),
            http_address: local(9_091),
            memory_budget: Size(0),
            cpu_threads: 0,
            channels: 1,
            auth: holdfast_access::Options::default(),
            tls: holdfast_tls::Options::default(),
            audit: holdfast_proxy::audit::file::Options::default(),
            log: Log::default(),
            trace: Trace::default(),
            store: StoreConfig::default(),
            wal: holdfast_wal::local::Options::default(),
            proxy: holdfast_proxy::Options::default(),
            models: holdfast_models::Options::default(),
            import: holdfast_row_files::Options::default(),
            coordinator: holdfast_coordinator::Options::default(),
            stream_node: holdfast_stream_node::Options::default(),
            query_node: holdfast_query_node::Options::default(),
            worker: holdfast_worker::Options::default(),
        }
    }
}

impl Config {
    /// The configuration as TOML.
    pub(crate) fn to_toml(&self) -> anyhow::Result<String> {
        toml::to_string(self).context("cannot convert the configuration to TOML")
    }

    /// The path of `grpc_socket`, if it is set.
    pub(crate) fn socket(&self) -> Option<&Path> {
        (!self.grpc_socket.as_os_str().is_empty()).then_some(&self.grpc_socket)
    }

    fn validate(&self) -> anyhow::Result<()> {
        check_channels(self.channels)?;
        anyhow::ensure!(
            self.socket().is_none() || !self.tls.is_on(),
            "grpc_socket: a Unix socket is served without TLS: remove grpc_socket or tls.cert_file"
        );
        let auth = self.auth.validate();
        auth.map_err(anyhow::Error::msg).context("auth")?;
        let tls = self.tls.validate();
        tls.map_err(anyhow::Error::msg).context("tls")?;
        let audit = self.audit.validate();
        audit.map_err(anyhow::Error::msg).context("audit")?;
        self.log.validate().context("log")?;
        self.trace.validate().context("trace")?;
        self.store.validate().context("store")?;
        self.wal.validate().context("wal")?;
        let models = self.models.validate();
        models.map_err(anyhow::Error::msg).context("models")?;
        let import = self.import.validate();
        import.map_err(anyhow::Error::msg).context("import")?;
        check_roles(&self.coordinator, &self.stream_node, &self.query_node)
    }
}

pub(crate) fn check_channels(channels: u32) -> anyhow::Result<()> {
    let sensible = (1..=64).contains(&channels);
    anyhow::ensure!(sensible, "channels: {channels} is not in 1..=64");
    Ok(())
}

pub(crate) fn check_roles(
    coordinator: &holdfast_coordinator::Options,
    stream_node: &holdfast_stream_node::Options,
    query_node: &holdfast_query_node::Options,
) -> anyhow::Result<()> {
    let named =
        |problem: Result<(), String>, table| problem.map_err(anyhow::Error::msg).context(table);
    named(coordinator.validate(), "coordinator")?;
    named(stream_node.validate(), "stream_node")?;
    named(query_node.validate(), "query_node")
}

/// Merges file, environment and flags, and validates the result.
pub(crate) fn load(flags: &Flags) -> anyhow::Result<Config> {
    let config: Config = merge(
        Config::default(),
        flags.config.as_deref(),
        FlagSource(flags),
    )?;
    config.validate().context("configuration")?;
    Ok(config)
}

/// Merges the settings: the file overrides `defaults`, the environment the file, and `given` (the
/// command line) all of them.
pub(crate) fn merge<T: Serialize + DeserializeOwned>(
    defaults: T,
    file: Option<&Path>,
    given: impl Provider,
) -> anyhow::Result<T> {
    let defaults = as_dict(defaults)?;
    Figment::from(Serialized::defaults(&defaults))
        .merge(file_and_environment(&defaults, file)?)
        .merge(given)
        .extract()
        .map_err(|e| anyhow::anyhow!("configuration: {}", sources::explain(&e, &defaults)))
}

/// Converts settings to a map of keys and values.
fn as_dict(settings: impl Serialize) -> anyhow::Result<Dict> {
    let data = Serialized::defaults(settings).data()?;
    Ok(data.into_values().next().unwrap_or_default())
}

/// The settings from file and environment, converted to the types that the keys of `defaults` have.
fn file_and_environment(defaults: &Dict, file: Option<&Path>) -> anyhow::Result<Figment> {
    let mut figment = Figment::new();
    if let Some(file) = file {
        anyhow::ensure!(file.is_file(), "{} is not a file", file.display());
        let source = Toml::file_exact(file);
        figment = figment.merge(Coerced { source, defaults });
    }
    let source = Environment::new(defaults);
    Ok(figment.merge(Coerced { source, defaults }))
}

/// One warning for each setting in file and environment that has another name, or no effect.
pub(crate) fn warnings(file: Option<&Path>) -> anyhow::Result<Vec<String>> {
    let mut given = Figment::from(Env::prefixed(ENVIRONMENT).split("__"));
    if let Some(file) = file {
        given = given.merge(Toml::file_exact(file));
    }
    Ok(renamed::warnings(&given.extract()?))
}

/// The flags that were given, as a source of settings.
struct FlagSource<'a>(&'a Flags);

impl figment::Provider for FlagSource<'_> {
    fn metadata(&self) -> figment::Metadata {
        figment::Metadata::named("command line")
    }

    fn data(&self) -> Result<Map<figment::Profile, Dict>, figment::Error> {
        let Flags {
            config: _,
            data_dir,
            grpc_address,
            grpc_socket,
            http_address,
            port: _,
            memory_budget,
            log_format,
            log_filter,
        } = self.0;
        let mut given = Dict::new();
        let mut log = Dict::new();
        for (key, path) in [("data_dir", data_dir), ("grpc_socket", grpc_socket)] {
            if let Some(path) = path {
                given.insert(key.into(), figment::value::Value::serialize(path)?);
            }
        }
        for (key, address) in [
            ("grpc_address", grpc_address),
            ("http_address", http_address),
        ] {
            if let Some(address) = address {
                given.insert(key.into(), address.to_string().into());
            }
        }
        if let Some(budget) = memory_budget {
            given.insert("memory_budget".into(), budget.as_str().into());
        }
        if let Some(format) = log_format {
            log.insert("format".into(), figment::value::Value::serialize(format)?);
        }
        if let Some(filter) = log_filter {
            log.insert("filter".into(), filter.as_str().into());
        }
        if !log.is_empty() {
            given.insert("log".into(), log.into());
        }
        Ok(figment::Profile::Default.collect(given))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_settings_can_be_read_back() {
        let shown = Config::default().to_toml().unwrap();
        let read: Config = toml::from_str(&shown).unwrap();
        assert_eq!(read, Config::default());
    }

    #[track_caller]
    fn check(file: &str, expect: &str) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("holdfast.toml");
        std::fs::write(&path, file).unwrap();
        let error = load(&Flags {
            config: Some(path),
            ..Flags::default()
        })
        .unwrap_err();
        assert!(format!("{error:#}").contains(expect), "{error:#}");
    }

    #[test]
    fn a_wrong_key_or_value_is_refused_by_name() {
        check("no_such_key = 1", "no_such_key");
        check("[wal]\nno_such_key = 1", "no_such_key");
        check("channels = 0", "channels: 0");
        check("[store]\nkind = \"ftp\"", "kind");
        check("[store]\nkind = \"s3\"", "store: s3: bucket");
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
            "[query_node]\nmaintenance_period = \"0s\"",
            "query_node: maintenance_period",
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
        let flags = Flags {
            config: Some(path),
            ..Flags::default()
        };
        assert_eq!(load(&flags).unwrap(), Config::default());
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
        let flags = Flags {
            config: Some(path),
            memory_budget: Some("64MiB".to_owned()),
            ..Flags::default()
        };
        let config = load(&flags).unwrap();
        assert_eq!(config.memory_budget, Size(64 << 20));
        assert_eq!(config.log.filter, "warn");
    }
}
