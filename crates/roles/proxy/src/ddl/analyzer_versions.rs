//! Gives the analyzers of new fields the newest version, and their files.

use holdfast_node_api::coordinator::{AlterParams, CollectionName, Pair};
use holdfast_text::{QUERY_STOP_WORDS, QueryStopWords, Version, files, version};
use holdfast_types::{
    CollectionSchema, Failure, FieldSchema,
    schema::{ANALYZER_PARAMS, ENABLE_ANALYZER},
};

use super::file_resource;
use crate::{Proxy, read::terms};

/// Returns a new field in its stored form, with its analyzer's version and files filled in.
pub(super) async fn assign(proxy: &Proxy, mut field: FieldSchema) -> Result<FieldSchema, Failure> {
    terms::stop_words_of(&field)?;
    let files = file_resource::contents(proxy, files::named_by(&field)).await;
    let files = files.map_err(|e| e.within(format_args!("field {}", field.name)))?;
    version::assign_with_files(&mut field, &files);
    Ok(field)
}

/// A schema as a store of format level 1 would have it, to compare it with a collection from then.
pub(super) async fn all_at_level_1(
    proxy: &Proxy,
    mut schema: CollectionSchema,
) -> Result<CollectionSchema, Failure> {
    let assigning = move || {
        for field in schema.fields.iter_mut().filter(|f| f.enables_analyzer()) {
            *field = at_level_1(field.clone())?;
        }
        Ok(schema)
    };
    proxy.pool.run(assigning).await?
}

fn at_level_1(mut field: FieldSchema) -> Result<FieldSchema, Failure> {
    let asked = version::assign_first(&mut field);
    let asked = asked.map_err(|e| Failure::invalid(format!("field {}: {e}", field.name)))?;
    if asked > Version::One {
        return Err(Failure::invalid(format!(
            "field {}: format level 1 has no such analyzer",
            field.name
        )));
    }
    Ok(field)
}

/// Checks the analyzer that a change of a field results in, and puts its stored form into the change.
pub(super) async fn stored_change(
    proxy: &Proxy,
    name: &CollectionName,
    field: &str,
    mut change: AlterParams,
) -> Result<AlterParams, Failure> {
    const KEYS: [&str; 2] = [ENABLE_ANALYZER, ANALYZER_PARAMS];
    for pair in change.set.iter().filter(|it| it.key == QUERY_STOP_WORDS) {
        QueryStopWords::named(&pair.value).map_err(|e| Failure::invalid(e.to_string()))?;
    }
    let is_named = |key: &str| {
        change.set.iter().any(|pair| pair.key == key) || change.remove.iter().any(|k| k == key)
    };
    if !KEYS.into_iter().any(is_named) {
        return Ok(change);
    }
    let snapshot = proxy.snapshot();
    let schema = snapshot
        .resolve(&name.database, &name.collection)?
        .schema
        .clone();
    let Some(mut field) = schema.field(field).cloned() else {
        return Err(Failure::invalid(format!("field not found: {field}")));
    };
    schema.check_analyzer_alterable(&field)?;
    version::hide(&mut field);
    field.type_params.retain(|(key, _)| !is_named(key));
    field.type_params.extend(Pair::tuples(&change.set));
    let field = assign(proxy, field).await?;
    // Both keys are always written, so that concurrent changes can't leave a mix of their values.
    change.set.retain(|pair| !KEYS.contains(&pair.key.as_str()));
    change.remove.extend(KEYS.map(str::to_owned));
    let mut stored = field.type_params.clone();
    stored.retain(|(key, _)| KEYS.contains(&key.as_str()));
    change.set.extend(Pair::list(stored));
    if field.enables_analyzer() {
        // This may load dictionaries.
        let check = move || holdfast_segment::analyzers(&field, &schema).map(drop);
        proxy.pool.run(check).await??;
    }
    Ok(change)
}
