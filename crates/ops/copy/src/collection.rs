//! The steps that copy one collection, and how a later run resumes them.
//!
//! Properties of the new collection hold all state (`docs/formats/copy.md`). A collection without
//! them is never written to, and a finished copy only by an update.

use std::{fmt, time::Duration};

use anyhow::{Context, ensure};
use holdfast_client::{namespaces, writes};
use holdfast_proto::{
    kv,
    milvus::milvus::{DescribeCollectionResponse, DescribeDatabaseRequest},
};
use holdfast_types::{
    counted,
    property::{CIPHER_ENABLED, Properties},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    compare,
    databases::Options,
    definitions::{self, Definition},
    foreign_writes,
    loading::{self, Released},
    namespaces::Namespaces,
    pages::{Pages, Part, Rows},
    report::{CollectionReport, Comparison, KEYS_MAX},
    rows::Key,
    server::{Collection, Unreachable, request},
};

/// Collection property that identifies the source collection. Its value begins with the format
/// version of this property and of [`CHECKPOINT`].
const SOURCE: &str = "copy.source";
/// Property with a [`Checkpoint`], until the copy is finished.
const CHECKPOINT: &str = "copy.checkpoint";
/// Interval between checkpoints. Each one changes the collection's definition, and stays in its
/// history.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

/// How far a copy has got: all earlier partitions or namespaces are copied, and the named one up to a key.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Checkpoint {
    partition: String,
    after: Option<Key>,
    /// Number of rows copied so far, for showing progress.
    rows: u64,
    /// The source's embedding models when the copy began. `None` if an earlier release began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    models: Option<String>,
}

/// Copies and verifies a collection.
pub(crate) async fn copy(
    source: Collection<'_>,
    target: Collection<'_>,
    options: &Options,
    report: &mut CollectionReport,
    show: &mut dyn FnMut(&str),
) -> anyhow::Result<()> {
    let mut definition = Definition::read(source, options, &mut report.notes).await?;
    definition.replace_analyzers(source.name, &options.analyzers)?;
    let was_released = check_loadable(source, &definition, options).await?;
    let id = source_id(&definition);
    let exists = target.server.call(request!(HasCollectionRequest, target));
    let is_new = !exists.await?.value;
    if is_new {
        let start = serde_json::to_string(&Checkpoint {
            models: Some(definition.models()),
            ..Checkpoint::default()
        })?;
        let properties = vec![kv::pair(SOURCE, id.as_str()), kv::pair(CHECKPOINT, start)];
        definition.create(target, properties).await?;
    }
    let existing = definitions::describe(target).await?;
    check_is_copy(&existing, &id)?;
    let checkpoint = kv::get(&existing.properties, CHECKPOINT).map(serde_json::from_str);
    let checkpoint: Option<Checkpoint> = checkpoint
        .transpose()
        .with_context(|| format!("the property {CHECKPOINT} is damaged: drop the copy"))?;
    let fields = definition.fields(&existing.schema.unwrap_or_default())?;

    // A new copy ends loaded if the source is. A finished one stays as it is.
    let ends_released = match checkpoint {
        Some(_) => was_released.clone(),
        None => Released::of(target, &definition).await?,
    };
    if checkpoint.is_some() || options.update {
        foreign_writes::begin_own(target).await?;
    }
    let mut steps = Steps {
        source,
        target,
        definition: &definition,
        fields: &fields,
        report,
        show,
    };
    let copied = steps.run(checkpoint, options).await;
    if copied.as_ref().is_err_and(|e| e.is::<Unreachable>()) {
        return copied;
    }
    for (side, released) in [(source, was_released), (target, ends_released)] {
        if let Err(error) = released.restore(side).await {
            steps.report.notes.push(format!("it stays loaded: {error}"));
        }
    }
    copied
}

/// Finds the rows of an earlier copy that an update would change.
pub(crate) async fn differences(
    source: Collection<'_>,
    target: Collection<'_>,
    options: &Options,
    show: &mut dyn FnMut(&str),
) -> anyhow::Result<Comparison> {
    let mut report = CollectionReport::default();
    let definition = Definition::read(source, options, &mut report.notes).await?;
    let source_released = check_loadable(source, &definition, options).await?;
    let existing = definitions::describe(target).await?;
    check_is_copy(&existing, &source_id(&definition))?;
    let target_released = Released::of(target, &definition).await?;
    let mut steps = Steps {
        source,
        target,
        definition: &definition,
        fields: &definition.fields(&existing.schema.unwrap_or_default())?,
        report: &mut report,
        show,
    };
    let found = steps.differences().await;
    source_released.restore(source).await?;
    target_released.restore(target).await?;
    found
}

