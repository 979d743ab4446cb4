//! What a site does with the topology of another.

use holdfast_meta::topology::Topology;
use holdfast_types::Failure;

use crate::Region;

impl Region {
    /// Takes the topology of another site into account.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn heard(&self, theirs: &Topology) -> Result<(), Failure> {
        let learning = self.catalog.update_topology(|ours| {
            let ours = ours.ok_or_else(|| Failure::invalid("this server has no other site"));
            let mut ours = ours?.clone();
            ours.learn(theirs);
            Ok(ours)
        });
        learning.await.map(drop)
    }
}
