//! Which model the vectors of a field come from. Vectors of two models can't be compared, so whatever adds
//! vectors to a field checks this first.

use crate::{CollectionSchema, FieldId, FunctionKind, FunctionSchema};

/// The type parameter in which a field keeps its model after it has lost its function.
pub const EMBEDDED_BY: &str = "embedded_by";

/// The parameters of a TextEmbedding function that decide the vectors which it stores.
const DECIDING_PARAMS: [&str; 5] = [
    "model_name",
    "model_hash",
    "ingestion_prompt",
    "pooling",
    "max_tokens",
];

impl FunctionSchema {
    /// Describes the model of a TextEmbedding function. Two functions have the same description if they give a
    /// text the same vector, whatever their addresses, batch sizes and search prompts are.
    #[must_use]
    pub fn model(&self) -> Option<String> {
        if self.kind != FunctionKind::TextEmbedding {
            return None;
        }
        let param = |key: &str| self.param(key).filter(|value| !value.is_empty());
        let provider = param("provider").map(|it| it.trim().to_ascii_lowercase());
        let mut parts = vec![format!("provider {}", provider.unwrap_or_default())];
        for key in DECIDING_PARAMS {
            // The files of a local model decide its vectors, and not the name of their folder.
            let is_superseded = key == "model_name" && param("model_hash").is_some();
            let value = param(key).filter(|_| !is_superseded);
            parts.extend(value.map(|value| format!("{key} {value:?}")));
        }
        Some(parts.join(", "))
    }
}

impl CollectionSchema {
    /// Describes the model that fills a field, or that filled it last. `None` if there never was one.
    #[must_use]
    pub fn model_of(&self, field: FieldId) -> Option<String> {
        if let Some(function) = self.function_of(field) {
            return function.model();
        }
        let model = self.field_by_id(field)?.type_param(EMBEDDED_BY);
        model.map(str::to_owned)
    }

    /// The TextEmbedding function that fills this field, if it is the output of one.
    #[must_use]
    pub fn embedding_of(&self, output: FieldId) -> Option<&FunctionSchema> {
        self.functions_of(FunctionKind::TextEmbedding)
            .find(|f| f.output == output)
    }

    /// The hashes of the local models that the functions run, as their definitions spell them.
    pub fn model_hashes(&self) -> impl Iterator<Item = &str> {
        self.functions_of(FunctionKind::TextEmbedding)
            .filter_map(|f| f.param("model_hash"))
    }

    /// Whether the vectors of `field` come from another model than those of `other_field` in `other`.
    #[must_use]
    pub fn has_another_model(&self, field: FieldId, other: &Self, other_field: FieldId) -> bool {
        let models = self.model_of(field).zip(other.model_of(other_field));
        models.is_some_and(|(model, other_model)| model != other_model)
    }
}
