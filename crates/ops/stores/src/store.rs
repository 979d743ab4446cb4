//! The object store: a local folder or a bucket.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use holdfast_meta::{MetaStore, keys};
use holdfast_storage::{CacheOptions, Store};
use holdfast_storage_s3::{
    BucketError, Credentials,
    check::{self, ConditionalPuts, Need, ProbeResult, Report},
    lifecycle,
};
use holdfast_wal_protocol::messages::ClusterId;
use object_store::{ObjectStore, local::LocalFileSystem};
use serde::{Deserialize, Serialize};

use crate::{Locations, Size, locations::rules_of_place};
use claim::{StoreLocation, check_claim, identity};

pub use claim::ClaimState;

mod claim;

/// The folders of a store whose objects no lifecycle rule may expire.
const FOLDERS: [&str; 9] = [
    "data/",
    "idx/",
    "del/",
    "man/",
    "catalog/",
    "archive/",
    "own-backups/",
    "cluster",
    "store-",
];
/// What to do about a lifecycle rule that applies to them.
const KEEP_OBJECTS: &str = "remove the rule, or limit it to other prefixes: an object is needed for as long as its rows exist, and \
     Holdfast deletes the others itself";

/// The object store: a local folder or a bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// Kind of object store: `local` for a folder, `s3` for a bucket.
    pub kind: StoreKind,
    /// The folder, if kind is `local`. Empty: `objects` in the data directory.
    pub path: PathBuf,
    /// Maximum size in bytes of local copies of a bucket's objects. The files of all loaded
    /// collections must fit.
    pub cache_bytes_max: Size,
    /// The bucket, if kind is `s3`.
    pub s3: holdfast_storage_s3::Options,
    /// Buckets for backups at other endpoints, or with other credentials, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_places: BTreeMap<String, holdfast_storage_s3::Options>,
}

/// The cluster that a store must belong to.
#[derive(Clone, Copy)]
pub struct Claimant<'w> {
    /// Its metadata store.
    pub meta: &'w dyn MetaStore,
    /// Its id.
    pub cluster: ClusterId,
    /// Whether several processes use the store. A standalone server without a recorded store may
    /// use any unclaimed one.
    pub is_shared: bool,
}

impl Claimant<'_> {
    /// Whether processes of this cluster have run before. If so, the store was claimed.
    async fn has_run(&self) -> anyhow::Result<bool> {
        let channels = self.meta.range(keys::CHANNELS).await.context("metadata")?;
        Ok(self.is_shared && !channels.items.is_empty())
    }
}

/// Kind of object store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreKind {
    /// A local folder, or one that several machines share.
    #[default]
    Local,
    /// A bucket.
    S3,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            kind: StoreKind::default(),
            path: PathBuf::new(),
            cache_bytes_max: Size(64 << 30),
            s3: holdfast_storage_s3::Options::default(),
            backup_places: BTreeMap::new(),
        }
    }
}

impl StoreConfig {
    /// Validates the settings of the selected kind only, and the backup locations.
    ///
    /// # Errors
    /// Names the setting that is wrong.
    pub fn validate(&self) -> anyhow::Result<()> {
        for (name, options) in &self.backup_places {
            let letters = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
            ensure!(
                !name.is_empty() && name.chars().all(letters),
                "backup_places: the name {name:?} may only have letters, digits, '-' and '_'"
            );
            let valid = options.validate().map_err(anyhow::Error::msg);
            valid.with_context(|| format!("backup_places.{name}"))?;
        }
        match self.kind {
            StoreKind::Local => Ok(()),
            StoreKind::S3 => {
                ensure!(
                    self.path.as_os_str().is_empty(),
                    "path: {} is a folder, and kind is \"s3\"",
                    self.path.display()
                );
                let s3 = self.s3.validate();
                s3.map_err(anyhow::Error::msg).context("s3")
            }
        }
    }

