//! The options of an import.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use holdfast_row_files::{CsvOptions, Form, JsonOptions};
use holdfast_types::Namespace;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{collection::DENSE_METRICS, convert::is_sheet, files::is_text, notations};

/// The last line that may be the header. The reader looks for it only in the beginning of a file.
const HEADER_LINE_MAX: u64 = 100;

/// Overrides of what an import infers. Columns are named as in the files.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// The database, if it is not `default`.
    pub database: Option<String>,
    /// The collection, if it is not named after the first file. It is created unless it exists.
    pub collection: Option<String>,
    /// The partition. It is created unless it exists.
    pub partition: Option<String>,
    /// The namespace of all rows. Without it, a column `$namespace` may name that of each row.
    pub namespace: Option<String>,
    /// Only infer the schema and check the rows.
    pub dry_run: bool,
    /// Refuse a name that a collection or an alias has, instead of adding to that collection.
    pub must_be_new: bool,
    /// If the collection exists, replace it by a new one with only these rows.
    pub replace: bool,
    /// Let the replacement take over no metric, index, function, property, shards or consistency level.
    pub fresh: bool,
    /// Drop the replaced collection instead of keeping it under another name.
    pub drop_replaced: bool,
    /// Reserve no disk space, so that the server gives up history if the rows need its space.
    pub no_reserve: bool,
    /// In the stored rows that have keys of the files, clear the fields and dynamic keys that the files lack.
    pub clear_missing: bool,
    /// Leave out the rows whose keys have no stored row.
    pub update_only: bool,
    /// Further columns for all passages of documents, each with its value. An upload has none.
    #[serde(skip)]
    pub set: BTreeMap<String, serde_json::Value>,
    /// The column with the primary key.
    pub key: Option<String>,
    /// Use no column as the primary key.
    pub generate_key: bool,
    /// Columns to search by keywords, with BM25.
    pub text: Vec<String>,
    /// Their analyzer, such as `english`, or its definition in JSON.
    pub analyzer: Option<String>,
    /// Columns to search by meaning, with vectors from an embedding model.
    pub embed: Vec<String>,
    /// `openai`, `tei` or `local`. By default, the first of these that the server has.
    pub model_server: Option<String>,
    /// The name of the embedding model.
    pub model: Option<String>,
    /// Further parameters of the embedding function, such as `truncate`.
    pub model_params: BTreeMap<String, String>,
    /// Types of columns, such as `varchar` or `array<int64>`.
    pub types: BTreeMap<String, String>,
    /// Field names for columns.
    pub rename: BTreeMap<String, String>,
    /// Columns to leave out.
    pub exclude: Vec<String>,
    /// The metric of dense vectors, if it is not `COSINE`.
    pub metric: Option<String>,
    /// Store the float vectors of a new collection in 16 bits. Reads then return rounded values.
    pub float16: bool,
    /// The separator of CSV files.
    pub separator: Option<String>,
    /// The line of CSV files that names the columns, from 1. The lines above it are left out.
    pub header_line: Option<u64>,
    /// The text that stands for null in CSV and JSON files.
    pub null: Option<String>,
    /// The decimal mark of CSV files, `comma` or `point`, where their numbers leave it open.
    pub decimal: Option<String>,
    /// The order in the dates of CSV files, `day-first` or `month-first`, where they leave it open.
    pub date_order: Option<String>,
    /// The time zone of a new collection, in which times without an offset are read.
    pub timezone: Option<String>,
}

