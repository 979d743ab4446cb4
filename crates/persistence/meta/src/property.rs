//! What the [properties](holdfast_types::property) of a stored database or collection mean.
//!
//! Stored values may be older than the current checks, so a value that makes no sense counts as not set.

use std::{ops::Range, time::Duration};

pub use holdfast_types::property::*;
use holdfast_types::{
    DataType, FieldSchema, Timestamp, TtlCutoff, Zone,
    limits::{MAX_LARGE_TOP_K, MAX_TOP_K},
};

use crate::{CollectionMeta, DatabaseMeta};

/// The defaults that a collection got from its store when it was created. They stay with it through
/// upgrades, backups and restores, and clients don't see them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// The default of [`DIVIDE_BY_VECTOR`].
    pub divides_by_vector: bool,
    /// Whether a few dead rows in a large segment may wait longer for their erasure.
    pub defers_erasure: bool,
}

impl CollectionMeta {
    /// Whether merges divide the collection's large shards by vector.
    #[must_use]
    pub fn divides_by_vector(&self) -> bool {
        let own = self.properties.switch(DIVIDE_BY_VECTOR);
        own.unwrap_or(self.defaults.divides_by_vector)
    }

    /// Whether new segments of the collection have compressed texts, documents and terms.
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.properties.switch(COMPRESSION).unwrap_or(true)
    }

    /// The collection's own deadline for erasure, if it has one.
    #[must_use]
    pub fn erase_after(&self) -> Option<Duration> {
        parse_erase_after(self.properties.get(ERASE_AFTER)?)
    }

    /// The zone in which times are read and shown.
    #[must_use]
    pub fn zone(&self) -> Zone {
        self.properties.zone().unwrap_or_default()
    }

    /// Whether [`MISSING_KEYS_DIFFER`] is on.
    #[must_use]
    pub fn missing_keys_differ(&self) -> bool {
        self.properties.is_on(MISSING_KEYS_DIFFER)
    }

    /// The time to live of all rows, if they have one.
    #[must_use]
    pub fn ttl(&self) -> Option<Duration> {
        self.properties.ttl()
    }

    /// The field that says when each row expires, if there is one.
    #[must_use]
    pub fn ttl_field(&self) -> Option<&FieldSchema> {
        let field = self.schema.field(self.properties.get(TTL_FIELD)?)?;
        (field.data_type == DataType::Timestamptz).then_some(field)
    }

    /// Whether rows expire, by a collection-wide TTL or by a TTL field.
    #[must_use]
    pub fn has_ttl(&self) -> bool {
        self.ttl().is_some() || self.ttl_field().is_some()
    }

    /// Returns the cutoff for expired rows, or `None` if rows don't expire. `unix_ms_ago(d)` must
    /// return the time `d` before the moment of evaluation.
    #[must_use]
    pub fn expired(&self, unix_ms_ago: impl Fn(Duration) -> u64) -> Option<TtlCutoff> {
        match self.ttl_field() {
            Some(field) => Some(TtlCutoff::by_field(field.id, unix_ms_ago(Duration::ZERO))),
            None => Some(Timestamp::from_unix_ms(unix_ms_ago(self.ttl()?)).into()),
        }
    }

    /// The value of [`EFFORT`], or 1.
    #[must_use]
    pub fn search_effort(&self) -> f32 {
        let value = self.properties.get(EFFORT);
        value.and_then(|v| parse_effort(v)).unwrap_or(1.0)
    }

    /// The value of [`KEY_FLOOR`], or 0.
    #[must_use]
    pub fn key_floor(&self) -> i64 {
        let value = self.properties.get(KEY_FLOOR);
        value.and_then(|v| parse_key_floor(v)).unwrap_or(0)
    }

    /// The range of [`HIGH_KEYS`].
    #[must_use]
    pub fn high_keys(&self) -> Option<Range<i64>> {
        parse_high_keys(self.properties.get(HIGH_KEYS)?)
    }

    /// The properties to set, so that no key is generated below `floor` or in `high`.
    #[must_use]
    pub fn reserving(&self, floor: i64, high: Option<Range<i64>>) -> Vec<(String, String)> {
        let mut set = Vec::new();
        if floor > self.key_floor() {
            set.push((KEY_FLOOR.to_owned(), floor.to_string()));
        }
        let both = high.into_iter().chain(self.high_keys());
        let both = both.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        if both != self.high_keys()
            && let Some(Range { start, end }) = both
        {
            set.push((HIGH_KEYS.to_owned(), format!("{start}..{end}")));
        }
        set
    }

    /// Whether the collection's query mode is [`LARGE_TOP_K`].
    #[must_use]
    pub fn has_large_top_k(&self) -> bool {
        let mode = self.properties.get(QUERY_MODE);
        mode.is_some_and(|mode| mode == LARGE_TOP_K)
    }

    /// Maximum hits of a search, or rows of a query, offset included.
    #[must_use]
    pub fn top_k_max(&self) -> u64 {
        if self.has_large_top_k() {
            MAX_LARGE_TOP_K
        } else {
            MAX_TOP_K
        }
    }

    /// The partition key, if each search has to name one value of it.
    #[must_use]
    pub fn isolating_key(&self) -> Option<&FieldSchema> {
        let isolates = self.properties.is_on(ISOLATION);
        self.schema.partition_key().filter(|_| isolates)
    }
}

impl DatabaseMeta {
    /// The default time zone of the database's new collections, if one is set.
    #[must_use]
    pub fn zone(&self) -> Option<Zone> {
        self.properties.zone()
    }

    /// Maximum number of collections; `None` for no limit.
    #[must_use]
    pub fn collections_max(&self) -> Option<usize> {
        self.properties.value(COLLECTIONS_MAX)?.trim().parse().ok()
    }
}