    /// Opens the store and checks that it belongs to the cluster of `claimant`. Objects are in
    /// `folder` if no path is set. `cache` is for copies of a bucket's objects.
    ///
    /// # Errors
    /// Those of [`Self::connect`] and [`Self::confirm`].
    pub async fn open(
        &self,
        folder: &Path,
        cache: PathBuf,
        claimant: Claimant<'_>,
    ) -> anyhow::Result<Store> {
        let store = self.connect(folder, cache).await?;
        self.confirm(&store, claimant).await?;
        Ok(store)
    }

    /// Opens the store without checking to which cluster it belongs.
    ///
    /// # Errors
    /// The store is unreachable or unusable.
    pub async fn connect(&self, folder: &Path, cache: PathBuf) -> anyhow::Result<Store> {
        let path = match self.path.as_os_str().is_empty() {
            true => folder.to_owned(),
            false => self.path.clone(),
        };
        match self.kind {
            StoreKind::Local => {
                Ok(tokio::task::spawn_blocking(move || Store::open_local(&path)).await??)
            }
            StoreKind::S3 => self.open_bucket(cache).await,
        }
    }

    /// Refuses a store that does not belong to the cluster of `claimant`.
    ///
    /// # Errors
    /// It belongs to another cluster, or it or the metadata can't be read.
    pub async fn confirm(&self, store: &Store, claimant: Claimant<'_>) -> anyhow::Result<()> {
        // A folder in the data directory always belongs to the metadata next to it.
        if self.is_separate() {
            // This comes first: other processes may start right now, and they claim the store
            // before they do anything else.
            let has_run = claimant.has_run().await?;
            let known = self.check_claim(claimant).await?;
            if known == ClaimState::Unclaimed && has_run {
                bail!(
                    "{} has no objects of this cluster, which has run before: correct {}",
                    self.name(),
                    self.settings()
                );
            }
            store.claim(&claimant.cluster.to_string()).await?;
            if known == ClaimState::Unclaimed {
                self.check_claim(claimant).await?;
            }
        }
        Ok(())
    }

    /// Whether objects are stored separately from the metadata, so that the settings can point to
    /// the wrong place.
    pub fn is_separate(&self) -> bool {
        self.kind == StoreKind::S3 || !self.path.as_os_str().is_empty()
    }

    /// Checks whether the configured store belongs to the cluster. Writes nothing except the
    /// record of that.
    ///
    /// # Errors
    /// As [`Self::confirm`].
    pub async fn check_claim(&self, claimant: Claimant<'_>) -> anyhow::Result<ClaimState> {
        let objects = self.objects()?;
        check_claim(claimant.meta, claimant.cluster, &self.location(&*objects)).await
    }

    /// The id of the cluster that has claimed the store, if any. Writes nothing.
    ///
    /// # Errors
    /// The store can't be read.
    pub async fn owner(&self) -> anyhow::Result<Option<String>> {
        let objects = self.objects()?;
        identity(&self.location(&*objects)).await
    }

    /// A client of a store that is separate from the metadata.
    fn objects(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        match self.kind {
            StoreKind::Local => {
                let files = LocalFileSystem::new_with_prefix(&self.path);
                let files = files.with_context(|| self.name())?;
                Ok(Arc::new(files.with_fsync(true)))
            }
            StoreKind::S3 => self.bucket(),
        }
    }

