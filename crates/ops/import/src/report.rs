//! The plan, the progress and the outcome of an import, as users see them.

use holdfast_types::Failure;
use schemars::JsonSchema;
use serde::Serialize;

/// What an import is going to do.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Plan {
    /// The database.
    pub database: String,
    /// The collection.
    pub collection: String,
    /// Whether the collection existed before.
    pub exists: bool,
    /// The number of rows in the files.
    pub rows: u64,
    /// The fields of the collection.
    pub fields: Vec<PlannedField>,
    /// Guesses to check, and how to override them.
    pub notes: Vec<String>,
}

/// A field, and where its values come from.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PlannedField {
    /// Its name.
    pub name: String,
    /// The column that fills it.
    pub column: Option<String>,
    /// Its type, as the option `types` takes it.
    #[serde(rename = "type")]
    pub data_type: String,
    /// The dimension of a dense vector. That of a model is unknown until the collection exists.
    pub dim: Option<u32>,
    /// Whether it is the primary key.
    pub key: bool,
    /// Whether it may be null.
    pub nullable: bool,
    /// What fills it, if no column does.
    pub note: String,
}

/// What an import has done.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Report {
    /// The collection and its fields.
    #[serde(flatten)]
    pub plan: Plan,
    /// Whether the rows were only checked.
    pub dry_run: bool,
    /// Rows that this run has written.
    pub written: u64,
    /// Rows that an earlier run had written.
    pub skipped: u64,
}

/// A step of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Reads all values to infer their types.
    Reading,
    /// Checks all rows against the schema.
    Checking,
    /// Waits while the server downloads an embedding model. The progress counts bytes instead of rows.
    Downloading,
    /// Creates, indexes and loads the collection.
    Loading,
    /// Inserts the rows.
    Writing,
}

/// News of a running import.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// How far it is.
    Progress {
        /// The step.
        stage: Stage,
        /// Rows that have passed this step.
        rows: u64,
        /// All rows, once they are counted.
        total: Option<u64>,
    },
    /// The schema is known.
    Plan(Plan),
}

/// A callback for the events of an import. It can stop the import by returning a failure.
pub(crate) type Observer<'o> = &'o dyn Fn(Event) -> Result<(), Failure>;

impl Stage {
    pub(crate) fn at(self, rows: u64, total: Option<u64>) -> Event {
        Event::Progress {
            stage: self,
            rows,
            total,
        }
    }
}
