//! `holdfast bootstrap`: makes a server again from a backup, or from what is left of it.
//!
//! | module      | responsibility                                                       |
//! |-------------|----------------------------------------------------------------------|
//! | `directory` | a data directory for a standalone server, from an object store       |
//! | `cluster`   | the metadata of a cluster, from its object store and its log-nodes   |
//! | `disks`     | the disks of log-nodes that it counts on                             |
//! | `logs`      | the metadata of its logs                                             |
//! | `report`    | what the disk of a log-node has, on its way through etcd             |
//! | `uploads`   | what the uploaded segments of a log have                             |
//! | `summary`   | what each collection has afterwards                                  |

mod cluster;
mod directory;
pub(crate) mod disks;
mod logs;
mod report;
pub(crate) mod summary;
mod uploads;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use futures::StreamExt;
use object_store::{ObjectStore, path::Path as Location};

use crate::{
    backups,
    cli::{BootstrapFlags, ClusterFlags, Flags, parse_backup},
    config,
    server::config::load_cluster,
    store::{StoreConfig, StoreKind, options_at},
};

pub(crate) use report::DiskReport;

/// Folder of the copies of definitions in an object store.
const DEFINITIONS: &str = "catalog";

/// Runs the command. Returns what to tell the user.
pub(crate) async fn bootstrap(flags: BootstrapFlags) -> anyhow::Result<String> {
    let BootstrapFlags {
        from,
        data_dir,
        config,
        etcd,
        assume_dead,
        no_users,
    } = flags;
    let Some(data_dir) = data_dir else {
        let config = load_cluster(&ClusterFlags {
            config,
            etcd,
            http_address: None,
            token_file: None,
            json: false,
        })?;
        return cluster::bootstrap(&from, &config, assume_dead).await;
    };
    let config = config::load(&Flags {
        config,
        data_dir: Some(data_dir),
        ..Flags::default()
    })?;
    match find_store(&from, &config.store).await? {
        Some(_) if no_users => anyhow::bail!(
            "--no-users: {from} is an object store, whose users always come back, and no backup"
        ),
        Some(store) => directory::bootstrap(&store, &config, assume_dead).await,
        None => {
            let backup = parse_backup(&from);
            let backup = backup.map_err(|problem| anyhow::anyhow!("--from: {problem}"))?;
            backups::bootstrap(&backup, config, !no_users).await
        }
    }
}

/// The settings of the object store at `from`; `None` if there are no copies of definitions. Other
/// settings are those of `config`.
async fn find_store(from: &str, config: &StoreConfig) -> anyhow::Result<Option<StoreConfig>> {
    let store = store_at(from, config)?;
    if store.kind == StoreKind::Local {
        // The whole data directory may be given as well.
        let folders = [store.path.clone(), store.path.join("objects")];
        let found = folders
            .into_iter()
            .find(|path| path.join(DEFINITIONS).is_dir());
        return Ok(found.map(|path| StoreConfig { path, ..store }));
    }
    let bucket = store.bucket()?;
    let first = bucket.list(Some(&Location::from(DEFINITIONS))).next().await;
    let first = first
        .transpose()
        .with_context(|| format!("--from {from}"))?;
    Ok(first.map(|_| store))
}

/// The settings of an object store at `from`, which is a folder or a URL.
fn store_at(from: &str, config: &StoreConfig) -> anyhow::Result<StoreConfig> {
    let mut store = config.clone();
    if let Some(place) = from.strip_prefix("s3://") {
        store.kind = StoreKind::S3;
        store.path = PathBuf::new();
        store.s3 = options_at(place, &config.s3);
    } else {
        store.kind = StoreKind::Local;
        store.path = std::path::absolute(from)?;
    }
    store.validate().with_context(|| format!("--from {from}"))?;
    Ok(store)
}

/// Whether both settings mean the same place.
fn is_same_place(one: &StoreConfig, other: &StoreConfig) -> bool {
    match (one.kind, other.kind) {
        (StoreKind::S3, StoreKind::S3) => one.s3.name() == other.s3.name(),
        (StoreKind::Local, StoreKind::Local) => {
            let real = |path: &Path| path.canonicalize().ok();
            real(&one.path).is_some_and(|path| Some(path) == real(&other.path))
        }
        _ => false,
    }
}

/// Refuses a store other than that of the configuration.
fn check_configured(from: &StoreConfig, configured: &StoreConfig) -> anyhow::Result<()> {
    let name = |store: &StoreConfig| match store.kind {
        StoreKind::S3 => store.s3.name(),
        StoreKind::Local if store.path.as_os_str().is_empty() => {
            "a folder in the data directory".to_owned()
        }
        StoreKind::Local => store.path.display().to_string(),
    };
    ensure!(
        is_same_place(from, configured),
        "--from: {} is not the object store of the configuration, which is {}: objects stay where they are, so set [store] to it",
        name(from),
        name(configured)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_store_is_told_from_a_backup() {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig::default();
        let found = async |path: &Path| {
            let found = find_store(path.to_str().unwrap(), &config).await;
            found.unwrap().map(|store| store.path)
        };
        assert_eq!(found(dir.path()).await, None);
        let objects = dir.path().join("objects");
        std::fs::create_dir_all(objects.join("catalog")).unwrap();
        assert_eq!(found(dir.path()).await, Some(objects.clone()));
        assert_eq!(found(&objects).await, Some(objects));
    }

    #[test]
    fn only_the_configured_store_is_bootstrapped_in_place() {
        let mut config = StoreConfig::default();
        let from = store_at("s3://books/live/", &config).unwrap();
        let refused = check_configured(&from, &config).unwrap_err().to_string();
        assert!(
            refused.contains("a folder in the data directory"),
            "{refused}"
        );
        config.kind = StoreKind::S3;
        config.s3.bucket = "books".to_owned();
        config.s3.prefix = "live".to_owned();
        check_configured(&from, &config).unwrap();
        assert!(store_at("s3://", &config).is_err());
    }
}
