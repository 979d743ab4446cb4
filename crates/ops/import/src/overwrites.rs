//! Says what a plain import does to the stored rows that have the keys of its own.

use holdfast_client::{request, server::Collection};

use crate::{
    Options,
    collection::{DEFAULT_PARTITION, Existing},
    lacking::Lacking,
};

/// The note for files without a key.
pub(crate) const WITHOUT_KEYS: &str = "The rows have no key, so they are added. If a file with exactly this content was imported before, its rows are replaced instead, which undoes later edits and deletes of them.";

/// The note for files with a key, if stored rows keep what the files lack.
pub(crate) fn keeping(existing: &Existing, kept: &Lacking) -> String {
    format!(
        "Stored rows with the same {} get the values of the files, and keep the others: {}. --clear-missing clears those.",
        existing.schema.primary().name,
        kept.describe()
    )
}

/// The note for files with a key, if their rows replace the stored ones.
pub(crate) async fn with_keys(
    at: Collection<'_>,
    existing: &Existing,
    lacking: &Lacking,
    options: &Options,
) -> anyhow::Result<String> {
    let mut note = format!(
        "Rows replace those with the same {}.",
        existing.schema.primary().name
    );
    if !lacking.is_empty() {
        note += &format!(" Those lose what the files lack: {}.", lacking.describe());
    }
    if !options.update_only && !existing.has_namespaces && existing.schema.partition_key().is_none()
    {
        let partition = options.partition.as_deref().unwrap_or(DEFAULT_PARTITION);
        let listed = at.server.ask(request!(ShowPartitionsRequest, at)).await?;
        // A user who may not list the partitions is warned too.
        if !listed.is_ok_and(|it| it.partition_names == [partition]) {
            note += &format!(" Rows of other partitions move to {partition}.");
        }
    }
    Ok(note)
}
