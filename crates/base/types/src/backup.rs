//! Requests and reports about backups and restores.

use std::{fmt, str::FromStr, time::Duration};

use crate::{CollectionId, DatabaseId, Timestamp};

/// A backup, by its location and its name there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupName {
    /// A folder on the server's machine, `s3://bucket/prefix`, or the name of a place in the server's
    /// settings. Empty: the server's own store, where objects are not copied.
    pub location: String,
    /// The name.
    pub name: String,
}

/// A database or collection to back up or restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupScope {
    /// A database with all its collections.
    Database(String),
    /// One collection.
    Collection {
        /// The collection's database.
        database: String,
        /// The collection's name.
        collection: String,
    },
}

impl BackupScope {
    /// Returns the database name, and the collection name if the scope is one collection.
    #[must_use]
    pub fn names(&self) -> (&str, Option<&str>) {
        match self {
            Self::Database(database) => (database, None),
            Self::Collection {
                database,
                collection,
            } => (database, Some(collection)),
        }
    }

    /// Whether a collection of this database and name is in the scope.
    #[must_use]
    pub fn contains(&self, in_database: &str, name: &str) -> bool {
        match self {
            Self::Database(database) => database == in_database,
            Self::Collection {
                database,
                collection,
            } => database == in_database && collection == name,
        }
    }
}

/// A backup to be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewBackup {
    /// The location and name of the new backup.
    pub backup: BackupName,
    /// What to back up; empty means everything.
    pub scopes: Vec<BackupScope>,
    /// Whether to include users, roles, privilege groups and API keys.
    pub with_users: bool,
    /// Whether to copy all objects, even those that the location already has.
    pub is_full: bool,
    /// Maximum bytes that are copied per second.
    pub bytes_per_second: Option<u64>,
}

/// A request to restore from a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The backup.
    pub backup: BackupName,
    /// What is restored; `None` means everything.
    pub scope: Option<BackupScope>,
    /// The target database, instead of the one named in the backup.
    pub to_database: Option<String>,
    /// The name that the collection gets, instead of the one in the backup.
    pub to_collection: Option<String>,
    /// Whether users, roles, privilege groups and API keys are restored.
    pub with_users: bool,
    /// Whether rows stop expiring: the new collection has no time to live.
    pub drops_ttl: bool,
    /// Maximum bytes that are copied per second.
    pub bytes_per_second: Option<u64>,
}

/// A writable copy of a collection, which shares its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The database of the collection.
    pub database: String,
    /// The source collection's name or alias.
    pub collection: String,
    /// The database of the branch.
    pub to_database: String,
    /// The name of the branch, which must be free.
    pub to_collection: String,
    /// The point in time to branch from; `None` means now.
    pub at: Option<Timestamp>,
    /// Whether rows stop expiring: the new collection has no time to live.
    pub drops_ttl: bool,
}

/// A request for point-in-time recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreAt {
    /// The point in time to restore.
    pub at: Timestamp,
    /// What is restored; `None` means everything.
    pub scope: Option<BackupScope>,
    /// The target database, instead of the original one.
    pub to_database: Option<String>,
    /// The name that the collection gets, instead of its own.
    pub to_collection: Option<String>,
    /// Whether rows stop expiring: the new collection has no time to live.
    pub drops_ttl: bool,
}

/// A request to restore some rows of a collection, in place, to a point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRows {
    /// The database of the collection.
    pub database: String,
    /// The collection's name or alias.
    pub collection: String,
    /// The namespace of the rows, if the collection has namespaces.
    pub namespace: Option<String>,
    /// Selects the rows to restore, by their values at `at`.
    pub filter: String,
    /// The point in time to restore.
    pub at: Timestamp,
    /// Whether the rows are only counted.
    pub is_dry_run: bool,
    /// Maximum bytes of rows that are written per second.
    pub bytes_per_second: Option<u64>,
}

/// A request to give one namespace, in place, exactly the rows that it had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreNamespace {
    /// The database of the collection.
    pub database: String,
    /// The collection's name or alias.
    pub collection: String,
    /// The name of the namespace.
    pub namespace: String,
    /// The state to restore.
    pub from: EarlierState,
    /// Whether the rows are only counted.
    pub is_dry_run: bool,
    /// Maximum bytes of rows that are written per second.
    pub bytes_per_second: Option<u64>,
}

/// Where the earlier rows of a collection are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EarlierState {
    /// A moment within the recovery window.
    Moment(Timestamp),
    /// A backup.
    Backup(BackupName),
}

/// Brings back the rows of one delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoDelete {
    /// The database of the collection.
    pub database: String,
    /// The collection's name or alias.
    pub collection: String,
    /// The namespace whose rows come back. `None` stands for all rows of the delete.
    pub namespace: Option<String>,
    /// The delete.
    pub id: DeleteId,
    /// Whether the rows are only counted.
    pub is_dry_run: bool,
    /// Maximum bytes of rows that are written per second.
    pub bytes_per_second: Option<u64>,
}

