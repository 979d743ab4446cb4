//! Objects that this process still needs, whatever the manifests say.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{Manifest, ObjectPath};

/// The pinned objects. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Pins(Arc<Mutex<Pinned>>);

#[derive(Debug, Default)]
struct Pinned {
    counts: HashMap<ObjectPath, usize>,
    /// The objects that lost their last pin since the collector began its last pass.
    released: HashSet<ObjectPath>,
}

/// Keeps objects from being collected until it is dropped.
#[derive(Debug)]
#[must_use = "the objects are unpinned when this is dropped"]
pub struct Pin {
    pins: Pins,
    paths: Vec<ObjectPath>,
}

impl Pins {
    /// Pins every object that a manifest names. The manifest must be retained at this moment: an
    /// object that is already being deleted can't be pinned.
    pub fn manifest(&self, manifest: &Manifest) -> Pin {
        self.objects(manifest.paths().cloned().collect())
    }

    /// Pins objects, such as those that a job has written but not committed.
    pub fn objects(&self, paths: Vec<ObjectPath>) -> Pin {
        let mut pinned = self.0.lock();
        for path in &paths {
            *pinned.counts.entry(path.clone()).or_default() += 1;
        }
        Pin {
            pins: self.clone(),
            paths,
        }
    }

    /// All pinned objects.
    #[must_use]
    pub fn all(&self) -> Vec<ObjectPath> {
        self.0.lock().counts.keys().cloned().collect()
    }

    /// Records that the collector begins a pass. Returns the objects that were unpinned since the
    /// previous pass began.
    pub(super) fn begin_pass(&self) -> HashSet<ObjectPath> {
        std::mem::take(&mut self.0.lock().released)
    }

    /// Whether an object was pinned at any moment of the pass. A pin is dropped once a manifest names
    /// its objects, and the pass may have read the pointers before that.
    pub(super) fn held_during_pass(&self, path: &ObjectPath) -> bool {
        let Pinned { counts, released } = &*self.0.lock();
        counts.contains_key(path) || released.contains(path)
    }
}

impl Pin {
    /// The pinned objects.
    #[must_use]
    pub fn paths(&self) -> &[ObjectPath] {
        &self.paths
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pinned = self.pins.0.lock();
        for path in &self.paths {
            if let Some(count) = pinned.counts.get_mut(path) {
                *count -= 1;
                if *count == 0 {
                    pinned.counts.remove(path);
                    pinned.released.insert(path.clone());
                }
            }
        }
    }
}
