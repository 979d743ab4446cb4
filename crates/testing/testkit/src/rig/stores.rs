//! The objects of a rig, as a local folder or as a bucket behind a cache.

use std::sync::Arc;

use holdfast_storage::{CacheOptions, Manifests, Store, testing::FaultyStore};

use super::Rig;

impl Rig {
    /// Components for a query-node that reads the objects remotely, with its own faults, and caches
    /// them in a folder of this name.
    ///
    /// # Panics
    /// If the store does not open.
    #[must_use]
    pub fn remote_query_components(
        &self,
        name: &str,
    ) -> (holdfast_query_node::Components, Arc<FaultyStore>) {
        let (_, faulty) = self.open_store();
        let store = self.remote_store(&faulty, name, 1 << 30);
        let meta = Arc::clone(&self.meta) as _;
        let components = holdfast_query_node::Components {
            manifests: Arc::new(Manifests::new(meta, Arc::clone(&store))),
            store,
            ..self.query_components.clone()
        };
        (components, faulty)
    }

    pub(super) fn remote_store(
        &self,
        bucket: &Arc<FaultyStore>,
        name: &str,
        bytes_max: u64,
    ) -> Arc<Store> {
        let folder = self.dir.path().join(name);
        let store = Store::new(Arc::clone(bucket) as _, &CacheOptions { folder, bytes_max });
        Arc::new(store.expect("the store opens"))
    }

    pub(super) fn open_store(&self) -> (Arc<Store>, Arc<FaultyStore>) {
        let mut faulty = None;
        let store = Store::open_local_through(&self.dir.path().join("objects"), |files| {
            let layer = FaultyStore::new(files);
            faulty = Some(Arc::clone(&layer));
            layer
        });
        let store = Arc::new(store.expect("the store opens"));
        (store, faulty.expect("the layer was made"))
    }
}
