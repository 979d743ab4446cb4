//! The options and reports of the salvage commands.

use std::fmt;

use holdfast_proto::admin::ApplySalvageRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The salvages of all sites.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SalvageList {
    /// The newest first.
    pub salvages: Vec<Salvage>,
    /// Why sites could not be asked. A former primary saves its salvage when it is back.
    pub unreachable: Vec<String>,
    /// The former primaries that answer, and have not saved their salvages yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<UnsavedSalvage>,
}

/// A fenced site that may have writes which no salvage lists yet.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnsavedSalvage {
    /// The name of the site.
    pub site: String,
    /// The databases that it can't unlock, each with the reason. It may need them to save the salvage.
    pub key_problems: Vec<String>,
}

impl fmt::Display for UnsavedSalvage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has not saved its salvage yet: ", self.site)?;
        match self.key_problems.first() {
            Some(problem) => write!(f, "give it back the root key of {problem}"),
            None => f.write_str("try again when it follows; if it stays fenced, its log says why"),
        }
    }
}

/// What applying a salvage does with keys that the primary has changed since the failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflicts {
    /// Changed keys are skipped, and so are keys that may have been deleted.
    Skip,
    /// Changed keys are skipped. If no log shows whether a key was deleted, its row is written.
    AllowDeleted,
    /// Changed keys are overwritten.
    Overwrite,
}

impl Conflicts {
    pub(crate) fn of(request: &ApplySalvageRequest) -> Self {
        match (request.overwrite, request.allow_deleted) {
            (true, _) => Self::Overwrite,
            (false, true) => Self::AllowDeleted,
            (false, false) => Self::Skip,
        }
    }
}

/// What one site had of one term, and its successor lacks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Salvage {
    /// The name by which commands refer to the salvage.
    pub id: String,
    /// The site that keeps it.
    pub site: String,
    /// The last term of that site.
    pub term: u64,
    /// When the next term began.
    pub forked: String,
    /// Records that its log and its archive had lost by then, and whose rows are not saved either.
    /// While there are any, the site stays fenced, so that the rows can be read from it.
    pub missing_records: u64,
    /// The writes.
    pub collections: Vec<SalvagedCollection>,
    /// The changes of definitions.
    pub definitions: Vec<String>,
    /// Whether it was applied, and everything has come back.
    #[serde(default)]
    pub is_applied: bool,
    /// The root keys that its site had for its encrypted rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub root_keys: Vec<String>,
}

/// The salvaged writes to one collection.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SalvagedCollection {
    /// The name of the collection's database.
    pub database: String,
    /// The name of the collection.
    pub collection: String,
    /// Rows that were inserted or upserted.
    pub rows: u64,
    /// Keys that were deleted.
    pub deletes: u64,
    /// How often it was truncated.
    pub truncates: u64,
}

/// What was written again to one collection.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Applied {
    /// The salvage.
    pub id: String,
    /// The database of the collection.
    pub database: String,
    /// The name of the collection.
    pub collection: String,
    /// Keys whose rows were written.
    pub rows: u64,
    /// Keys that were deleted.
    pub deletes: u64,
    /// Keys that were left alone, because they have changed since, have expired, or have no place.
    pub skipped: u64,
    /// What has not come back, and why; empty if everything has.
    pub problem: String,
    /// What else the operator should know.
    #[serde(default)]
    pub notes: Vec<String>,
}