/// Returns what is not loaded of the source, unless that may not be loaded.
async fn check_loadable(
    source: Collection<'_>,
    definition: &Definition,
    options: &Options,
) -> anyhow::Result<Released> {
    let released = Released::of(source, definition).await?;
    ensure!(
        options.load || released == Released::Nothing,
        "it is not loaded in the source, or only in part, and rows are read by queries: load it, or give --load"
    );
    Ok(released)
}

/// The value of [`SOURCE`] in a copy of this collection.
fn source_id(definition: &Definition) -> String {
    let described = &definition.described;
    let id = format!(
        "v1/{}/{}",
        described.collection_id, described.created_timestamp
    );
    match &definition.namespaces {
        Some(Namespaces::Of(field)) => format!("{id}/{}", field.name),
        Some(Namespaces::Same) | None => id,
    }
}

/// The target's collection is not the copy that a run would go on with, for this reason.
#[derive(Debug)]
pub(crate) struct NoCopy(&'static str);

impl fmt::Display for NoCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for NoCopy {}

fn check_is_copy(existing: &DescribeCollectionResponse, id: &str) -> Result<(), NoCopy> {
    let copied_from = kv::get(&existing.properties, SOURCE).unwrap_or_default();
    if copied_from.split('/').take(3).ne(id.split('/').take(3)) {
        return Err(NoCopy(
            "the target has a collection of this name that is not a copy of this one: rename or drop it",
        ));
    }
    if copied_from != id {
        return Err(NoCopy(
            "the earlier copy was made with another --namespaces-from, or without it: give the same, or drop the copy",
        ));
    }
    Ok(())
}

struct Steps<'a> {
    source: Collection<'a>,
    target: Collection<'a>,
    definition: &'a Definition,
    fields: &'a [String],
    report: &'a mut CollectionReport,
    show: &'a mut dyn FnMut(&str),
}

impl<'a> Steps<'a> {
    async fn run(
        &mut self,
        checkpoint: Option<Checkpoint>,
        options: &Options,
    ) -> anyhow::Result<()> {
        let updates = options.update;
        let definition = self.definition;
        let target = self.target;
        let parts = self.load_source().await?;
        let is_unfinished = checkpoint.is_some();
        if updates {
            definition.prune(target, &mut self.report.notes).await?;
            definition
                .name_leftovers(target, &mut self.report.notes)
                .await?;
        }
        if is_unfinished || updates {
            definition.prepare(target, &mut self.report.notes).await?;
            definition
                .keep_meaning_of_filters(self.source, parts.first(), target, &mut self.report.notes)
                .await?;
        }
        // The sum of the hashes of the rows that this run has written, or has found to be equal.
        let mut own_hash = None;
        if let Some(checkpoint) = checkpoint {
            let models = checkpoint.models.clone().filter(|it| !it.is_empty());
            self.check_models(models.as_deref(), options).await?;
            own_hash = Some(self.copy_rows(&parts, checkpoint).await?);
            self.check_models(models.as_deref(), options).await?;
        }
        (self.show)("loading the copy");
        let loaded = loading::load(target, definition).await;
        loaded.context("cannot load the copy to verify it")?;
        if updates {
            let updated = self.compare(&parts, true).await?;
            self.report.count_update(&updated);
            own_hash = Some(updated.source_hash);
        }
        let written_until = match own_hash {
            Some(_) => writes::now(target).await?.ok(),
            None => None,
        };
        if is_unfinished || updates {
            definition.finish(target, &mut self.report.notes).await?;
        } else {
            definition.compare(target, &mut self.report.notes).await?;
        }
        definition
            .compare_models(target, &mut self.report.notes)
            .await?;
        if is_unfinished {
            definitions::remove_property(target, CHECKPOINT).await?;
        }
        let source_count = count_all(self.source, self.source_has_namespaces()).await?;
        let mut found = self.compare(&parts, false).await?;
        found.source_count = source_count;
        found.target_count = count_all(target, definition.namespaces.is_some()).await?;
        let found = self.report.comparison.insert(found);
        // Any other rows may be those of a write that arrived while this run was writing.
        if let Some(time) = written_until
            && (found.agrees() || own_hash == Some(found.target_hash))
        {
            foreign_writes::end_own(target, time).await?;
        }
        // Among rows that share a key, Milvus does not always return the same one.
        let duplicates = if found.duplicates.rows > 0 && found.changed.rows > 0 {
            ". It also has keys with several rows, and may return another one each time: upsert the right rows there"
        } else {
            ""
        };
        ensure!(
            found.agrees(),
            "the rows differ: the source counts {}, the target {}, and {} are equal. If the source has changed, stop its writers, and run the command with --update{duplicates}",
            found.source_count,
            found.target_count,
            found.equal
        );
        Ok(())
    }

