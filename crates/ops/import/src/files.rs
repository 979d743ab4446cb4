//! Finds, identifies and reads the files of an import.

use std::collections::BTreeSet;
use std::{
    collections::HashSet,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use holdfast_row_files::{
    ColumnMap, CsvOptions, Form, JsonOptions, Memory, Piece, Selection, Source, groups,
    header_below_title, name_of, read,
};
use holdfast_runtime::MemoryBudget;
use holdfast_types::{CollectionSchema, Failure};
use tempfile::TempPath;

use crate::hive::{self, Constants};
use crate::{
    convert::{self, Conversions, is_sheet},
    documents::Format,
    join::Arrays,
};

/// What Hugging Face's `save_to_disk` writes beside its Arrow files.
const DATASET_NOTES: [&str; 3] = ["dataset_dict.json", "dataset_info.json", "state.json"];

/// The path that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

/// A file to import.
#[derive(Clone, Debug)]
pub enum Input {
    /// A file on the machine that runs the import.
    Local(LocalFile),
    /// A file that is open already, such as one that was uploaded to the server.
    Open(Source),
}

/// A file of this machine. It is open only while it is read, because a folder may have thousands.
#[derive(Clone, Debug)]
pub struct LocalFile {
    /// The file's name in messages. Its extension determines the format.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The Hive partition columns in the file's path.
    pub(crate) constants: Constants,
    /// Deletes the temporary copy, if any, when it is dropped.
    pub(crate) _copy: Option<Arc<TempPath>>,
}

impl Input {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Local(file) => file.name.clone(),
            Self::Open(source) => source.name().to_owned(),
        }
    }

    fn open(&self) -> anyhow::Result<Source> {
        match self {
            Self::Local(LocalFile { path, .. }) => File::open(path)
                .and_then(|file| Source::file(&self.name(), file))
                .with_context(|| format!("cannot read {}", path.display())),
            Self::Open(source) => Ok(source.clone()),
        }
    }
}

/// The files at these paths, with those in folders in the order of their names, and notes on what is
/// left out.
pub(crate) fn find(
    paths: &[PathBuf],
    conversions: &Conversions,
) -> anyhow::Result<(Vec<Input>, Vec<String>)> {
    let mut inputs = Vec::new();
    let mut notes = Vec::new();
    let mut seen = HashSet::new();
    for path in paths {
        if path == Path::new(STANDARD_INPUT) {
            let converted = conversions.apply(convert::save_standard_input()?, &mut notes);
            inputs.extend(converted.context("standard input")?);
            continue;
        }
        let mut files = Vec::new();
        walk(path, &mut seen, &mut files)?;
        if path.is_dir() {
            let has_arrow = files
                .iter()
                .any(|file| file.extension().is_some_and(|it| it == "arrow"));
            let has_rows = |file: &PathBuf| {
                is_table_in_folder(file)
                    && !DATASET_NOTES
                        .iter()
                        .any(|name| has_arrow && file.ends_with(name))
            };
            let others: Vec<PathBuf>;
            (files, others) = files.into_iter().partition(has_rows);
            ensure!(
                !files.is_empty(),
                "{} has no Parquet, CSV, JSON or NumPy files",
                path.display()
            );
            notes.extend(others.first().map(|first| {
                let count = others.len();
                let first = first.display();
                // A README beside tables is not worth the advice.
                let documents = others.iter().filter(|it| Format::of(it).is_some());
                let advice = if documents.count() > 1 {
                    " --documents imports the documents instead of the tables."
                } else if others
                    .iter()
                    .any(|it| convert::is_workbook(&it.to_string_lossy()))
                {
                    " To import a workbook, name it instead of its folder."
                } else {
                    ""
                };
                format!("Files of other formats are left out: {count}, such as {first}.{advice}")
            }));
        }
        for file in files {
            let constants = file
                .strip_prefix(path)
                .map(hive::constants)
                .unwrap_or_default();
            let name = file.display().to_string();
            let file = LocalFile {
                name: name.clone(),
                path: file,
                constants,
                _copy: None,
            };
            inputs.extend(
                conversions
                    .apply(file, &mut notes)
                    .with_context(|| format!("file {name}"))?,
            );
        }
    }
    ensure!(
        conversions.encoding.is_none()
            || inputs
                .iter()
                .any(|it| is_text(&it.name) && !is_sheet(&it.name)),
        "--encoding is for CSV and JSON files, and there are none: leave it out"
    );
    ensure!(
        conversions.sheet.is_none() || inputs.iter().any(|it| is_sheet(&it.name)),
        "--sheet is for workbooks, and there are none: leave it out"
    );
    notes.extend(convert::name_batches(&mut inputs));
    Ok((inputs.into_iter().map(Input::Local).collect(), notes))
}

