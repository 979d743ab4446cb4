//! What a test can do to the bucket.

use std::{collections::BTreeMap, fmt, io, path::Path, sync::Arc, time::SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::{Faults, Operation, objects::Objects, server};

/// The default name of a bucket.
pub const BUCKET: &str = "books";
/// An access key for clients.
pub const ACCESS_KEY: &str = "AKIATEST";
/// A secret key for clients.
pub const SECRET_KEY: &str = "a-secret-key-of-the-test";

pub(crate) type Hook = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) objects: Objects,
    /// The parts of unfinished uploads, by upload id.
    pub(crate) uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
    pub(crate) uploads_begun: u64,
    pub(crate) faults: Faults,
    pub(crate) requests: BTreeMap<Operation, usize>,
    pub(crate) on_delete: Option<Hook>,
}

/// A handle on a bucket and its faults. Only [`Self::serve`] needs a runtime.
#[derive(Clone)]
pub struct MockS3 {
    pub(crate) name: Arc<str>,
    pub(crate) state: Arc<Mutex<State>>,
}

impl fmt::Debug for MockS3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MockS3").field(&self.name).finish()
    }
}

impl Default for MockS3 {
    fn default() -> Self {
        Self::new()
    }
}

impl MockS3 {
    /// An empty bucket in memory, named [`BUCKET`].
    #[must_use]
    pub fn new() -> Self {
        Self::named(BUCKET)
    }

    /// An empty bucket in memory.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            state: Arc::default(),
        }
    }

    /// A bucket that outlives its process: each object is a file below `root/`[`BUCKET`]. Others
    /// may change the files at any time, but add or remove them only before this call.
    ///
    /// # Errors
    /// The folder can't be read.
    pub fn in_folder(root: &Path) -> io::Result<Self> {
        let this = Self::new();
        this.state.lock().objects = Objects::in_folder(root.join(BUCKET))?;
        Ok(this)
    }

    /// Serves this bucket, and those that clients create, until the future is dropped.
    ///
    /// # Panics
    /// The listener fails.
    pub async fn serve(self, listener: TcpListener) {
        Box::pin(server::serve(self, listener)).await;
    }

    /// The keys with a prefix, in order.
    #[must_use]
    pub fn list(&self, prefix: &str) -> Vec<String> {
        let state = self.state.lock();
        state
            .objects
            .list(prefix, "")
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// The bytes of an object.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Bytes> {
        let state = self.state.lock();
        state
            .objects
            .get(key)
            .map(|object| object.read(0..object.size))
    }

    /// When an object was written, by the server's clock.
    #[must_use]
    pub fn modified(&self, key: &str) -> Option<SystemTime> {
        Some(self.state.lock().objects.get(key)?.modified)
    }

    /// Writes an object.
    pub fn put(&self, key: &str, bytes: impl Into<Bytes>) {
        self.state.lock().objects.put(key, bytes.into(), None);
    }

    /// Flips a bit in the middle of an object, and keeps its date and ETag. Returns `false` if the
    /// object is missing or empty.
    pub fn damage(&self, key: &str) -> bool {
        self.state.lock().objects.damage(key)
    }

    /// Removes an object, without calling the hook. Returns whether it existed.
    pub fn remove(&self, key: &str) -> bool {
        self.state.lock().objects.remove(key)
    }

    /// Removes all objects.
    pub fn wipe(&self) {
        self.restore(&Self::new());
    }

    /// The total size of all objects, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        let state = self.state.lock();
        state
            .objects
            .list("", "")
            .map(|(_, object)| object.size as u64)
            .sum()
    }

    /// A copy of the objects at this instant, with their dates, and without faults or hook.
    #[must_use]
    pub fn fork(&self) -> Self {
        let fork = Self::named(&self.name);
        fork.restore(self);
        fork
    }

    /// Replaces the objects by those of another bucket.
    pub fn restore(&self, other: &Self) {
        let mut copy = Objects::default();
        copy.replace(&other.state.lock().objects);
        let mut state = self.state.lock();
        state.objects.replace(&copy);
        state.uploads.clear();
    }

    /// The number of requests so far, including those that failed.
    #[must_use]
    pub fn requests(&self) -> usize {
        self.state.lock().requests.values().sum()
    }

    /// The number of requests of one kind.
    #[must_use]
    pub fn count(&self, operation: Operation) -> usize {
        *self.state.lock().requests.get(&operation).unwrap_or(&0)
    }

    /// Calls `hook` with the key before a client deletes an object. It may use this handle.
    pub fn on_delete(&self, hook: impl Fn(&str) + Send + Sync + 'static) {
        self.state.lock().on_delete = Some(Arc::new(hook));
    }

    /// The faults in force.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.state.lock().faults
    }

    /// Replaces the faults, for the requests that arrive from here on.
    pub fn set_faults(&self, faults: Faults) {
        self.state.lock().faults = faults;
    }
}
