//! The format level of a store: which formats its processes may write.
//!
//! A new binary keeps writing the level that it finds, so that the release before it can be started
//! again, until `holdfast upgrade finish` raises the level. `docs/formats/levels.md` lists what
//! each level allows.
//!
//! Releases of level 1 know nothing of levels. They are kept away from a higher one by what they do
//! check: the length of the cluster's identity, which every process reads first, and the keys of the
//! catalog.

pub mod processes;

use std::fmt;

use bytes::Bytes;
use holdfast_types::{Code, DataType, Failure, FunctionKind};

use crate::{
    CollectionMeta, Expect, IndexKind, IndexMeta, JsonPathMeta, LoadSpec, MetaError, MetaStore,
    Txn, envelope, keys,
};

/// Length of the identity of a cluster.
pub const CLUSTER_ID_BYTES: usize = 16;

/// What the stored definition of an analyzer with a version begins with: see `holdfast_text::version`.
const VERSIONED_ANALYZER: &str = r#"{"analyzer_version":"#;

/// Which formats may be written to a store. Once that has data, it only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FormatLevel {
    /// What release 0.2.0 reads. A store that names no level has this one.
    V1 = 1,
    /// What release 0.3.0 reads.
    V2 = 2,
    /// What this release adds.
    V3 = 3,
}

impl FormatLevel {
    /// The highest level that this release knows. New stores have it.
    pub const NEWEST: Self = Self::V3;

    /// All levels that this release knows, the lowest first.
    pub const ALL: [Self; 3] = [Self::V1, Self::V2, Self::V3];

    /// The number that is stored and shown.
    #[must_use]
    pub fn number(self) -> u32 {
        self as u32
    }

