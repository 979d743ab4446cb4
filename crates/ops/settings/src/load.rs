//! Loads settings. Each source overrides the one before: defaults, a file, the environment
//! (`HOLDFAST_WAL__SEGMENT_BYTES=...`), flags.

mod sources;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use figment::{
    Figment, Metadata, Profile, Provider,
    providers::{Env, Serialized},
    value::{Dict, Map, Value},
};
use holdfast_stores::{StoreConfig, StoreKind};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::sources::{Coerced, ENVIRONMENT, Environment, Toml, WITHOUT_EFFECT};
use crate::{Config, Kind};

/// Where settings come from, besides the defaults and the environment.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    file: Option<PathBuf>,
    flags: Vec<(&'static str, Result<Value, figment::Error>)>,
}

impl Sources {
    /// A configuration file, if there is one, and no flags.
    pub fn new(file: Option<&Path>) -> Self {
        Self {
            file: file.map(Path::to_owned),
            flags: Vec::new(),
        }
    }

    /// Adds a flag, if it was given. `key` is the path of its setting, such as `log.filter`.
    pub fn flag(mut self, key: &'static str, value: Option<impl Serialize>) -> Self {
        self.flags.extend(value.map(|v| (key, Value::serialize(v))));
        self
    }

    /// Loads and validates the settings of a process. Without a `kind`, the keys that are set
    /// decide it.
    ///
    /// # Errors
    /// Names the setting that is unknown or invalid.
    pub fn load(&self, kind: Option<Kind>) -> anyhow::Result<Config> {
        let config = self.merge(kind)?;
        config.validate().context("configuration")?;
        Ok(config)
    }

    /// Like [`Self::load`], for a command that only connects to a server: just the settings of
    /// etcd and TLS are validated.
    ///
    /// # Errors
    /// Names the setting that is unknown or invalid.
    pub fn load_client(&self, kind: Option<Kind>) -> anyhow::Result<Config> {
        let config = self.merge(kind)?;
        config.validate_connections().context("configuration")?;
        Ok(config)
    }

    /// Loads the settings for the data directory of a new standalone server. Those of a cluster node
    /// are taken too, without the cluster's store: the server keeps its objects in the directory.
    /// Also returns the kind of process that the settings were for.
    ///
    /// # Errors
    /// Names the setting that is unknown or invalid.
    pub fn load_for_new_directory(&self) -> anyhow::Result<(Config, Kind)> {
        let mut config = self.merge(None)?;
        let given = std::mem::replace(&mut config.kind, Kind::Standalone);
        if given == Kind::Node {
            config.store.kind = StoreKind::Local;
            config.store.path = PathBuf::new();
            config.second_bucket.location.clear();
        }
        config.validate().context("configuration")?;
        Ok((config, given))
    }

    /// One warning for each setting in file and environment that has no effect.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn warnings(&self) -> anyhow::Result<Vec<String>> {
        let mut given = Figment::from(Env::prefixed(ENVIRONMENT).split("__"));
        if let Some(file) = &self.file {
            given = given.merge(Toml::at(file));
        }
        let (table, key) = WITHOUT_EFFECT;
        let is_given = given
            .extract::<Value>()?
            .find(format!("{table}.{key}"))
            .is_some();
        let warning = format!("the setting {table}.{key} has no effect; remove it");
        Ok(Vec::from_iter(is_given.then_some(warning)))
    }

    fn merge(&self, kind: Option<Kind>) -> anyhow::Result<Config> {
        let (mut config, given) = self.extract::<Config>()?;
        // The packages ask for logins in this way, so that `enabled = false` counts from any source.
        if !config.auth.root_token_file.as_os_str().is_empty() {
            config.auth.enabled.get_or_insert(true);
        }
        let foreign_key = |kind: Kind| kind.foreign_keys().iter().find(|key| given.contains(key));
        let kind = kind.unwrap_or_else(|| match foreign_key(Kind::Standalone) {
            Some(_) => Kind::Node,
            None => Kind::Standalone,
        });
        if let Some(key) = foreign_key(kind) {
            let source = given.find_metadata(key).map_or("", |source| &source.name);
            bail!("configuration: {key} (from {source}) is not a setting of {kind}: remove it");
        }
        Ok(Config { kind, ..config })
    }

    /// The merged settings, and those that were set explicitly.
    fn extract<T: Default + Serialize + DeserializeOwned>(&self) -> anyhow::Result<(T, Figment)> {
        let defaults = &as_dict(T::default())?;
        let mut given = Figment::new();
        if let Some(file) = &self.file {
            ensure!(file.is_file(), "{} is not a file", file.display());
            let source = Toml::at(file);
            given = given.merge(Coerced { source, defaults });
        }
        let source = Environment::new(defaults);
        let given = given.merge(Coerced { source, defaults }).merge(Flags(self));
        let merged = Figment::from(Serialized::defaults(defaults)).merge(given.clone());
        match merged.extract() {
            Ok(settings) => Ok((settings, given)),
            Err(error) => bail!("configuration: {}", sources::explain(&error, defaults)),
        }
    }
}

/// Loads only the `[store]` table, from a file of either kind and from the environment.
///
/// # Errors
/// Names the setting that is unknown or invalid.
pub fn load_store(file: Option<&Path>) -> anyhow::Result<StoreConfig> {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Section {
        store: StoreConfig,
    }
    let (Section { store }, _) = Sources::new(file).extract::<Section>()?;
    store.validate().context("configuration: store")?;
    Ok(store)
}

/// Converts settings to a map of keys and values.
fn as_dict(settings: impl Serialize) -> anyhow::Result<Dict> {
    let data = Serialized::defaults(settings).data()?;
    Ok(data.into_values().next().unwrap_or_default())
}

/// The flags that were given, as a source of settings.
struct Flags<'a>(&'a Sources);

impl Provider for Flags<'_> {
    fn metadata(&self) -> Metadata {
        Metadata::named("command line")
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let mut given = Dict::new();
        for (key, value) in &self.0.flags {
            insert(&mut given, key, value.clone()?);
        }
        Ok(Profile::Default.collect(given))
    }
}

/// Puts a value at its path, which has dots.
fn insert(settings: &mut Dict, path: &str, value: Value) {
    let Some((table, rest)) = path.split_once('.') else {
        settings.insert(path.to_owned(), value);
        return;
    };
    let inner = settings.entry(table.to_owned()).or_insert_with(Dict::new);
    // A value in the place of a table stays, and is refused later.
    if let Value::Dict(_, inner) = inner {
        insert(inner, rest, value);
    }
}
