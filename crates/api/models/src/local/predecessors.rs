//! The models that a field has before it gets a new function.

use holdfast_types::{CollectionSchema, FunctionSchema, embedding::EMBEDDED_BY};

/// The models of a field. A function that is defined again in the same words must get the same files as before,
/// and not those that new fields get by now. The default value stands for a new field.
#[derive(Debug, Default)]
pub struct Predecessors<'s> {
    /// The function of the field, and then that of its shadow field.
    functions: Vec<&'s FunctionSchema>,
    /// The description of the model of a function that was dropped. It has the hash, but not the name.
    pub(super) dropped: Option<&'s str>,
}

impl<'s> Predecessors<'s> {
    /// The models of the field with this name, which need not exist.
    #[must_use]
    pub fn of(schema: &'s CollectionSchema, field: &str) -> Self {
        let live = schema.field(field);
        let fields = live.into_iter().chain(schema.shadow_of(field));
        Self {
            functions: fields.filter_map(|it| schema.embedding_of(it.id)).collect(),
            dropped: live.and_then(|it| it.type_param(EMBEDDED_BY)),
        }
    }

    /// The hash of the files with which the field runs the local model of this name.
    pub(super) fn hash_of(&self, name: &str) -> Option<&'s str> {
        let functions = self.functions.iter();
        functions
            .filter(|it| it.param("model_name") == Some(name))
            .find_map(|it| it.param("model_hash"))
    }
}
