//! What a backup contains, and how that is encoded: protobuf in the envelope that manifests also
//! use. The format is described in `docs/formats/backup.md`.

use std::{collections::BTreeSet, fmt};

use bytes::Bytes;
use holdfast_crypto::WrappedKeyring;
use holdfast_meta::{
    CollectionMeta, DatabaseMeta, collection_from_bytes, collection_to_bytes, database_from_bytes,
    database_to_bytes,
};
pub use holdfast_proto::persisted::backup::LeftOut;
use holdfast_proto::{
    backup::{BackupScope, BackupSummary, CollectionSummary, UserCounts, logins_to_wire},
    persisted::backup as wire,
};
use holdfast_storage::{Digest, envelope, transfer::Content};
use holdfast_types::{DatabaseId, Lsn, ShardId, Timestamp, backup::Logins};
use prost::Message;

const MAGIC: [u8; 4] = *b"HFBK";
const FORMAT_VERSION: u32 = 1;
/// The format version of a backup that lacks collections. Older releases would otherwise take it
/// for a complete one.
const PARTIAL_VERSION: u32 = 2;
/// The format version of a backup with keyrings, whether partial or not.
const ENCRYPTED_VERSION: u32 = 3;

/// A backup: everything that existed at one timestamp.
#[derive(Clone, Debug, PartialEq)]
pub struct Backup {
    /// The backup's name.
    pub name: String,
    /// The backup contains everything written up to this timestamp, and nothing later.
    pub ts: Timestamp,
    /// The version of Holdfast that made the backup.
    pub release: String,
    /// The cluster id and timeline of the server that made the backup, if recorded.
    pub server: Option<String>,
    /// The databases.
    pub databases: Vec<DatabaseMeta>,
    /// The collections.
    pub collections: Vec<BackedUpCollection>,
    /// Whether the backed-up server required logins.
    pub logins: Logins,
    /// The users and roles, or `None` for a backup without users.
    pub users: Option<BackedUpUsers>,
    /// All primary keys that the backed-up server had generated are below this value. `None` if not
    /// recorded.
    pub next_id: Option<i64>,
    /// The damaged collections that the backup lacks.
    pub left_out: Vec<LeftOut>,
    /// The wrapped keyrings of the backup's encrypted files.
    pub keyrings: Vec<WrappedKeyring>,
    /// The last record of each channel's log that the backup is known to have, in order of
    /// channels. Empty if not recorded.
    pub last_records: Vec<Lsn>,
    /// The local embedding models that the collections run. One that the server's store lacked has the size 0.
    pub models: Vec<Content>,
}

/// The users, roles, privilege groups and API keys in a backup.
#[derive(Clone, PartialEq, Eq)]
pub struct BackedUpUsers {
    /// The users, roles, groups and keys, as encoded by `holdfast-access`.
    pub export: Bytes,
    /// The number of entries of each kind in `export`.
    pub counts: UserCounts,
}

/// Omits the password hashes.
impl fmt::Debug for BackedUpUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.counts, f)
    }
}

/// A collection in a backup.
#[derive(Clone, Debug, PartialEq)]
pub struct BackedUpCollection {
    /// The collection's definition.
    pub meta: CollectionMeta,
    /// The manifest of each shard; `None` if the shard has no rows.
    pub manifests: Vec<Option<Content>>,
    /// Number of rows that are not deleted.
    pub rows: u64,
    /// Total size of the collection's objects in bytes, including manifests.
    pub bytes: u64,
    /// Number of the collection's objects.
    pub objects: u64,
}

impl Backup {
    /// The database of this id.
    #[must_use]
    pub fn database(&self, id: DatabaseId) -> Option<&DatabaseMeta> {
        self.databases.iter().find(|database| database.id == id)
    }

    /// Name of the database of a collection.
    #[must_use]
    pub fn database_of(&self, collection: &BackedUpCollection) -> &str {
        let database = self.database(collection.meta.database);
        database.map_or("", |database| &database.name)
    }

