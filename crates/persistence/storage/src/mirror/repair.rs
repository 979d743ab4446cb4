//! Verifies the mirror against the metadata store, and writes it again from there.

use futures::{StreamExt, stream};
use holdfast_meta::{Range, format_level::cluster_id_in, keys};

use super::{
    KeyChange, LOG_NODES, Mirror, Position, is_mirrored,
    names::{FOLDER, Name},
    read::READS,
};
use crate::{StorageError, second_bucket::is_about_first_store, timeline::ServerId};

/// Prefixes of the keys whose loss is looked for.
const COMPARED: [&str; 5] = [
    keys::KEYRINGS,
    keys::DATABASES,
    keys::COLLECTIONS,
    keys::SCHEDULES,
    "access/",
];

impl Mirror {
    /// Returns the name and problem of each damaged object of a timeline. If none is damaged but a
    /// change up to `present` is missing, reports the folder instead; that change may still be on
    /// its way.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn verify(
        &self,
        timeline: u64,
        present: &Range,
    ) -> Result<Vec<(String, String)>, StorageError> {
        let mut names = self.names().await?;
        let mut damaged = Vec::new();
        names.retain(|name| name.timeline == timeline);
        let server = server_of(present);
        let mut loads = Vec::new();
        for name in &names {
            loads.push(async move { (name, self.load(name, server).await.map(drop)) });
        }
        let mut loads = stream::iter(loads).buffered(READS);
        while let Some((name, loaded)) = loads.next().await {
            match loaded {
                Ok(()) | Err(StorageError::NotFound { .. }) => {}
                Err(error @ StorageError::Damaged { .. }) => {
                    damaged.push((name.to_string(), error.to_string()));
                }
                Err(error) => return Err(error),
            }
        }
        if !damaged.is_empty() {
            return Ok(damaged);
        }
        let is_whole = self.last_changes().await?.is_some_and(|all| {
            let is_compared = |key: &str| COMPARED.iter().any(|prefix| key.starts_with(prefix));
            let has_puts = present
                .items
                .iter()
                .filter(|item| is_compared(&item.key))
                .all(|item| {
                    let last = all.last.get(&item.key).map_or(0, |change| change.revision);
                    last.max(all.copied) >= item.mod_revision
                });
            let has_deletes = all
                .last
                .values()
                .filter(|change| is_compared(&change.key))
                .all(|change| {
                    change.value.is_none()
                        || change.revision > present.revision
                        || present
                            .items
                            .binary_search_by(|item| item.key.cmp(&change.key))
                            .is_ok()
                });
            all.position.timeline > timeline
                || all.position.timeline == timeline && has_puts && has_deletes
        });
        if !is_whole {
            damaged.push((
                format!("{FOLDER}/"),
                format!("an object with schemas is missing in {FOLDER}/"),
            ));
        }
        Ok(damaged)
    }

    /// Writes `present` as a complete copy, and deletes the damaged `object` that [`Self::verify`]
    /// reported. Returns `false` and does nothing if `present` is older than the object.
    ///
    /// # Errors
    /// The store fails.
    pub async fn repair(
        &self,
        timeline: u64,
        present: &Range,
        object: &str,
        is_second_bucket: bool,
    ) -> Result<bool, StorageError> {
        let name = Name::parse(object);
        let revision = present.revision;
        if name.is_some_and(|name| name.revision > revision) {
            return Ok(false);
        }
        let items = present
            .items
            .iter()
            .filter(|item| is_mirrored(&item.key) || item.key.starts_with(LOG_NODES));
        let items = items.filter(|item| !is_second_bucket || !is_about_first_store(&item.key));
        let keys = items.map(|item| KeyChange {
            key: item.key.clone(),
            revision: item.mod_revision,
            value: Some(item.value.clone()),
        });
        let keys = keys.collect();
        self.write_complete(Position { timeline, revision }, keys)
            .await?;
        // The new copy may have the same name.
        if let Some(name) = name
            && matches!(
                self.load(&name, server_of(present)).await,
                Err(StorageError::Damaged { .. })
            )
        {
            self.store.delete_named(object).await?;
        }
        Ok(true)
    }

    /// Returns the names of the objects in the timeline of `at` that have a later revision.
    pub(crate) async fn names_after(&self, at: Position) -> Result<Vec<String>, StorageError> {
        let mut names = self.names().await?;
        names.retain(|name| name.timeline == at.timeline && name.revision > at.revision);
        Ok(names.iter().map(Name::to_string).collect())
    }
}

fn server_of(present: &Range) -> Option<ServerId> {
    let id = present.items.iter().find(|it| it.key == keys::CLUSTER_ID)?;
    cluster_id_in(&id.value)
}
