//! Manifests of another site that may be in the store without their pointer.
//!
//! A standby site leaves versions out, so a manifest that it receives looks like a commit that the
//! metadata store has lost, until the pointer follows. A key that is put first tells the two apart.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_meta::{MetaError, MetaStore, Txn};
use holdfast_types::CollectionId;

use super::{LoadError, Manifests};
use crate::{ObjectPath, paths::ObjectName};

/// Prefix of the keys that announce manifests. The path of the manifest follows.
const ANNOUNCED: &str = "coordinator/announced/";

/// Returns the paths of all announced manifests. Call it after listing the objects and before
/// reading the pointers.
pub(super) async fn list(meta: &dyn MetaStore) -> Result<BTreeSet<String>, MetaError> {
    let items = meta.range(ANNOUNCED).await?.items;
    let paths = items.iter().filter_map(|it| it.key.strip_prefix(ANNOUNCED));
    Ok(paths.map(str::to_owned).collect())
}

impl Manifests {
    /// Announces a manifest of another site before it is written, if it leaves versions out.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn announce(&self, path: &ObjectPath) -> Result<(), LoadError> {
        let ObjectName::Manifest { shard, version, .. } = path.name() else {
            return Ok(());
        };
        // A pointer that can't be read is about to be replaced.
        if !self
            .version(shard)
            .await
            .is_ok_and(|ours| version <= ours.next())
        {
            let put = Txn::new().put(format!("{ANNOUNCED}{path}"), Bytes::new());
            self.meta.txn(put).await.map(drop)?;
        }
        Ok(())
    }

    /// Forgets the announced manifests that their pointers have reached. Deletes the others if this
    /// site has become the primary of their collection: a bootstrap would prefer them to its commits.
    /// They stay announced, because a put may land late.
    ///
    /// # Errors
    /// A store fails, or a pointer is damaged.
    pub async fn tidy_announced(
        &self,
        is_primary_of: &(dyn Fn(CollectionId) -> bool + Sync),
    ) -> Result<(), LoadError> {
        for name in list(&*self.meta).await? {
            let Ok(path) = ObjectPath::parse(&name) else {
                continue;
            };
            let ObjectName::Manifest { shard, version, .. } = path.name() else {
                continue;
            };
            if self.version(shard).await? >= version || self.is_dropped(shard.collection).await? {
                let delete = Txn::new().delete(format!("{ANNOUNCED}{path}"));
                self.meta.txn(delete).await.map(drop)?;
            } else if is_primary_of(shard.collection) {
                // A replaced coordinator, whose topology may be old, fails here.
                self.meta.txn(Txn::new()).await.map(drop)?;
                self.store.delete(&path).await?;
            }
        }
        Ok(())
    }
}