/// Whether a file in a folder is a table. One that ends with .txt is more likely a README, and a
/// workbook the source of the tables beside it, or one of many documents.
pub(crate) fn is_table_in_folder(file: &Path) -> bool {
    let name = file.to_string_lossy();
    convert::is_readable(&name)
        && !convert::is_workbook(&name)
        && file.extension().is_none_or(|it| it != "txt")
}

/// Whether a folder has a table. The search ends at the first entry that can't be read.
pub(crate) fn has_tables(folder: &Path) -> bool {
    let mut files = Vec::new();
    // The import that follows reports what can't be read.
    drop(walk(folder, &mut HashSet::new(), &mut files));
    files.iter().any(|it| is_table_in_folder(it))
}

/// Whether the file of this name is CSV or JSON.
pub(crate) fn is_text(name: &str) -> bool {
    matches!(Form::of(name), Ok(Form::Csv | Form::Json | Form::JsonLines))
}

fn walk(path: &Path, seen: &mut HashSet<PathBuf>, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let unreadable = || format!("cannot read {}", path.display());
    let found = path.metadata().with_context(unreadable)?;
    ensure!(
        found.is_file() || found.is_dir(),
        "{} is not a regular file, and an import reads it several times: give - instead, and send it to standard input",
        path.display()
    );
    if !seen.insert(path.canonicalize().with_context(unreadable)?) {
        return Ok(());
    }
    if found.is_file() {
        files.push(path.to_owned());
        return Ok(());
    }
    let entries = fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut entries = entries.with_context(unreadable)?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        // Spark and Hadoop give these names to what is not data.
        if !entry.file_name().to_string_lossy().starts_with(['.', '_']) {
            walk(&entry.path(), seen, files)?;
        }
    }
    Ok(())
}

/// A file, or the NumPy files that have the columns of the same rows.
pub(crate) struct Group {
    inputs: Vec<Input>,
    versions: Vec<String>,
    pub(crate) name: String,
    /// A hash of the content and the partition. No other group of the import has the same.
    pub(crate) fingerprint: u64,
    /// The Hive partition columns in the path. Profiling removes those that the file has itself.
    pub(crate) constants: Constants,
    /// Number of rows. Set by profiling.
    pub(crate) rows: u64,
    /// The column names. Set by profiling.
    pub(crate) columns: BTreeSet<String>,
}

/// The files of an import, and how to read them.
pub(crate) struct Files {
    pub(crate) groups: Vec<Group>,
    /// NumPy arrays that add columns to the rows of the other files.
    pub(crate) arrays: Option<Arrays>,
    pub(crate) csv: CsvOptions,
    pub(crate) columns: Arc<ColumnMap>,
    pub(crate) json: Arc<JsonOptions>,
    pub(crate) budget: Arc<MemoryBudget>,
}

impl Group {
    pub(crate) fn all(inputs: &[Input], partition: &str) -> anyhow::Result<Vec<Self>> {
        let names: Vec<String> = inputs.iter().map(Input::name).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        names.iter().try_for_each(|it| Form::of(it).map(drop))?;
        let mut all = Vec::new();
        let mut taken = HashSet::new();
        for range in groups(&names) {
            let inputs = inputs[range].to_vec();
            let sources = inputs.iter().map(Input::open);
            let sources = sources.collect::<anyhow::Result<Vec<_>>>()?;
            let mut hasher = blake3::Hasher::new();
            hasher.update(partition.as_bytes());
            let constants = match &inputs[0] {
                Input::Local(file) => file.constants.clone(),
                Input::Open(_) => Constants::new(),
            };
            hasher.update(&serde_json::to_vec(&constants)?);
            for source in &sources {
                const STEP: u64 = 256 << 10;
                for start in (0..source.bytes()).step_by(STEP as usize) {
                    let bytes = source.read_at(start, STEP.min(source.bytes() - start) as usize);
                    hasher
                        .update(&bytes.with_context(|| format!("cannot read {}", source.name()))?);
                }
            }
            let mut hashes = hasher.finalize_xof();
            let mut hash = [0; 8];
            hashes.fill(&mut hash);
            while !taken.insert(hash) {
                hashes.fill(&mut hash);
            }
            all.push(Self {
                inputs,
                versions: sources.iter().map(|it| it.version().to_owned()).collect(),
                name: name_of(&sources),
                fingerprint: u64::from_le_bytes(hash),
                constants,
                rows: 0,
                columns: BTreeSet::new(),
            });
        }
        Ok(all)
    }
}

