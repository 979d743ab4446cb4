//! What a restore has to say about the embedding models of a collection.

use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::CollectionName;

use super::Backups;

impl Backups {
    /// Says which models of a collection a restore pauses, and which this server could not call.
    pub(super) fn about_models(&self, name: &CollectionName, meta: &CollectionMeta) -> Vec<String> {
        let CollectionName {
            database,
            collection,
        } = name;
        let mut notes = meta.schema.about_pauses(database, collection);
        if let Some(Err(failure)) = self
            .embedder
            .get()
            .map(|it| it.check_restorable(&meta.schema))
        {
            notes.push(format!(
                "this server can neither store nor search texts in {database}.{collection}: {failure}"
            ));
        }
        notes
    }
}
