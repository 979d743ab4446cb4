//! Function chains: steps that compute values from the scores and fields of hits, and sort and limit
//! the hits by them.
//!
//! A search has at most one chain per stage. The L0 chain changes the scores by which hits are
//! ordered and paged. The L2 chain runs after it, and alone decides the final order.
//!
//! | module   | what it knows                                 |
//! |----------|-----------------------------------------------|
//! | `parse`  | reads a chain, and checks its names and types |
//! | `expr`   | the functions that compute a value            |

mod expr;
mod parse;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use holdfast_segment::{Cell, Hit};
use holdfast_types::{Failure, FieldId};

use self::expr::Expr;
use crate::{
    model::{self, ModelRanker},
    rank::Ranked,
};

/// A checked function chain.
#[derive(Clone, Debug, PartialEq)]
pub struct Chain {
    /// The fields that the chain reads.
    fields: Vec<FieldId>,
    steps: Vec<Step>,
    /// Number of columns, computed ones included.
    columns: usize,
}

/// The chains of a search, by stage.
#[derive(Clone, Debug, Default)]
pub struct Chains {
    /// The L0 chain, which changes the hits' scores.
    pub l0: Option<Arc<Chain>>,
    /// The L2 chain, which decides the hits' final order.
    pub l2: Option<Arc<Chain>>,
}

/// The index of a chain's column. The columns are the score, the primary key, the fields and the
/// computed values, in that order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Column(usize);

const SCORE: Column = Column(0);
/// With more hits than this, each step is a separate job, so that a chain stops soon after its
/// caller disconnects.
const FEW_HITS: usize = 4_096;

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Map {
        output: Column,
        expr: Expr,
    },
    /// Scores each hit's text with a reranking model.
    Relevance {
        output: Column,
        texts: Column,
        ranker: ModelRanker,
    },
    /// Sorts the hits by a column. Hits without a value come last.
    Sort {
        by: Column,
        descending: bool,
        /// Orders rows with equal values, ascending.
        then_by: Column,
    },
    Limit {
        limit: usize,
        offset: usize,
    },
}

/// A hit with the values of all columns.
struct Row {
    hit: Hit,
    cells: Vec<Cell>,
}

impl Chain {
    /// The fields that the chain reads.
    pub fn fields(&self) -> &[FieldId] {
        &self.fields
    }

    /// The memory of a hit while the chain runs, without its texts.
    pub fn row_bytes(&self) -> u64 {
        (size_of::<Row>() + self.columns * size_of::<Cell>()) as u64
    }

    /// The reranking models that the chain's steps call.
    pub fn models(&self) -> impl Iterator<Item = &ModelRanker> {
        self.steps.iter().filter_map(|step| match step {
            Step::Relevance { ranker, .. } => Some(ranker),
            Step::Map { .. } | Step::Sort { .. } | Step::Limit { .. } => None,
        })
    }

    /// Starts the chain over the hits of each query. Each hit comes with its score, and with the values
    /// of [`Self::fields`].
    pub fn start(self: Arc<Self>, queries: Vec<Vec<(Ranked, Vec<Cell>)>>) -> Run {
        let queries = queries.into_iter().map(|hits| rows(hits, self.columns));
        Run {
            queries: queries.collect(),
            chain: self,
            done: 0,
        }
    }
}

/// A chain in progress.
pub struct Run {
    chain: Arc<Chain>,
    queries: Vec<Vec<Row>>,
    /// Number of steps that have been completed.
    done: usize,
}

impl Run {
    /// Whether only [`Self::finish`] is left.
    pub fn is_done(&self) -> bool {
        self.done == self.chain.steps.len()
    }

