//! Small requests to a backup location, with errors that name it.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_storage::StorageError;
use holdfast_types::{Code, Failure};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, path::Path};

use crate::Location;

/// Maximum size of a document or manifest, in bytes.
const DOCUMENT_BYTES_MAX: u64 = 1 << 30;

impl Location {
    /// Writes an object that must not exist.
    ///
    /// # Errors
    /// `Conflict` if it exists.
    pub(crate) async fn create(&self, path: &Path, bytes: Bytes) -> Result<(), Failure> {
        let put = |mode| {
            let options = PutOptions::from(mode);
            let payload = bytes.clone().into();
            self.objects.put_opts(path, payload, options)
        };
        let done = match put(PutMode::Create).await {
            Err(object_store::Error::NotImplemented { .. }) => {
                if self.exists(path).await? {
                    return Err(StorageError::AlreadyExists {
                        path: path.to_string(),
                    }
                    .into());
                }
                put(PutMode::Overwrite).await
            }
            done => done,
        };
        done.map(drop).map_err(|e| self.failed("put", path, e))
    }

    /// Writes an object, or replaces it.
    pub(crate) async fn put(&self, path: &Path, bytes: Bytes) -> Result<(), Failure> {
        self.try_put(path, bytes).await.map_err(|e| self.failure(e))
    }

    /// Like [`Self::put`], for callers that look at the cause of an error.
    pub(crate) async fn try_put(&self, path: &Path, bytes: Bytes) -> Result<(), StorageError> {
        let done = self.objects.put(path, bytes.into()).await;
        done.map(drop)
            .map_err(|e| StorageError::of_store("put", path, e))
    }

    pub(crate) async fn remove(&self, path: &Path) -> Result<(), Failure> {
        self.remove_all(vec![path.clone()]).await
    }

    /// Deletes objects. Missing ones are not an error.
    pub(crate) async fn remove_all(&self, paths: Vec<Path>) -> Result<(), Failure> {
        let paths = stream::iter(paths.into_iter().map(Ok)).boxed();
        let mut removed = self.objects.delete_stream(paths);
        while let Some(outcome) = removed.next().await {
            match outcome {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(e) => return Err(self.failed("delete", &Path::default(), e)),
            }
        }
        Ok(())
    }

    /// When an object was written, by the location's clock, in Unix milliseconds.
    pub(crate) async fn written_ms(&self, path: &Path) -> Result<Option<i64>, Failure> {
        match self.objects.head(path).await {
            Ok(found) => Ok(Some(found.last_modified.timestamp_millis())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(self.failed("head", path, e)),
        }
    }

    pub(crate) async fn list(&self, folder: &Path) -> Result<Vec<ObjectMeta>, Failure> {
        match self.objects.list(Some(folder)).try_collect().await {
            // A folder exists only while it has files.
            Err(object_store::Error::NotFound { .. }) => Ok(Vec::new()),
            listed => listed.map_err(|e| self.failed("list", folder, e)),
        }
    }

    pub(crate) async fn exists(&self, path: &Path) -> Result<bool, Failure> {
        Ok(self.written_ms(path).await?.is_some())
    }

    /// Whether the first byte of an object can be read.
    pub(crate) async fn is_readable(&self, path: &Path) -> Result<bool, Failure> {
        use object_store::Error::{NotFound, NotSupported};
        match self.objects.get_range(path, 0..1).await {
            Ok(_) => Ok(true),
            Err(NotFound { .. } | NotSupported { .. }) => Ok(false),
            Err(e) => Err(self.failed("get", path, e)),
        }
    }

    /// A small object, if it exists.
    ///
    /// # Errors
    /// `Unsupported` if the object is in archival storage; or the location is unreachable.
    pub(crate) async fn get(&self, path: &Path) -> Result<Option<Bytes>, Failure> {
        let failed = |e| self.failed("get", path, e);
        let found = match self.objects.get(path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(failed)?,
        };
        if found.meta.size > DOCUMENT_BYTES_MAX {
            let problem = format!("no document has {} bytes", found.meta.size);
            return Err(StorageError::damaged(path, problem).into());
        }
        found.bytes().await.map(Some).map_err(failed)
    }

    pub(crate) fn failed(
        &self,
        operation: &'static str,
        path: &Path,
        e: object_store::Error,
    ) -> Failure {
        self.failure(StorageError::of_store(operation, path, e))
    }

    /// Converts a storage error into a failure of this location. Reading an object in archival
    /// storage is `Unsupported`, because retrying does not help.
    pub(crate) fn failure(&self, error: StorageError) -> Failure {
        if let StorageError::Unavailable { path, source, .. } = &error
            && let Some(object_store::Error::NotSupported { source }) = source.downcast_ref()
        {
            let archived = Failure::new(Code::Unsupported, format!("object {path}: {source}"));
            return archived.within(self.name());
        }
        Failure::from(error).within(self.name())
    }
}