    /// Loads the source, and returns the names of its partitions or namespaces.
    async fn load_source(&mut self) -> anyhow::Result<Vec<String>> {
        let definition = self.definition;
        (self.show)("loading the source");
        let loaded = loading::load(self.source, definition).await;
        loaded.context("cannot load it in the source")?;
        let Some(namespaces) = &definition.namespaces else {
            return Ok(definition.partitions.clone());
        };
        (self.show)("listing the namespaces");
        namespaces.names(self.source, &self.fields[0]).await
    }

    /// Compares the rows of a copy that may lack partitions.
    async fn differences(&mut self) -> anyhow::Result<Comparison> {
        let mut parts = self.load_source().await?;
        (self.show)("loading the copy");
        loading::load(self.target, self.definition).await?;
        let mut in_new_partitions = 0;
        if self.definition.namespaces.is_none() {
            let present = definitions::partitions(self.target).await?;
            let is_copied = |name: &String| name.is_empty() || present.contains(name);
            for name in parts.iter().filter(|name| !is_copied(name)) {
                in_new_partitions += count(self.source, Part::Partition(name)).await?;
            }
            parts.retain(is_copied);
        }
        let mut found = self.compare(&parts, false).await?;
        found.missing.rows += in_new_partitions;
        Ok(found)
    }

    /// Refuses to go on if the source has changed a model since the copy began, because the copy would have
    /// the vectors of both.
    async fn check_models(&self, first: Option<&str>, options: &Options) -> anyhow::Result<()> {
        if let Some(first) = first {
            let now = Definition::read(self.source, options, &mut Default::default()).await?;
            ensure!(
                now.models() == first,
                "the source has changed its embedding model since the copy began with {first}: drop the copy, and run the command again"
            );
        }
        Ok(())
    }

