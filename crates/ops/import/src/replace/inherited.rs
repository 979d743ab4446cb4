//! What a replacement takes over from the collection that it replaces, unless a flag says otherwise.

use holdfast_proto::{
    kv::{self, pair},
    milvus::schema::{self as wire, FunctionType},
};
use holdfast_types::{
    DataType, FieldSchema,
    property::{
        GIVEN_KEYS, IMPORT_ALLOWS_KEYS, ISOLATION, NAMESPACE_MODE, NAMESPACE_SHARDING, Properties,
        TIMEZONE, TTL_FIELD, is_bookkeeping,
    },
};

use super::Replaced;
use crate::{
    Options,
    collection::{DENSE_METRICS, ExportedIndex, METRIC},
    documents::is_folders_key,
    float16, infer,
    layout::{field_for, is_left_out},
    names,
    plan::Planned,
    profile::Profile,
    types,
};

const MAX_LENGTH: &str = "max_length";

/// A function that the replacement keeps, and the column that it reads.
struct KeptFunction<'a> {
    function: &'a wire::FunctionSchema,
    column: &'a String,
}

impl Replaced<'_> {
    pub(crate) fn timezone(&self) -> Option<&str> {
        kv::get(&self.old.properties, TIMEZONE)
    }

    /// Gives the planned collection the earlier properties, except those that its schema can't have.
    pub(crate) fn pass_on_properties(&self, planned: &mut Planned) {
        let Planned { new, schema, .. } = planned;
        let earlier = &self.old.properties;
        let is_record = |key: &str| is_bookkeeping(key) || is_folders_key(key);
        for property in earlier.iter().filter(|it| !is_record(&it.key)) {
            let fits = match property.key.as_str() {
                // The plan has chosen the zone already.
                TIMEZONE => false,
                TTL_FIELD => schema
                    .field(&property.value)
                    .is_some_and(|it| it.data_type == DataType::Timestamptz),
                ISOLATION => new.fields.iter().any(|it| it.is_partition_key),
                GIVEN_KEYS => {
                    let is_wanted =
                        earlier.is_on(GIVEN_KEYS) && kv::get(earlier, IMPORT_ALLOWS_KEYS).is_none();
                    if is_wanted {
                        // The import must not remove it at its end.
                        new.properties.retain(|it| it.key != IMPORT_ALLOWS_KEYS);
                    }
                    is_wanted
                }
                NAMESPACE_MODE | NAMESPACE_SHARDING => new.enable_namespace,
                _ => true,
            };
            if fits {
                new.properties.retain(|it| it.key != property.key);
                new.properties.push(property.clone());
            }
        }
    }

    /// The metric for dense vectors that take over no index.
    pub(crate) fn metric(&self) -> Option<String> {
        let dense = self.indexes.iter().filter(|(_, field, _)| {
            let field = self.old.schema.field(field);
            field.is_some_and(|it| it.data_type.is_dense_vector())
        });
        let mut params = dense.flat_map(|(_, _, params)| params);
        let metric = params.find(|(key, value)| key == METRIC && DENSE_METRICS.contains(&&**value));
        metric.map(|(_, value)| value.clone())
    }

    /// The options with `--text` and `--embed` for the functions that are kept.
    pub(crate) fn complete(&self, options: &Options, profile: &Profile) -> Options {
        let mut completed = options.clone();
        for KeptFunction { function, column } in self.kept_functions(options, profile) {
            let columns = match function.r#type() {
                FunctionType::Bm25 => &mut completed.text,
                FunctionType::TextEmbedding => &mut completed.embed,
                _ => continue,
            };
            if !columns.contains(column) {
                columns.push(column.clone());
            }
        }
        completed
    }

    /// Gives an inferred schema the earlier functions and analyzers. Its fields may be null, and are
    /// stored in 16 bits, if that was so before.
    pub(crate) fn pass_on(
        &self,
        new: &mut wire::CollectionSchema,
        options: &Options,
        profile: &Profile,
        notes: &mut Vec<String>,
    ) {
        let before = &self.old.described;
        for field in &mut new.fields {
            let Some(earlier) = before.fields.iter().find(|it| it.name == field.name) else {
                continue;
            };
            let is_key = field.is_primary_key || field.is_partition_key || field.is_clustering_key;
            field.nullable |= earlier.nullable && !is_key;
            if self
                .old
                .schema
                .field(&field.name)
                .is_some_and(FieldSchema::is_rounded)
            {
                float16::round(field);
            }
        }
        let kept = self.kept_functions(options, profile);
        let inputs = Vec::from_iter(kept.iter().map(|it| field_of(it.column, new, options)));
        let mut nullable_outputs = Vec::new();
        for (kept, input) in kept.iter().zip(&inputs) {
            let is_inferred = |it: &mut wire::FunctionSchema| {
                it.r#type == kept.function.r#type && it.input_field_names.contains(input)
            };
            for inferred in new.functions.extract_if(.., is_inferred) {
                let is_output =
                    |it: &mut wire::FieldSchema| inferred.output_field_names.contains(&it.name);
                for output in new.fields.extract_if(.., is_output) {
                    nullable_outputs.extend(output.nullable.then_some(input));
                }
            }
        }
        for (KeptFunction { function, column }, input) in kept.into_iter().zip(&inputs) {
            let is_embedding = function.r#type() == FunctionType::TextEmbedding;
            let mut params = function.params.clone();
            if is_embedding {
                params.retain(|it| !options.model_params.contains_key(&it.key));
                // Other bits are other files.
                params.retain(|it| {
                    it.key != "model_hash" || !options.model_params.contains_key("bits")
                });
                params.extend(options.model_params.iter().map(|(key, it)| pair(key, it)));
            } else if options.analyzer.is_none() {
                self.pass_on_analyzer(function, input, new);
                // The guess that this note is about does not apply any more.
                let guess = format!("Column {column:?} is searched as ");
                notes.retain(|it| !it.starts_with(&guess));
            }
            let outputs = before.fields.iter();
            for output in outputs.filter(|it| function.output_field_names.contains(&it.name)) {
                let mut output = wire::FieldSchema {
                    field_id: 0,
                    ..output.clone()
                };
                output.nullable |= is_embedding && nullable_outputs.contains(&input);
                // Such parameters are the server's record of a change of model.
                output.type_params.retain(|it| !it.key.starts_with('$'));
                new.fields.push(output);
            }
            new.functions.push(wire::FunctionSchema {
                id: 0,
                input_field_names: vec![input.clone()],
                input_field_ids: Vec::new(),
                output_field_ids: Vec::new(),
                params,
                ..function.clone()
            });
        }
    }

    fn pass_on_analyzer(
        &self,
        function: &wire::FunctionSchema,
        input: &str,
        new: &mut wire::CollectionSchema,
    ) {
        let mut earlier = self.old.described.fields.iter();
        if let Some(earlier) = earlier.find(|it| function.input_field_names.contains(&it.name))
            && let Some(field) = new.fields.iter_mut().find(|it| it.name == input)
        {
            field.type_params.retain(|it| it.key == MAX_LENGTH);
            let analyzer = earlier.type_params.iter().filter(|it| it.key != MAX_LENGTH);
            field.type_params.extend(analyzer.cloned());
            if function.r#type() == FunctionType::Bm25 {
                infer::allow_matches(field);
            }
        }
    }

    /// The earlier indexes of the fields that the new schema has, and the `exported` ones of other fields.
    pub(crate) fn indexes_for(
        &self,
        new: &holdfast_types::CollectionSchema,
        mut exported: Vec<ExportedIndex>,
        options: &Options,
    ) -> Vec<ExportedIndex> {
        let mut indexes = Vec::new();
        for (name, field, params) in &self.indexes {
            let Some(data_type) = new.field(field).map(FieldSchema::declared_type) else {
                continue;
            };
            // An index of scalars may fit another scalar type. One of vectors fits only its own.
            let earlier = self.old.schema.field(field).map(FieldSchema::declared_type);
            let has_vectors = data_type.has_vectors() || earlier.is_some_and(DataType::has_vectors);
            if has_vectors && earlier != Some(data_type) {
                continue;
            }
            let mut params = params.clone();
            if let Some(metric) = options
                .metric
                .as_ref()
                .filter(|_| data_type.is_dense_vector())
            {
                for (key, value) in &mut params {
                    if key == METRIC && DENSE_METRICS.contains(&&**value) {
                        *value = metric.to_uppercase();
                    }
                }
            }
            indexes.push((name.clone(), field.clone(), params));
        }
        exported.retain(|(_, field, _)| indexes.iter().all(|it| it.1 != *field));
        indexes.extend(exported);
        indexes
    }

    /// The functions whose texts the files have, and which no flag overrules.
    fn kept_functions<'a>(
        &'a self,
        options: &Options,
        profile: &'a Profile,
    ) -> Vec<KeptFunction<'a>> {
        let column_for = |fields: &[String]| {
            let mut columns = profile.columns.iter();
            let column = columns.find(|it| {
                let field = field_for(&it.name, &self.old.schema, options);
                !is_left_out(it, options) && fields.iter().any(|name| field == Some(name))
            });
            column.map(|it| &it.name)
        };
        let mut kept = Vec::new();
        for function in &self.old.described.functions {
            let Some(column) = column_for(&function.input_field_names) else {
                continue;
            };
            let is_chosen = |columns: &[String]| columns.is_empty() || columns.contains(column);
            let is_wanted = match function.r#type() {
                FunctionType::Bm25 => is_chosen(&options.text),
                FunctionType::TextEmbedding => {
                    is_chosen(&options.embed)
                        && options.model.is_none()
                        && options.model_server.is_none()
                }
                _ => true,
            };
            let declared = options
                .types
                .get(column)
                .and_then(|it| types::parse(it).ok());
            let is_text = declared.as_ref().is_none_or(DataType::is_text);
            if is_wanted && is_text && column_for(&function.output_field_names).is_none() {
                kept.push(KeptFunction { function, column });
            }
        }
        kept
    }
}

/// The name of the field that was inferred for a column.
fn field_of(column: &str, new: &wire::CollectionSchema, options: &Options) -> String {
    let origin = names::origin(column);
    let renamed = new.fields.iter().find(|it| it.description == origin);
    let renamed = options.rename.get(column).or(renamed.map(|it| &it.name));
    renamed.map_or(column, String::as_str).to_owned()
}
