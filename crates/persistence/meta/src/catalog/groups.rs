//! DDL of resource groups.

use holdfast_types::Failure;

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{ResourceGroups, Txn, keys};

impl Catalog {
    /// Replaces the resource groups by the result of `f`.
    ///
    /// # Errors
    /// Any error of `f` or of the store.
    pub async fn update_resource_groups(
        &self,
        f: impl Fn(&ResourceGroups) -> Result<ResourceGroups, Failure> + Send + Sync,
    ) -> Result<(), Failure> {
        let _ddl = self.take_turn(&self.ddl).await?;
        let key = keys::RESOURCE_GROUPS;
        for _ in 0..ATTEMPTS_MAX {
            let (old, version) = match self.read::<ResourceGroups>(key).await? {
                Some((groups, version)) => (groups, Some(version)),
                None => (ResourceGroups::default(), None),
            };
            let new = f(&old)?;
            if new == old {
                return Ok(());
            }
            let txn = Txn::new().expect_unchanged(key, version.as_ref());
            if self.commit(put(txn, key, &new)?).await? {
                return Ok(());
            }
        }
        Err(changed_too_often("the list of resource groups"))
    }
}