impl Options {
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.key.is_none() || !self.generate_key,
            "give either --key or --generate-key"
        );
        ensure!(
            !self.replace || self.partition.is_none(),
            "--replace replaces the whole collection, so it takes no --partition"
        );
        ensure!(
            !self.replace || !self.must_be_new,
            "give either --replace or --must-be-new"
        );
        ensure!(
            !self.update_only || !(self.replace || self.must_be_new),
            "--update-only changes the rows of a collection that exists, so it takes no --replace or --must-be-new"
        );
        ensure!(self.replace || !self.fresh, "--fresh is for --replace");
        ensure!(
            self.replace || !self.drop_replaced,
            "--drop-replaced is for --replace"
        );
        if let Some(name) = &self.namespace {
            Namespace::new(name).map_err(|failure| failure.within("--namespace"))?;
            ensure!(
                !self.replace,
                "--replace replaces the whole collection, so it takes no --namespace"
            );
        }
        if let Some(metric) = &self.metric {
            ensure!(
                DENSE_METRICS.contains(&&*metric.to_uppercase()),
                "--metric: {metric:?} is not COSINE, IP or L2"
            );
        }
        ensure!(
            self.header_line
                .is_none_or(|it| (1..=HEADER_LINE_MAX).contains(&it)),
            "--header-line: it takes a number from 1 to {HEADER_LINE_MAX}"
        );
        notations::given(self)?;
        for (flag, column) in self.columns() {
            ensure!(
                flag == "--exclude" || !self.exclude.contains(column),
                "{flag}: the column {column:?} is also given to --exclude"
            );
        }
        Ok(())
    }

    /// The flags that only tables take, and whether each is given.
    pub(crate) fn for_tables(&self) -> [(&'static str, bool); 7] {
        [
            ("--separator", self.separator.is_some()),
            ("--header-line", self.header_line.is_some()),
            ("--decimal", self.decimal.is_some()),
            ("--date-order", self.date_order.is_some()),
            ("--null", self.null.is_some()),
            ("--key", self.key.is_some()),
            ("--update-only", self.update_only),
        ]
    }

    /// Refuses an option that applies to none of these files.
    pub(crate) fn check_formats(&self, files: &[String]) -> anyhow::Result<()> {
        for (flag, value) in [
            ("--separator", &self.separator),
            ("--decimal", &self.decimal),
            ("--date-order", &self.date_order),
        ] {
            ensure!(
                value.is_none() || count_of(Form::Csv, files) > 0,
                "{flag} is for CSV files, and there are none: leave it out"
            );
        }
        ensure!(
            self.header_line.is_none() || count_of(Form::Csv, files) > 0,
            "--header-line is for CSV files and workbooks, and there are none: leave it out"
        );
        ensure!(
            self.separator.is_none() || !files.iter().any(|it| is_sheet(it)),
            "--separator is for CSV files: import the workbooks without it"
        );
        if self.null.is_some() {
            ensure!(
                files.iter().any(|it| is_text(it)) && count_of(Form::Parquet, files) == 0,
                "--null is for CSV and JSON files: import the other files without it"
            );
        }
        Ok(())
    }

    /// How the JSON files among these are read.
    pub(crate) fn json(&self, files: &[String]) -> JsonOptions {
        JsonOptions {
            literal_strings: Vec::new(),
            null_text: self.null.clone(),
            has_documents: count_of(Form::Json, files) > 1,
        }
    }

    /// Each column that an option names, with its flag.
    pub(crate) fn columns(&self) -> Vec<(&'static str, &String)> {
        let mut all = Vec::new();
        all.extend(self.key.iter().map(|it| ("--key", it)));
        all.extend(self.text.iter().map(|it| ("--text", it)));
        all.extend(self.embed.iter().map(|it| ("--embed", it)));
        all.extend(self.types.keys().map(|it| ("--type", it)));
        all.extend(self.rename.keys().map(|it| ("--rename", it)));
        all.extend(self.exclude.iter().map(|it| ("--exclude", it)));
        all
    }

    pub(crate) fn csv(&self) -> anyhow::Result<CsvOptions> {
        let separator = match self.separator.as_deref().unwrap_or(",").as_bytes() {
            b"tab" | b"\\t" => b'\t',
            [byte] if CsvOptions::is_separator(*byte) => *byte,
            _ => bail!("--separator: it takes one ASCII character, or the word tab"),
        };
        Ok(CsvOptions {
            separator,
            null_key: self.null.clone().unwrap_or_default(),
            header_line: self.header_line,
            ..CsvOptions::default()
        })
    }
}

fn count_of(form: Form, files: &[String]) -> usize {
    files.iter().filter(|it| Form::of(it) == Ok(form)).count()
}
