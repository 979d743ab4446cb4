//! The properties that limit what a database or a collection may use, with Milvus's names and units.
//!
//! The coordinator checks them when they are set, and proxies enforce them.

use crate::{CollectionMeta, DatabaseMeta, property::is_on};

/// Of a collection: the disk quota of each of its partitions, in MiB.
pub const PARTITION_QUOTA: &str = "partition.diskProtection.diskQuota.mb";
/// Of a database: stands for every [`Denial`] but those of writing and reading.
pub const DENY_DDL: &str = "database.force.deny.ddl";

/// What a database or a collection can have too much of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Limit {
    /// MiB of inserts and upserts per second.
    Insert,
    /// MiB of upserts per second.
    Upsert,
    /// MiB of deletes per second.
    Delete,
    /// MiB of imported files per second.
    BulkLoad,
    /// Query vectors per second.
    Search,
    /// Queries per second.
    Query,
    /// MiB of rows.
    Disk,
}

impl Limit {
    /// Its property of a collection.
    #[must_use]
    pub const fn of_collection(self) -> &'static str {
        match self {
            Self::Insert => "collection.insertRate.max.mb",
            Self::Upsert => "collection.upsertRate.max.mb",
            Self::Delete => "collection.deleteRate.max.mb",
            Self::BulkLoad => "collection.bulkLoadRate.max.mb",
            Self::Search => "collection.searchRate.max.vps",
            Self::Query => "collection.queryRate.max.qps",
            Self::Disk => "collection.diskProtection.diskQuota.mb",
        }
    }

    /// Its property of a database. Milvus has only that of [`Self::Disk`].
    #[must_use]
    pub const fn of_database(self) -> &'static str {
        match self {
            Self::Insert => "database.insertRate.max.mb",
            Self::Upsert => "database.upsertRate.max.mb",
            Self::Delete => "database.deleteRate.max.mb",
            Self::BulkLoad => "database.bulkLoadRate.max.mb",
            Self::Search => "database.searchRate.max.vps",
            Self::Query => "database.queryRate.max.qps",
            Self::Disk => "database.diskQuota.mb",
        }
    }
}

/// Calls that a database can refuse altogether.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// Those that change rows.
    Writing,
    /// Those that read rows.
    Reading,
    /// Those that create, change, drop, load or release a collection.
    CollectionDdl,
    /// The same for a partition.
    PartitionDdl,
    /// Those that create, change or drop an index.
    Index,
    /// Flushes on request.
    Flush,
    /// Compactions on request.
    Compaction,
}

impl Denial {
    /// Its property of a database.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Writing => "database.force.deny.writing",
            Self::Reading => "database.force.deny.reading",
            Self::CollectionDdl => "database.force.deny.collectionDDL",
            Self::PartitionDdl => "database.force.deny.partitionDDL",
            Self::Index => "database.force.deny.index",
            Self::Flush => "database.force.deny.flush",
            Self::Compaction => "database.force.deny.compaction",
        }
    }
}

/// The number in the value of a limit, unless it is negative: then the default applies.
#[must_use]
pub fn parse_limit(value: &str) -> Option<f64> {
    let number = value.trim().parse::<f64>().ok();
    number.filter(|number| number.is_finite() && *number >= 0.0)
}

impl CollectionMeta {
    /// The number that the property of a limit has, if it is set.
    #[must_use]
    pub fn limit(&self, key: &str) -> Option<f64> {
        parse_limit(self.properties.get(key)?)
    }
}

impl DatabaseMeta {
    /// The number that the property of a limit has, if it is set.
    #[must_use]
    pub fn limit(&self, key: &str) -> Option<f64> {
        parse_limit(&self.properties.iter().find(|(k, _)| k == key)?.1)
    }

    /// The property that denies these calls, if one does.
    #[must_use]
    pub fn denied_by(&self, denial: Denial) -> Option<&str> {
        let is_ddl = !matches!(denial, Denial::Writing | Denial::Reading);
        let applies = |key: &str| key == denial.key() || (is_ddl && key == DENY_DDL);
        let mut properties = self.properties.iter();
        let found = properties.find(|(key, value)| applies(key) && is_on(value));
        found.map(|(key, _)| key.as_str())
    }
}
