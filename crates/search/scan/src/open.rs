//! Opens the segment of a manifest entry, with its deletes.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_segment::{IndexFile, SealedSegment, SegmentFile};
use holdfast_storage::{FileEntry, ObjectInfo, Readers, SegmentEntry, Store};
use holdfast_types::{Code, Failure, FileRole};

use crate::build_of_file;

/// Mapped files whose hashes differ from the manifest, each with its manifest entry.
#[derive(Debug, Default)]
pub struct MappedObjects(Vec<(ObjectInfo, Bytes)>);

impl MappedObjects {
    /// Maps an object, and records it if its hash differs from the manifest's.
    async fn map(
        &mut self,
        store: &Store,
        object: &ObjectInfo,
        readers: Readers,
    ) -> Result<Bytes, Failure> {
        let (bytes, has_hash) = store.map_hashed(object, readers).await?;
        if !has_hash {
            self.0.push((object.clone(), bytes.clone()));
        }
        Ok(bytes)
    }

    /// Checks that the files are the objects that the manifest lists. Call it after the files were
    /// opened, because opening finds the exact location of any damage.
    ///
    /// # Errors
    /// A file is not the object that the manifest lists: a damaged disk or a person replaced it.
    pub fn check(&self) -> Result<(), Failure> {
        self.0
            .iter()
            .try_for_each(|(object, bytes)| object.check(bytes).map_err(Failure::from))
    }
}

/// The index files of a segment.
#[derive(Debug, Default)]
pub struct IndexFiles {
    files: Vec<IndexFile>,
    mapped: MappedObjects,
}

impl IndexFiles {
    /// The files, and the objects to check them against.
    #[must_use]
    pub fn into_parts(self) -> (Vec<IndexFile>, MappedObjects) {
        (self.files, self.mapped)
    }
}

/// Opens a segment with the given indexes. It has the deletes and updates of its own files only;
/// [`crate::apply_delete_logs`] adds the later ones.
///
/// # Errors
/// A file is missing, damaged or unreachable.
pub async fn open_segment(
    store: &Store,
    pool: &CpuPool,
    entry: &SegmentEntry,
    meta: &CollectionMeta,
    indexes: IndexFiles,
) -> Result<Arc<SealedSegment>, Failure> {
    let IndexFiles {
        files: indexes,
        mut mapped,
    } = indexes;
    let mut files = Vec::with_capacity(entry.files.len());
    // Vectors first: opening reads the other files again, so they should still be in the page cache.
    let mut entries: Vec<&FileEntry> = entry.files.iter().collect();
    entries.sort_by_key(|file| !matches!(file.role, FileRole::Vector(_)));
    for file in entries {
        // Vectors of a field that was dropped later are not needed.
        if let FileRole::Vector(field) = file.role
            && meta.schema.field_by_id(field).is_none()
        {
            continue;
        }
        files.push(map_noting(store, file, meta, &mut mapped).await?);
    }
    let id = entry.id;
    let partition = entry.partition;
    let schema = Arc::clone(&meta.schema);
    let segment = pool
        .run(move || {
            let segment = if mapped.0.is_empty() {
                SealedSegment::open_hashed(id, partition, schema, files, indexes)?
            } else {
                SealedSegment::open(id, partition, schema, files, indexes)?
            };
            mapped.check()?;
            Ok::<_, Failure>(segment)
        })
        .await??;
    check_saved_bytes(entry, &segment)?;
    Ok(Arc::new(segment))
}

/// Checks that no file decompresses to more than its manifest says, because merges and index builds
/// reserve their memory by the manifest.
fn check_saved_bytes(entry: &SegmentEntry, segment: &SealedSegment) -> Result<(), Failure> {
    for &(role, saved) in &segment.stats().saved_bytes {
        if let Some(file) = entry
            .file(role)
            .filter(|_| saved > entry.bytes_saved_in(role))
        {
            let path = &file.object.path;
            let problem = format!("{path} decompresses to more bytes than its manifest says");
            return Err(Failure::new(Code::Corrupt, problem));
        }
    }
    Ok(())
}

