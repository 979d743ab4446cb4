//! The disks of log-nodes that a cluster depends on, as one object.
//!
//! A bootstrap must know which disks to wait for, and which were retired.
//! Log-nodes register without the object store, so the active coordinator writes this after them. The
//! caller defines the keys.

use bytes::Bytes;

use super::{
    Mirror, Position,
    codec::{self, KeyChange, Keys},
    names,
};
use crate::StorageError;

impl Mirror {
    /// Writes what the metadata store says about the disks at this position, replacing what was
    /// written before.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn write_disks(
        &self,
        position: Position,
        keys: Vec<(String, Bytes)>,
    ) -> Result<(), StorageError> {
        let keys = keys.into_iter().map(|(key, value)| KeyChange {
            key,
            revision: position.revision,
            value: Some(value),
        });
        let bytes = codec::encode(&Keys {
            position,
            is_complete: true,
            server: None,
            keys: keys.collect(),
        });
        let name = names::disks(position.timeline, position.revision);
        self.store.put_named(&name, bytes).await?;
        for other in self.store.list_named(names::FOLDER).await? {
            if names::is_disks(&other) && other < name {
                self.store.delete_named(&other).await?;
            }
        }
        Ok(())
    }

    /// What was last written about the disks, in this timeline or a later one. `None` if there is no such
    /// object, or if it is damaged.
    ///
    /// # Errors
    /// The object store is unreachable.
    pub async fn read_disks(
        &self,
        timeline: u64,
    ) -> Result<Option<Vec<(String, Bytes)>>, StorageError> {
        let listed = self.store.list_named(names::FOLDER).await?;
        let newest = listed.into_iter().rfind(|name| names::is_disks(name));
        let Some(name) = newest.filter(|name| names::timeline_of(name) >= Some(timeline)) else {
            return Ok(None);
        };
        match codec::decode(&self.store.get_named(&name).await?) {
            Ok(Keys { keys, .. }) => {
                let keys = keys.into_iter();
                Ok(Some(keys.filter_map(|k| Some((k.key, k.value?))).collect()))
            }
            Err(problem) => {
                tracing::warn!(
                    name,
                    problem,
                    "the list of the disks of log-nodes is damaged: it is ignored"
                );
                Ok(None)
            }
        }
    }
}
