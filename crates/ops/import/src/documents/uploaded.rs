//! Documents that were uploaded to a server. Each is read by `holdfast convert`, a process with limits on
//! its memory and its time, so that no file can stall or crash the server.

use std::{
    collections::HashSet,
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use holdfast_documents::{Format, Reader, Reading, TOKENS};
use holdfast_row_files::Source;
use holdfast_runtime::{MemoryBudget, MemoryKind};
use holdfast_types::Coded;
use prost::bytes::Bytes;
use tokio::runtime::{self, Handle};

use super::{Cut, ROWS_NAME, Rows, write_rows};
use crate::{
    Stage,
    convert::{self, child, upload::Seekable},
    report::Observer,
};

/// Maximum number of passages of an upload. The server compares them with the stored ones in memory.
const PASSAGES_MAX: usize = 100_000;
/// The memory that the largest text of a Word file needs.
const WORD_BYTES_MAX: u64 = 512 << 20;

/// Writes the content of a temporary file.
type Fill<'a> = &'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>;

/// The documents of an upload, and what the server grants for reading them.
pub struct UploadedDocuments<'a> {
    /// The name and the bytes of each file. The name becomes the path of its passages.
    pub files: Vec<(&'a str, &'a [u8])>,
    /// Makes a temporary file, and returns its bytes.
    pub scratch: &'a (dyn Fn(Fill<'_>) -> io::Result<Bytes> + Sync),
    /// Maximum size of all passages.
    pub bytes_max: u64,
    /// Where the memory of each process is reserved.
    pub budget: &'a Arc<MemoryBudget>,
    /// How long to wait for that memory.
    pub patience: Duration,
}

/// Whether the uploaded files of these names are documents. Unless the user has said so, those that end
/// with `.txt` are tables, if there are no other documents.
///
/// # Errors
/// Only some are documents, or two documents have the same name.
pub fn are_documents(names: &[&str], is_wanted: bool) -> anyhow::Result<bool> {
    let is_document = |name: &str| Format::of(Path::new(name)).is_some();
    let is_no_table = |name: &&str| is_document(name) && !convert::is_readable(name);
    if !is_wanted && !names.iter().any(is_no_table) {
        return Ok(false);
    }
    let mut seen = HashSet::new();
    for name in names {
        ensure!(
            is_document(name),
            "{name} is no document: its name must end with {}. Upload tables by themselves",
            Format::ENDINGS
        );
        ensure!(
            seen.insert(name),
            "two documents have the name {name}: rename one"
        );
    }
    Ok(true)
}

impl UploadedDocuments<'_> {
    /// The memory that an import of uploaded documents needs to compare their passages.
    pub const COMPARISON_BYTES: u64 = 400 * PASSAGES_MAX as u64;

    pub(super) fn cut(&self, reader: &Reader, observer: Observer<'_>) -> anyhow::Result<Rows> {
        let (cuts, rows) = self.in_scratch(|to| self.cut_all(reader, observer, to))?;
        Ok(Rows {
            file: Source::in_memory(ROWS_NAME, rows, u64::MAX),
            cuts,
            texts: HashSet::new(),
        })
    }

    /// Returns the result of `fill`, and the bytes that it has written to a temporary file.
    fn in_scratch<T>(
        &self,
        mut fill: impl FnMut(&mut dyn Write) -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, Bytes)> {
        let mut filled = None;
        let bytes = (self.scratch)(&mut |out| {
            filled = Some(fill(out));
            Ok(())
        });
        Ok((filled.context("no temporary file was made")??, bytes?))
    }

    /// Writes the passages of all documents that can be read, and returns what became of each.
    fn cut_all(
        &self,
        reader: &Reader,
        observer: Observer<'_>,
        to: &mut dyn Write,
    ) -> anyhow::Result<Vec<(String, anyhow::Result<Cut>)>> {
        let mut left = self.bytes_max;
        let mut cuts = Vec::new();
        let mut passages = 0;
        let total = Some(self.files.len() as u64);
        for (done, (name, bytes)) in (0..).zip(&self.files) {
            observer(Stage::Splitting.at(done, total))?;
            let memory_bytes = memory_bytes(format_of(name)?, bytes.len() as u64);
            let memory = self
                .budget
                .reserve(MemoryKind::Build, memory_bytes, self.patience);
            let _memory = Handle::current()
                .block_on(memory)
                .map_err(|it| it.to_failure())?;
            // A file of its own, because a document that fails halfway must leave no passages.
            let cut = self.in_scratch(|out| {
                let mut out = child::Bounded { out, left };
                cut_one(reader, name, bytes, memory_bytes, &mut out)
            });
            if let Ok((cut, rows)) = &cut {
                to.write_all(rows)?;
                left -= rows.len() as u64;
                passages += cut.passages;
            }
            ensure!(
                passages <= PASSAGES_MAX,
                "the documents have more than {PASSAGES_MAX} passages: upload fewer at a time, or use `holdfast import FOLDER`"
            );
            cuts.push(((*name).to_owned(), cut.map(|(cut, _)| cut)));
        }
        Ok(cuts)
    }
}

fn cut_one(
    reader: &Reader,
    name: &str,
    bytes: &[u8],
    memory_bytes: u64,
    to: &mut dyn Write,
) -> anyhow::Result<Cut> {
    let flags = [
        format!("--name={name}"),
        format!("--reading={}", reader.reading.number()),
        format!("--passage-tokens={}", reader.tokens),
    ];
    // One byte more than the limit is enough to have the file refused.
    let limit = format_of(name)?.bytes_max() as usize + 1;
    let bytes = &bytes[..bytes.len().min(limit)];
    let lines = child::run(&flags, bytes, memory_bytes, to)?;
    let last = lines.last().context("it is damaged")?;
    Ok(serde_json::from_str(last)?)
}

/// The work of that process: limits itself, and writes the passages of `file` to standard output. The
/// last line of standard error counts them.
///
/// # Errors
/// The file can't be read.
pub fn cut_here(name: &str, mut file: Seekable, reading: u32, tokens: usize) -> anyhow::Result<()> {
    let format = format_of(name)?;
    child::limit(memory_bytes(format, file.size()))?;
    ensure!(TOKENS.contains(&tokens), "passages can't have this size");
    let reader = Reader {
        reading: Reading::of(reading).context("this release lacks the collection's reading")?,
        tokens,
        encoding: None,
    };
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    // PDF files are read by another program, for which a runtime waits.
    let mut builder = runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build()?;
    let _entered = runtime.enter();
    let cut = write_rows(
        name,
        &reader.read(&bytes, format)?,
        &std::collections::BTreeMap::new(),
        io::stdout(),
    )?;
    Ok(writeln!(io::stderr(), "{}", serde_json::to_string(&cut)?)?)
}

fn format_of(name: &str) -> anyhow::Result<Format> {
    Format::of(Path::new(name)).context("it is no document")
}

/// The memory that reading a file of this size may use.
fn memory_bytes(format: Format, file_bytes: u64) -> u64 {
    match format {
        // A large PDF file is mostly pictures and fonts.
        Format::Text | Format::Pdf => child::memory_bytes(file_bytes, 16),
        // Their parsers build a tree.
        Format::Markdown | Format::Mdx | Format::Rst | Format::Html => {
            child::memory_bytes(file_bytes, 128)
        }
        // A small file unpacks to much XML, of which the reader takes only so much.
        Format::Word => child::memory_bytes(file_bytes, 1_024).min(WORD_BYTES_MAX + file_bytes),
    }
}
