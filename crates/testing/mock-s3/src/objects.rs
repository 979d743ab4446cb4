//! The objects of a bucket, in memory or in files.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    ops::{Bound, Range},
    os::unix::fs::FileExt,
    path::PathBuf,
    time::SystemTime,
};

use bytes::Bytes;

#[derive(Clone)]
enum Content {
    Memory(Bytes),
    File(PathBuf),
}

#[derive(Clone)]
pub(crate) struct Object {
    content: Content,
    pub(crate) size: usize,
    pub(crate) etag: String,
    pub(crate) modified: SystemTime,
    /// The storage class; `None` for the standard class.
    pub(crate) class: Option<String>,
}

/// Computes an ETag, which depends only on the object's bytes, as in S3.
pub(crate) fn etag(bytes: &[u8]) -> String {
    format!("\"{}\"", &blake3::hash(bytes).to_hex()[..32])
}

impl Object {
    fn new(bytes: Bytes, modified: SystemTime, class: Option<String>) -> Self {
        Self {
            size: bytes.len(),
            etag: etag(&bytes),
            content: Content::Memory(bytes),
            modified,
            class,
        }
    }

    pub(crate) fn read(&self, range: Range<usize>) -> Bytes {
        match &self.content {
            Content::Memory(bytes) => bytes.slice(range),
            Content::File(path) => {
                let mut bytes = vec![0; range.len()];
                File::open(path)
                    .and_then(|file| file.read_exact_at(&mut bytes, range.start as u64))
                    .expect("the file of an object can be read");
                bytes.into()
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Objects {
    by_key: BTreeMap<String, Object>,
    folder: Option<PathBuf>,
}

impl Objects {
    pub(crate) fn in_folder(folder: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        let mut by_key = BTreeMap::new();
        let mut prefixes = vec![String::new()];
        while let Some(prefix) = prefixes.pop() {
            for entry in fs::read_dir(folder.join(&prefix))? {
                let entry = entry?;
                let path = entry.path();
                let metadata = entry.metadata()?;
                let key = format!("{prefix}{}", entry.file_name().display());
                if metadata.is_dir() {
                    prefixes.push(key + "/");
                } else {
                    let mut object =
                        Object::new(fs::read(&path)?.into(), metadata.modified()?, None);
                    object.content = Content::File(path);
                    by_key.insert(key, object);
                }
            }
        }
        Ok(Self {
            by_key,
            folder: Some(folder),
        })
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Object> {
        self.by_key.get(key)
    }

    /// The objects with a prefix whose keys are greater than `after`.
    pub(crate) fn list(
        &self,
        prefix: &str,
        after: &str,
    ) -> impl Iterator<Item = (&String, &Object)> {
        let start = if after < prefix {
            Bound::Included(prefix)
        } else {
            Bound::Excluded(after)
        };
        let later = self.by_key.range::<str, _>((start, Bound::Unbounded));
        later.take_while(move |(key, _)| key.starts_with(prefix))
    }

    #[expect(clippy::disallowed_methods, reason = "a bucket has its own clock")]
    pub(crate) fn put(&mut self, key: &str, bytes: Bytes, class: Option<&str>) -> &Object {
        let class = class
            .filter(|class| *class != "STANDARD")
            .map(str::to_owned);
        self.insert(key, Object::new(bytes, SystemTime::now(), class));
        &self.by_key[key]
    }

    fn insert(&mut self, key: &str, mut object: Object) {
        let bytes = object.read(0..object.size);
        object.content = match &self.folder {
            None => Content::Memory(bytes),
            Some(folder) => {
                // The file is written under another name and renamed, so that a kill leaves no
                // partial object.
                let path = folder.join(key);
                let staged = folder.with_extension("staged");
                fs::create_dir_all(path.parent().unwrap_or(folder))
                    .and_then(|()| fs::write(&staged, bytes))
                    .and_then(|()| fs::rename(&staged, &path))
                    .expect("the file of an object can be written");
                Content::File(path)
            }
        };
        self.by_key.insert(key.to_owned(), object);
    }

    pub(crate) fn damage(&mut self, key: &str) -> bool {
        let Some(mut object) = self.get(key).filter(|object| object.size > 0).cloned() else {
            return false;
        };
        let mut bytes = object.read(0..object.size).to_vec();
        bytes[object.size / 2] ^= 0x10;
        object.content = Content::Memory(bytes.into());
        self.insert(key, object);
        true
    }

    pub(crate) fn remove(&mut self, key: &str) -> bool {
        let removed = self.by_key.remove(key).map(|object| object.content);
        if let Some(Content::File(path)) = &removed {
            fs::remove_file(path).expect("the file of an object can be removed");
        }
        removed.is_some()
    }

    pub(crate) fn replace(&mut self, other: &Self) {
        while let Some(key) = self.by_key.keys().next().cloned() {
            self.remove(&key);
        }
        for (key, object) in &other.by_key {
            self.insert(key, object.clone());
        }
    }
}
