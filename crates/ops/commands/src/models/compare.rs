//! `holdfast models compare`: the hits of both models of a field for the user's own queries.

use std::{fmt::Write, path::PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use holdfast_admin::{
    rows::{self, Hit, Selection},
    text::Table,
};
use holdfast_client::{Client, server::Collection};
use holdfast_proto::admin::FieldModel;
use holdfast_types::{CollectionSchema, FieldSchema, counted};
use serde_json::json;

use super::{Target, is_searched, name};
use crate::{Answer, RemoteFlags, cell, rows::connect};

/// Longer texts are cut in the table.
const TEXT_CHARS_MAX: usize = 50;
/// The field in which `holdfast import` names the document of a passage.
const PATH: &str = "path";

/// The flags of `holdfast models compare`.
#[derive(Debug, Args)]
pub struct CompareFlags {
    #[command(flatten)]
    target: Target,
    /// The texts to search for.
    #[arg(value_name = "QUERY", required_unless_present = "queries")]
    texts: Vec<String>,
    /// A file with a query on each line. If a tab and the right answer follow it, the command counts how often
    /// each model finds that. An answer is the primary key of a row, or the path of an imported document.
    #[arg(long, value_name = "FILE")]
    queries: Option<PathBuf>,
    /// The field whose values the answers in --queries are, if they are neither keys nor paths.
    #[arg(long, value_name = "FIELD", requires = "queries")]
    answers_in: Option<String>,
    /// The namespace, if the collection has namespaces.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only rows that match, such as 'year > 1900'.
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// The number of hits for each query.
    #[arg(long, default_value_t = 5)]
    limit: u64,
}

struct Query {
    text: String,
    /// What a row that should be found has in the field of the answers.
    answer: Option<String>,
}

impl CompareFlags {
    fn read_queries(&self) -> anyhow::Result<Vec<Query>> {
        let query = |text: &str, answer: Option<&str>| Query {
            text: text.to_owned(),
            answer: answer.map(str::to_owned),
        };
        let mut queries = Vec::from_iter(self.texts.iter().map(|text| query(text, None)));
        if let Some(path) = &self.queries {
            let lines =
                std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
            let lines = lines.lines().filter(|line| !line.trim().is_empty());
            queries.extend(lines.map(|line| match line.split_once('\t') {
                Some((text, answer)) => {
                    query(text, Some(answer.trim()).filter(|it| !it.is_empty()))
                }
                None => query(line, None),
            }));
        }
        ensure!(!queries.is_empty(), "--queries: the file has no query");
        Ok(queries)
    }

    /// The field of which the answers are values.
    fn field_of_answers<'s>(
        &self,
        schema: &'s CollectionSchema,
        queries: &[Query],
    ) -> anyhow::Result<&'s FieldSchema> {
        if let Some(name) = &self.answers_in {
            let field = schema.field(name);
            let field = field.filter(|it| it.data_type.is_text() || it.data_type.is_integer());
            return field.with_context(|| {
                format!("--answers-in: the collection has no field {name:?} with texts or integers")
            });
        }
        let key = schema.primary();
        let mut answers = queries.iter().filter_map(|it| it.answer.as_deref());
        let are_keys = answers.all(|answer| literal(key, answer).is_some());
        let path = schema.field(PATH).filter(|it| it.data_type.is_text());
        Ok(path.filter(|_| !are_keys).unwrap_or(key))
    }

    /// Takes the answers that no row has away from their queries, and returns them. No model could find them.
    async fn take_unknown_answers(
        &self,
        at: Collection<'_>,
        field: &FieldSchema,
        queries: &mut [Query],
    ) -> anyhow::Result<Vec<String>> {
        let mut unknown = Vec::new();
        for query in queries {
            let Some(answer) = &query.answer else {
                continue;
            };
            if let Some(literal) = literal(field, answer) {
                let filter = format!("{} == {literal}", field.name);
                let selection = Selection::of(self.namespace.clone(), filter);
                if rows::count(at, &selection).await? > 0 {
                    continue;
                }
            }
            unknown.extend(query.answer.take());
        }
        Ok(unknown)
    }
}

/// An answer as a filter spells it, if it can be a value of the field.
fn literal(field: &FieldSchema, answer: &str) -> Option<String> {
    if field.data_type.is_text() {
        Some(json!(answer).to_string())
    } else {
        answer.parse::<i64>().ok().map(|it| it.to_string())
    }
}

