//! Decides whether the files of a command are documents or tables, if the user has not said so.

use std::path::{Path, PathBuf};

use crate::{
    Options, convert,
    documents::{COLUMNS, Format, Listing},
    files,
};

/// The names of documents that lie beside tables to describe them.
const DESCRIPTIONS: [&str; 8] = [
    "authors",
    "changelog",
    "citation",
    "copying",
    "licence",
    "license",
    "notice",
    "readme",
];
/// Tables are stray files if there are more than this many documents for each.
const DOCUMENTS_PER_STRAY_TABLE: usize = 2;

/// How many files of each kind some folders have.
#[derive(Clone, Copy)]
pub(crate) struct Mix {
    pub(crate) tables: usize,
    /// Without those that only describe other files.
    pub(crate) documents: usize,
}

impl Mix {
    pub(crate) fn of(paths: &[PathBuf], listing: &Listing) -> Self {
        // An import of tables skips names such as `_build`.
        let is_table =
            |it: &&String| files::is_table_in_folder(Path::new(it)) && !it.contains("/_");
        let mut tables = listing.others.iter().filter(is_table).count();
        // The listing follows no links to folders, and leaves out what Git ignores, as it does most data.
        if tables == 0 && paths.iter().any(|it| files::has_tables(it)) {
            tables = 1;
        }
        let documents = listing.documents.keys().filter(|it| !is_description(it));
        Self {
            tables,
            documents: documents.count(),
        }
    }

    pub(crate) fn are_tables_stray(self) -> bool {
        self.documents > DOCUMENTS_PER_STRAY_TABLE * self.tables
    }
}

fn is_description(path: &str) -> bool {
    let stem = Path::new(path).file_stem().unwrap_or_default();
    DESCRIPTIONS.iter().any(|it| stem.eq_ignore_ascii_case(it))
}

/// Whether a path is a folder or a document. A file `.txt` that is named by itself is a table.
pub(crate) fn may_be_documents(path: &Path) -> bool {
    path.is_dir() || (Format::of(path).is_some() && !convert::is_readable(&path.to_string_lossy()))
}

/// Whether the options could be meant for documents.
pub(crate) fn fit_documents(options: &Options) -> bool {
    let columns = options.columns();
    columns.iter().all(|(_, name)| COLUMNS.contains(&&***name))
        && options.for_tables().iter().all(|(_, is_given)| !is_given)
}
