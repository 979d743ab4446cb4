//! DDL of [shadow fields](holdfast_types::shadow). The proxy's job fills them.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, IndexMeta, NameOf, check_name};
use holdfast_node_api::coordinator::{
    CollectionName, CreateIndexRequest, Pair, ShadowChange, ShadowStep,
};
use holdfast_types::{
    Code, DataType, Failure, FieldId, FieldSchema, FunctionSchema, IndexId, Timestamp,
    limits::{MAX_FIELDS, MAX_VECTOR_FIELDS},
    shadow::{Backfill, DEFAULT_ANNS_FIELD, Shadow},
};

use crate::{
    CoordinatorService,
    fields::{check_shape, insert, next_version, remove_by_id},
    functions::define,
    indexes::with_index,
};

impl CoordinatorService {
    pub(crate) async fn change_shadow(
        &self,
        name: &CollectionName,
        change: &ShadowChange,
    ) -> Result<(), Failure> {
        let live = &change.field;
        let mut index = IndexId(0);
        if let ShadowStep::Add { .. } = change.step {
            index = IndexId(self.parts.catalog.allocate_ids(1).await?);
        }
        let now = self.hlc.next();
        self.change_schema(name, |meta| {
            if meta.id != change.collection {
                let problem = format!("another collection got the name {} meanwhile", meta.name);
                return Err(Failure::new(Code::Conflict, problem));
            }
            match &change.step {
                ShadowStep::Add {
                    dim,
                    function,
                    backfill,
                } => {
                    check_replaceable(meta, live)?;
                    if !set_params(meta, live, *dim, function) {
                        add(meta, live, *dim, function)?;
                        add_index(meta, name, live, index, now)?;
                    }
                    shadow_mut(meta, live)?.set_backfill(*backfill);
                    Ok(())
                }
                ShadowStep::SetBackfill(backfill) => {
                    if *backfill == Some(Backfill::ThenSwitch) {
                        check_replaceable(meta, live)?;
                    }
                    shadow_mut(meta, live)?.set_backfill(*backfill);
                    Ok(())
                }
                ShadowStep::EndBackfill { shadow, filled_at } => {
                    end_backfill(meta, live, *shadow, *filled_at)
                }
                ShadowStep::Drop => {
                    let id = shadow_mut(meta, live)?.id;
                    let schema = Arc::make_mut(&mut meta.schema);
                    schema.functions.retain(|it| it.output != id);
                    remove_by_id(meta, id)
                }
            }
        })
        .await
    }
}

fn shadow_mut<'m>(
    meta: &'m mut CollectionMeta,
    live: &str,
) -> Result<&'m mut FieldSchema, Failure> {
    let id = meta.schema.shadow_of(live).map(|it| it.id);
    let mut fields = Arc::make_mut(&mut meta.schema).fields.iter_mut();
    let found = fields.find(|it| Some(it.id) == id);
    found.ok_or_else(|| Failure::invalid(format!("field {live} has no second model")))
}

/// Refuses a field whose values clients write: they would be refused after a switch.
fn check_replaceable(meta: &CollectionMeta, live: &str) -> Result<(), Failure> {
    let schema = &meta.schema;
    let named = schema.fields_named(live);
    if named.iter().all(|it| schema.embedding_of(it.id).is_some()) {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "field {live} is not filled by a TextEmbedding function: name a new field for the embeddings"
    )))
}

/// Gives the function of an existing shadow field the parameters of `function`, if both give the same vectors.
/// Returns whether they do.
fn set_params(meta: &mut CollectionMeta, live: &str, dim: u32, function: &FunctionSchema) -> bool {
    let shadow = meta.schema.shadow_of(live).filter(|it| it.dim == Some(dim));
    let Some(shadow) = shadow.map(|it| it.id) else {
        return false;
    };
    let mut functions = Arc::make_mut(&mut meta.schema).functions.iter_mut();
    let Some(same) = functions.find(|it| {
        it.output == shadow && it.input == function.input && it.model() == function.model()
    }) else {
        return false;
    };
    same.params.clone_from(&function.params);
    true
}

/// Adds the shadow field and its function.
fn add(
    meta: &mut CollectionMeta,
    live: &str,
    dim: u32,
    function: &FunctionSchema,
) -> Result<(), Failure> {
    let schema = &meta.schema;
    check_name(NameOf::Field, live)?;
    if schema.shadow_of(live).is_some() {
        return Err(Failure::invalid(format!(
            "field {live} has a second model already"
        )));
    }
    if schema.vectors().count() >= MAX_VECTOR_FIELDS || schema.declared_count() >= MAX_FIELDS {
        return Err(Failure::invalid(format!(
            "the new vectors need a field of their own, and a collection has at most {MAX_FIELDS} fields and {MAX_VECTOR_FIELDS} vector fields: drop one"
        )));
    }
    let replaced = schema.field(live);
    let data_type = if replaced.is_some_and(FieldSchema::is_rounded) {
        DataType::FLOAT16_VECTOR
    } else {
        DataType::FLOAT_VECTOR
    };
    let mut field = FieldSchema {
        dim: Some(dim),
        nullable: true,
        description: replaced
            .map(|it| it.description.clone())
            .unwrap_or_default(),
        type_params: replaced
            .map(|it| it.type_params.clone())
            .unwrap_or_default(),
        ..FieldSchema::plain(FieldId(0), &Shadow::New.name_for(live), data_type)
    };
    field.set_type_param("dim", Some(dim.to_string()));
    field.set_filled_at(None);
    check_shape(&field)?;
    let function_name = match replaced.and_then(|it| schema.embedding_of(it.id)) {
        Some(replaced) => replaced.name.clone(),
        None => free_name(live, |name| {
            schema.functions.iter().any(|it| it.name == name)
        }),
    };
    let function = FunctionSchema {
        name: Shadow::New.name_for(&function_name),
        ..function.clone()
    };
    let id = meta.next_field_id;
    insert(meta, field)?;
    define(meta, &function, &Shadow::New.name_for(live))?;
    // An empty list means all fields.
    if let Some(load) = meta.load.as_mut().filter(|it| !it.fields.is_empty()) {
        load.fields.push(id);
    }
    next_version(Arc::make_mut(&mut meta.schema))
}

