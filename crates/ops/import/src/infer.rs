//! Infers the schema of a new collection.

use anyhow::{Context, bail, ensure};
use holdfast_client::server::Server;
use holdfast_proto::{
    kv::{self, pair},
    milvus::schema::{CollectionSchema, FieldSchema, FunctionSchema, FunctionType},
};
use holdfast_types::{
    DataType,
    limits::{MAX_ARRAY_CAPACITY, MAX_FIELDS, MAX_VARCHAR_LENGTH, MIN_DIM},
    schema::{ANALYZER_PARAMS, DYNAMIC_FIELD, ENABLE_ANALYZER},
};

use crate::{
    Options,
    collection::model_params,
    kinds::Kind,
    layout::is_left_out,
    names, namespaces,
    profile::{Column, Profile},
    types,
};

/// Placeholder for the dimension of a model's vectors, until the model server was asked.
pub(crate) const UNKNOWN_DIM: u32 = MIN_DIM;

/// A schema that is being inferred.
struct Draft<'a> {
    server: &'a Server,
    profile: &'a Profile,
    options: &'a Options,
    notes: &'a mut Vec<String>,
    schema: CollectionSchema,
    /// The columns that have a field, each with its name.
    placed: Vec<(&'a Column, String)>,
}

/// Infers a schema from the profiled columns. An `exported` schema is kept, except for what the
/// options change.
pub(crate) fn schema(
    server: &Server,
    profile: &Profile,
    exported: Option<CollectionSchema>,
    options: &Options,
    notes: &mut Vec<String>,
) -> anyhow::Result<CollectionSchema> {
    let mut draft = Draft {
        server,
        profile,
        options,
        notes,
        schema: exported.unwrap_or_default(),
        placed: Vec::new(),
    };
    draft.drop_excluded();
    let exported_functions = draft.bm25_functions();
    draft.add_columns()?;
    draft.choose_key()?;
    for column in &options.text {
        draft.add_function(column, FunctionType::Bm25)?;
    }
    for column in &options.embed {
        draft.add_function(column, FunctionType::TextEmbedding)?;
    }
    draft.ensure_vector()?;
    if options.analyzer.is_some() && draft.bm25_functions() == exported_functions {
        let note =
            "--analyzer has no effect, because no column gets keyword search. --text chooses one.";
        draft.notes.push(note.to_owned());
    }
    let has_dense_vectors = |it: &FieldSchema| has_type(it, DataType::is_dense_vector);
    if options.metric.is_some() && !draft.schema.fields.iter().any(has_dense_vectors) {
        let note = "--metric has no effect, because there are no dense vectors.";
        draft.notes.push(note.to_owned());
    }
    Ok(draft.schema)
}

fn field(name: String, data_type: &DataType) -> FieldSchema {
    // High limits cost nothing, so leave room for larger values in later rows.
    let mut type_params = Vec::new();
    if *data_type.element_or_self() == DataType::VarChar {
        type_params.push(pair("max_length", MAX_VARCHAR_LENGTH.to_string()));
    }
    if data_type.is_array() {
        type_params.push(pair("max_capacity", MAX_ARRAY_CAPACITY.to_string()));
    }
    FieldSchema {
        name,
        data_type: data_type.wire_number(),
        element_type: data_type.element().map_or(0, DataType::wire_number),
        type_params,
        ..FieldSchema::default()
    }
}

/// Lets filters look for words and phrases in a field with an analyzer, unless it has several.
pub(crate) fn allow_matches(field: &mut FieldSchema) {
    const ENABLE_MATCH: &str = "enable_match";
    let has = |key| kv::get(&field.type_params, key).is_some();
    if !has(ENABLE_MATCH) && !has("multi_analyzer_params") {
        field.type_params.push(pair(ENABLE_MATCH, "true"));
    }
}

fn has_type(field: &FieldSchema, is: impl Fn(&DataType) -> bool) -> bool {
    DataType::from_wire(field.data_type, field.element_type).is_some_and(|it| is(&it))
}

