//! The local embedding models in a backup. Each is an object like any other, so backups share it.
//!
//! A model that is missing or damaged never keeps rows from being backed up or restored. Plans and
//! verifications name it.

use holdfast_meta::CollectionMeta;
use holdfast_storage::{StorageError, Store, models::needed_by, transfer::Content};
use holdfast_types::Failure;

use crate::{BackedUpState, Backup, Location, Progress, contents::Contents, renewal::ObjectWriter};

impl Backup {
    /// The models of one collection that the backup lists.
    pub(crate) fn models_of(&self, meta: &CollectionMeta) -> impl Iterator<Item = Content> {
        let needed = needed_by([&*meta.schema]);
        let listed = self.models.iter().copied();
        listed.filter(move |model| needed.contains(&model.blake3))
    }
}

/// Adds the copying of these models to a task's work. Those of size 0 are missing, and can't be copied.
pub(crate) fn expect_models(models: &[Content], progress: &Progress) {
    for model in models.iter().filter(|it| it.size > 0) {
        progress.expect(1, model.size);
    }
}

impl Location {
    /// The models that a backup of `state` needs at this location. One that `store` lacks has the size 0.
    pub(crate) async fn needed_models(
        &self,
        state: &BackedUpState,
        store: &Store,
    ) -> Result<Vec<Content>, Failure> {
        let mut models = Vec::new();
        if self.kept_in.is_none() {
            for blake3 in needed_by(state.collections.iter().map(|it| &*it.meta.schema)) {
                let found = store.find_model(blake3).await?;
                models.push(found.unwrap_or(Content { size: 0, blake3 }));
            }
        }
        Ok(models)
    }

    /// Copies the models that are not `present`. One that turns out to be damaged gets the size 0.
    pub(crate) async fn copy_models(
        &self,
        models: &mut [Content],
        (store, present): (&Store, &Contents),
        writer: &ObjectWriter<'_>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        for model in models.iter_mut().filter(|it| it.size > 0) {
            let content = *model;
            if present.has(content) {
                progress.done(content.size);
                continue;
            }
            let put = |path| async move {
                store
                    .copy_model_to(content, self.place(&path), progress)
                    .await
            };
            match writer.write(content.blake3, put).await {
                Err(error) if crate::verify::is_of_object(&error) => {
                    tracing::warn!(%error, "a backup lacks a local model");
                    model.size = 0;
                }
                copied => copied?,
            }
            progress.done(0);
        }
        Ok(())
    }

    /// Copies those models of a collection back that `store` lacks.
    pub(crate) async fn restore_models(
        &self,
        backup: &Backup,
        meta: &CollectionMeta,
        store: &Store,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let models: Vec<Content> = backup.models_of(meta).filter(|it| it.size > 0).collect();
        expect_models(&models, progress);
        for model in models {
            if store.find_model(model.blake3).await? == Some(model) {
                progress.done(model.size);
                continue;
            }
            let path = self.object(model.blake3);
            match store
                .copy_model_from(self.place(&path), model, progress)
                .await
            {
                Err(error @ (StorageError::Damaged { .. } | StorageError::NotFound { .. })) => {
                    tracing::warn!(%error, "a collection is restored without its local model");
                }
                copied => copied?,
            }
            progress.done(0);
        }
        Ok(())
    }
}
