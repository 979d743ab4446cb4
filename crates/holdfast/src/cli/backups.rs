//! The command line of backups and restores.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_commands::{ConfirmFlags, split_collection};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_proto::backup::{BackupName, BackupScope, NewBackup};
use holdfast_runtime::{Clock, SystemClock};
use holdfast_types::{Timestamp, backup::DeleteId};

use crate::backups::schedules::ScheduleCommand;

/// The placeholder for a backup argument in `--help`.
const BACKUP: &str = "[LOCATION/]NAME";
const BACKUP_HELP: &str = "The backup, such as /mnt/backups/nightly, s3://bucket/prefix/nightly, or offsite/nightly for a \
    location in the server's settings. A name alone is a backup in the server's own store";

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back everything up as it is now, without stopping anything.
    Create {
        #[arg(value_name = BACKUP, help = BACKUP_HELP)]
        name: String,
        #[command(flatten)]
        create: CreateFlags,
    },
    /// Have the server make backups automatically, and delete old ones.
    Schedule {
        #[command(subcommand)]
        command: ScheduleCommand,
    },
    /// Begin anew in a folder whose backups are gone for good.
    ///
    /// A server refuses a folder whose backups have vanished, because its disk may not be mounted.
    /// Run this on the server's machine, as the server's user.
    Init {
        /// The folder. It is created if it does not exist, but the folders above it are not.
        folder: PathBuf,
    },
    /// List the backups at a location.
    List {
        /// A folder, s3://bucket/prefix or the name of a location in the server's settings. Without
        /// this, the server's own store.
        #[arg(value_parser = parse_place)]
        location: Option<String>,
        /// The same, as earlier releases took it.
        #[arg(long, hide = true, value_parser = parse_place, conflicts_with = "location")]
        from: Option<String>,
        #[command(flatten)]
        local: LocalFlags,
    },
    /// Show what is in a backup.
    Show {
        #[command(flatten)]
        backup: Named,
        #[command(flatten)]
        local: LocalFlags,
    },
    /// Read a whole backup, and name everything that is missing, altered or truncated.
    Verify {
        #[command(flatten)]
        backup: Named,
        /// Then do a test restore of each collection, compare all rows with those in the backup,
        /// and drop it again. That takes memory and disk for the largest collection.
        #[arg(long)]
        restore: bool,
        #[command(flatten)]
        local: LocalFlags,
    },
    /// Delete a backup, and the objects that no other backup at its location needs.
    Delete {
        #[command(flatten)]
        backup: Named,
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// What a backup has, and where it goes.
#[derive(Debug, Args)]
pub(crate) struct CreateFlags {
    /// The location, if the name does not begin with it:
    /// a folder on the server's machine (in a cluster, one that all coordinators
    /// share), s3://bucket/prefix (or gs://, az://), or the name of a location in the server's settings. An empty or
    /// new location, or one that already holds backups, in which case only what is new is copied.
    /// Without any, the backup stays in the server's own store and names its objects instead of
    /// copying them. That takes a moment, and protects against mistakes, but not against the loss
    /// of the store.
    #[arg(long, value_name = "FOLDER|URL|NAME", value_parser = parse_place)]
    to: Option<String>,
    /// Back up only this collection. Can be given several times.
    #[arg(long, value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
    collection: Vec<BackupScope>,
    /// Back up only this database. Can be given several times.
    #[arg(long, value_name = "NAME", value_parser = parse_database)]
    database: Vec<BackupScope>,
    /// Leave out users, roles, privilege groups and API keys. A backup of everything has them,
    /// with the hashes of passwords and keys.
    #[arg(long)]
    no_users: bool,
    /// Copy all objects, including those already at the location: for a bucket that deletes,
    /// archives or unlocks objects by their age. Lifecycle rules that can be read have the same
    /// effect.
    #[arg(long)]
    full: bool,
    /// Maximum copy rate in bytes per second, such as 50MB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    rate: Option<u64>,
}

impl CreateFlags {
    /// Builds the request for a new backup called `name` from these flags.
    pub(crate) fn named(self, name: String) -> anyhow::Result<NewBackup> {
        let backup = resolve(name, self.to)?;
        anyhow::ensure!(
            !self.full || !backup.location.is_empty(),
            "--full needs a location: give LOCATION/NAME, or --to"
        );
        Ok(NewBackup {
            backup: Some(backup),
            with_users: !self.no_users && self.collection.is_empty() && self.database.is_empty(),
            is_full: self.full,
            scopes: self.collection.into_iter().chain(self.database).collect(),
            bytes_per_second: self.rate,
        })
    }
}

/// How a command reads a location without a server.
#[derive(Clone, Debug, Args)]
pub(crate) struct LocalFlags {
    /// Read the location from this machine instead of asking a server. This also happens if no
    /// server answers.
    #[arg(long)]
    pub(crate) no_server: bool,
    /// Configuration file (TOML) whose `[store]` says how to reach buckets without a server.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// An existing backup.
#[derive(Clone, Debug, Args)]
pub(crate) struct Named {
    #[arg(value_name = BACKUP, help = BACKUP_HELP)]
    name: String,
    /// The location, as earlier releases took it.
    #[arg(long, hide = true, value_parser = parse_place)]
    from: Option<String>,
}

impl Named {
    pub(crate) fn resolve(self) -> anyhow::Result<BackupName> {
        resolve(self.name, self.from)
    }
}

/// The backup `LOCATION/NAME`, or `NAME` at the location that a flag gives.
fn resolve(name: String, location: Option<String>) -> anyhow::Result<BackupName> {
    match location {
        Some(location) => Ok(BackupName { location, name }),
        None => {
            parse_backup(&name).map_err(|problem| anyhow::anyhow!("backup {name:?}: {problem}"))
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum RestoreCommand {
    /// Restore one collection, in place or --as a copy. In place, the existing collection is kept under
    /// another name, and `restore undo` swaps the two.
    Collection {
        /// The collection.
        #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
        collection: BackupScope,
        #[command(flatten)]
        source: Source,
        /// Restore it under this name, which must be free, or into another database.
        #[arg(long = "as", value_name = "[DATABASE.]NAME")]
        to: Option<String>,
        /// If the name of --as is taken, replace that collection as a restore in place does.
        #[arg(long, requires = "to")]
        replace: bool,
    },
    /// Restore all collections of a database. Those that were created since then stay.
    Database {
        /// The database.
        #[arg(value_parser = parse_database)]
        database: BackupScope,
        #[command(flatten)]
        source: Source,
        /// Restore them into this database, which is created if it does not exist. Their names must be free there.
        #[arg(long = "as", value_name = "NAME")]
        to: Option<String>,
        /// Replace the collections of the same names in the database of --as, as a restore in place does.
        #[arg(long, requires = "to")]
        replace: bool,
    },
    /// Restore all collections of all databases; from a backup also the users, roles, privilege
    /// groups and API keys that the server lacks. Whatever was created since then stays.
    Cluster {
        #[command(flatten)]
        source: Source,
        /// Do not restore users, roles, privilege groups or API keys.
        #[arg(long)]
        no_users: bool,
        /// Only show what the backup would give, and fail if something is missing.
        #[arg(long, conflicts_with = "at")]
        dry_run: bool,
    },
    /// Bring back the rows of one delete or update, or those that matched a filter at a moment, with the values
    /// that they had. All other rows stay as they are.
    Rows {
        /// The collection.
        #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
        collection: BackupScope,
        /// Only rows of this namespace. In a collection with namespaces, --filter needs it.
        #[arg(long, value_name = "NAME")]
        namespace: Option<String>,
        /// The delete or the update, as `holdfast history` shows it. Keys that were written since stay as they are.
        /// Several ids are separated by commas.
        #[arg(long, visible_alias = "undo-update", value_name = "ID", value_delimiter = ',', conflicts_with_all = ["filter", "at"])]
        undo_delete: Option<Vec<DeleteId>>,
        /// Filter on the rows as they were then, such as 'id >= 3400'.
        #[arg(
            long,
            value_name = "EXPRESSION",
            required_unless_present = "undo_delete"
        )]
        filter: Option<String>,
        /// The moment: 2027-01-05T10:31:07.250Z, or '10 minutes ago'.
        #[arg(long, value_name = "TIME", value_parser = parse_time, required_unless_present = "undo_delete")]
        at: Option<Timestamp>,
        /// Only report how many rows would change.
        #[arg(long)]
        dry_run: bool,
    },
    /// Give one namespace exactly the rows that it had, which deletes its newer ones. Other namespaces
    /// stay as they are.
    Namespace {
        /// The collection.
        #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
        collection: BackupScope,
        /// The namespace, which may be dropped.
        #[arg(required_unless_present = "named")]
        namespace: Option<String>,
        /// The same, also for a name that begins with a dash: --namespace=-name.
        #[arg(long = "namespace", value_name = "NAME", conflicts_with = "namespace")]
        named: Option<String>,
        #[arg(long, value_name = BACKUP, help = BACKUP_HELP, value_parser = parse_backup, required_unless_present_any = ["at", "undo"])]
        from: Option<BackupName>,
        /// Instead of a backup, a moment: 2027-01-05T10:31:07.250Z, or '10 minutes ago'.
        #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "from")]
        at: Option<Timestamp>,
        /// Undo the restore that printed this time. Keys that clients have written or deleted since stay
        /// as they are.
        #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["from", "at"])]
        undo: Option<Timestamp>,
        /// Only report how many rows would change.
        #[arg(long)]
        dry_run: bool,
    },
    /// Bring back a collection, a partition or a database that was dropped within the recovery window.
    Dropped {
        /// The collection.
        #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection, required_unless_present_any = ["database", "list"])]
        collection: Option<BackupScope>,
        /// Only list the dropped collections that can be restored, of all databases or of --database.
        #[arg(long, conflicts_with_all = ["collection", "partition", "to", "drop_ttl"])]
        list: bool,
        /// Only this partition of the collection was dropped. Without --as, its rows are written to the
        /// live collection.
        #[arg(long, value_name = "NAME")]
        partition: Option<String>,
        /// Instead of one collection: this database, with all its dropped collections whose names are
        /// free.
        #[arg(long, value_name = "NAME", value_parser = parse_database, conflicts_with_all = ["collection", "partition"])]
        database: Option<BackupScope>,
        /// Restore it under this name.
        #[arg(long = "as", value_name = "[DATABASE.]NAME")]
        to: Option<String>,
        #[command(flatten)]
        ttl: TtlFlag,
    },
    /// Bring back the collection that was replaced by a restore or by `import --replace`. The newer
    /// one is kept under another name.
    Undo {
        /// The collection.
        #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
        collection: BackupScope,
    },
}

/// The backup to restore from, or the moment to go back to.
#[derive(Clone, Debug, Args)]
pub(crate) struct Source {
    #[arg(long, value_name = BACKUP, help = BACKUP_HELP, value_parser = parse_backup, required_unless_present = "at")]
    pub(crate) from: Option<BackupName>,
    /// Instead of a backup, a moment: 2027-01-05T10:31:07.250Z, or '10 minutes ago'.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["from", "rate"])]
    pub(crate) at: Option<Timestamp>,
    /// Maximum copy rate in bytes per second, such as 50MB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) rate: Option<u64>,
    #[command(flatten)]
    pub(crate) ttl: TtlFlag,
}

impl From<BackupName> for Source {
    fn from(backup: BackupName) -> Self {
        Self {
            from: Some(backup),
            at: None,
            rate: None,
            ttl: TtlFlag { drop_ttl: false },
        }
    }
}

/// The flag that keeps restored rows from expiring.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TtlFlag {
    /// Remove the time to live. Otherwise it counts from when each row was first written, so rows
    /// may expire at once.
    #[arg(long)]
    pub(crate) drop_ttl: bool,
}

/// What `holdfast branch` takes.
#[derive(Debug, Args)]
pub(crate) struct BranchFlags {
    /// The collection.
    #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
    pub(crate) collection: BackupScope,
    /// Name of the branch. Without a database, it is created in the collection's database.
    #[arg(value_name = "[DATABASE.]NAME")]
    pub(crate) name: String,
    /// Begin with the rows of this moment: 2027-01-05T10:31:07.250Z, or '10 minutes ago'.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) at: Option<Timestamp>,
    #[command(flatten)]
    pub(crate) ttl: TtlFlag,
}

/// What `holdfast history` takes.
#[derive(Debug, Args)]
pub(crate) struct HistoryFlags {
    /// The collection, which may be dropped.
    #[arg(value_name = "[DATABASE.]COLLECTION", value_parser = parse_collection)]
    pub(crate) collection: BackupScope,
    /// Look for deletes from this time on. All writes since then are read for that.
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "1 hour ago")]
    pub(crate) deletes_since: Timestamp,
}