    /// Builds the report entry for a collection of this backup that is not restored.
    #[must_use]
    pub fn leave_out(&self, collection: &BackedUpCollection, reason: String) -> LeftOut {
        LeftOut {
            database: self.database_of(collection).to_owned(),
            collection: collection.meta.name.clone(),
            reason,
        }
    }

    /// Returns a sentence for each collection that the backup lacks. `scope` limits which
    /// collections are considered.
    #[must_use]
    pub fn lacks(&self, scope: Option<&BackupScope>) -> Vec<String> {
        let lacking = self
            .left_out
            .iter()
            .filter(|it| scope.is_none_or(|scope| scope.contains(&it.database, &it.collection)));
        lacking
            .map(|it| format!("backup {} is partial: {it}", self.name))
            .collect()
    }

    /// The manifests of all collections, with their shards.
    pub(crate) fn manifests(&self) -> impl Iterator<Item = (Content, ShardId)> {
        self.collections.iter().flat_map(|collection| {
            let shards = collection.meta.shard_ids();
            let manifests = collection.manifests.iter().zip(shards);
            manifests.filter_map(|(content, shard)| Some(((*content)?, shard)))
        })
    }

    /// Returns the summary of this backup that users are shown.
    #[must_use]
    pub fn summary(&self) -> BackupSummary {
        let collections = self.collections.iter().map(|collection| {
            let meta = &collection.meta;
            CollectionSummary {
                database: self.database_of(collection).to_owned(),
                name: meta.name.clone(),
                aliases: meta.aliases.clone(),
                partitions: meta.partitions.iter().map(|p| p.name.clone()).collect(),
                indexes: meta.indexes.iter().map(|i| i.name.clone()).collect(),
                rows: collection.rows,
                bytes: collection.bytes,
            }
        });
        let models = self.models.iter().filter(|model| model.size > 0);
        let model_bytes: u64 = models.clone().map(|model| model.size).sum();
        BackupSummary {
            name: self.name.clone(),
            timestamp: self.ts.0,
            release: self.release.clone(),
            bytes: self.collections.iter().map(|c| c.bytes).sum::<u64>() + model_bytes,
            objects: self.collections.iter().map(|c| c.objects).sum::<u64>()
                + models.count() as u64,
            databases: self.databases.iter().map(|d| d.name.clone()).collect(),
            collections: collections.collect(),
            logins: logins_to_wire(self.logins),
            users: self.users.as_ref().map(|users| users.counts),
        }
    }