/// Opens a segment without indexes, for work that must get done whatever the size of the cache. If the
/// files do not fit into it, they are read from temporary files.
///
/// # Errors
/// As [`open_segment`]; or the local disk is too full.
pub async fn open_any_size(
    store: &Store,
    pool: &CpuPool,
    entry: &SegmentEntry,
    meta: &CollectionMeta,
) -> Result<Arc<SealedSegment>, Failure> {
    let uncached = match open_segment(store, pool, entry, meta, IndexFiles::default()).await {
        Ok(segment) => return Ok(segment),
        Err(failure) => uncached_after(store, failure)?,
    };
    open_segment(&uncached, pool, entry, meta, IndexFiles::default()).await
}

/// Maps one file, from a temporary copy if it does not fit into the cache. See [`Store::map`] for what
/// the caller must check.
///
/// # Errors
/// The file is missing, damaged or unreachable; or the local disk is too full.
pub async fn map_any_size(
    store: &Store,
    object: &ObjectInfo,
    readers: Readers,
) -> Result<Bytes, Failure> {
    let uncached = match store.map_for(object, readers).await {
        Ok(bytes) => return Ok(bytes),
        Err(error) => uncached_after(store, error.into())?,
    };
    Ok(uncached.map_for(object, readers).await?)
}

/// Returns a store that bypasses the cache, for retrying segments that failed to open because the
/// cache was full. All their files then bypass it, which leaves the remaining space to reads.
///
/// # Errors
/// Returns `failure` itself if it is not about space in the cache.
pub fn uncached_after(store: &Store, failure: Failure) -> Result<Store, Failure> {
    let is_full = failure.code == Code::QuotaExceeded;
    store.uncached().filter(|_| is_full).ok_or(failure)
}

pub(crate) async fn map_file(
    store: &Store,
    file: &FileEntry,
    meta: &CollectionMeta,
) -> Result<SegmentFile, Failure> {
    map_noting(store, file, meta, &mut MappedObjects::default()).await
}

async fn map_noting(
    store: &Store,
    file: &FileEntry,
    meta: &CollectionMeta,
    mapped: &mut MappedObjects,
) -> Result<SegmentFile, Failure> {
    let readers = if is_checked_while_read(file.role, meta) {
        Readers::Checking
    } else {
        Readers::Trusting
    };
    let bytes = mapped.map(store, &file.object, readers).await?;
    Ok(SegmentFile {
        role: file.role,
        name: file.object.path.to_string(),
        bytes,
    })
}

/// Whether the file's readers bounds-check every offset that they follow. Arrow arrays of strings
/// and lists do not: they trust the check made when the file was opened. The offsets of vector
/// arrays are copied at that time.
fn is_checked_while_read(role: FileRole, meta: &CollectionMeta) -> bool {
    match role {
        FileRole::Keys | FileRole::Deletes | FileRole::Namespaces | FileRole::Centroids => true,
        FileRole::Vector(field) => {
            let field = meta.schema.field_by_id(field);
            field.is_some_and(|field| field.data_type.element_or_self().is_dense_vector())
        }
        FileRole::Columns | FileRole::Updates => false,
    }
}

/// Checks that none of the segment's mapped files was lost during a read. Call it after reading,
/// and before returning or storing any result.
///
/// # Errors
/// `Conflict`: a file was lost while it was in use. Opening the segment again either succeeds or
/// names the file.
pub fn check_intact(segment: &SealedSegment) -> Result<(), Failure> {
    match damaged_file(segment) {
        None => Ok(()),
        Some(name) => Err(Failure::new(
            Code::Conflict,
            format!("{name} could not be read any more while it was in use"),
        )),
    }
}

/// Name of a file of the segment that was lost while it was in use.
#[must_use]
pub fn damaged_file(segment: &SealedSegment) -> Option<&str> {
    let mut files = segment.files();
    let damaged = files.find(|(_, bytes)| holdfast_storage::is_damaged(bytes));
    damaged.map(|(name, _)| name)
}

/// The index files of a segment, except those whose definition was dropped.
///
/// # Errors
/// A file is missing or unreachable, or the catalog holds an invalid definition.
pub async fn index_files(
    store: &Store,
    entry: &SegmentEntry,
    meta: &CollectionMeta,
) -> Result<IndexFiles, Failure> {
    let mut indexes = IndexFiles::default();
    for index in &entry.indexes {
        let Some(build) = build_of_file(index, meta)? else {
            continue;
        };
        let bytes = indexes.mapped.map(store, &index.object, Readers::Checking);
        let bytes = bytes.await?;
        indexes.files.push(IndexFile {
            index: index.index,
            field: index.field,
            build,
            name: index.object.path.to_string(),
            bytes,
        });
    }
    Ok(indexes)
}