    /// What this level allows and the one before does not, for `holdfast upgrade status`.
    #[must_use]
    pub fn features(self) -> &'static [&'static str] {
        match self {
            Self::V1 => &[],
            Self::V2 => &[
                "analyzers of version 2, for new fields and in restores",
                "imports of .npy, .tsv, .txt and compressed files, and the option nullkey",
                "restores of collections with more than about 60 aliases",
                "IVF indexes, for new indexes of the IVF types, SCANN and DISKANN",
                "MinHash functions, and the query mode large_topk",
                "arrays of structs",
                "fields of the types Timestamptz, Geometry and Text",
                "schedules of backups",
                "NGRAM indexes, indexes of JSON arrays and whole documents, and file resources",
                "rates, disk quotas and denials as properties",
                "adding channels",
                "a standby site in another region",
                "imports that write segments directly",
                "segments with rows of several partitions of a partition key",
                "branches, snapshots, and restores and reads of a moment",
                "the recovery window, which begins with it",
            ],
            Self::V3 => &[
                "salvages of rows that are older than the archive",
                "the property auto_id.reserved",
                "purging the history of a collection",
                "undoing a delete",
                "a replica on every query-node",
                "replacing an index, and a choice of AUTOINDEX for each segment",
                "merges that do not copy replaced rows",
                "repairs of the oldest base of the history",
                "repeated full backups to a write-once bucket",
                "backups that leave out a damaged collection",
                "encryption at rest",
            ],
        }
    }

    /// The lowest level at which a store may have this collection.
    #[must_use]
    pub fn needed_by(collection: &CollectionMeta) -> Self {
        let replicas = collection.properties.get(LoadSpec::REPLICAS_PROPERTY);
        if replicas.is_some_and(|value| value == LoadSpec::ON_ALL_NODES_VALUE) {
            return Self::V3;
        }
        if collection.indexes.iter().any(|it| it.original.is_some()) {
            return Self::V3;
        }
        let mut types = collection
            .schema
            .fields
            .iter()
            .map(|field| &field.data_type);
        if !collection.schema.structs.is_empty() || types.any(|t| Self::of_type(t) == Self::V2) {
            return Self::V2;
        }
        let mut functions = collection.schema.functions_of(FunctionKind::MinHash);
        if functions.next().is_some() || collection.has_large_top_k() {
            return Self::V2;
        }
        let needed = |it: &IndexMeta| Self::needed_by_index(&it.kind, it.json_path.as_ref());
        if collection
            .indexes
            .iter()
            .any(|index| needed(index) > Self::V1)
        {
            return Self::V2;
        }
        let fields = collection.schema.fields.iter();
        let analyzed = fields.filter(|field| field.enables_analyzer());
        let mut params = analyzed.flat_map(|field| &field.type_params);
        let mut indexes = collection.indexes.iter();
        let is_ivf = indexes.any(|index| matches!(index.kind, IndexKind::Ivf { .. }));
        match is_ivf || params.any(|(_, value)| value.starts_with(VERSIONED_ANALYZER)) {
            true => Self::V2,
            false => Self::V1,
        }
    }

    /// The lowest level at which a store may have a field of this type.
    #[must_use]
    pub fn of_type(data_type: &DataType) -> Self {
        match [DataType::Timestamptz, DataType::Geometry, DataType::Text].contains(data_type) {
            true => Self::V2,
            false => Self::V1,
        }
    }

    /// The lowest level at which a store may have this index of scalars or JSON.
    #[must_use]
    pub fn needed_by_index(kind: &IndexKind, json_path: Option<&JsonPathMeta>) -> Self {
        let has_new_cast = json_path.is_some_and(|path| !path.cast.is_primitive());
        match has_new_cast || matches!(kind, IndexKind::Ngram { .. }) {
            true => Self::V2,
            false => Self::V1,
        }
    }

    /// The level with this number.
    ///
    /// # Errors
    /// [`MetaError::UnknownLevel`].
    pub fn from_number(number: u32) -> Result<Self, MetaError> {
        let mut known = Self::ALL.into_iter();
        let found = known.find(|level| level.number() == number);
        found.ok_or(MetaError::UnknownLevel(number))
    }

    /// The level of a store.
    ///
    /// # Errors
    /// [`MetaError::UnknownLevel`], and any error of the store.
    pub async fn of(store: &dyn MetaStore) -> Result<Self, MetaError> {
        // Listed, as a follower does: `get` may wait until changes of this process are mirrored.
        let found = store.range(keys::FORMAT_LEVEL).await?.items;
        let found = found.iter().find(|item| item.key == keys::FORMAT_LEVEL);
        Self::decode(found.map(|item| &item.value))
    }

    /// The level of a store that has this value at [`keys::FORMAT_LEVEL`].
    ///
    /// # Errors
    /// [`MetaError::UnknownLevel`], [`MetaError::Damaged`].
    pub fn decode(value: Option<&Bytes>) -> Result<Self, MetaError> {
        let Some(value) = value else {
            return Ok(Self::V1);
        };
        let payload = envelope::open(keys::FORMAT_LEVEL, value)?;
        let number = payload.first_chunk().ok_or_else(|| {
            MetaError::damaged(keys::FORMAT_LEVEL, "its value has fewer than 4 bytes")
        })?;
        Self::from_number(u32::from_le_bytes(*number))
    }

    /// The value of [`keys::FORMAT_LEVEL`].
    pub(crate) fn encode(self) -> Bytes {
        envelope::seal(keys::FORMAT_LEVEL, &self.number().to_le_bytes())
    }

    /// A transaction that gives a new store the newest level. It fails on a store that any process
    /// has used, because each begins by creating the cluster's identity or the default database.
    #[must_use]
    pub fn for_new_store() -> Txn {
        Txn::new()
            .expect(keys::CLUSTER_ID, Expect::Absent)
            .expect(keys::CATALOG, Expect::PrefixAbsent)
            .put(keys::FORMAT_LEVEL, Self::NEWEST.encode())
    }

    /// The value of [`keys::CLUSTER_ID`] at this level. Above level 1 a zero follows the identity, so
    /// that releases of level 1 refuse it.
    #[must_use]
    pub fn cluster_id_value(self, id: [u8; CLUSTER_ID_BYTES]) -> Bytes {
        let mut value = id.to_vec();
        if self > Self::V1 {
            value.push(0);
        }
        value.into()
    }

    /// Refuses `feature`, a phrase such as "a branch", if it needs a higher level than this one.
    ///
    /// # Errors
    /// `Unsupported`, with the command that raises the level.
    pub fn require(self, needed: Self, feature: &str) -> Result<(), Failure> {
        if self >= needed {
            return Ok(());
        }
        let text = format!(
            "{feature} needs format level {needed}, and this store is at level {self} so that its \
             upgrade can be rolled back: run `holdfast upgrade finish` first"
        );
        Err(Failure::new(Code::Unsupported, text))
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

/// The identity in a value of [`keys::CLUSTER_ID`] of any level; `None` if it is damaged.
#[must_use]
pub fn cluster_id_in(value: &[u8]) -> Option<[u8; CLUSTER_ID_BYTES]> {
    let (id, rest) = value.split_first_chunk()?;
    matches!(rest, [] | [0]).then_some(*id)
}

#[cfg(test)]
mod tests;
