//! A file that is read from any position.

use std::{
    collections::HashMap,
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
    sync::Arc,
};

use bytes::Bytes;
use object_store::{
    Error, GetOptions, GetRange, ObjectStore, ObjectStoreExt, path::Path as Location,
};
use tokio::runtime::Handle;

use crate::JsonOptions;

/// Maps column names to differently named fields. `None` excludes a column.
pub type ColumnMap = HashMap<String, Option<String>>;

/// An open file of the place that imports may read. Clones share it.
#[derive(Clone, Debug)]
pub struct Source {
    /// The name that the client gave.
    name: Arc<str>,
    bytes: u64,
    /// A fingerprint that changes when the file does.
    version: Arc<str>,
    content: Content,
    /// Maximum decompressed size, if the file is compressed.
    unpacked_bytes_max: u64,
    columns: Option<Arc<ColumnMap>>,
    pub(crate) json: Arc<JsonOptions>,
}

#[derive(Clone, Debug)]
enum Content {
    File(Arc<File>),
    Memory(Bytes),
    Object {
        bucket: Arc<dyn ObjectStore>,
        location: Location,
        /// The ETag that the object must still have when it is read.
        tag: Option<String>,
        runtime: Handle,
    },
}

impl Source {
    /// A file of this machine.
    ///
    /// # Errors
    /// The file is not a regular file.
    pub fn file(name: &str, file: File) -> io::Result<Self> {
        let found = file.metadata()?;
        if !found.is_file() {
            return Err(io::Error::other("it is not a file"));
        }
        let version = format!("{}.{}.{}", found.ino(), found.mtime(), found.mtime_nsec());
        Ok(Self {
            name: name.into(),
            bytes: found.len(),
            version: version.into(),
            content: Content::File(Arc::new(file)),
            unpacked_bytes_max: u64::MAX,
            columns: None,
            json: Arc::default(),
        })
    }

    /// Wraps a file that is in memory or mapped. `unpacked_bytes_max` limits its decompressed size.
    #[must_use]
    pub fn in_memory(name: &str, content: Bytes, unpacked_bytes_max: u64) -> Self {
        Self {
            name: name.into(),
            bytes: content.len() as u64,
            version: "".into(),
            content: Content::Memory(content),
            unpacked_bytes_max,
            columns: None,
            json: Arc::default(),
        }
    }

    /// The same file, for a caller that matches columns to fields itself. The schema then has no say in
    /// which rows and columns the file has, and all columns of a CSV file get distinct names.
    #[must_use]
    pub fn with_columns(self, columns: Arc<ColumnMap>) -> Self {
        Self {
            columns: Some(columns),
            ..self
        }
    }

    /// The same file, with options that apply if it is JSON and has [its columns named](Self::with_columns).
    #[must_use]
    pub fn with_json_options(self, json: Arc<JsonOptions>) -> Self {
        Self { json, ..self }
    }

    pub(crate) fn columns(&self) -> Option<&ColumnMap> {
        self.columns.as_deref()
    }

    /// The name under which a column is read, unless it is left out.
    pub(crate) fn field_for<'a>(&'a self, column: &'a str) -> Option<&'a str> {
        let changed = self.columns().and_then(|it| it.get(column));
        changed.map_or(Some(column), Option::as_deref)
    }

    /// An object of a bucket.
    pub(crate) fn object(
        name: &str,
        bucket: Arc<dyn ObjectStore>,
        location: Location,
    ) -> io::Result<Self> {
        let runtime = Handle::current();
        let found = runtime.block_on(bucket.head(&location)).map_err(explain)?;
        let version = match &found.e_tag {
            Some(tag) => tag.clone(),
            None => found.last_modified.timestamp_micros().to_string(),
        };
        Ok(Self {
            name: name.into(),
            bytes: found.size,
            version: version.into(),
            content: Content::Object {
                bucket,
                location,
                tag: found.e_tag,
                runtime,
            },
            unpacked_bytes_max: u64::MAX,
            columns: None,
            json: Arc::default(),
        })
    }

    /// Sets the limit on the file's decompressed size.
    pub(crate) fn unpacking_to(self, unpacked_bytes_max: u64) -> Self {
        Self {
            unpacked_bytes_max,
            ..self
        }
    }

    pub(crate) fn unpacked_bytes_max(&self) -> u64 {
        self.unpacked_bytes_max
    }

    /// The name that the client gave.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The size of the file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A fingerprint that changes when the file does.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Reads `length` bytes from `start` on, all of which the file must have.
    ///
    /// # Errors
    /// The file is too short, or can't be read.
    pub fn read_at(&self, start: u64, length: usize) -> io::Result<Bytes> {
        let end = start.checked_add(length as u64);
        let end = end.filter(|end| *end <= self.bytes).ok_or_else(|| {
            let problem = format!("it ends before byte {start} + {length}");
            io::Error::new(io::ErrorKind::UnexpectedEof, problem)
        })?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        match &self.content {
            Content::Memory(all) => Ok(all.slice(start as usize..end as usize)),
            Content::File(file) => {
                let mut read = vec![0; length];
                file.read_exact_at(&mut read, start)?;
                Ok(read.into())
            }
            Content::Object {
                bucket,
                location,
                tag,
                runtime,
            } => {
                let options = GetOptions {
                    range: Some(GetRange::Bounded(start..end)),
                    if_match: tag.clone(),
                    ..GetOptions::default()
                };
                let read = runtime
                    .block_on(async { bucket.get_opts(location, options).await?.bytes().await });
                read.map_err(explain)
            }
        }
    }
}

/// Distinguishes a problem with an object from a bucket that is temporarily unreachable.
fn explain(error: Error) -> io::Error {
    let kind = match &error {
        Error::NotFound { .. } => io::ErrorKind::NotFound,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            io::ErrorKind::PermissionDenied
        }
        Error::Precondition { .. } => {
            return io::Error::new(io::ErrorKind::InvalidData, "it was changed meanwhile");
        }
        _ => io::ErrorKind::NotConnected,
    };
    io::Error::new(kind, error)
}