    fn location<'p>(&self, objects: &'p dyn ObjectStore) -> StoreLocation<'p> {
        StoreLocation {
            objects,
            name: self.name(),
            settings: self.settings(),
        }
    }

    fn name(&self) -> String {
        match self.kind {
            StoreKind::Local => format!("folder {}", self.path.display()),
            StoreKind::S3 => format!("{} at {}", self.s3.name(), self.s3.endpoint_name()),
        }
    }

    fn settings(&self) -> &'static str {
        match self.kind {
            StoreKind::Local => "store.path, or mount what belongs there",
            StoreKind::S3 => "store.s3.bucket, store.s3.prefix and store.s3.endpoint",
        }
    }

    /// Whether the error only means that the bucket does not answer now.
    pub fn is_unavailable(&self, error: &anyhow::Error) -> bool {
        let fault = error.chain().find_map(|cause| {
            let known = cause.downcast_ref::<BucketError>().cloned();
            known
                .or_else(|| BucketError::of(cause.downcast_ref::<object_store::Error>()?, &self.s3))
        });
        matches!(
            fault,
            Some(
                BucketError::Busy { .. }
                    | BucketError::Unreachable { .. }
                    | BucketError::TimedOut { .. }
            )
        )
    }

    /// A client of the bucket, without cache. All such clients are created here.
    ///
    /// # Errors
    /// Its settings or credentials are invalid.
    pub fn bucket(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        let bucket = holdfast_storage_s3::open(&self.s3, &credentials(&self.s3)?)?;
        Ok(bucket)
    }

    async fn open_bucket(&self, folder: PathBuf) -> anyhow::Result<Store> {
        let name = self.s3.name();
        let bucket = self.bucket()?;
        let found = check::probe(&*bucket).await;
        let ProbeResult {
            conditional,
            report,
        } = found.with_context(|| format!("object store {name}"))?;
        for finding in report.findings {
            if let Some(problem) = finding.problem {
                tracing::warn!(
                    bucket = name,
                    tried = finding.what,
                    problem,
                    remedy = finding.advice,
                    "the bucket lacks a feature that Holdfast needs"
                );
            }
        }
        if let Ok(Some(rules)) = rules_of_store(&self.s3, &credentials(&self.s3)?).await {
            tracing::warn!(
                bucket = name,
                rules,
                remedy = KEEP_OBJECTS,
                "the bucket will take away objects that are in use"
            );
        }
        let options = CacheOptions {
            folder,
            bytes_max: self.cache_bytes_max.0,
        };
        let store = tokio::task::spawn_blocking(move || Store::new(bucket, &options)).await??;
        tracing::info!(
            bucket = name,
            endpoint = self.s3.endpoint_name(),
            ?conditional,
            "objects are in a bucket"
        );
        if conditional == ConditionalPuts::Enforced {
            return Ok(store);
        }
        tracing::warn!(
            bucket = name,
            "the bucket does not enforce conditional puts, so only unique names protect objects from being overwritten: do not \
             share it with another cluster; `holdfast store check` shows details"
        );
        Ok(store.without_conditional_puts())
    }
}

/// The credentials for a bucket.
pub(crate) fn credentials(options: &holdfast_storage_s3::Options) -> anyhow::Result<Credentials> {
    Credentials::load(options, variable)
        .map_err(anyhow::Error::msg)
        .context("store.s3")
}

/// The settings of the bucket and prefix in `place`, which is what follows `s3://`. Others are those of
/// `s3`.
pub fn options_at(place: &str, s3: &holdfast_storage_s3::Options) -> holdfast_storage_s3::Options {
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    holdfast_storage_s3::Options {
        bucket: bucket.to_owned(),
        prefix: prefix.trim_end_matches('/').to_owned(),
        ..s3.clone()
    }
}

/// The credentials for a backup location: from its file, from variables that begin with its name
/// such as `OFFSITE_AWS_ACCESS_KEY_ID`, or those of the store.
pub(crate) fn place_credentials(
    name: &str,
    options: &holdfast_storage_s3::Options,
) -> anyhow::Result<Credentials> {
    let prefix = name.to_uppercase().replace('-', "_");
    let own = Credentials::load(options, |name| variable(&format!("{prefix}_{name}")));
    let own = own.map_err(anyhow::Error::msg)?;
    if own.is_empty() {
        return credentials(options);
    }
    Ok(own)
}

/// Credentials are not settings, because `config show` prints all settings.
#[expect(
    clippy::disallowed_methods,
    reason = "credentials come from the variables that every S3 tool reads, not from settings"
)]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// What the lifecycle rules of a bucket do to the objects of a store.
async fn rules_of_store(
    options: &holdfast_storage_s3::Options,
    credentials: &Credentials,
) -> lifecycle::Found {
    lifecycle::read(options, credentials, &FOLDERS, "cluster").await
}

