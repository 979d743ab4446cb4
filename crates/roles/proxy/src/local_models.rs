//! Puts the local models of existing functions into the object store, where backups and other nodes find them.

use std::{collections::HashSet, time::Duration};

use holdfast_types::Code;

use crate::Proxy;

/// The shortest time between two looks at the catalog.
const PAUSE: Duration = Duration::from_secs(2);

impl Proxy {
    /// Stores each model that a function names and that this process has in its folder, unless the store has
    /// an intact copy. A function from an earlier release, or from a backup without its model, needs that.
    /// Runs until it is dropped.
    pub async fn store_local_models(self) {
        let mut checked = HashSet::new();
        loop {
            let snapshot = self.snapshot();
            let metas: Vec<_> = snapshot.collections().collect();
            let mut must_retry = false;
            for function in metas.iter().flat_map(|meta| &meta.schema.functions) {
                let Some(hash) = function.param("model_hash") else {
                    continue;
                };
                if checked.contains(hash) {
                    continue;
                }
                if let Err(error) = self.models.store_local_model(function).await {
                    tracing::warn!(hash, %error, "a local model can't be put into the store");
                    if error.code != Code::InvalidArgument {
                        must_retry = true;
                        continue;
                    }
                }
                checked.insert(hash.to_owned());
            }
            let revision = snapshot.revision();
            drop(snapshot);
            if !must_retry {
                drop(self.catalog.wait_for_newer(revision).await);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
