//! The properties of a collection with namespaces. They are fixed when it is created.

use holdfast_meta::CollectionMeta;
pub(super) use holdfast_meta::property::{
    NAMESPACE_ENABLED as ENABLED, NAMESPACE_SHARDING as SHARDING,
};
use holdfast_types::{CollectionSchema, Failure};

/// How Milvus lays out namespaces. Holdfast has one layout for both modes.
pub(super) const MODE: &str = "namespace.mode";

/// Whether a value asks for nothing. Any collection may have such a value.
fn is_off(value: &str) -> bool {
    value.eq_ignore_ascii_case("false")
}

/// Refuses an unknown value of [`MODE`].
pub(super) fn check_mode(value: &str) -> Result<(), Failure> {
    if matches!(value, "partition_key" | "partition") || is_off(value) {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "invalid {MODE} value: {value}, expected: partition_key, partition"
    )))
}

/// Refuses these properties for a collection without namespaces.
pub(crate) fn check_schema(
    schema: &CollectionSchema,
    set: &[(String, String)],
) -> Result<(), Failure> {
    let asked = set
        .iter()
        .find(|(key, value)| (key == MODE || key == SHARDING) && !is_off(value));
    match asked {
        Some((key, _)) if !schema.has_namespaces() => Err(Failure::invalid(format!(
            "property {key}: the collection has no namespaces: create it with enable_namespace, or with the property {ENABLED}"
        ))),
        _ => Ok(()),
    }
}

/// Refuses a change of these properties, by which stored rows were placed.
pub(crate) fn check_unchanged(old: &CollectionMeta, new: &CollectionMeta) -> Result<(), Failure> {
    let changed = [MODE, SHARDING]
        .into_iter()
        .find(|key| old.properties.get(*key) != new.properties.get(*key));
    match changed {
        Some(key) if old.schema.has_namespaces() => Err(Failure::invalid(format!(
            "property {key} is fixed when a collection is created: copy the rows into a new collection"
        ))),
        _ => Ok(()),
    }
}