impl Draft<'_> {
    fn bm25_functions(&self) -> usize {
        let functions = self.schema.functions.iter();
        functions
            .filter(|it| it.r#type() == FunctionType::Bm25)
            .count()
    }

    fn field(&mut self, name: &str) -> Option<&mut FieldSchema> {
        self.schema.fields.iter_mut().find(|it| it.name == name)
    }

    fn field_of(&mut self, column: &str) -> anyhow::Result<&mut FieldSchema> {
        let placed = self.placed.iter().find(|it| it.0.name == column);
        let name = placed.map(|it| it.1.clone()).unwrap_or_default();
        self.field(&name)
            .with_context(|| format!("column {column:?} is not a plain field"))
    }

    /// Returns a name like `wanted` that no field has, and no column except `own`.
    fn free_name(&self, wanted: &str, own: &str) -> String {
        names::free(wanted, |name| {
            self.schema
                .fields
                .iter()
                .any(|it| it.name.eq_ignore_ascii_case(name))
                || self.options.rename.values().any(|it| it == name)
                || (name != own && self.profile.column(name).is_some())
        })
    }

    fn drop_excluded(&mut self) {
        let schema = &mut self.schema;
        let mut gone = self.options.exclude.clone();
        gone.extend(
            self.options
                .rename
                .keys()
                .filter(|it| namespaces::is_column(it, self.options))
                .cloned(),
        );
        // Programs that remove a column from an export may keep its metadata.
        let filled = schema.fields.iter().filter(|it| !it.is_function_output);
        let names = filled
            .map(|it| &it.name)
            .chain(schema.struct_array_fields.iter().map(|it| &it.name));
        gone.extend(
            names
                .filter(|it| self.profile.rows > 0 && self.profile.column(it).is_none())
                .cloned(),
        );
        schema.functions.retain(|function| {
            let stays = !function
                .input_field_names
                .iter()
                .any(|it| gone.contains(it));
            if !stays {
                gone.extend(function.output_field_names.iter().cloned());
            }
            stays
        });
        schema.fields.retain(|it| !gone.contains(&it.name));
        schema
            .struct_array_fields
            .retain(|it| !gone.contains(&it.name));
    }

    fn add_columns(&mut self) -> anyhow::Result<()> {
        let profile = self.profile;
        let options = self.options;
        let columns = profile
            .columns
            .iter()
            .filter(|it| !is_left_out(it, options) && !namespaces::is_column(&it.name, options));
        let functions = options.text.len() + options.embed.len();
        let needs_vectors = functions == 0 && !columns.clone().any(types::has_vectors);
        let exported: Vec<String> = self
            .schema
            .fields
            .iter()
            .map(|it| it.name.clone())
            .collect();
        for column in columns {
            let renamed = options.rename.get(&column.name);
            let mut structs = self.schema.struct_array_fields.iter_mut();
            if let Some(parent) = structs.find(|it| it.name == column.name) {
                parent.name = renamed.unwrap_or(&column.name).clone();
                continue;
            }
            let known = exported.iter().position(|it| *it == column.name);
            // Leave room for a primary key and a vector field, which may be added later.
            let is_full = known.is_none() && self.schema.fields.len() + functions + 2 >= MAX_FIELDS;
            if column.name == DYNAMIC_FIELD || is_full {
                self.schema.enable_dynamic_field = true;
                continue;
            }
            let mut made = match known.filter(|_| !options.types.contains_key(&column.name)) {
                Some(at) => self.schema.fields[at].clone(),
                None => self.infer_field(column, needs_vectors)?,
            };
            made.name = match (renamed, known) {
                (Some(name), _) => name.clone(),
                (None, Some(_)) => column.name.clone(),
                (None, None) => self.free_name(&names::valid(&column.name), &column.name),
            };
            if made.name != column.name {
                made.description = names::origin(&column.name);
                let inputs = self
                    .schema
                    .functions
                    .iter_mut()
                    .flat_map(|it| &mut it.input_field_names);
                inputs
                    .filter(|it| **it == column.name)
                    .for_each(|it| it.clone_from(&made.name));
            }
            self.placed.push((column, made.name.clone()));
            match known {
                Some(at) => {
                    made.is_primary_key = self.schema.fields[at].is_primary_key;
                    self.schema.fields[at] = made;
                }
                None => self.schema.fields.push(made),
            }
        }
        Ok(())
    }

    fn infer_field(&mut self, column: &Column, needs_vectors: bool) -> anyhow::Result<FieldSchema> {
        let name = &column.name;
        let options = self.options;
        let data_type = match options.types.get(name) {
            Some(given) => types::parse(given)?,
            None if options.text.contains(name) || options.embed.contains(name) => {
                types::text(column)
            }
            None if options.key.as_ref() == Some(name)
                && !column.has_only(&[Kind::Integer, Kind::LongInteger]) =>
            {
                DataType::VarChar
            }
            None => types::infer(column, needs_vectors, self.notes)?,
        };
        let mut made = field(String::new(), &data_type);
        made.nullable = column.values() < self.profile.rows
            || (!data_type.is_text()
                && (column.blank.is_some() || column.example(Kind::Nan).is_some()));
        if data_type.is_dense_vector() {
            let dim = types::dim(column, &data_type)?;
            made.type_params.push(pair("dim", dim.to_string()));
        }
        Ok(made)
    }

    fn choose_key(&mut self) -> anyhow::Result<()> {
        let options = self.options;
        if options.key.is_some() || options.generate_key {
            for field in &mut self.schema.fields {
                field.is_primary_key = false;
                field.auto_id = false;
            }
        }
        if self.schema.fields.iter().any(|it| it.is_primary_key) {
            return Ok(());
        }
        let chosen = match &options.key {
            None if !options.generate_key => self.guess_key()?,
            given => given.clone(),
        };
        if let Some(column) = chosen {
            let key = self.field_of(&column)?;
            key.is_primary_key = true;
            key.nullable = false;
            return Ok(());
        }
        let name = Some(self.free_name("id", "")).filter(|it| it == "id");
        let name = name.unwrap_or_else(|| self.free_name("row_id", ""));
        let mut key = field(name, &DataType::Int64);
        key.is_primary_key = true;
        key.auto_id = true;
        self.schema.fields.insert(0, key);
        Ok(())
    }

    /// Chooses a column whose name suggests a primary key, provided that using it as the key loses
    /// no row.
    fn guess_key(&mut self) -> anyhow::Result<Option<String>> {
        let candidates = self
            .placed
            .iter()
            .filter_map(|it| Some((it.0, it.0.keys.as_ref()?)));
        let mut candidates: Vec<_> = candidates.collect();
        candidates.sort_by_key(|it| names::key_rank(&it.0.name, true));
        for (column, keys) in candidates {
            let name = &column.name;
            let field = self.field_of(&column.name)?;
            let why = if !has_type(field, |it| {
                [DataType::Int64, DataType::VarChar].contains(it)
            }) {
                "it has neither integers nor text".to_owned()
            } else if let Some(blank) = &column.blank {
                format!("it is empty in {}", blank.place)
            } else if field.nullable {
                "some rows lack it".to_owned()
            } else if let Some((_, example)) = &keys.repeated {
                format!(
                    "{example} is a duplicate. All rows are kept; with --key, the last row of each key would win"
                )
            } else if keys.is_complete() {
                return Ok(Some(name.clone()));
            } else {
                bail!(
                    "column {name:?} has too many values to check in memory that they are unique: confirm it with --key, or give --generate-key"
                );
            };
            self.notes.push(format!(
                "Column {name:?} is not the primary key, because {why}."
            ));
        }
        Ok(None)
    }

    fn add_function(&mut self, column: &str, kind: FunctionType) -> anyhow::Result<()> {
        let options = self.options;
        let input = self.field_of(column)?.name.clone();
        let mut functions = self.schema.functions.iter();
        if functions.any(|it| it.r#type() == kind && it.input_field_names.contains(&input)) {
            return Ok(());
        }
        let mut guessed = Vec::new();
        if kind == FunctionType::Bm25
            && options.analyzer.is_none()
            && kv::get(&self.field_of(column)?.type_params, ENABLE_ANALYZER).is_none()
        {
            let placed = self.placed.iter().find(|it| it.0.name == column);
            let sample = placed.map_or("", |it| &it.0.sample);
            let guess = crate::language::guess(sample, self.server)?;
            let notes = guess.notes.iter();
            self.notes
                .extend(notes.map(|it| format!("Column {column:?} is searched as {it}")));
            guessed = guess.params;
        }
        let text = self.field_of(column)?;
        ensure!(
            has_type(text, DataType::is_text),
            "column {column:?} is not text, which --text and --embed need"
        );
        let (output, params);
        if kind == FunctionType::Bm25 {
            let analyzer = options.analyzer.as_ref().map(|it| {
                if it.starts_with('{') {
                    it.clone()
                } else {
                    serde_json::json!({ "type": it }).to_string()
                }
            });
            text.type_params
                .retain(|it| kv::get(&guessed, &it.key).is_none());
            text.type_params.extend(guessed);
            let on = || Some("true".to_owned());
            for (key, value) in [(ENABLE_ANALYZER, on()), (ANALYZER_PARAMS, analyzer)] {
                if let Some(value) = value {
                    text.type_params.retain(|it| it.key != key);
                    text.type_params.push(pair(key, value));
                }
            }
            allow_matches(text);
            output = field(
                self.free_name(&format!("{input}_bm25"), ""),
                &DataType::SPARSE_VECTOR,
            );
            params = Vec::new();
        } else {
            let is_nullable = text.nullable;
            let has_blank = self
                .profile
                .column(column)
                .is_some_and(|it| it.blank.is_some());
            output = FieldSchema {
                nullable: is_nullable || has_blank,
                type_params: vec![pair("dim", UNKNOWN_DIM.to_string())],
                ..field(
                    self.free_name(&format!("{input}_embedding"), ""),
                    &DataType::FLOAT_VECTOR,
                )
            };
            let provider = options.model_server.as_deref().unwrap_or("openai");
            params = model_params(provider, options);
        }
        self.schema.functions.push(FunctionSchema {
            name: output.name.clone(),
            r#type: kind.into(),
            input_field_names: vec![input],
            output_field_names: vec![output.name.clone()],
            params,
            ..FunctionSchema::default()
        });
        self.schema.fields.push(output);
        Ok(())
    }

    /// Ensures that the schema has a vector field, which every collection needs.
    fn ensure_vector(&mut self) -> anyhow::Result<()> {
        let members = self
            .schema
            .struct_array_fields
            .iter()
            .flat_map(|it| &it.fields);
        let fields = &self.schema.fields;
        if fields
            .iter()
            .chain(members)
            .any(|it| has_type(it, DataType::has_vectors))
        {
            return Ok(());
        }
        let texts = self.placed.iter().filter(|(column, name)| {
            column.word_bytes > 0
                && fields.iter().any(|it| {
                    it.name == *name && !it.is_primary_key && has_type(it, DataType::is_text)
                })
        });
        if let Some(longest) = texts.map(|it| it.0).max_by_key(|it| it.word_bytes) {
            self.notes.push(format!(
                "There are no vectors, so column {:?}, which has the most words, gets keyword search. --text chooses another.",
                longest.name
            ));
            return self.add_function(&longest.name, FunctionType::Bm25);
        }
        let mut unused = field(self.free_name("vector", ""), &DataType::SPARSE_VECTOR);
        unused.nullable = true;
        self.notes.push(format!(
            "There are neither vectors nor words to search. A collection needs a vector field, so it gets {}, which stays null.",
            unused.name
        ));
        self.schema.fields.push(unused);
        Ok(())
    }
}