/// Identifies a delete event in a collection's history: either the large or the small delete
/// requests of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeleteId {
    /// The timestamp of the event's first log record.
    pub first: Timestamp,
    /// The timestamp of the event's last log record.
    pub last: Timestamp,
    /// Whether the event consists of the period's large requests, rather than its small ones.
    pub is_large: bool,
}

impl fmt::Display for DeleteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = if self.is_large { 'L' } else { 'S' };
        write!(
            f,
            "{:x}{size}{:x}",
            self.first.0,
            self.last.0 - self.first.0
        )
    }
}

impl FromStr for DeleteId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once(['L', 'S']).and_then(|(first, span)| {
            let first = u64::from_str_radix(first, 16).ok()?;
            let last = first.checked_add(u64::from_str_radix(span, 16).ok()?)?;
            Some(Self {
                first: Timestamp(first),
                last: Timestamp(last),
                is_large: text.contains('L'),
            })
        });
        parsed.ok_or("this is not the id of a delete: `holdfast history` shows those")
    }
}

/// A snapshot to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSnapshot {
    /// Unique in the cluster, so that a task that is retried recognises its own snapshot.
    pub id: i64,
    /// The collection.
    pub collection: CollectionId,
    /// The snapshot's name, unique in the collection.
    pub name: String,
    /// The client's description of the snapshot.
    pub description: String,
}

/// A restore of a snapshot, as a new collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSnapshot {
    /// The collection that has the snapshot.
    pub collection: CollectionId,
    /// The name of the snapshot.
    pub name: String,
    /// The database of the new collection.
    pub to_database: String,
    /// The name of the new collection, which must be free.
    pub to_collection: String,
}

/// A task about backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupTask {
    /// Makes a backup.
    Create(NewBackup),
    /// Describes the backups in a location.
    List {
        /// The location.
        location: String,
        /// Only the backup of this name.
        name: Option<String>,
    },
    /// Reads a whole backup and looks for damage.
    Verify(BackupName),
    /// Verifies a backup, then does a test restore, compares all rows, and drops the restored copy.
    VerifyByRestore(BackupName),
    /// Deletes a backup, and the objects that no other backup needs.
    Delete(BackupName),
    /// Restores collections from a backup.
    Restore(Restore),
    /// Exchanges a collection that was restored in place with its previous state.
    Undo {
        /// The collection's database.
        database: String,
        /// The collection's name.
        collection: String,
    },
    /// Makes a branch.
    Branch(Branch),
    /// Restores collections to a moment.
    RestoreAt(RestoreAt),
    /// Restores rows to a moment.
    RestoreRows(RestoreRows),
    /// Restores one namespace.
    RestoreNamespace(RestoreNamespace),
    /// Brings back the rows of one delete.
    UndoDelete(UndoDelete),
    /// Lists the dropped collections that can be restored.
    ListDropped {
        /// Only those of this database.
        database: Option<String>,
    },
    /// Makes a snapshot.
    CreateSnapshot(NewSnapshot),
    /// Restores a snapshot.
    RestoreSnapshot(RestoreSnapshot),
    /// Restores what was dropped, as it was just before.
    RestoreDropped {
        /// The database or the collection.
        scope: BackupScope,
        /// Only this partition of the collection was dropped.
        partition: Option<String>,
        /// The target database, instead of the original one.
        to_database: Option<String>,
        /// The name that the collection gets, instead of its own.
        to_collection: Option<String>,
        /// Whether rows stop expiring: the new collection has no time to live.
        drops_ttl: bool,
    },
    /// Says to which moments a collection can be restored, and what happened when.
    History {
        /// The collection's database.
        database: String,
        /// The collection's name.
        collection: String,
        /// The timestamp from which to search for large deletes.
        deletes_since: Timestamp,
    },
}

impl BackupTask {
    /// The texts that may quote rows. The job of an encrypted database stores them encrypted.
    pub fn row_texts(&mut self) -> Vec<&mut String> {
        match self {
            Self::RestoreRows(it) => it.namespace.iter_mut().chain([&mut it.filter]).collect(),
            Self::RestoreNamespace(it) => vec![&mut it.namespace],
            Self::UndoDelete(it) => it.namespace.iter_mut().collect(),
            _ => Vec::new(),
        }
    }
}

/// A status request for a task that was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupJobRequest {
    /// The number of the job.
    pub id: u64,
    /// Whether to cancel the job.
    pub cancel: bool,
}

/// The progress of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupProgress {
    /// A human-readable name of the current phase.
    pub phase: String,
    /// Number of objects to process, as far as known.
    pub objects: u64,
    /// Number of objects processed so far.
    pub objects_done: u64,
    /// Total size of the objects to process.
    pub bytes: u64,
    /// Size of the objects processed so far.
    pub bytes_done: u64,
    /// Bytes that had to be copied.
    pub bytes_copied: u64,
    /// How long the task has been running.
    pub elapsed: Duration,
}

/// A task that was started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupJob {
    /// The job's id.
    pub id: u64,
    /// The job's progress.
    pub progress: BackupProgress,
    /// How the job ended; `None` while it runs.
    pub outcome: Option<BackupOutcome>,
}

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupOutcome {
    /// The task succeeded.
    Done(BackupReport),
    /// The task failed.
    Failed {
        /// Name of the [`crate::Code`].
        code: String,
        /// The message.
        message: String,
    },
}