    /// Encodes the document.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let Self {
            name,
            ts,
            release,
            server,
            databases,
            collections,
            logins,
            users,
            next_id,
            left_out,
            keyrings,
            last_records,
            models,
        } = self;
        let message = wire::Backup {
            name: name.clone(),
            timestamp: ts.0,
            release: release.clone(),
            server: server.clone(),
            databases: databases.iter().map(database_to_bytes).collect(),
            collections: collections.iter().map(collection_to_wire).collect(),
            had_logins: match logins {
                Logins::Unknown => None,
                Logins::Off => Some(false),
                Logins::On => Some(true),
            },
            users: users.clone().map(users_to_wire),
            next_id: *next_id,
            keyrings: keyrings.iter().map(|it| it.0.clone().into()).collect(),
            left_out: left_out.clone(),
            last_records: last_records.iter().map(|lsn| lsn.0).collect(),
            models: models.iter().copied().map(content_to_wire).collect(),
        };
        let version = if !keyrings.is_empty() {
            ENCRYPTED_VERSION
        } else if left_out.is_empty() {
            FORMAT_VERSION
        } else {
            PARTIAL_VERSION
        };
        envelope::seal(MAGIC, version, &message.encode_to_vec())
    }

    /// Decodes and checks a document.
    ///
    /// # Errors
    /// A message that says what is wrong.
    pub fn decode(bytes: &Bytes) -> Result<Self, String> {
        let payload = envelope::open(MAGIC, FORMAT_VERSION, bytes)
            .or_else(|_| envelope::open(MAGIC, PARTIAL_VERSION, bytes))
            .or_else(|_| envelope::open(MAGIC, ENCRYPTED_VERSION, bytes))?;
        let wire::Backup {
            name,
            timestamp,
            release,
            server,
            databases,
            collections,
            had_logins,
            users,
            next_id,
            left_out,
            keyrings,
            last_records,
            models,
        } = wire::Backup::decode(payload).map_err(|e| e.to_string())?;
        let databases = databases.iter().map(|d| database_from_bytes(d));
        let collections = collections.into_iter().map(collection_from_wire);
        let backup = Self {
            name,
            ts: Timestamp(timestamp),
            release,
            server,
            databases: databases.collect::<Result<_, _>>()?,
            collections: collections.collect::<Result<_, _>>()?,
            logins: match had_logins {
                None => Logins::Unknown,
                Some(false) => Logins::Off,
                Some(true) => Logins::On,
            },
            users: users.map(users_from_wire),
            keyrings: keyrings
                .into_iter()
                .map(|it| WrappedKeyring(it.into()))
                .collect(),
            next_id,
            left_out,
            last_records: last_records.into_iter().map(Lsn).collect(),
            models: (models.into_iter().map(content_from_wire)).collect::<Result<_, _>>()?,
        };
        backup.check()?;
        Ok(backup)
    }

    fn check(&self) -> Result<(), String> {
        let mut names = BTreeSet::new();
        for collection in &self.collections {
            let meta = &collection.meta;
            if self.database(meta.database).is_none() {
                return Err(format!("collection {} has no database", meta.name));
            }
            if !names.insert((meta.database, &meta.name)) {
                return Err(format!("collection {} is in it twice", meta.name));
            }
            if collection.manifests.len() != meta.shards.len() {
                return Err(format!(
                    "collection {} has {} manifests for {} shards",
                    meta.name,
                    collection.manifests.len(),
                    meta.shards.len()
                ));
            }
        }
        Ok(())
    }
}

fn users_to_wire(BackedUpUsers { export, counts }: BackedUpUsers) -> wire::Users {
    let UserCounts {
        users,
        roles,
        groups,
        keys,
    } = counts;
    wire::Users {
        export,
        users,
        roles,
        groups,
        keys,
    }
}

fn users_from_wire(message: wire::Users) -> BackedUpUsers {
    let wire::Users {
        export,
        users,
        roles,
        groups,
        keys,
    } = message;
    let counts = UserCounts {
        users,
        roles,
        groups,
        keys,
    };
    BackedUpUsers { export, counts }
}

fn collection_to_wire(collection: &BackedUpCollection) -> wire::Collection {
    let BackedUpCollection {
        meta,
        manifests,
        rows,
        bytes,
        objects,
    } = collection;
    let shard = |manifest: &Option<Content>| wire::Shard {
        manifest: manifest.map(content_to_wire),
    };
    wire::Collection {
        definition: collection_to_bytes(meta),
        shards: manifests.iter().map(shard).collect(),
        rows: *rows,
        bytes: *bytes,
        objects: *objects,
    }
}

fn collection_from_wire(message: wire::Collection) -> Result<BackedUpCollection, String> {
    let wire::Collection {
        definition,
        shards,
        rows,
        bytes,
        objects,
    } = message;
    let manifest = |wire::Shard { manifest }| manifest.map(content_from_wire).transpose();
    Ok(BackedUpCollection {
        meta: collection_from_bytes(&definition)?,
        manifests: shards.into_iter().map(manifest).collect::<Result<_, _>>()?,
        rows,
        bytes,
        objects,
    })
}

fn content_to_wire(Content { size, blake3 }: Content) -> wire::Object {
    wire::Object {
        size,
        blake3: blake3.0.to_vec().into(),
    }
}

fn content_from_wire(wire::Object { size, blake3 }: wire::Object) -> Result<Content, String> {
    let blake3: [u8; 32] = blake3
        .as_ref()
        .try_into()
        .map_err(|_| format!("a hash has {} bytes", blake3.len()))?;
    Ok(Content {
        size,
        blake3: Digest(blake3),
    })
}

#[cfg(test)]
mod tests;