/// The models of the one field that has a second model. The one that searches use, if any, is first.
fn compared(
    remote: &RemoteFlags,
    target: &Target,
    mut models: Vec<FieldModel>,
) -> anyhow::Result<Vec<FieldModel>> {
    let unused: Vec<&FieldModel> = models.iter().filter(|it| !is_searched(it)).collect();
    let unused = match *unused {
        [only] => only,
        [] => bail!(
            "there is no second model: `{} --no-switch` adds one",
            target.command(remote, "change")
        ),
        _ => bail!("several fields have a second model: choose one with --field"),
    };
    if let Some(missing @ 1..) = unused.missing_rows {
        bail!(
            "{} lacks the vectors of {}, so its hits would mislead: see `{}`",
            name(unused),
            counted(missing, "row"),
            target.command(remote, "status")
        );
    }
    let field = unused.field.clone();
    models.retain(|it| it.field == field);
    Ok(models)
}

pub(super) async fn run(
    remote: &RemoteFlags,
    client: &Client,
    flags: &CompareFlags,
) -> anyhow::Result<String> {
    let mut queries = flags.read_queries()?;
    let models = compared(
        remote,
        &flags.target,
        flags.target.models(remote, client).await?,
    )?;
    let (server, collection) = connect(remote, &flags.target.collection).await?;
    let at = Collection {
        server: &server,
        name: collection,
    };
    let all = Selection::of(flags.namespace.clone(), String::new());
    let schema = rows::schema(at, &all).await?;
    let answers_in = flags.field_of_answers(&schema, &queries)?;
    let unknown = flags
        .take_unknown_answers(at, answers_in, &mut queries)
        .await?;
    let mut text = String::new();
    let mut results = Vec::new();
    let mut found = vec![0; models.len()];
    for query in &queries {
        let mut lists = Vec::new();
        for (model, found) in models.iter().zip(&mut found) {
            let field = match &*model.role {
                "searched" => model.field.clone(),
                role => format!("{}@{role}", model.field),
            };
            let selection = Selection {
                namespace: flags.namespace.clone(),
                filter: flags.filter.clone().unwrap_or_default(),
                fields: vec![model.text_field.clone(), answers_in.name.clone()],
                limit: flags.limit,
            };
            let hits = rows::search_by_text(at, &query.text, &field, &selection).await?;
            let mut answers = hits.iter().filter_map(|it| it.entity.get(&answers_in.name));
            *found += u64::from(answers.any(|it| Some(cell(it)) == query.answer));
            lists.push(hits);
        }
        writeln!(text, "{}", query.text)?;
        side_by_side(&models, &lists).print(&mut text, "no rows match");
        text.push('\n');
        results.push(json!({"query": query.text, "hits": lists}));
    }
    let judged = queries.iter().filter(|it| it.answer.is_some()).count();
    let mut summary = Vec::new();
    for (model, found) in models.iter().zip(found) {
        let (name, role, limit) = (name(model), &model.role, flags.limit);
        if judged > 0 {
            writeln!(
                text,
                "{name} ({role}) has the right row among its first {limit} for {found} of {judged} queries."
            )?;
        }
        summary.push(json!({"model": name, "role": role, "found": found, "judged": judged}));
    }
    if let Some(example) = unknown.first() {
        writeln!(
            text,
            "Not counted: {} that no row has as its {}, such as {example:?}. --answers-in names another field.",
            counted(unknown.len() as u64, "answer"),
            answers_in.name
        )?;
    }
    let json = json!({"models": summary, "queries": results, "unknown_answers": unknown});
    Ok(Answer { json, text }.shown(remote.json))
}

/// A column of hits for each model.
fn side_by_side(models: &[FieldModel], lists: &[Vec<Hit>]) -> Table {
    let headings = Vec::from_iter(
        models
            .iter()
            .map(|it| format!("{} ({})", name(it), it.role)),
    );
    let mut table = Table::new(&Vec::from_iter(headings.iter().map(String::as_str)));
    for rank in 0..lists.iter().map(Vec::len).max().unwrap_or(0) {
        table.row(models.iter().zip(lists).map(|(model, hits)| {
            let Some(hit) = hits.get(rank) else {
                return String::new();
            };
            let text = hit.entity.get(&model.text_field).map(cell);
            let words = text.as_deref().unwrap_or_default().split_whitespace();
            let text = Vec::from_iter(words).join(" ");
            match text.char_indices().nth(TEXT_CHARS_MAX) {
                Some((end, _)) => format!("{}: {}…", cell(&hit.id), &text[..end]),
                None => format!("{}: {text}", cell(&hit.id)),
            }
        }));
    }
    table
}
