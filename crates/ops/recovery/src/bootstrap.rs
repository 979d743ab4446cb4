//! Bootstraps a server from a backup, or from its surviving object store and logs.
//!
//! | module      | responsibility                                                       |
//! |-------------|----------------------------------------------------------------------|
//! | `backup`    | a data directory for a standalone server, from a backup              |
//! | `directory` | the same, from an object store                                       |
//! | `cluster`   | the metadata of a cluster, from its object store and its log-nodes   |
//! | `dry_run`   | what a bootstrap would give, without writing                         |
//! | `waiting`   | what its processes do meanwhile                                      |
//! | `disks`     | the disks of log-nodes that it counts on                             |
//! | `logs`      | the metadata of its logs                                             |
//! | `report`    | what the disk of a log-node has, on its way through etcd             |
//! | `uploads`   | what the uploaded segments of a log have                             |
//! | `archived`  | a lost log, made from the archive                                    |
//! | `target` | the data directory while it is being filled |
//! | `ties`      | the sites and backup locations that it shares with its source        |
//! | `summary`   | what each collection has afterwards                                  |

mod archived;
mod backup;
mod cluster;
mod directory;
pub(crate) mod disks;
mod dry_run;
mod logs;
mod report;
mod summary;
mod target;
mod ties;
mod uploads;
mod waiting;

use std::{fs::Permissions, os::unix::fs::PermissionsExt, path::Path};

use anyhow::{Context, anyhow, ensure};
use futures::StreamExt;
use holdfast_stores::{StoreConfig, StoreKind};
use holdfast_types::shell::option;
use object_store::{ObjectStore, path::Path as Location};

pub use backup::{FromBackup, from_backup, plan_from_backup, warn_of_unknown_logins};
pub use cluster::{InEtcd, in_etcd};
pub use directory::from_store;
pub use dry_run::{plan_from_store, plan_in_etcd};
use report::DiskReport;
pub use summary::Summary;
pub use target::has_server_data;
pub use ties::{Intent, Ties};
pub(crate) use waiting::wait_for_metadata;

/// The folder of the catalog's mirror in an object store.
const DEFINITIONS: &str = "catalog";

/// Returns the settings for the object store at `from`, or `None` if it has no catalog mirror.
/// Other settings are taken from `config`.
///
/// # Errors
/// `from` is invalid, or the bucket can't be listed.
pub async fn find_store(from: &str, config: &StoreConfig) -> anyhow::Result<Option<StoreConfig>> {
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

/// The settings of an object store at `from`, which is a folder, a URL or a named location.
fn store_at(from: &str, config: &StoreConfig) -> anyhow::Result<StoreConfig> {
    let named = || config.backup_locations.get(from).cloned();
    let store = match config.options_at(from).or_else(named) {
        Some(bucket) => config.with_bucket(bucket),
        None => StoreConfig {
            kind: StoreKind::Local,
            path: std::path::absolute(from)?,
            ..config.clone()
        },
    };
    store.validate().with_context(|| format!("--from {from}"))?;
    Ok(store)
}

/// A temporary folder for copies of objects. It is in `volume` if the system's folder can't be
/// written, as in a container with a read-only root.
fn cache_folder(volume: &Path) -> anyhow::Result<tempfile::TempDir> {
    let mut folder = tempfile::Builder::new();
    // Other users must not read the objects.
    folder
        .prefix("holdfast-bootstrap-")
        .permissions(Permissions::from_mode(0o700));
    let created = folder.tempdir().or_else(|_| {
        std::fs::create_dir_all(volume)?;
        folder.tempdir_in(volume)
    });
    created.context("cannot create a temporary folder: set TMPDIR to a folder that can be written")
}

/// Whether both settings mean the same place.
fn is_same_place(one: &StoreConfig, other: &StoreConfig) -> bool {
    match (one.bucket_options(), other.bucket_options()) {
        (Some(one), Some(other)) => one.name() == other.name(),
        (None, None) => {
            let real = |path: &Path| path.canonicalize().ok();
            real(&one.path).is_some_and(|path| Some(path) == real(&other.path))
        }
        _ => false,
    }
}

/// Returns the object store from which a cluster's metadata are bootstrapped. That is what the command
/// does without `--data-dir`, so a refusal also serves those who have forgotten that flag.
fn store_of_cluster(from: &str, configured: &StoreConfig) -> anyhow::Result<StoreConfig> {
    let into_cluster = format!("holdfast restore cluster {}", option("--from", from));
    ensure!(
        configured.is_separate(),
        "--data-dir is missing: add --data-dir NEW_DIR to make a standalone server from {from}. Without it, the command bootstraps the etcd of a cluster, and needs the --config of a node, whose [store] is that of --from. To restore a backup into a new cluster, run: {into_cluster}"
    );
    let place = store_at(from, configured)?;
    check_configured(&place, configured).map_err(|refusal| {
        anyhow!(
            "{refusal}. If it is a backup, add --data-dir NEW_DIR for a standalone server, or restore it into a new cluster with: {into_cluster}"
        )
    })?;
    Ok(place)
}

/// Refuses a store other than that of the configuration.
fn check_configured(from: &StoreConfig, configured: &StoreConfig) -> anyhow::Result<()> {
    let name = |store: &StoreConfig| match store.bucket_options() {
        Some(bucket) => bucket.name(),
        None if store.path.as_os_str().is_empty() => "a folder in the data directory".to_owned(),
        None => store.path.display().to_string(),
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
