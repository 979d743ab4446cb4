//! Rejects calls because of the properties `database.force.deny.*`, or because a database is
//! locked.

use holdfast_meta::{DatabaseMeta, limits::Denial};
use holdfast_types::{Code, Failure};

use super::Limiter;
use crate::{Caller, Target};

/// What a call changes, as far as a database can deny it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ddl {
    /// Nothing that is ever denied. That includes databases, aliases and access, so a denial can always
    /// be lifted.
    Exempt,
    /// A collection.
    Collection,
    /// Like `Collection`, for a drop or a release. These work in a locked database too, because one
    /// whose key is gone for good must still be removable.
    Removal,
    /// A collection and its rows.
    Truncation,
    /// Partitions or namespaces.
    Partition,
    /// An index.
    Index,
    /// The call flushes.
    Flush,
    /// The call compacts.
    Compaction,
}

impl Ddl {
    fn denials(self) -> &'static [Denial] {
        match self {
            Self::Exempt => &[],
            Self::Collection | Self::Removal => &[Denial::CollectionDdl],
            Self::Truncation => &[Denial::CollectionDdl, Denial::Writing],
            Self::Partition => &[Denial::PartitionDdl],
            Self::Index => &[Denial::Index],
            Self::Flush => &[Denial::Flush],
            Self::Compaction => &[Denial::Compaction],
        }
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
        ddl: Ddl,
        target: &Target<'_>,
    ) -> Result<(), Failure> {
        if ddl == Ddl::Exempt {
            return Ok(());
        }
        let name = match target {
            Target::Database(database) | Target::Collection { database, .. } => {
                caller.database(database)
            }
            Target::Each(targets) => {
                let mut targets = targets.iter();
                return targets.try_for_each(|one| self.admit_definition(caller, ddl, one));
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
        let needs_key = ddl != Ddl::Removal;
        let check = if needs_key { check } else { check_property };
        ddl.denials()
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
