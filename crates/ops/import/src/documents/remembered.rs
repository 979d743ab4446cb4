//! What a collection remembers about its documents, so that the next import gives the same passages.

use anyhow::{Context, ensure};
use holdfast_client::server::Collection;
use holdfast_documents::{Reading, TOKENS};
use holdfast_proto::{
    kv::{self, pair},
    milvus::common::KeyValuePair,
};
use holdfast_types::{
    FunctionKind,
    property::{IMPORT_PASSAGE_TOKENS, IMPORT_READING},
};

use super::{MODEL_TOKENS, Passages, TOKENS_DEFAULT};
use crate::{
    Options,
    collection::{self, Existing},
};

/// What follows if the folders can't be stored.
const NOT_REMEMBERED: &str = "so the collection does not remember these folders. Give the next import the same paths and patterns.";

/// Whether documents were imported into a collection.
pub(crate) fn has_passages(existing: &Existing) -> bool {
    kv::get(&existing.properties, IMPORT_PASSAGE_TOKENS).is_some()
}

/// The size of the passages that a collection has, or else one that its models read completely.
pub(crate) fn tokens_for(existing: Option<&Existing>, options: &Options) -> usize {
    let number = |text: &str| text.parse::<usize>().ok();
    let stored = existing.and_then(|it| kv::get(&it.properties, IMPORT_PASSAGE_TOKENS));
    let of_models = existing
        .into_iter()
        .flat_map(|it| it.schema.functions_of(FunctionKind::TextEmbedding))
        .flat_map(|it| &it.params)
        .filter(|(key, _)| key == MODEL_TOKENS)
        .map(|(_, value)| value)
        .chain(options.model_params.get(MODEL_TOKENS))
        .filter_map(|it| number(it));
    let fitting = of_models.fold(TOKENS_DEFAULT, usize::min);
    let tokens = stored.and_then(number).unwrap_or(fitting);
    tokens.clamp(*TOKENS.start(), *TOKENS.end())
}

/// The reading of the passages that a collection has, or else the latest.
pub(crate) fn reading_for(existing: Option<&Existing>) -> anyhow::Result<Reading> {
    let Some(existing) = existing.filter(|it| has_passages(it)) else {
        return Ok(Reading::LATEST);
    };
    let Some(stored) = kv::get(&existing.properties, IMPORT_READING) else {
        return Ok(Reading::First);
    };
    stored.parse().ok().and_then(Reading::of).with_context(|| {
        format!("the collection has the reading {stored}, which this release lacks: upgrade it, or choose another with --reading")
    })
}

impl Passages {
    /// The properties of a new collection of these passages.
    pub(crate) fn properties(&self) -> impl Iterator<Item = KeyValuePair> {
        let folders = self.folders.as_ref().and_then(|it| it.as_property(&[]));
        self.rules().into_iter().chain(folders)
    }

    fn rules(&self) -> [KeyValuePair; 2] {
        [
            pair(IMPORT_PASSAGE_TOKENS, self.reader.tokens.to_string()),
            pair(IMPORT_READING, self.reader.reading.number().to_string()),
        ]
    }

    /// Stores the size and the reading of the passages in the collection, unless it has them.
    pub(crate) async fn remember_rules(
        &self,
        at: Collection<'_>,
        target: &Existing,
    ) -> anyhow::Result<()> {
        if has_passages(target) && !self.is_cut_anew {
            return Ok(());
        }
        let rules = self.rules();
        let set = Vec::from_iter(rules.iter().map(|it| (&*it.key, &*it.value)));
        let is_set = collection::alter(at, &set, &[]).await?;
        // Otherwise the next run would cut all documents in the old way, and embed them again.
        ensure!(
            is_set || !self.is_cut_anew,
            "this user may not change the properties {IMPORT_PASSAGE_TOKENS} and {IMPORT_READING}: leave --passage-tokens and --reading out"
        );
        Ok(())
    }

    /// Stores the folders in the collection, except the `forgotten` ones. Returns a note if that fails.
    pub(crate) async fn remember_folders(
        &self,
        at: Collection<'_>,
        target: &Existing,
        forgotten: &[String],
    ) -> anyhow::Result<Option<String>> {
        let Some(folders) = &self.folders else {
            return Ok(None);
        };
        let stored = &target.properties;
        let Some(property) = folders.without(forgotten).as_property(stored) else {
            return Ok(Some(format!(
                "There is no room for more folders and single files, {NOT_REMEMBERED}"
            )));
        };
        if stored.contains(&property) {
            return Ok(None);
        }
        collection::check_same(at, target.id).await?;
        let is_set = collection::alter(at, &[(&property.key, &property.value)], &[]).await?;
        Ok((!is_set).then(|| format!("This user may not set properties, {NOT_REMEMBERED}")))
    }
}
