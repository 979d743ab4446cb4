//! Bootstraps the data directory of a standalone server from an object store. The logs are lost, so
//! the new server has only what was flushed or archived.

use std::{path::Path, sync::Arc};

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use holdfast_meta::{FormatLevel, keys::FORMAT_LEVEL};
use holdfast_settings::Config;
use holdfast_storage::{Mirror, Store, second_bucket::is_kept};
use holdfast_stores::{DataDir, StoreConfig, StoreKind};
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, WriteMultipart, local::LocalFileSystem,
};

use super::{
    Intent, Summary, Ties, cache_folder, check_configured, target::NewDirectory,
    ties::check_is_copy,
};
use crate::standalone;

/// Creates the data directory of `config` from an object store.
///
/// # Errors
/// The directory is not empty, or the store is incomplete or may still be in use.
pub async fn from_store(
    from: &StoreConfig,
    config: &Config,
    intent: Intent,
) -> anyhow::Result<(Summary, Ties)> {
    let new = NewDirectory::begin(&config.data_dir)?;
    let has_own_objects = !config.store.is_separate();
    if !has_own_objects {
        check_configured(from, &config.store)?;
        ensure!(
            intent.assume_dead,
            "the new server will use the objects where they are, and must be the only one: make sure that the old server never \
             starts again, and say so with --assume-dead"
        );
        if intent.is_isolated {
            check_is_copy(from, config).await?;
        }
    }
    refuse_unknown_level(from, &config.data_dir).await?;
    let summary = fill(from, config, &new.data, has_own_objects, intent).await?;
    new.publish()?;
    Ok(summary)
}

/// Refuses the objects of a later release, before any is copied.
async fn refuse_unknown_level(from: &StoreConfig, volume: &Path) -> anyhow::Result<()> {
    let cache = cache_folder(volume)?;
    let store = from.connect(&from.path, cache.path().into()).await;
    let mirror = Mirror::new(Arc::new(store.context("--from")?));
    // A server that still runs may delete an object meanwhile. The copy is checked again.
    if let Ok(Some(mirrored)) = mirror.read().await {
        FormatLevel::decode(mirrored.keys.get(FORMAT_LEVEL)).context("--from")?;
    }
    Ok(())
}

async fn fill(
    from: &StoreConfig,
    config: &Config,
    data: &DataDir,
    has_own_objects: bool,
    intent: Intent,
) -> anyhow::Result<(Summary, Ties)> {
    if has_own_objects {
        let bytes = list(&*objects_of(from)?)
            .try_fold(0, |sum, object| std::future::ready(Ok(sum + object.size)))
            .await?;
        let empty = config
            .store
            .connect(&data.objects(), data.cache())
            .await
            .context("store")?;
        let _space = empty
            .reserve_space(bytes)
            .await
            .context("the object store does not fit")?;
        copy(from, &data.objects()).await?;
    }
    let store = config.store.connect(&data.objects(), data.cache()).await;
    let store: Arc<Store> = Arc::new(store.context("store")?);
    let recovered = Mirror::new(store)
        .verifying(config.scrub.at_bootstrap)
        .bootstrap()
        .await?;
    let mut recovered =
        recovered.context("the object store has no complete copy of the catalog")?;
    let ties = Ties::settle(&mut recovered, intent).await?;
    let locked = holdfast_keys::locked_databases(&config.encryption, &recovered.catalog()).await?;
    let summary = standalone::write(config, data, &recovered, true).await?;
    Ok((Summary { locked, ..summary }, ties))
}

/// Opens a client of an existing object store.
pub(super) fn objects_of(store: &StoreConfig) -> anyhow::Result<Arc<dyn ObjectStore>> {
    Ok(match store.kind {
        StoreKind::S3 | StoreKind::Gcs | StoreKind::Azure => store.bucket()?,
        StoreKind::Local => Arc::new(LocalFileSystem::new_with_prefix(&store.path)?),
    })
}

/// Lists the objects of a store, without the refused copies that a second bucket keeps aside.
fn list(store: &dyn ObjectStore) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
    let is_own = |it: &ObjectMeta| std::future::ready(!is_kept(it.location.as_ref()));
    store.list(None).try_filter(is_own).boxed()
}

/// Copies all objects into a folder.
async fn copy(from: &StoreConfig, folder: &Path) -> anyhow::Result<()> {
    let source = objects_of(from)?;
    std::fs::create_dir_all(folder).with_context(|| folder.display().to_string())?;
    let target = LocalFileSystem::new_with_prefix(folder)?.with_fsync(true);
    let mut listed = list(&*source);
    while let Some(object) = listed.try_next().await? {
        let name = object.location;
        let copying = async {
            let mut bytes = source.get(&name).await?.into_stream();
            let mut writing = WriteMultipart::new(target.put_multipart(&name).await?);
            while let Some(chunk) = bytes.try_next().await? {
                writing.put(chunk);
            }
            writing.finish().await
        };
        match copying.await {
            // A server that still runs may have deleted the object.
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error).with_context(|| format!("copying {name}")),
        }
    }
    Ok(())
}
