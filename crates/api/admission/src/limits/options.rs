//! The limits of databases, collections and partitions whose properties set none.

use holdfast_meta::limits::Limit;
use serde::{Deserialize, Serialize};

const NO_LIMIT: f64 = -1.0;

/// Default limits for tenants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitOptions {
    /// Disk quota of each partition, in MiB. Negative: none.
    pub partition_disk_mb: f64,
    /// The limits of each database, for all its collections together.
    pub database: DefaultLimits,
    /// The limits of each collection.
    pub collection: DefaultLimits,
}

/// The limits of each database, or of each collection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DefaultLimits {
    /// MiB of inserts and upserts per second. Negative: no limit.
    pub insert_mb: f64,
    /// MiB of upserts per second. Negative: no limit.
    pub upsert_mb: f64,
    /// MiB of deletes per second. Negative: no limit.
    pub delete_mb: f64,
    /// MiB of imported files per second. Negative: no limit.
    pub bulk_load_mb: f64,
    /// Query vectors per second. Negative: no limit.
    pub search_vps: f64,
    /// Queries per second. Negative: no limit.
    pub query_qps: f64,
    /// Disk quota, in MiB. Negative: none.
    pub disk_mb: f64,
}

impl Default for LimitOptions {
    fn default() -> Self {
        Self {
            partition_disk_mb: NO_LIMIT,
            database: DefaultLimits::default(),
            collection: DefaultLimits::default(),
        }
    }
}

impl Default for DefaultLimits {
    fn default() -> Self {
        Self {
            insert_mb: NO_LIMIT,
            upsert_mb: NO_LIMIT,
            delete_mb: NO_LIMIT,
            bulk_load_mb: NO_LIMIT,
            search_vps: NO_LIMIT,
            query_qps: NO_LIMIT,
            disk_mb: NO_LIMIT,
        }
    }
}

impl LimitOptions {
    pub(super) fn partition_quota(&self) -> Option<f64> {
        in_force(self.partition_disk_mb)
    }
}

impl DefaultLimits {
    pub(super) fn get(&self, limit: Limit) -> Option<f64> {
        in_force(match limit {
            Limit::Insert => self.insert_mb,
            Limit::Upsert => self.upsert_mb,
            Limit::Delete => self.delete_mb,
            Limit::BulkLoad => self.bulk_load_mb,
            Limit::Search => self.search_vps,
            Limit::Query => self.query_qps,
            Limit::Disk => self.disk_mb,
        })
    }
}

fn in_force(value: f64) -> Option<f64> {
    (value >= 0.0 && value.is_finite()).then_some(value)
}
