//! Rejects calls because of the properties `database.force.deny.*`, or because a database is
//! locked.

use holdfast_meta::{DatabaseMeta, limits::Denial};
use holdfast_types::{Code, Failure};

use super::Limiter;
use crate::{Caller, Target};

/// The denials that apply to the DDL call of this name. Calls on databases, aliases and access are
/// never denied, so a denial can always be lifted.
pub fn denial_of(call: &str) -> &'static [Denial] {
    match call {
        "CreateCollection"
        | "DropCollection"
        | "LoadCollection"
        | "ReleaseCollection"
        | "AlterCollection"
        | "AlterCollectionField"
        | "AlterCollectionSchema"
        | "AddCollectionField"
        | "AddCollectionStructField"
        | "AddCollectionFunction"
        | "AlterCollectionFunction"
        | "DropCollectionFunction"
        | "RenameCollection"
        | "RestoreSnapshot" => &[Denial::CollectionDdl],
        "TruncateCollection" => &[Denial::CollectionDdl, Denial::Writing],
        "CreatePartition" | "DropPartition" | "LoadPartitions" | "ReleasePartitions"
        | "CreateNamespace" | "DropNamespace" => &[Denial::PartitionDdl],
        "CreateIndex" | "AlterIndex" | "DropIndex" => &[Denial::Index],
        "Flush" => &[Denial::Flush],
        "ManualCompaction" => &[Denial::Compaction],
        _ => &[],
    }
}

impl Limiter {
    /// Rejects a DDL call if any database that it names denies it.
    ///
    /// # Errors
    /// The call is denied.
    pub fn admit_definition(
        &self,
        caller: &Caller,
        call: &str,
        target: &Target<'_>,
    ) -> Result<(), Failure> {
        let name = match target {
            Target::Database(database) | Target::Collection { database, .. } => {
                caller.database(database)
            }
            Target::Each(targets) => {
                let mut targets = targets.iter();
                return targets.try_for_each(|one| self.admit_definition(caller, call, one));
            }
            Target::Nothing
            | Target::Cluster
            | Target::User(_)
            | Target::Role(_)
            | Target::Named(_) => return Ok(()),
        };
        let snapshot = self.snapshot();
        // The call itself reports a missing database, with its own error message.
        let Ok(database) = snapshot.database(name) else {
            return Ok(());
        };
        // A database whose key is gone for good must still be removable.
        let needs_key = !matches!(call, "DropCollection" | "ReleaseCollection");
        let check = if needs_key { check } else { check_property };
        denial_of(call)
            .iter()
            .try_for_each(|denial| check(self, database, *denial))
    }
}

pub(super) fn check(
    limiter: &Limiter,
    database: &DatabaseMeta,
    denial: Denial,
) -> Result<(), Failure> {
    limiter.parts.catalog.check_unlocked(database.id)?;
    check_property(limiter, database, denial)
}

fn check_property(
    limiter: &Limiter,
    database: &DatabaseMeta,
    denial: Denial,
) -> Result<(), Failure> {
    let Some(property) = database.denied_by(denial) else {
        return Ok(());
    };
    let what = match denial {
        Denial::Writing => "writing",
        Denial::Reading => "reading",
        _ => "DDL",
    };
    let message = format!(
        "quota exceeded[reason=access has been disabled by the administrator: force deny {what} in \
         database properties]: database {} has {property}; an administrator can drop that property",
        database.name
    );
    Err(limiter.refuse(database, denial.key(), Code::QuotaExceeded, message))
}