/// What `holdfast bootstrap` takes.
#[derive(Debug, Args)]
pub(crate) struct BootstrapFlags {
    /// A backup: a folder or s3://bucket/prefix, a slash, and its name. Or the object store of a
    /// server or a cluster that lost everything else: its folder or s3://bucket/prefix.
    #[arg(long, value_name = "LOCATION[/NAME]")]
    pub(crate) from: String,
    /// The data directory to create for a new standalone server. It must be empty or not exist.
    /// Without this, the metadata of a cluster are bootstrapped in its etcd.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Configuration file (TOML) of the standalone server that will use the directory, or of any
    /// node of the cluster.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Addresses of the cluster's etcd, separated by commas.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "URL",
        conflicts_with = "data_dir"
    )]
    pub(crate) etcd: Option<Vec<String>>,
    /// Confirm that whatever does not answer is gone for good: the old server, or the disks of
    /// log-nodes. What only they had is given up, and a collection that lacks objects goes back to
    /// its newest complete state.
    #[arg(long)]
    pub(crate) assume_dead: bool,
    /// For a rehearsal: the new server leaves the backup locations, the second bucket and the other
    /// sites of its source alone, whatever its settings are.
    #[arg(long)]
    pub(crate) isolated: bool,
    /// Do nothing, and succeed, unless the data directory is empty: for a step before every start.
    #[arg(long, requires = "data_dir", conflicts_with = "dry_run")]
    pub(crate) if_empty: bool,
    /// Leave out the users, roles, privilege groups and API keys of a backup.
    #[arg(long, requires = "data_dir")]
    pub(crate) no_users: bool,
    #[command(flatten)]
    pub(crate) confirm: ConfirmFlags,
}

