//! Turns documents into passages, which are then imported like the rows of a JSON Lines file.
//!
//! Documents are outside input. Each is read by itself and within limits, and one that can't be read
//! does not stop the others.
//!
//! | module       | responsibility                                          |
//! |--------------|---------------------------------------------------------|
//! | `listing`    | which files are documents, and their paths              |
//! | `selection`  | patterns and `.gitignore`                               |
//! | `folders`    | the folders that a collection has its documents from    |
//! | `scope`      | which stored passages the documents stand for           |
//! | `remembered` | the properties that keep passages the same between runs |
//! | `uploaded`   | documents that a server reads, each in its own process  |

mod folders;
mod listing;
mod remembered;
mod scope;
mod selection;
mod uploaded;

use std::{
    collections::{BTreeMap, HashSet},
    io::{self, BufWriter, Write},
};

use anyhow::{Context, bail, ensure};
use encoding_rs::Encoding;
use holdfast_documents::{Contents, Reader};
use holdfast_row_files::Source;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use folders::{Folders, is_folders_key};
pub(crate) use holdfast_documents::{Format, Reading, TOKENS, exceeds_tokens};
pub(crate) use listing::{Choices, Listing};
pub(crate) use remembered::{has_passages, reading_for, tokens_for};
use scope::Scope;
pub(crate) use scope::{Findings, Survey};
pub use selection::Patterns;
pub use uploaded::{UploadedDocuments, are_documents, cut_here};

use crate::{Input, Options, Stage, Unreadable, collection::Existing, report::Observer};

/// The column with the path of a passage's document.
pub(crate) const PATH: &str = "path";
/// The column with the page of a passage. It is null unless the document is a PDF file.
pub(crate) const PAGE: &str = "page";
/// The column with a passage, below its title and headings.
pub(crate) const TEXT: &str = "text";
const HEADING: &str = "heading";
pub(crate) const POSITION: &str = "position";
/// The columns of the row that an import makes from a passage.
pub(crate) const COLUMNS: [&str; 5] = [PATH, HEADING, PAGE, POSITION, TEXT];

/// The name under which the rows of all passages are read.
const ROWS_NAME: &str = "passages.jsonl";

/// How many tokens the default model reads.
pub(crate) const TOKENS_DEFAULT: usize = 256;
/// The parameter of a function that says how many tokens its model reads.
pub(crate) const MODEL_TOKENS: &str = "max_tokens";

/// The documents of an import, and how to read them.
pub(crate) struct Documents<'a> {
    pub(crate) origin: Origin<'a>,
    /// The encoding of the files that are not UTF-8.
    pub(crate) encoding: Option<&'static Encoding>,
    /// The size of passages, if the user or a replaced collection has chosen one.
    pub(crate) tokens: Option<usize>,
    pub(crate) reading: Reading,
}

/// Where documents are.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    Local(&'a Listing),
    Uploaded(&'a UploadedDocuments<'a>),
}

/// The passages of all documents that could be read.
pub(crate) struct Passages {
    /// A temporary file with a row for each passage.
    pub(crate) input: Input,
    /// How the documents were cut.
    reader: Reader,
    /// Whether the collection has passages that were cut in another way.
    is_cut_anew: bool,
    /// The paths of the documents that were read.
    read: HashSet<String>,
    /// A hash of each text, if a folder has to be recognized by them.
    texts: HashSet<u64>,
    scope: Scope,
    /// What the collection is to remember. An upload changes nothing about that.
    folders: Option<Folders>,
    pub(crate) unreadable: Vec<Unreadable>,
    pub(crate) notes: Vec<String>,
}

/// What became of one document.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Cut {
    passages: usize,
    empty_pages: usize,
}

/// The rows of all documents, and for each path what became of it.
struct Rows {
    file: Source,
    cuts: Vec<(String, anyhow::Result<Cut>)>,
    texts: HashSet<u64>,
}

impl Documents<'_> {
    /// Reads all documents, and cuts them into passages for this collection.
    pub(crate) fn split(
        &self,
        existing: Option<&Existing>,
        options: &Options,
        observer: Observer<'_>,
    ) -> anyhow::Result<Passages> {
        let usual_tokens = tokens_for(existing, options);
        let reader = Reader {
            reading: self.reading,
            tokens: self.tokens.unwrap_or(usual_tokens),
            encoding: self.encoding,
        };
        let (rows, listing) = match self.origin {
            Origin::Local(listing) => (
                cut_listed(listing, &reader, &options.set, observer)?,
                Some(listing),
            ),
            Origin::Uploaded(uploaded) => (uploaded.cut(&reader, observer)?, None),
        };
        let mut unreadable = listing.map(|it| it.unreadable.clone()).unwrap_or_default();
        let mut read = Vec::new();
        for (path, cut) in rows.cuts {
            match cut {
                Ok(cut) => read.push((path, cut)),
                Err(error) => unreadable.push(Unreadable {
                    path,
                    reason: format!("{error:#}"),
                }),
            }
        }
        if existing.is_none() && read.iter().all(|(_, cut)| cut.passages == 0) {
            Unreadable::refuse(&unreadable)?;
            bail!("no document has any text; a scanned one needs text recognition first");
        }
        let mut notes = about_missing_text(&read);
        if existing.is_some() && !unreadable.is_empty() {
            notes.push("Files that can't be read keep the passages that they have.".to_owned());
        }
        let is_usual = reader.tokens == usual_tokens
            && reading_for(existing).is_ok_and(|it| it == reader.reading);
        Ok(Passages {
            input: Input::Open(rows.file),
            reader,
            is_cut_anew: existing.is_some_and(has_passages) && !is_usual,
            read: read.into_iter().map(|(path, _)| path).collect(),
            texts: rows.texts,
            scope: listing.map(|it| it.scope.clone()).unwrap_or_default(),
            folders: listing.map(|it| it.folders.clone()),
            unreadable,
            notes,
        })
    }
}

