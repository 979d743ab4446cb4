//! Decides whether an unknown key in a request is ignored or rejected.
//!
//! Clients add keys of their own, which Milvus ignores. But a misplaced or misspelled key of the
//! API expresses an intent: a delete with `partitionNames` is not meant for all partitions.

use std::{collections::BTreeSet, sync::LazyLock};

use schemars::SchemaGenerator;

use crate::{refusal::Refusal, routes};

/// Options that Milvus accepts in some route or client, but no route here does.
const OF_MILVUS: &[&str] = &[
    "dataPaths",
    "expr",
    "externalField",
    "externalSpec",
    "groupByField",
    "guaranteeTimestamp",
    "k",
    "loadFields",
    "objectUrl",
    "objectUrls",
    "orderBy",
    "radius",
    "rangeFilter",
    "ranker",
    "replicaNumber",
    "rlsPrincipal",
    "roundDecimal",
    "targetSize",
    "topK",
    "travelTimestamp",
    "volumeName",
    "weights",
];

/// Keys that only name or describe something, and are safe to ignore where they are unknown.
/// Clients send some with every request, and programs reuse one object for several routes.
const HARMLESS: &[&str] = &[
    "aliasName",
    "collectionName",
    "data",
    "dbName",
    "description",
    "dimension",
    "direction",
    "fieldName",
    "idType",
    "indexName",
    "jobId",
    "jobID",
    "key",
    "metrics",
    "name",
    "outputFields",
    "pageSize",
    "pageToken",
    "password",
    "path",
    "prefix",
    "primaryFieldName",
    "roleName",
    "schema",
    "size",
    "text",
    "timestamp",
    "type",
    "userName",
    "vectorFieldName",
];

/// An upper bound on the length of the API's keys.
const KEY_BYTES_MAX: usize = 64;
/// A shorter key is too similar to other words to be treated as a typo.
const MISTYPED_BYTES_MIN: usize = 6;

/// The keys that affect the behaviour of any request, normalized by [`squashed`].
static OPTIONS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let mut generator = SchemaGenerator::default();
    for route in routes::all() {
        (route.request)(&mut generator);
    }
    let types = generator.definitions().values();
    let keys = types.filter_map(|schema| schema.get("properties")?.as_object());
    let keys = keys.flat_map(|keys| keys.keys().map(String::as_str));
    let keys = keys.chain(OF_MILVUS.iter().copied());
    keys.filter(|key| !HARMLESS.contains(key))
        .map(squashed)
        .collect()
});

/// Whether two keys differ at most in their letter case, as Go's JSON decoder compares them.
pub(crate) fn is_same(known: &str, key: &str) -> bool {
    if key.is_ascii() {
        return known.eq_ignore_ascii_case(key);
    }
    let folded = key.chars().map(|c| match c {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        c => c.to_ascii_lowercase(),
    });
    folded.eq(known.chars().map(|c| c.to_ascii_lowercase()))
}

/// Normalizes a key to lower case without word separators.
pub(crate) fn squashed(key: &str) -> String {
    let letters = key.chars().filter(|c| !matches!(c, '_' | '-' | '.' | ' '));
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// Rejects a key that is not in `fields`, if it looks like an option that the client expects to
/// take effect.
pub(crate) fn check_unused(key: &str, value: &str, fields: &[&str]) -> Result<(), Refusal> {
    if key.len() > KEY_BYTES_MAX || asks_for_nothing(value) {
        return Ok(());
    }
    let wanted = squashed(key);
    let is_meant = |known: &str| is_similar(known.as_bytes(), wanted.as_bytes());
    let is_option = OPTIONS.iter().any(|known| is_meant(known));
    match fields.iter().find(|field| is_meant(&squashed(field))) {
        Some(meant) => Err(Refusal::invalid(format!(
            "the key {key:?} is unknown, did you mean {meant:?}?"
        ))),
        None if is_option => Err(Refusal::unbuilt(&format!(
            "the key {key:?} in this place, whose keys are [{}],",
            fields.join(", ")
        ))),
        None => Ok(()),
    }
}

/// Whether a value is what clients send for an option that is not set.
pub(crate) fn asks_for_nothing(value: &str) -> bool {
    let inside = value.strip_prefix(['[', '{']);
    matches!(value, "null" | "false" | "0" | "\"\"")
        || inside.is_some_and(|inside| inside.trim_ascii_start().len() == 1)
}

/// Whether `key` is `known`, except for one letter that is added, left out, replaced or swapped
/// with the next.
fn is_similar(known: &[u8], key: &[u8]) -> bool {
    if known.len() < MISTYPED_BYTES_MIN || known.len().abs_diff(key.len()) > 1 {
        return known == key;
    }
    let start = known.iter().zip(key).take_while(|(a, b)| a == b).count();
    let known = &known[start..];
    let key = &key[start..];
    let backwards = known.iter().rev().zip(key.iter().rev());
    let end = backwards.take_while(|(a, b)| a == b).count();
    match (&known[..known.len() - end], &key[..key.len() - end]) {
        ([] | [_], [] | [_]) => true,
        ([a, b], [c, d]) => (a, b) == (d, c),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_ask_for_something_are_refused() {
        let check = |key: &str, value: &str| check_unused(key, value, &["dbName", "filter"]);
        for key in [
            "orderByFields",
            "ORDER_BY_FIELDS",
            "partitionName",
            "partitonName",
            "partitoinName",
            "filters",
            "limit",
            "db_name",
        ] {
            assert!(check(key, "[\"x\"]").is_err(), "{key}");
            for nothing in ["[]", "{ }", "\"\"", "false", "0"] {
                assert_eq!(check(key, nothing), Ok(()), "{key}: {nothing}");
            }
        }
        for key in [
            "collectionName",
            "clusterId",
            "projectId",
            "regionId",
            "pageSize",
            "currentPage",
            "timeout",
            "requestId",
        ] {
            assert_eq!(check(key, "7"), Ok(()), "{key}");
        }
    }
}