impl Files {
    pub(crate) fn rows(&self) -> u64 {
        self.groups.iter().map(|it| it.rows).sum()
    }

    /// Whether these are JSON files with one row each. Known after profiling.
    pub(crate) fn are_documents(&self) -> bool {
        self.json.has_documents && self.groups.iter().all(|it| it.rows <= 1)
    }

    /// Names the first CSV file whose header is taken to be below a title.
    pub(crate) fn about_titles(&self) -> anyhow::Result<Option<String>> {
        if self.csv.header_line.is_some() {
            return Ok(None);
        }
        for group in &self.groups {
            let source = &self.open(group)?[0];
            if Form::of(source.name())? == Form::Csv
                && let Some(line) = header_below_title(source, &self.csv, &mut self.memory())?
            {
                return Ok(Some(format!(
                    "In {}, line {line} is read as the header, and the lines above it are left out. --header-line names another.",
                    group.name
                )));
            }
        }
        Ok(None)
    }

    pub(crate) fn memory(&self) -> Memory {
        Memory::new(&self.budget)
    }

    pub(crate) fn open(&self, group: &Group) -> anyhow::Result<Vec<Source>> {
        let open = |(input, version): (&Input, &String)| {
            let source = input.open()?;
            ensure!(
                source.version() == version,
                "file {}: it was changed while it was imported",
                source.name()
            );
            Ok(source
                .with_columns(Arc::clone(&self.columns))
                .with_json_options(Arc::clone(&self.json)))
        };
        group.inputs.iter().zip(&group.versions).map(open).collect()
    }

    /// Calls `each` with all rows in order, at most `rows_max` at a time.
    pub(crate) fn read(
        &self,
        schema: &CollectionSchema,
        rows_max: u64,
        each: &mut dyn FnMut(&Group, Piece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let selection = Selection {
            stripe_rows: self
                .arrays
                .as_ref()
                .map_or(rows_max, |it| it.piece_rows.min(rows_max)),
            ..Selection::starting_at(0)
        };
        for group in self.groups.iter().filter(|it| it.rows > 0) {
            let sources = self.open(group)?;
            let mut failed = None;
            let (constants, mut rest) = hive::split(&group.constants, &self.columns, schema)?;
            let of_arrays = self
                .arrays
                .as_ref()
                .map(|arrays| (arrays, arrays.take_fields(&mut rest, &self.columns)));
            let mut complete = |mut piece: Piece| {
                let more = hive::columns(&constants, piece.rows as usize, schema);
                piece
                    .columns
                    .extend(more.with_context(|| format!("file {}", group.name))?);
                if let Some((arrays, fields)) = &of_arrays {
                    piece
                        .columns
                        .extend(arrays.read(self, fields, piece.first, piece.rows)?);
                }
                each(group, piece)
            };
            let mut pass_on = |piece| {
                complete(piece).map_err(|error| {
                    failed = Some(error);
                    Failure::internal("stopped")
                })
            };
            let memory = &mut self.memory();
            let rows = read(&sources, &self.csv, &rest, selection, memory, &mut pass_on);
            failed.map_or(Ok(()), Err)?;
            let rows = rows.map_err(with_flags)?;
            self.open(group)?;
            ensure!(
                rows == group.rows,
                "file {}: it had {} rows at first, and then {rows}",
                group.name,
                group.rows
            );
        }
        Ok(())
    }
}

/// Rewrites a reader's error to name command-line flags instead of bulk import options.
pub(crate) fn with_flags(failure: Failure) -> Failure {
    let Failure { code, message, .. } = failure;
    let message = message.replace("the option nullkey", "--null");
    Failure::new(code, message.replace("the option sep", "--separator"))
}