fn parse_collection(text: &str) -> Result<BackupScope, &'static str> {
    let (database, name) = split_collection(text);
    if name.is_empty() || name.contains('.') {
        return Err("it takes the name of a collection, or database.collection");
    }
    Ok(BackupScope::of_collection(
        database.unwrap_or(DEFAULT_DATABASE),
        name,
    ))
}

#[expect(
    clippy::unnecessary_wraps,
    reason = "the command line expects a parser that can fail"
)]
fn parse_database(text: &str) -> Result<BackupScope, &'static str> {
    Ok(BackupScope::of_database(text))
}

/// Parses a backup location. Rejects an empty one, so that an unset variable in a script does not
/// select the server's own store.
fn parse_place(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("it is empty: leave the option out if you mean the server's own store"),
        place => Ok(place.to_owned()),
    }
}

/// Parses `[LOCATION/]NAME` into the location and name of a backup.
pub(crate) fn parse_backup(text: &str) -> Result<BackupName, &'static str> {
    let text = text.trim_end_matches('/');
    let (location, name) = match text.rsplit_once('/') {
        // A backup directly under the root.
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
        None => ("", text),
    };
    if name.is_empty() || location.ends_with(":/") {
        return Err(
            "it takes the location of the backup, a slash and its name, such as /backups/nightly; or only the name if it is in the server's own store",
        );
    }
    Ok(BackupName {
        location: location.to_owned(),
        name: name.to_owned(),
    })
}