impl Passages {
    fn has_text(&self, text: &str) -> bool {
        !self.texts.is_empty() && self.texts.contains(&xxh3_64(text.as_bytes()))
    }
}

fn cut_listed(
    listing: &Listing,
    reader: &Reader,
    set: &BTreeMap<String, Value>,
    observer: Observer<'_>,
) -> anyhow::Result<Rows> {
    let file = tempfile::tempfile().context("cannot create a temporary file: set TMPDIR")?;
    let mut cuts = Vec::new();
    let mut texts = HashSet::new();
    let has_claims = !listing.scope.claims.is_empty();
    let total = Some(listing.documents.len() as u64);
    for (done, (path, document)) in (0..).zip(&listing.documents) {
        observer(Stage::Splitting.at(done, total))?;
        let cut = match reader.read_file(&document.file, document.format) {
            Ok(contents) => {
                let hashes = searched_texts(&contents).map(|it| xxh3_64(it.as_bytes()));
                if has_claims {
                    texts.extend(hashes);
                }
                let written = write_rows(path, &contents, set, &file);
                Ok(written.context("cannot write a temporary file: set TMPDIR")?)
            }
            Err(error) => Err(error),
        };
        cuts.push((path.clone(), cut));
    }
    let file = Source::file(ROWS_NAME, file)?;
    Ok(Rows { file, cuts, texts })
}

fn about_missing_text(read: &[(String, Cut)]) -> Vec<String> {
    let (empty, filled): (Vec<_>, Vec<_>) = read.iter().partition(|(_, cut)| cut.passages == 0);
    let mut notes = Vec::from_iter(empty.first().map(|(first, _)| {
        let count = empty.len();
        format!("Documents without text have no passages: {count}, such as {first}.")
    }));
    let count: usize = filled.iter().map(|(_, cut)| cut.empty_pages).sum();
    let most = filled.iter().max_by_key(|(_, cut)| cut.empty_pages);
    if let Some((most, _)) = most.filter(|_| count > 0) {
        notes.push(format!(
            "Pages without text have no passages: {count}, most of all in {most}. Scanned pages need text recognition first."
        ));
    }
    notes
}

/// Completes the options for a new collection of passages. Its types must not depend on what the
/// first documents happen to say.
pub(crate) fn for_new_collection(options: &Options) -> Options {
    let mut options = options.clone();
    for (column, data_type) in [
        (PATH, "varchar"),
        (HEADING, "varchar"),
        (PAGE, "int64"),
        (TEXT, "varchar"),
    ] {
        let given = options.types.entry(column.to_owned());
        given.or_insert_with(|| data_type.to_owned());
    }
    if options.text.is_empty() && options.embed.is_empty() {
        options.text.push(TEXT.to_owned());
    }
    options
}

/// Refuses the options that make no sense for documents.
pub(crate) fn check_options(options: &Options) -> anyhow::Result<()> {
    for (flag, is_given) in options.for_tables() {
        ensure!(
            !is_given,
            "{flag} is for tables, and these files are documents: leave it out"
        );
    }
    for name in options.set.keys() {
        ensure!(
            !COLUMNS.contains(&&**name),
            "--set: the documents give each passage its {name:?}: choose another field"
        );
    }
    for column in &options.exclude {
        ensure!(
            column != PATH,
            "--exclude: later imports find the passages of a document by the column {PATH:?}"
        );
        ensure!(
            COLUMNS.contains(&&**column),
            "--exclude: passages have no column {column:?}. To leave out files, give --exclude-path"
        );
    }
    Ok(())
}

/// The value of the column `text` for each passage. A function reads only one field, so the title and
/// the headings must be in it for keywords and models to see them.
fn searched_texts(contents: &Contents) -> impl Iterator<Item = String> {
    contents.passages.iter().map(|it| match &*it.context {
        "" => it.text.clone(),
        context => format!("{context}\n{}", it.text),
    })
}

/// Writes a row for each passage, with the further values in `set`.
fn write_rows(
    path: &str,
    contents: &Contents,
    set: &BTreeMap<String, Value>,
    to: impl Write,
) -> io::Result<Cut> {
    let mut to = BufWriter::new(to);
    let passages = contents.passages.iter().zip(searched_texts(contents));
    for (position, (passage, text)) in passages.enumerate() {
        let mut row = json!({
            PATH: path,
            HEADING: *passage.heading,
            PAGE: passage.page,
            POSITION: position,
            TEXT: text,
        });
        for (name, value) in set {
            row[name] = value.clone();
        }
        writeln!(to, "{row}")?;
    }
    to.flush()?;
    Ok(Cut {
        passages: contents.passages.len(),
        empty_pages: contents.empty_pages,
    })
}
