//! Which calls need the primary, and that of which group.

use holdfast_meta::{
    CatalogSnapshot,
    topology::{Group, Topology},
};
use holdfast_types::CollectionId;

use crate::{access::Target, audit::Class, past, session::Caller};

/// Calls that are no reads for the audit log, and still run at any site. Every other such call
/// needs the primary.
const LOCAL: [&str; 14] = [
    // Each site has its own nodes.
    "CreateResourceGroup",
    "DropResourceGroup",
    "UpdateResourceGroups",
    "TransferNode",
    "TransferReplica",
    "LoadBalance",
    "Prewarm",
    // They change nothing.
    "ListCredUsers",
    "SelectUser",
    "SelectRole",
    "SelectGrant",
    "BackupRBAC",
    "ListPrivilegeGroups",
    // It goes to the site that is to become the primary.
    "UpdateReplicateConfiguration",
];

/// Reads of what only the primary knows: jobs and snapshots.
const READS_OF_THE_PRIMARY: [&str; 10] = [
    "GetFlushState",
    "GetFlushAllState",
    "GetCompactionState",
    "GetCompactionStateWithPlans",
    "GetImportState",
    "ListImportTasks",
    "ListSnapshots",
    "DescribeSnapshot",
    "GetRestoreSnapshotState",
    "ListRestoreSnapshotJobs",
];

/// Calls that flush or start a job, which a primary does not do while it hands over.
const JOBS: [&str; 6] = [
    "Flush",
    "FlushAll",
    "ManualCompaction",
    "Import",
    "CreateSnapshot",
    "RestoreSnapshot",
];

/// Databases belong to the first group, wherever their collections are.
const OF_DATABASES: [&str; 3] = ["CreateDatabase", "DropDatabase", "AlterDatabase"];

/// A call that needs a primary.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Route {
    /// The group whose primary answers.
    pub(super) group: String,
    pub(super) needs_jobs: bool,
    /// Whether definitions or users may be different once it is answered.
    pub(super) changes_definitions: bool,
}

impl Route {
    /// `None` if any site answers the call.
    pub(super) fn of(
        catalog: &CatalogSnapshot,
        call: &str,
        caller: &Caller,
        class: Class,
        target: &Target<'_>,
    ) -> Option<Self> {
        let needs_primary = match class {
            // The recovery window is the primary's.
            Class::Read => READS_OF_THE_PRIMARY.contains(&call) || is_of_the_past(target),
            Class::Write | Class::Definition | Class::Access => !LOCAL.contains(&call),
        };
        let topology = catalog.topology().filter(|_| needs_primary)?;
        let group = match OF_DATABASES.contains(&call) {
            true => None,
            false => group_of(topology, catalog, caller, target),
        };
        Some(Self {
            group: group.or(topology.groups.first())?.name.clone(),
            needs_jobs: JOBS.contains(&call),
            changes_definitions: matches!(class, Class::Definition | Class::Access)
                || call == "GetRestoreSnapshotState",
        })
    }
}

fn is_of_the_past(target: &Target<'_>) -> bool {
    matches!(target, Target::Collection { name, .. } if past::split(name).1.is_some())
}

/// The group of what a request is about; `None` for the first.
fn group_of<'t>(
    topology: &'t Topology,
    catalog: &CatalogSnapshot,
    caller: &Caller,
    target: &Target<'_>,
) -> Option<&'t Group> {
    match target {
        Target::Collection { database, name, id } => {
            let meta = match past::split(name).0 {
                "" => catalog.collection(CollectionId(*id)),
                name => catalog.resolve(caller.database(database), name).ok(),
            };
            Some(topology.group_of(*meta?.shards.first()?))
        }
        Target::Each(targets) => group_of(topology, catalog, caller, targets.first()?),
        Target::Database(_) | Target::Nothing => None,
        Target::Cluster | Target::User(_) | Target::Role(_) | Target::Named(_) => None,
    }
}
