//! Reads and changes what a bootstrapped server remembers of its source.

use holdfast_types::Failure;

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{Txn, TxnOutcome, keys, origin::Origin, topology::Topology};

impl Catalog {
    /// Returns what this server remembers of the server that it was bootstrapped from, or the
    /// default if there is none.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn origin(&self) -> Result<Origin, Failure> {
        let read = self.read::<Origin>(keys::ORIGIN).await?;
        Ok(read.map(|(origin, _)| origin).unwrap_or_default())
    }

    /// Checks that this server may add or delete backups at a location.
    ///
    /// # Errors
    /// `InvalidArgument` if the server is isolated and the location belongs to its source; any
    /// error of the store.
    pub async fn check_may_write_to(&self, location: &str) -> Result<(), Failure> {
        self.origin().await?.check_may_write_to(location)
    }

    /// Changes the origin and the topology together, if the server has both. `change` may be called
    /// several times. The snapshot has the topology when this returns.
    ///
    /// # Errors
    /// Any error of `change` or of the store.
    pub async fn update_origin(
        &self,
        change: impl Fn(&mut Origin, &mut Topology) -> Result<(), Failure> + Send + Sync,
    ) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let origin = self.read::<Origin>(keys::ORIGIN).await?;
            let topology = self.read::<Topology>(keys::TOPOLOGY).await?;
            let Some(((origin, of_origin), (topology, of_topology))) = origin.zip(topology) else {
                return Ok(());
            };
            let mut new = (origin.clone(), topology.clone());
            change(&mut new.0, &mut new.1)?;
            if new == (origin, topology) {
                return self.wait_for_revision(of_topology.mod_revision).await;
            }
            let txn = Txn::new()
                .expect_unchanged(keys::ORIGIN, Some(&of_origin))
                .expect_unchanged(keys::TOPOLOGY, Some(&of_topology));
            let txn = put(put(txn, keys::ORIGIN, &new.0)?, keys::TOPOLOGY, &new.1)?;
            if let TxnOutcome::Done { revision } = self.store.txn(txn).await? {
                return self.wait_for_revision(revision).await;
            }
        }
        Err(changed_too_often("the topology"))
    }
}
