//! Turns documents into passages, which are then imported like the rows of a JSON Lines file.
//!
//! Documents are outside input. Each is read by itself and within limits, and one that can't be read
//! does not stop the others.

mod listing;

use std::{
    collections::HashSet,
    io::{BufWriter, Write},
    sync::Arc,
};

use anyhow::{Context, bail};
use encoding_rs::Encoding;
use holdfast_documents::{Contents, Passage, Reader, Reading};
use holdfast_proto::kv;
use holdfast_types::{FunctionKind, property::IMPORT_PASSAGE_TOKENS};
use serde_json::json;
use tempfile::NamedTempFile;

pub(crate) use holdfast_documents::{Format, TOKENS, exceeds_tokens};
pub(crate) use listing::Listing;

use crate::{
    Input, LocalFile, Options, Stage, Unreadable, collection::Existing, hive::Constants,
    report::Observer,
};

/// The column with the path of a passage's document.
pub(crate) const PATH: &str = "path";
/// The column with the page of a passage. It is null unless the document is a PDF file.
pub(crate) const PAGE: &str = "page";
const HEADING: &str = "heading";
const TEXT: &str = "text";

/// How many tokens the default model reads.
pub(crate) const TOKENS_DEFAULT: usize = 256;
/// The parameter of a function that says how many tokens its model reads.
pub(crate) const MODEL_TOKENS: &str = "max_tokens";

/// The documents of an import, and how to read them.
pub(crate) struct Documents {
    pub(crate) listing: Listing,
    /// The encoding of the files that are not UTF-8.
    pub(crate) encoding: Option<&'static Encoding>,
    /// The size of passages, if the user has chosen one.
    pub(crate) tokens: Option<usize>,
}

/// The passages of all documents that could be read.
pub(crate) struct Passages {
    /// A temporary file with a row for each passage.
    pub(crate) input: Input,
    /// The size at which the documents were cut.
    pub(crate) tokens: usize,
    /// The paths of the documents that were read.
    pub(crate) read: HashSet<String>,
    pub(crate) unreadable: Vec<Unreadable>,
    pub(crate) notes: Vec<String>,
}

impl Documents {
    /// Reads all documents, and cuts them into passages for this collection.
    pub(crate) fn split(
        &self,
        existing: Option<&Existing>,
        options: &Options,
        observer: Observer<'_>,
    ) -> anyhow::Result<Passages> {
        let tokens = self.tokens.unwrap_or_else(|| tokens_for(existing, options));
        let reader = Reader {
            reading: Reading::First,
            tokens,
            encoding: self.encoding,
        };
        let temporary =
            NamedTempFile::new().context("cannot create a temporary file: set TMPDIR")?;
        let mut rows = BufWriter::new(temporary.as_file());
        let mut read = HashSet::new();
        let mut unreadable = self.listing.unreadable.clone();
        let mut empty = Vec::new();
        let mut partly_empty = Vec::new();
        let total = Some(self.listing.documents.len() as u64);
        for (done, (path, document)) in (0..).zip(&self.listing.documents) {
            observer(Stage::Splitting.at(done, total))?;
            match reader.read_file(&document.file, document.format) {
                Ok(Contents {
                    passages,
                    empty_pages,
                }) => {
                    write_rows(path, &passages, &mut rows)
                        .context("cannot write a temporary file: set TMPDIR")?;
                    empty.extend(passages.is_empty().then_some(path));
                    if empty_pages > 0 && !passages.is_empty() {
                        partly_empty.push((path, empty_pages));
                    }
                    read.insert(path.clone());
                }
                Err(error) => unreadable.push(Unreadable {
                    path: path.clone(),
                    reason: format!("{error:#}"),
                }),
            }
        }
        rows.flush()
            .context("cannot write a temporary file: set TMPDIR")?;
        drop(rows);
        let mut notes = Vec::from_iter(empty.first().map(|first| {
            let count = empty.len();
            format!("Documents without text have no passages: {count}, such as {first}.")
        }));
        if let Some((most, _)) = partly_empty.iter().max_by_key(|(_, pages)| *pages) {
            let count: usize = partly_empty.iter().map(|(_, pages)| pages).sum();
            notes.push(format!(
                "Pages without text have no passages: {count}, most of all in {most}. Scanned pages need text recognition first."
            ));
        }
        if existing.is_some() && !unreadable.is_empty() {
            notes.push("Files that can't be read keep the passages that they have.".to_owned());
        }
        if existing.is_none() && read.len() == empty.len() {
            Unreadable::refuse(&unreadable)?;
            bail!("no document has any text; a scanned one needs text recognition first");
        }
        let input = Input::Local(LocalFile {
            name: "passages.jsonl".to_owned(),
            path: temporary.path().to_owned(),
            constants: Constants::new(),
            _copy: Some(Arc::new(temporary.into_temp_path())),
        });
        Ok(Passages {
            input,
            tokens,
            read,
            unreadable,
            notes,
        })
    }
}

/// The size of the passages that a collection has, or else one that its models read completely.
pub(crate) fn tokens_for(existing: Option<&Existing>, options: &Options) -> usize {
    let number = |text: &str| text.parse::<usize>().ok();
    let stored = existing.and_then(|it| kv::get(&it.properties, IMPORT_PASSAGE_TOKENS));
    let of_models = existing
        .into_iter()
        .flat_map(|it| it.schema.functions_of(FunctionKind::TextEmbedding))
        .flat_map(|it| &it.params)
        .filter(|(key, _)| key == MODEL_TOKENS)
        .map(|(_, value)| value)
        .chain(options.model_params.get(MODEL_TOKENS))
        .filter_map(|it| number(it));
    let fitting = of_models.fold(TOKENS_DEFAULT, usize::min);
    let tokens = stored.and_then(number).unwrap_or(fitting);
    tokens.clamp(*TOKENS.start(), *TOKENS.end())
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

fn write_rows(path: &str, passages: &[Passage], to: &mut impl Write) -> std::io::Result<()> {
    for (position, passage) in passages.iter().enumerate() {
        let row = json!({
            PATH: path,
            HEADING: *passage.heading,
            PAGE: passage.page,
            "position": position,
            TEXT: passage.text,
        });
        writeln!(to, "{row}")?;
    }
    Ok(())
}
