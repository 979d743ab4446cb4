//! Gives the analyzers of new fields the newest version that the format level allows, and their files.

use holdfast_meta::FormatLevel;
use holdfast_text::{Version, files, version};
use holdfast_types::{CollectionSchema, Failure, FieldSchema};

use super::file_resource;
use crate::Proxy;

/// A new field as it is stored.
pub(super) async fn assign(proxy: &Proxy, mut field: FieldSchema) -> Result<FieldSchema, Failure> {
    let level = proxy.snapshot().format_level();
    if level >= FormatLevel::V2 || !field.enables_analyzer() {
        let files = file_resource::contents(proxy, files::named_by(&field)).await;
        let files = files.map_err(|e| e.within(format_args!("field {}", field.name)))?;
        version::assign_with_files(&mut field, &files);
        return Ok(field);
    }
    // This may load dictionaries.
    proxy.pool.run(move || at_level_1(field)).await?
}

/// A new schema as it is stored at level 1.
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
        let feature = format!(
            "version {} of the analyzer of field {}",
            asked as u8, field.name
        );
        FormatLevel::V1.require(FormatLevel::V2, &feature)?;
    }
    Ok(field)
}
