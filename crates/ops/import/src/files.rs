//! Finds, identifies and reads the files of an import.

use std::{
    collections::HashSet,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use holdfast_row_files::{
    ColumnMap, CsvOptions, Form, Memory, Piece, Selection, Source, groups, name_of, read,
};
use holdfast_runtime::MemoryBudget;
use holdfast_types::{CollectionSchema, Failure};

use crate::hive::{self, Constants};

/// A file to import.
#[derive(Clone, Debug)]
pub enum Input {
    /// One of this machine, with the columns that its folders name.
    /// It is open only while it is read, because a folder may have thousands.
    Path(PathBuf, Constants),
    /// One that was uploaded.
    Uploaded(Source),
}

impl Input {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Path(path, _) => path.display().to_string(),
            Self::Uploaded(source) => source.name().to_owned(),
        }
    }

    fn open(&self) -> anyhow::Result<Source> {
        match self {
            Self::Path(path, _) => File::open(path)
                .and_then(|file| Source::file(&self.name(), file))
                .with_context(|| format!("cannot read {}", path.display())),
            Self::Uploaded(source) => Ok(source.clone()),
        }
    }
}

/// The files at these paths, with those in folders in the order of their names, and notes on what is
/// left out.
///
/// # Errors
/// A path can't be read, or has no file with rows.
pub fn find(paths: &[PathBuf]) -> anyhow::Result<(Vec<Input>, Vec<String>)> {
    let (mut inputs, mut notes, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
    for path in paths {
        let mut files = Vec::new();
        walk(path, &mut seen, &mut files)?;
        if path.is_dir() {
            // In a folder, a file that ends with .txt is more likely a README than a table.
            let has_rows = |file: &PathBuf| {
                Form::of(&file.to_string_lossy()).is_ok()
                    && file.extension().is_none_or(|it| it != "txt")
            };
            let others: Vec<PathBuf>;
            (files, others) = files.into_iter().partition(has_rows);
            ensure!(
                !files.is_empty(),
                "{} has no Parquet, CSV, JSON or NumPy files",
                path.display()
            );
            notes.extend(others.first().map(|first| {
                let (count, first) = (others.len(), first.display());
                format!("Files of other formats are left out: {count}, such as {first}.")
            }));
        }
        for file in files {
            let constants = file
                .strip_prefix(path)
                .map(hive::constants)
                .unwrap_or_default();
            inputs.push(Input::Path(file, constants));
        }
    }
    Ok((inputs, notes))
}

fn walk(path: &Path, seen: &mut HashSet<PathBuf>, files: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let unreadable = || format!("cannot read {}", path.display());
    let found = path.metadata().with_context(unreadable)?;
    ensure!(
        found.is_file() || found.is_dir(),
        "{} is not a regular file, and an import reads it several times: save it to a file first",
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
    /// After the survey, only those that the file does not have itself.
    pub(crate) constants: Constants,
    /// Known after the survey.
    pub(crate) rows: u64,
}

/// The files of an import, and how to read them.
pub(crate) struct Files {
    pub(crate) groups: Vec<Group>,
    pub(crate) csv: CsvOptions,
    pub(crate) columns: Arc<ColumnMap>,
    pub(crate) budget: Arc<MemoryBudget>,
}

impl Group {
    pub(crate) fn all(inputs: &[Input], partition: &str) -> anyhow::Result<Vec<Self>> {
        let names: Vec<String> = inputs.iter().map(Input::name).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        names.iter().try_for_each(|it| Form::of(it).map(drop))?;
        let (mut all, mut taken) = (Vec::new(), HashSet::new());
        for range in groups(&names) {
            let inputs = inputs[range].to_vec();
            let sources = inputs.iter().map(Input::open);
            let sources = sources.collect::<anyhow::Result<Vec<_>>>()?;
            let mut hasher = blake3::Hasher::new();
            hasher.update(partition.as_bytes());
            let constants = match &inputs[0] {
                Input::Path(_, constants) => constants.clone(),
                Input::Uploaded(_) => Constants::new(),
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
            let (mut hashes, mut hash) = (hasher.finalize_xof(), [0; 8]);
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
            });
        }
        Ok(all)
    }
}

impl Files {
    pub(crate) fn rows(&self) -> u64 {
        self.groups.iter().map(|it| it.rows).sum()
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
            Ok(source.with_columns(Arc::clone(&self.columns)))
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
            stripe_rows: rows_max,
            ..Selection::starting_at(0)
        };
        for group in self.groups.iter().filter(|it| it.rows > 0) {
            let (sources, mut failed) = (self.open(group)?, None);
            let (constants, rest) = hive::split(&group.constants, &self.columns, schema)?;
            let mut complete = |mut piece: Piece| {
                let more = hive::columns(&constants, piece.rows as usize, schema);
                piece
                    .columns
                    .extend(more.with_context(|| format!("file {}", group.name))?);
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

/// The readers name the options of bulk imports.
pub(crate) fn with_flags(failure: Failure) -> Failure {
    let Failure { code, message } = failure;
    let message = message.replace("the option nullkey", "--null");
    Failure::new(code, message.replace("the option sep", "--separator"))
}