/// Parses a point in time. A relative time is measured by this machine's clock.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, String> {
    Timestamp::parse(text, SystemClock::new().unix_ms()).map_err(|error| {
        format!("{error}. It takes a time such as 2027-01-05T10:31:07.250Z or '10 minutes ago'")
    })
}

pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    match text.parse::<bytesize::ByteSize>() {
        Ok(size) if size.as_u64() > 0 => Ok(size.as_u64()),
        _ => Err("it takes a size such as 50MB, more than 0".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_named_by_its_place_and_its_name() {
        let parsed = |text| {
            let parsed = parse_backup(text);
            parsed.map(|backup| (backup.location, backup.name))
        };
        let is = |location: &str, name: &str| Ok((location.to_owned(), name.to_owned()));
        assert_eq!(parsed("/backups/nightly"), is("/backups", "nightly"));
        assert_eq!(parsed("/backups/nightly/"), is("/backups", "nightly"));
        assert_eq!(parsed("/nightly"), is("/", "nightly"));
        assert_eq!(parsed("s3://bucket/a/b"), is("s3://bucket/a", "b"));
        assert_eq!(parsed("s3://bucket/b"), is("s3://bucket", "b"));
        assert_eq!(parsed("offsite/nightly"), is("offsite", "nightly"));
        assert_eq!(parsed("nightly"), is("", "nightly"));
        for text in ["", "/", "s3://bucket"] {
            assert!(parsed(text).is_err(), "{text}");
        }
        assert!(parse_place("").is_err());
        assert_eq!(parse_place("offsite").as_deref(), Ok("offsite"));
    }

    #[test]
    fn a_collection_may_name_its_database() {
        let is =
            |database: &str, collection: &str| Ok(BackupScope::of_collection(database, collection));
        assert_eq!(parse_collection("books"), is("default", "books"));
        assert_eq!(parse_collection("shop.books"), is("shop", "books"));
        assert!(parse_collection("a.b.c").is_err());
        assert!(parse_collection("a.").is_err());
        assert_eq!(parse_size("2KiB"), Ok(2_048));
        assert!(parse_size("0").is_err());
    }
}
