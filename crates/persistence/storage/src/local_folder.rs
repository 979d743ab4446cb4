//! An object store in a local folder, whose large writes don't hold up the log.
//!
//! A sync of the log waits for everything that was sent to the same disk before it. [`LocalFileSystem`]
//! syncs a file once, at its end, so every insert would wait for the whole file. [`LocalFolder`] writes
//! large objects itself and syncs them in steps, as `bytes_per_sync` does in `RocksDB`. It leaves all other
//! calls to the library.

pub(crate) mod leftovers;
mod staged;
#[cfg(test)]
mod tests;

use std::{
    fmt, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions,
    Result, UploadPart, local::LocalFileSystem, path::Path as Location,
};

use self::staged::{BYTES_PER_SYNC, IfExists, StagedFile};

/// Objects as files in a folder. A put is durable when it returns, and a subfolder is deleted with its
/// last file. The result of a large put has no `ETag`.
#[derive(Debug)]
pub struct LocalFolder {
    root: PathBuf,
    files: LocalFileSystem,
}

impl LocalFolder {
    /// Opens an existing folder. Blocks briefly.
    ///
    /// # Errors
    /// The folder does not exist or can't be read.
    pub fn open(root: &Path) -> Result<Self> {
        let files = LocalFileSystem::new_with_prefix(root)?;
        Ok(Self {
            root: root.canonicalize().map_err(store_error)?,
            files: files.with_automatic_cleanup(true).with_fsync(true),
        })
    }

    /// Returns the path of the file in which an object is stored.
    pub(crate) fn path_to_filesystem(&self, location: &Location) -> Result<PathBuf> {
        self.files.path_to_filesystem(location)
    }

    async fn start_upload(&self, location: &Location, if_exists: IfExists) -> Result<Upload> {
        let root = self.root.clone();
        let target = self.path_to_filesystem(location)?;
        let file = blocking(move || StagedFile::create(root, target)).await;
        Ok(Upload {
            file: Some(Arc::new(file.map_err(store_error)?)),
            location: location.clone(),
            if_exists,
            next_offset: 0,
        })
    }
}

impl fmt::Display for LocalFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for LocalFolder {
    async fn put_opts(
        &self,
        location: &Location,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        // The library also gets the options that files don't support, and refuses them.
        let in_steps = payload.content_length() > BYTES_PER_SYNC && options.attributes.is_empty();
        let if_exists = match options.mode {
            PutMode::Create if in_steps => IfExists::Fail,
            PutMode::Overwrite if in_steps => IfExists::Replace,
            _ => return self.files.put_opts(location, payload, options).await,
        };
        let mut upload = self.start_upload(location, if_exists).await?;
        if let Err(error) = upload.put_part(payload).await {
            upload.abort().await?;
            return Err(error);
        }
        upload.complete().await
    }

    async fn put_multipart_opts(
        &self,
        location: &Location,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        if !options.attributes.is_empty() {
            return self.files.put_multipart_opts(location, options).await;
        }
        let upload = self.start_upload(location, IfExists::Replace).await?;
        Ok(Box::new(upload))
    }

    async fn get_opts(&self, location: &Location, options: GetOptions) -> Result<GetResult> {
        self.files.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Location, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.files.get_ranges(location, ranges).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Location>>,
    ) -> BoxStream<'static, Result<Location>> {
        self.files.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Location>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.files.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Location>,
        offset: &Location,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.files.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Location>) -> Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Location, to: &Location, options: CopyOptions) -> Result<()> {
        self.files.copy_opts(from, to, options).await
    }

    async fn rename_opts(
        &self,
        from: &Location,
        to: &Location,
        options: RenameOptions,
    ) -> Result<()> {
        self.files.rename_opts(from, to, options).await
    }
}

/// A large object that is being written. Its file is deleted unless the upload is completed.
#[derive(Debug)]
struct Upload {
    /// `None` once the upload was completed or aborted. Parts share the file while they are written.
    file: Option<Arc<StagedFile>>,
    location: Location,
    if_exists: IfExists,
    next_offset: usize,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let file = self.file.clone();
        let offset = self.next_offset;
        self.next_offset += part.content_length();
        async move {
            let file = file.ok_or_else(|| store_error("the upload has ended"))?;
            let written = blocking(move || file.write_at(offset, &part)).await;
            written.map_err(store_error)
        }
        .boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let Some(file) = self.file.take().and_then(Arc::into_inner) else {
            return Err(store_error("the upload has ended, or has unfinished parts"));
        };
        let if_exists = self.if_exists;
        match blocking(move || file.publish(if_exists)).await {
            Ok(()) => Ok(PutResult {
                e_tag: None,
                version: None,
                extensions: object_store::Extensions::default(),
            }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(Error::AlreadyExists {
                    path: self.location.to_string(),
                    source: error.into(),
                })
            }
            Err(error) => Err(store_error(error)),
        }
    }

    async fn abort(&mut self) -> Result<()> {
        let file = self.file.take();
        Ok(tokio::task::spawn_blocking(move || drop(file)).await?)
    }
}

/// Runs file-system calls off the async threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn store_error(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic {
        store: "LocalFileSystem",
        source: source.into(),
    }
}
