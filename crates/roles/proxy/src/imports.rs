//! Bulk imports: the rows of files become rows of a collection, as if they were inserted.
//!
//! | module   | what it knows                                                          |
//! |----------|------------------------------------------------------------------------|
//! | `calls`  | starts imports, and tells how far they are                             |
//! | `options` | what a client may choose                                               |
//! | `runner` | which imports are carried out, and when one is tried again             |
//! | `job`    | one import: checks all files, then writes their rows, piece by piece   |
//! | `rows`   | the rows of a piece, from the checks of an insert to the log           |
//!
//! The metadata has each import with the number of rows that are stored. After a crash it goes on from
//! there. Rows that were stored since the number was saved are written again, with the same keys and
//! under the same request numbers, so no row is there twice.

pub(crate) mod calls;
mod job;
mod options;
mod rows;
mod runner;

use holdfast_row_files::Source;
use holdfast_types::Failure;

use crate::Proxy;

/// Opens a file that may be imported, on a thread of its own, because it may wait for a disk or a bucket.
async fn open(proxy: &Proxy, database: &str, name: &str) -> Result<Source, Failure> {
    let (files, database, name) = (proxy.files.clone(), database.to_owned(), name.to_owned());
    let opened = tokio::task::spawn_blocking(move || files.open(&database, &name)).await;
    opened.unwrap_or_else(|e| Err(Failure::internal(format!("opening a file: {e}"))))
}
