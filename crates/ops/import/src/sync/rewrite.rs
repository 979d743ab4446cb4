//! Writes whole rows that keep their partitions, and the values that the files lack.
//!
//! A partial upsert does that on the server, but it can't remove a dynamic key, and does not add a
//! row under its given key if the collection generates keys.

use std::{collections::HashMap, sync::Arc};

use anyhow::{Context, ensure};
use arrow_array::{StringArray, cast::AsArray};
use holdfast_client::request;
use holdfast_copy::{Key, keys_of};

use super::{
    Comparison,
    stored::Place,
    values::{Arrays, Compared, members, take_rows},
};
use crate::lacking::Lacking;

impl Comparison<'_> {
    /// Writes these rows of the files. Each keeps values of the stored row with its key in `origins`.
    pub(super) async fn rewrite(
        &self,
        compared: &Compared<'_>,
        new: &Arrays,
        origins: &[Key],
    ) -> anyhow::Result<()> {
        let schema = &self.planned.schema;
        let nothing = Lacking::default();
        let whole = Compared::new(schema, &self.planned.zone, &nothing);
        let mut waiting: HashMap<&Key, Vec<u32>> = HashMap::new();
        for (row, key) in (0..).zip(origins) {
            waiting.entry(key).or_default().push(row);
        }
        let keys = Vec::from_iter(waiting.keys().copied().cloned());
        for partition in self.partitions_to_keep().await? {
            let place = Place {
                at: self.at,
                namespace: self.options.namespace.as_deref(),
                partition: partition.as_deref(),
            };
            let stored = place.rows(&keys, &whole.names()).await?;
            let Some(found) = stored.first().map(keys_of).transpose()? else {
                continue;
            };
            let (mut rows, mut of_stored) = (Vec::new(), Vec::new());
            for (at, key) in (0..).zip(&found) {
                let own = waiting.remove(key);
                rows.extend(own.context("another client has moved a row to another partition")?);
                of_stored.resize(rows.len(), at);
            }
            let mut stored = take_rows(&whole.arrays(stored, found.len())?, &of_stored)?;
            stored.remove(&schema.primary().id);
            let merged = self.merge(stored, take_rows(new, &rows)?)?;
            let partition = partition.as_ref().or(self.options.partition.as_ref());
            self.insert(whole.columns(&merged, |_| true)?, rows.len(), partition)
                .await?;
        }
        let mut rows = Vec::from_iter(waiting.into_values().flatten());
        if rows.is_empty() {
            return Ok(());
        }
        ensure!(
            self.planned.has_keys,
            "another client has deleted a passage whose values a new one was to get"
        );
        rows.sort_unstable();
        let columns = compared.columns(&take_rows(new, &rows)?, |_| true)?;
        self.insert(columns, rows.len(), self.options.partition.as_ref())
            .await
    }

    /// The partitions in which rows stay. Just `None` if something else decides where they go.
    async fn partitions_to_keep(&self) -> anyhow::Result<Vec<Option<String>>> {
        if !self.keeps_partitions() {
            return Ok(vec![None]);
        }
        let listing = request!(ShowPartitionsRequest, self.at);
        let names = self.at.server.call(listing).await?.partition_names;
        Ok(names.into_iter().map(Some).collect())
    }

    /// The `new` rows with what they keep of the `stored` ones.
    fn merge(&self, mut stored: Arrays, mut new: Arrays) -> anyhow::Result<Arrays> {
        if let Some(field) = self.planned.schema.dynamic() {
            let before = stored[&field.id].as_string::<i32>();
            let given = new[&field.id].as_string::<i32>();
            let mut objects = Vec::new();
            for (before, given) in before.iter().zip(given) {
                let mut all = members(given.unwrap_or("{}"), |_| true)?;
                let is_kept = |key: &str| self.planned.kept.has_key(key);
                all.extend(members(before.unwrap_or("{}"), is_kept)?);
                objects.push(format!("{{{}}}", all.join(",")));
            }
            new.insert(field.id, Arc::new(StringArray::from(objects)));
        }
        stored.extend(new);
        Ok(stored)
    }
}