    /// Returns the model that the next step calls, and the texts to score for query number `query`.
    /// `None` if the step calls no model, or `query` is past the last query.
    pub fn question(&self, query: usize) -> Option<(&ModelRanker, Vec<String>)> {
        let Step::Relevance { texts, ranker, .. } = self.chain.steps.get(self.done)? else {
            return None;
        };
        let cells = self
            .queries
            .get(query)?
            .iter()
            .map(|row| &row.cells[texts.0]);
        Some((ranker, model::texts(cells)))
    }

    /// Runs the next step. `scores` has the model's answer to each [`Self::question`]. With few
    /// hits, it continues up to the next step that calls a model.
    #[must_use]
    pub fn advance(mut self, scores: &[Vec<f32>]) -> Self {
        let left = &self.chain.steps[self.done..];
        if let Some(Step::Relevance { output, .. }) = left.first() {
            for (rows, scores) in self.queries.iter_mut().zip(scores) {
                for (row, score) in rows.iter_mut().zip(scores) {
                    row.cells[output.0] = Cell::Float(f64::from(*score));
                }
            }
            self.done += 1;
            return self;
        }
        let steps_max = if self.queries.iter().map(Vec::len).sum::<usize>() > FEW_HITS {
            1
        } else {
            left.len()
        };
        for step in left
            .iter()
            .take(steps_max)
            .take_while(|step| step.computes())
        {
            self.queries.iter_mut().for_each(|rows| step.run(rows));
            self.done += 1;
        }
        self
    }

    /// Returns each query's hits with their final scores. Fails if a hit has no score.
    pub fn finish(self) -> Result<Vec<Vec<Ranked>>, Failure> {
        self.queries.into_iter().map(ranked).collect()
    }
}

/// The hits of a query with room for all columns.
fn rows(hits: Vec<(Ranked, Vec<Cell>)>, columns: usize) -> Vec<Row> {
    let rows = hits.into_iter().map(|(Ranked { score, hit }, fields)| {
        let mut cells = Vec::with_capacity(columns);
        cells.extend([Cell::Float(score.into()), Cell::from(&hit.pk)]);
        cells.extend(fields);
        cells.resize(columns, Cell::Null);
        Row { hit, cells }
    });
    rows.collect()
}

/// The hits of a query with their final scores.
fn ranked(rows: Vec<Row>) -> Result<Vec<Ranked>, Failure> {
    let ranked = rows.into_iter().map(|row| match row.cells[SCORE.0].number() {
        #[expect(
            clippy::cast_possible_truncation,
            reason = "scores are 32 bit on the wire"
        )]
        Some(score) => Ok(Ranked {
            score: score as f32,
            hit: row.hit,
        }),
        None => Err(Failure::invalid(format!(
            "function_chains: the row with key {} gets no score, because a field that the chain reads is null there; give num_combine the null_policy \"as_zero\" or \"skip\"",
            row.hit.pk
        ))),
    });
    ranked.collect()
}

impl Step {
    /// Whether [`Self::run`] computes this step locally, without a model server.
    fn computes(&self) -> bool {
        !matches!(self, Self::Relevance { .. })
    }

    fn run(&self, rows: &mut Vec<Row>) {
        match self {
            // These scores come from a model server.
            Self::Relevance { .. } => {}
            Self::Map { output, expr } => {
                for row in rows {
                    row.cells[output.0] = expr.value(&row.cells).map_or(Cell::Null, Cell::Float);
                }
            }
            Self::Sort {
                by,
                descending,
                then_by,
            } => rows.sort_by(|a, b| {
                let [left, right] = [a, b].map(|row| &row.cells[by.0]);
                let nulls_last = (*left == Cell::Null).cmp(&(*right == Cell::Null));
                let order = left.compare(right);
                let order = if *descending { order.reverse() } else { order };
                let ties = a.cells[then_by.0].compare(&b.cells[then_by.0]);
                nulls_last.then(order).then(ties)
            }),
            Self::Limit { limit, offset } => {
                rows.drain(..(*offset).min(rows.len()));
                rows.truncate(*limit);
            }
        }
    }
}
