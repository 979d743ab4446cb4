//! Properties of databases and collections that more than one role acts on.
//!
//! Clients give them as text. Stored values may be older than the current checks, so a value that
//! makes no sense counts as not set.

use holdfast_types::{
    FieldSchema,
    limits::{MAX_LARGE_TOP_K, MAX_TOP_K},
};

use crate::{CollectionMeta, DatabaseMeta};

/// Of a collection: each search has to name exactly one value of the partition key.
pub const ISOLATION: &str = "partitionkey.isolation";
/// Of a collection: whether it has a dynamic field. Clients set it, but it is not stored: the
/// schema says it.
pub const DYNAMIC: &str = "dynamicfield.enabled";
/// Of a collection: generated keys are not below this number. Rows that bring their keys raise it.
pub const KEY_FLOOR: &str = "auto_id.floor";
/// Maximum [`KEY_FLOOR`]. It leaves as many ids again that JavaScript holds exactly.
pub const KEY_FLOOR_MAX: i64 = 1 << 52;
/// Of a collection: with the value [`LARGE_TOP_K`], reads may have much larger limits.
pub const QUERY_MODE: &str = "query_mode";
/// The only value of [`QUERY_MODE`].
pub const LARGE_TOP_K: &str = "large_topk";
/// Of a database: maximum number of collections.
pub const COLLECTIONS_MAX: &str = "database.max.collections";

/// Whether the text means "yes", in any spelling that clients use.
#[must_use]
pub fn is_on(value: &str) -> bool {
    ["true", "t", "1"]
        .iter()
        .any(|yes| value.trim().eq_ignore_ascii_case(yes))
}

/// The number in a value of [`KEY_FLOOR`], if it is valid.
#[must_use]
pub fn parse_key_floor(value: &str) -> Option<i64> {
    let floor = value.trim().parse().ok();
    floor.filter(|floor| (0..=KEY_FLOOR_MAX).contains(floor))
}

impl CollectionMeta {
    /// The value of [`KEY_FLOOR`], or 0.
    #[must_use]
    pub fn key_floor(&self) -> i64 {
        let value = self.properties.get(KEY_FLOOR);
        value.and_then(|v| parse_key_floor(v)).unwrap_or(0)
    }

    /// Whether its query mode is [`LARGE_TOP_K`].
    #[must_use]
    pub fn has_large_top_k(&self) -> bool {
        let mode = self.properties.get(QUERY_MODE);
        mode.is_some_and(|mode| mode == LARGE_TOP_K)
    }

    /// Maximum hits of a search, or rows of a query, offset included.
    #[must_use]
    pub fn top_k_max(&self) -> u64 {
        match self.has_large_top_k() {
            true => MAX_LARGE_TOP_K,
            false => MAX_TOP_K,
        }
    }

    /// The partition key, if each search has to name one value of it.
    #[must_use]
    pub fn isolating_key(&self) -> Option<&FieldSchema> {
        let isolates = self.properties.get(ISOLATION).is_some_and(|v| is_on(v));
        self.schema.partition_key().filter(|_| isolates)
    }
}

impl DatabaseMeta {
    /// Maximum number of collections; `None` for no limit.
    #[must_use]
    pub fn collections_max(&self) -> Option<usize> {
        let given = self.properties.iter().find(|(k, _)| k == COLLECTIONS_MAX);
        given.and_then(|(_, max)| max.trim().parse().ok())
    }
}