/// What a task did or found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// The backups that the task worked on.
    pub backups: Vec<BackupSummary>,
    /// The collections that were restored.
    pub restored: Vec<RestoredCollection>,
    /// Damage that was found.
    pub damage: Vec<String>,
    /// Remarks about results that the user may not expect.
    pub notes: Vec<String>,
    /// For a restore: whether the backed-up server required logins.
    pub source_logins: Option<Logins>,
    /// For a restore of rows: how many rows it changed, or would change.
    pub rows: Option<RestoredRows>,
    /// The history that was asked for.
    pub history: Option<History>,
    /// The dropped collections that were asked for, the last drop first.
    pub dropped: Vec<DroppedCollection>,
}

/// A dropped collection that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedCollection {
    /// The name of the collection's database.
    pub database: String,
    /// Distinguishes the database from a later one of the same name.
    pub database_id: DatabaseId,
    /// The collection's name.
    pub name: String,
    /// When the collection was dropped.
    pub dropped: Timestamp,
    /// When the drop leaves the recovery window, so that the collection can no longer be restored.
    pub kept_until: Timestamp,
}

/// Counts of the rows that matched a filter at a point in time, by what has happened to them since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoredRows {
    /// Rows that were deleted since, and are restored.
    pub deleted: u64,
    /// Rows that have changed since, and get their old values back. Undoing a delete leaves them
    /// alone.
    pub changed: u64,
    /// Rows that have not changed, and are not written.
    pub unchanged: u64,
    /// Rows that were added since, and are deleted. Only a restore of a namespace does that.
    pub added: Option<u64>,
    /// The moment to which a namespace is restored to undo its restore.
    pub undo_at: Option<Timestamp>,
}

/// The moments to which a collection can be restored, and what happened between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The earliest moment.
    pub from: Timestamp,
    /// The latest moment.
    pub to: Timestamp,
    /// What happened, the earliest first.
    pub events: Vec<HistoryEvent>,
}

/// Something that happened to a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEvent {
    /// When the event happened.
    pub ts: Timestamp,
    /// What happened, for people.
    pub what: String,
    /// The id of the delete, if the event is a delete that can be undone.
    pub delete: Option<DeleteId>,
    /// The database that the collection was in.
    pub database: DatabaseId,
}

/// Whether the server of a backup required logins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Logins {
    /// The backup was made by a release that did not record this.
    #[default]
    Unknown,
    /// The server never required logins.
    Off,
    /// The server required logins, at the time of the backup or earlier.
    On,
}

impl Logins {
    /// The warning for a user who restores the backup to a server that requires no login.
    #[must_use]
    pub fn warning_if_open(self) -> Option<&'static str> {
        match self {
            Self::Off => None,
            Self::On => Some(
                "the server of the backup asked for a login, and this one does not: it is open to everybody who reaches it, until you set auth.enabled = true",
            ),
            Self::Unknown => Some(
                "the backup is of an earlier release, has no users, and does not say whether its server asked for a login; this one does not: it is open to everybody who reaches it, until you set auth.enabled = true",
            ),
        }
    }
}

/// How many users, roles, privilege groups and API keys there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserCounts {
    /// Users.
    pub users: u64,
    /// Roles.
    pub roles: u64,
    /// Privilege groups.
    pub groups: u64,
    /// API keys.
    pub keys: u64,
}

impl fmt::Display for UserCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            users,
            roles,
            groups,
            keys,
        } = self;
        write!(
            f,
            "{users} users, {roles} roles, {groups} privilege groups and {keys} API keys"
        )
    }
}

/// What a backup contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The backup's name.
    pub name: String,
    /// Everything written up to this timestamp is in the backup, and nothing else.
    pub ts: Timestamp,
    /// The version of Holdfast that created the backup.
    pub release: String,
    /// Total size of the backup's objects.
    pub bytes: u64,
    /// Number of objects in the backup.
    pub objects: u64,
    /// The databases in the backup.
    pub databases: Vec<String>,
    /// The collections in the backup.
    pub collections: Vec<CollectionSummary>,
    /// Whether the backed-up server required logins.
    pub logins: Logins,
    /// Counts of the users, roles, groups and keys in the backup; `None` if it does not include
    /// them.
    pub users: Option<UserCounts>,
}

/// A collection in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionSummary {
    /// The collection's database.
    pub database: String,
    /// The collection's name.
    pub name: String,
    /// The collection's aliases.
    pub aliases: Vec<String>,
    /// Names of the collection's partitions.
    pub partitions: Vec<String>,
    /// Names of the collection's indexes.
    pub indexes: Vec<String>,
    /// Number of rows.
    pub rows: u64,
    /// Total size of the collection's objects.
    pub bytes: u64,
}

/// A collection that was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredCollection {
    /// The collection's database.
    pub database: String,
    /// The collection's name.
    pub name: String,
    /// Number of rows.
    pub rows: u64,
    /// The name under which the previous state is kept, if there was one.
    pub previous: Option<String>,
}