/// Gives a new shadow field the index of the field that it replaces, or else `AUTOINDEX`.
fn add_index(
    meta: &mut CollectionMeta,
    collection: &CollectionName,
    live: &str,
    id: IndexId,
    created: Timestamp,
) -> Result<(), Failure> {
    let replaced = meta.schema.field(live);
    let replaced = replaced.and_then(|it| meta.indexes_on(it.id).next());
    let (name, mut params) = match replaced {
        Some(index) => (index.name.clone(), index.asked.clone()),
        None => {
            let params = [("index_type", "AUTOINDEX"), ("metric_type", "COSINE")];
            let params = params.map(|(key, value)| (key.to_owned(), value.to_owned()));
            (
                free_name(live, |name| meta.index(name).is_some()),
                params.into(),
            )
        }
    };
    params.retain(|(key, _)| key != IndexMeta::SERVED_BY && key != "dim");
    let create = CreateIndexRequest {
        name: collection.clone(),
        field: Shadow::New.name_for(live),
        index: Shadow::New.name_for(&name),
        params: Pair::list(params),
    };
    if let Some(indexed) = with_index(meta, &create, id, created)? {
        *meta = indexed;
    }
    Ok(())
}

/// `wanted`, with as many underscores after it as make it a name that is not taken.
fn free_name(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut name = wanted.to_owned();
    while is_taken(&name) {
        name.push('_');
    }
    name
}

fn end_backfill(
    meta: &mut CollectionMeta,
    live: &str,
    filled: FieldId,
    at: Timestamp,
) -> Result<(), Failure> {
    // A repeated call finds the names exchanged already, and must not exchange them again.
    if meta.schema.shadow_of(live).is_none_or(|it| it.id != filled) {
        return Ok(());
    }
    let shadow = shadow_mut(meta, live)?;
    let switches = shadow.backfill() == Some(Backfill::ThenSwitch);
    shadow.set_backfill(None);
    shadow.set_filled_at(Some(at));
    if switches {
        switch(meta, live, filled)?;
    }
    Ok(())
}

/// Exchanges the names of a field and its shadow, and those of their functions and indexes.
fn switch(meta: &mut CollectionMeta, live: &str, shadow: FieldId) -> Result<(), Failure> {
    check_replaceable(meta, live)?;
    let replaced = meta.schema.field(live).map(|it| it.id);
    let kind = meta.schema.field_by_id(shadow);
    let Some((_, kind)) = kind.and_then(|it| Shadow::split(&it.name)) else {
        return Err(Failure::internal("a switch to a field that is no shadow"));
    };
    // Searches that name no field keep the one that they have meant so far.
    let default = meta.schema.default_anns_field().map(|it| it.id);
    let default = default.filter(|_| replaced.is_none());

    let schema = Arc::make_mut(&mut meta.schema);
    for field in schema.fields.iter_mut().filter(|it| Some(it.id) == default) {
        field.set_type_param(DEFAULT_ANNS_FIELD, Some("true".to_owned()));
    }
    let fields = schema.fields.iter_mut().map(|it| (it.id, &mut it.name));
    exchange_names(fields.collect(), shadow, replaced, kind);
    let functions = schema.functions.iter_mut();
    let functions = functions.map(|it| (it.output, &mut it.name));
    exchange_names(functions.collect(), shadow, replaced, kind);
    let indexes = meta.indexes.iter_mut().map(|it| (it.field, &mut it.name));
    exchange_names(indexes.collect(), shadow, replaced, kind);
    next_version(schema)
}

/// Gives the name that belongs to `replaced` to `shadow`, and makes it the name of a shadow. `names` are all
/// names of one kind, each with the field that it belongs to.
fn exchange_names(
    mut names: Vec<(FieldId, &mut String)>,
    shadow: FieldId,
    replaced: Option<FieldId>,
    kind: Shadow,
) {
    let name_of = |id: Option<FieldId>| {
        let found = names.iter().find(|(field, _)| Some(*field) == id);
        found.map(|(_, name)| String::clone(name))
    };
    let Some(live) = name_of(replaced).or_else(|| {
        // A function or an index may have taken the name since the shadow was added.
        let own = name_of(Some(shadow))?;
        let is_taken = |wanted: &str| names.iter().any(|(_, name)| *name == wanted);
        Some(free_name(Shadow::split(&own)?.0, is_taken))
    }) else {
        return;
    };
    for (field, name) in &mut names {
        if *field == shadow {
            name.clone_from(&live);
        } else if Some(*field) == replaced {
            **name = kind.opposite().name_for(&live);
        }
    }
}
