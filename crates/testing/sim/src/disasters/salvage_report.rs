//! Judges the report of `salvage apply`. Each problem must be one that the manual lists, and have its
//! cause in what clients have sent. A problem excuses only the rows that it names.

use std::{rc::Rc, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::elements;
use crate::{Context, model::Table, now, rows::partition_name};

/// What a salvage could not bring back.
#[derive(Debug)]
enum Problem {
    /// The new primary has dropped the collection.
    Dropped,
    /// Another collection has the name.
    NameTaken,
    /// The recovery window does not tell what the new primary has done to a field or to the keys.
    NoHistory,
    /// The new primary has dropped this partition.
    DroppedPartition(String),
    /// The new primary has dropped this namespace. That excuses no row, because the model deletes them all.
    DroppedNamespace(String),
    /// The recovery window does not tell whether the new primary has dropped this partition.
    UncertainPartition(String),
    /// An import had not ended, so none of its rows were acknowledged.
    UnfinishedImport,
    /// An alias of the collection leads to another one.
    AliasTaken,
    /// Only the former primary has dropped the collection.
    LostDrop,
    /// Only the former primary has made these changes to the collection.
    LostChanges(String),
}

impl Problem {
    /// Parses a problem in the line of a collection.
    fn of_rows(text: &str) -> Option<Self> {
        if let Some((_, rest)) = text.split_once(" belonged to partition ") {
            let (name, why) = rest.split_once(", which ")?;
            return Some(if why.starts_with("was") {
                Self::DroppedPartition(name.to_owned())
            } else {
                Self::UncertainPartition(name.to_owned())
            });
        }
        if let Some((_, rest)) = text.split_once(" belonged to namespace ") {
            let (name, _) = rest.split_once(", which was dropped since")?;
            return Some(Self::DroppedNamespace(name.to_owned()));
        }
        let known = [
            ("it was dropped since", Self::Dropped),
            ("its name still leads to", Self::NameTaken),
            ("another collection has its name", Self::NameTaken),
            ("may have been dropped", Self::NoHistory),
            ("no site can tell which keys", Self::NoHistory),
            ("no site continues it", Self::UnfinishedImport),
            ("alias alias_", Self::AliasTaken),
        ];
        let found = known.into_iter().find(|(words, _)| text.contains(words));
        found.map(|(_, problem)| problem)
    }

    /// Parses a change that the operator is to repeat, and returns it with its collection. `None` if it
    /// concerns a user, a schedule or the like, which excuses nothing.
    fn of_definition(text: &str) -> Option<(&str, Self)> {
        let text = text.strip_prefix("collection ")?;
        match text.split_once(": ") {
            Some((name, changes)) => Some((name, Self::LostChanges(changes.to_owned()))),
            None => Some((text.strip_suffix(" was dropped")?, Self::LostDrop)),
        }
    }

    /// Whether the run has given a cause for the problem. `since` is a time before the fork, or `None`
    /// unless the model knows of exactly one: the history of another may have been replaced.
    fn has_cause(&self, cx: &Context, table: &Table, since: Option<Duration>) -> bool {
        // A restore in place drops a collection, its later fields and partitions, and moves its name.
        let is_replaced = cx
            .disasters
            .past
            .replaced
            .overlap(table, Duration::ZERO, now());
        let is_dropped = |name: &str| is_replaced || cx.model.may_be_dropped(name);
        let lacks_history = is_replaced || since.is_none_or(|it| !cx.is_retained(table, it));
        match self {
            Self::Dropped | Self::LostDrop => {
                // A site can't tell a creation that another failover has lost from a drop.
                let may_be_lost = since.is_none() && cx.model.has_loss(table.created, now());
                may_be_lost || table.qualified_names().iter().any(|it| is_dropped(it))
            }
            Self::NameTaken => is_replaced,
            Self::NoHistory | Self::UncertainPartition(_) => lacks_history,
            Self::DroppedPartition(name) => is_dropped(name),
            Self::DroppedNamespace(name) => cx.model.may_be_dropped(name),
            Self::UnfinishedImport => cx.history.has_counted("Import"),
            Self::AliasTaken => is_replaced || cx.history.has_counted("AlterAlias"),
            // Without the history, what the new primary has added looks like a lost drop.
            Self::LostChanges(changes) => {
                lacks_history
                    || changes
                        .split(", ")
                        .all(|change| match Vec::from_iter(change.split(' '))[..] {
                            ["field" | "partition", name, "dropped"] => is_dropped(name),
                            ["renamed", ..] => table.renamed.get().is_some(),
                            _ => true,
                        })
            }
        }
    }
}

/// The justified problems of the collections that the model follows.
pub(super) struct Problems(Vec<(Table, Problem)>);

impl Problems {
    /// Fails for a problem that is unknown or has no cause. `since` is as for [`Problem::has_cause`].
    pub(super) fn judge(
        cx: &Context,
        report: &Value,
        since: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let mut named = Vec::new();
        for line in elements(report) {
            let text = |key: &str| line[key].as_str().unwrap_or_default();
            if let Some(change) = text("problem").strip_prefix("repeat by hand: ") {
                if let Some((name, problem)) = Problem::of_definition(change) {
                    let original = name.split_once("_before_").map_or(name, |(it, _)| it);
                    named.push((original.to_owned(), problem));
                }
                continue;
            }
            let name = format!("{}.{}", text("database"), text("collection"));
            for part in text("problem").split_terminator("; ") {
                let problem = Problem::of_rows(part)
                    .with_context(|| format!("the salvage of {name} fails: {part}"))?;
                // The reason that such a problem quotes may contain the separator.
                let is_last = matches!(problem, Problem::NoHistory | Problem::AliasTaken);
                named.push((name.clone(), problem));
                if is_last {
                    break;
                }
            }
        }
        let mut problems = Vec::new();
        for (name, problem) in named {
            if let Some(table) = table_named(cx, &name) {
                ensure!(
                    problem.has_cause(cx, &table, since),
                    "the salvage reports {problem:?} for {name}, which nothing has caused: {report}"
                );
                cx.count("the problem of a salvage has a cause");
                problems.push((table, problem));
            }
        }
        Ok(Self(problems))
    }

    /// Whether none of a collection's rows were written.
    pub(super) fn is_refused(&self, table: &Table) -> bool {
        self.any(table, |it| {
            matches!(
                it,
                Problem::Dropped | Problem::NameTaken | Problem::NoHistory
            )
        })
    }

    /// Whether the rows of a partition were left out.
    pub(super) fn lacks_partition(&self, table: &Table, number: i64) -> bool {
        self.any(table, |it| match it {
            Problem::DroppedPartition(name) | Problem::UncertainPartition(name) => {
                *name == partition_name(number)
            }
            _ => false,
        })
    }

    /// Whether a collection has a problem that matches.
    fn any(&self, table: &Table, matches: impl Fn(&Problem) -> bool) -> bool {
        self.0
            .iter()
            .any(|(other, problem)| Rc::ptr_eq(other, table) && matches(problem))
    }

    /// Whether the report has any problem with a collection.
    pub(super) fn names(&self, table: &Table) -> bool {
        self.any(table, |_| true)
    }
}

/// The collection that is or was in use under this `database.name`.
pub(super) fn table_named(cx: &Context, name: &str) -> Option<Table> {
    let mut tables = cx.model.all_tables().into_iter();
    tables.find(|it| {
        it.published.get().is_some() && it.qualified_names().iter().any(|own| own == name)
    })
}