    /// A partition or a namespace, in the source and in the target.
    fn sides<'n>(&self, name: &'n str) -> (Rows<'n>, Rows<'n>)
    where
        'a: 'n,
    {
        let fields = self.fields;
        let definition = self.definition;
        let (from, to) = match &definition.namespaces {
            Some(namespaces) => (namespaces.in_source(name), Part::Namespace(name)),
            None => (Part::Partition(name), Part::Partition(name)),
        };
        let rows = |of, part| Rows { of, part, fields };
        (rows(self.source, from), rows(self.target, to))
    }

    /// Whether the source has namespaces, so that counting its rows takes a query for each.
    fn source_has_namespaces(&self) -> bool {
        matches!(self.definition.namespaces, Some(Namespaces::Same))
    }

    /// The number of rows that progress is measured against, if one query can count them.
    async fn expected_rows(&self) -> anyhow::Result<Option<u64>> {
        if self.source_has_namespaces() {
            return Ok(None);
        }
        count(self.source, Part::Partition("")).await.map(Some)
    }

    /// Inserts the rows after a checkpoint. Returns the sum of their hashes.
    async fn copy_rows(
        &mut self,
        parts: &[String],
        mut reached: Checkpoint,
    ) -> anyhow::Result<u64> {
        let mut hash = 0_u64;
        let definition = self.definition;
        let total = self.expected_rows().await?;
        let mut save_at = Instant::now();
        let hides_keys = self.may_be_encrypted().await;
        for partition in parts {
            if *partition < reached.partition {
                continue;
            }
            if *partition != reached.partition {
                reached.partition.clone_from(partition);
                reached.after = None;
            }
            // The name of a namespace is as secret as a key.
            if hides_keys && definition.namespaces.is_none() {
                self.save(&reached).await?;
            }
            let (source, target) = self.sides(partition);
            let mut pages = Pages::new(source);
            loop {
                (self.show)(&progress("copying", reached.rows, total));
                let (page, hidden) = pages.read_all(reached.after.as_ref()).await?;
                if page.rows == 0 {
                    break;
                }
                // Smaller pages get under a limit of size, or single out a row that is refused.
                if let Err(refused) = target.insert(&page).await? {
                    pages.shrink(refused)?;
                    continue;
                }
                self.report.written += page.rows as u64;
                hash = hash.wrapping_add(page.hash());
                reached.rows += page.rows as u64 + hidden;
                reached.after = page.last().cloned();
                if !hides_keys && Instant::now() >= save_at {
                    self.save(&reached).await?;
                    save_at = Instant::now() + CHECKPOINT_INTERVAL;
                }
            }
        }
        Ok(hash)
    }

    /// Whether the target database may be encrypted. Checkpoints must then name no primary key,
    /// because properties are never encrypted.
    async fn may_be_encrypted(&self) -> bool {
        let server = self.target.server;
        let describe = DescribeDatabaseRequest {
            db_name: server.database.clone(),
            ..DescribeDatabaseRequest::default()
        };
        let Ok(described) = server.call_if_known(describe).await else {
            return true;
        };
        described.is_some_and(|it| it.properties.is_on(CIPHER_ENABLED))
    }

    async fn save(&self, checkpoint: &Checkpoint) -> anyhow::Result<()> {
        let text = serde_json::to_string(checkpoint)?;
        definitions::set_property(self.target, CHECKPOINT, &text).await
    }

    async fn compare(&mut self, parts: &[String], updates: bool) -> anyhow::Result<Comparison> {
        let definition = self.definition;
        let has_namespaces = definition.namespaces.is_some();
        let mut parts = parts.to_vec();
        if has_namespaces {
            parts.extend(namespaces::list(self.target, "").await?);
            parts.sort_unstable();
            parts.dedup();
        }
        let total = self.expected_rows().await?;
        let mut found = Comparison::default();
        let step = if updates { "updating" } else { "verifying" };
        let mut done = 0_u64;
        for (place, partition) in parts.iter().enumerate() {
            let sides = self.sides(partition);
            // Each namespace has its own keys.
            let later: &[String] = if has_namespaces {
                &[]
            } else {
                &parts[place + 1..]
            };
            let before = found.differences();
            let show = |rows: u64| {
                done += rows;
                (self.show)(&progress(step, done, total));
            };
            compare::partition(sides, later, updates, &mut found, show).await?;
            if has_namespaces
                && found.differences() > before
                && found.differing_namespaces.len() < KEYS_MAX
            {
                found.differing_namespaces.push(partition.clone());
            }
        }
        Ok(found)
    }
}

pub(crate) async fn count(of: Collection<'_>, part: Part<'_>) -> anyhow::Result<u64> {
    let rows = Rows {
        of,
        part,
        fields: &[],
    };
    rows.count(String::new()).await
}

pub(crate) fn progress(step: &str, done: u64, total: Option<u64>) -> String {
    match total {
        Some(total) => format!("{step}, {done} of {}", counted(total, "row")),
        None => format!("{step}, {}", counted(done, "row")),
    }
}

/// Counts all rows that a collection has now.
async fn count_all(of: Collection<'_>, has_namespaces: bool) -> anyhow::Result<u64> {
    if !has_namespaces {
        return count(of, Part::Partition("")).await;
    }
    let mut rows = 0;
    for name in namespaces::list(of, "").await? {
        rows += count(of, Part::Namespace(&name)).await?;
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_keeps_its_stored_form() {
        let stored = r#"{"partition":"p","after":"7","rows":3}"#;
        let checkpoint = Checkpoint {
            partition: "p".to_owned(),
            after: Some(Key::Text("7".to_owned())),
            rows: 3,
            models: None,
        };
        assert_eq!(serde_json::to_string(&checkpoint).unwrap(), stored);
        let read: Checkpoint = serde_json::from_str(stored).unwrap();
        assert_eq!(read, checkpoint);
    }
}
