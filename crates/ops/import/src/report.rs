//! The plan, the progress and the outcome of an import, as users see them.

use anyhow::{bail, ensure};
use holdfast_types::{Failure, counted};
use schemars::JsonSchema;
use serde::Serialize;

use crate::Refusals;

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
    /// Whether the rows are passages of documents.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(default)]
    pub passages: bool,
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
    /// Rows that were stored with the same values already.
    pub skipped: u64,
    /// How the files differ from the stored rows, if the two were compared. An upload does that for documents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<Changes>,
    /// The documents that could not be read. Their stored passages are kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(skip)]
    pub unreadable: Vec<Unreadable>,
    /// The rows that were left out, because a model refuses their texts.
    #[serde(skip_serializing_if = "Refusals::is_empty")]
    #[schemars(skip)]
    pub refused: Refusals,
}

impl Report {
    /// Fails if documents or rows were left out, and names them.
    ///
    /// # Errors
    /// A document could not be read, or a model has refused a text.
    pub fn check_complete(&self) -> anyhow::Result<()> {
        match (Unreadable::refuse(&self.unreadable), self.refused.refuse()) {
            (Err(unreadable), Err(refused)) => bail!("{unreadable}\n{refused}"),
            (unreadable, refused) => unreadable.and(refused),
        }
    }
}

/// The numbers of rows in which files and stored rows differ.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub struct Changes {
    /// Rows that only the files have.
    pub added: u64,
    /// Stored rows that get other values.
    pub changed: u64,
    /// Stored rows that the files lack.
    pub deleted: u64,
    /// Rows that are stored as the files have them.
    pub unchanged: u64,
    /// The added and changed rows that have a new text for a model.
    pub embedded: u64,
}

/// A document, or a folder of them, that could not be read.
#[derive(Clone, Debug, Serialize)]
pub struct Unreadable {
    /// Its path, as passages store it. That of a folder ends with a slash.
    pub path: String,
    /// Why it could not be read.
    pub reason: String,
}

impl Unreadable {
    /// Fails if there are any, and names each.
    ///
    /// # Errors
    /// The list is not empty.
    pub fn refuse(all: &[Self]) -> anyhow::Result<()> {
        let lines = all.iter().flat_map(|it| ["\n", &it.path, ": ", &it.reason]);
        ensure!(
            all.is_empty(),
            "{} can't be read:{}",
            counted(all.len(), "file"),
            String::from_iter(lines)
        );
        Ok(())
    }
}

/// A step of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Splits documents into passages. The progress counts documents instead of rows.
    Splitting,
    /// Reads all values to infer their types.
    Reading,
    /// Checks all rows against the schema.
    Checking,
    /// Waits while the server downloads an embedding model. The progress counts bytes instead of rows.
    Downloading,
    /// Creates, indexes and loads the collection.
    Loading,
    /// Reads the stored rows, to compare them with the files.
    Fetching,
    /// Finds the stored row for each row of the files.
    Comparing,
    /// Inserts the rows.
    Writing,
    /// Deletes the stored rows that the files lack.
    Deleting,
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