impl StoreConfig {
    /// Tests the configured bucket, or the given backup location. Returns the name of the bucket,
    /// and the report.
    ///
    /// # Errors
    /// It is a folder, or its settings or credentials are invalid.
    pub async fn check(&self, place: Option<&str>) -> anyhow::Result<(String, Report)> {
        let (options, credentials) = match place {
            Some(place) => {
                let found = Locations::new(self, Path::new("")).bucket_of(place)?;
                found.context("--place: it is a folder, so there is no bucket to check")?
            }
            None if self.kind == StoreKind::S3 => (self.s3.clone(), credentials(&self.s3)?),
            None => bail!(
                "store.kind is \"local\": there is no bucket to check; --place names one for backups"
            ),
        };
        options.validate().map_err(anyhow::Error::msg)?;
        let mut report = check::run(&*holdfast_storage_s3::open(&options, &credentials)?).await;
        let answers = report
            .findings
            .first()
            .is_some_and(|put| put.problem.is_none());
        if place.is_some() {
            report.excuse_deletes();
        }
        if answers && place.is_some() {
            report.add_lifecycle(
            rules_of_place(&options, &credentials).await,
            Need::Guard,
            "no change needed if backups are to end then: each one is copied in full, so that it lasts as long as the rule says",
        );
        } else if answers {
            let found = rules_of_store(&options, &credentials).await;
            report.add_lifecycle(found, Need::Required, KEEP_OBJECTS);
        }
        let location = format!("{} at {}", options.name(), options.endpoint_name());
        Ok((location, report))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_meta::{MemoryStore, Txn};

    use holdfast_types::ChannelId;

    use super::*;

    #[test]
    fn a_bucket_without_a_name_is_refused_only_when_it_is_used() {
        let mut config = StoreConfig::default();
        config.validate().unwrap();
        config.kind = StoreKind::S3;
        let error = format!("{:#}", config.validate().unwrap_err());
        assert!(error.starts_with("s3: bucket"), "{error}");
        config.s3.bucket = "books".to_owned();
        config.validate().unwrap();
        config.path = "/srv/objects".into();
        let error = format!("{:#}", config.validate().unwrap_err());
        assert!(error.starts_with("path: /srv/objects"), "{error}");
    }

    #[tokio::test]
    async fn a_shared_folder_has_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig {
            path: dir.path().join("shared"),
            ..StoreConfig::default()
        };
        let open = |config: StoreConfig, meta, cluster| {
            let cache = dir.path().join("cache");
            let folder = dir.path();
            let claimant = Claimant {
                meta,
                cluster,
                is_shared: true,
            };
            async move { config.open(folder, cache, claimant).await }
        };
        let (ours, theirs) = (ClusterId([7; 16]), ClusterId([0xab; 16]));
        let (meta, other) = (MemoryStore::new(), MemoryStore::new());
        open(config.clone(), &meta, ours).await.unwrap();
        open(config.clone(), &meta, ours).await.unwrap();
        let error = open(config, &other, theirs).await.unwrap_err().to_string();
        assert!(error.contains("belongs to cluster 0707"), "{error}");
        let mistyped = StoreConfig {
            path: dir.path().join("sharde"),
            ..StoreConfig::default()
        };
        let error = open(mistyped.clone(), &meta, ours).await.unwrap_err();
        assert!(error.to_string().contains("not where this cluster has"));
        assert!(!mistyped.path.join("cluster").exists());
        // A cluster that is older than the record of its store: its channels have had owners.
        let txn = Txn::new().put(keys::channel_epoch(ChannelId(0)), Bytes::new());
        other.txn(txn).await.map(drop).unwrap();
        let error = open(mistyped, &other, theirs).await.unwrap_err();
        assert!(error.to_string().contains("which has run before"));
    }
}
