//! Function chains: steps that compute values from the scores and fields of hits, and sort and limit
//! the hits by them.
//!
//! A search has at most one chain of each stage. That of L0 changes the scores by which hits are
//! ordered and paged; that of L2 comes after it, and decides the order by itself.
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

use holdfast_models::ModelServers;
use holdfast_runtime::CpuPool;
use holdfast_segment::Hit;
use holdfast_types::{Failure, FieldId};

use self::expr::Expr;
use crate::read::{
    cells::Cell,
    model::{self, ModelRanker},
    rank::Ranked,
};

/// A checked function chain.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Chain {
    /// The fields that it reads.
    fields: Vec<FieldId>,
    steps: Vec<Step>,
    /// Number of columns, computed ones included.
    columns: usize,
}

/// The chains of a search, by stage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chains {
    pub(crate) l0: Option<Arc<Chain>>,
    pub(crate) l2: Option<Arc<Chain>>,
}

/// The number of a column: first the score, then the key, the fields, and computed values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Column(usize);

const SCORE: Column = Column(0);
/// With more hits each step is a job of its own, so that a chain stops soon after its caller
/// disconnects.
const FEW_HITS: usize = 4_096;

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Map {
        output: Column,
        expr: Expr,
    },
    /// How relevant a model finds the texts.
    Relevance {
        output: Column,
        texts: Column,
        ranker: ModelRanker,
    },
    /// Rows without a value come last.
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
    pub(crate) fn fields(&self) -> &[FieldId] {
        &self.fields
    }

    /// Whether a step waits for a model server.
    pub(crate) fn asks_model(&self) -> bool {
        self.steps.iter().any(|step| !step.computes())
    }

    /// The memory of a hit while the chain runs, without its texts.
    pub(crate) fn row_bytes(&self) -> u64 {
        (size_of::<Row>() + self.columns * size_of::<Cell>()) as u64
    }

    /// Checks what depends on the number of queries and on the settings.
    pub(crate) fn check(&self, servers: &ModelServers, queries: usize) -> Result<(), Failure> {
        let mut steps = self.steps.iter();
        steps.try_for_each(|step| match step {
            Step::Relevance { ranker, .. } => ranker.check(servers, queries),
            Step::Map { .. } | Step::Sort { .. } | Step::Limit { .. } => Ok(()),
        })
    }

    /// Runs the chain over the hits of each query. Each hit comes with its score, and with the values of
    /// [`Self::fields`]. Steps that compute run on the CPU pool.
    ///
    /// # Errors
    /// `InvalidArgument` if a hit ends up without a score; those of model servers.
    pub(crate) async fn run(
        self: &Arc<Self>,
        pool: &CpuPool,
        servers: &ModelServers,
        queries: Vec<Vec<(Ranked, Vec<Cell>)>>,
    ) -> Result<Vec<Vec<Ranked>>, Failure> {
        let columns = self.columns;
        let rows = move || {
            let queries = queries.into_iter();
            queries.map(|hits| rows(hits, columns)).collect()
        };
        let mut queries: Vec<Vec<Row>> = pool.run(rows).await?;
        let steps_max = match queries.iter().map(Vec::len).sum::<usize>() > FEW_HITS {
            true => 1,
            false => self.steps.len(),
        };
        let mut done = 0;
        while let Some(step) = self.steps.get(done) {
            if let Step::Relevance {
                output,
                texts,
                ranker,
            } = step
            {
                for (query, rows) in queries.iter_mut().enumerate() {
                    let texts = model::texts(rows.iter().map(|row| &row.cells[texts.0]));
                    let scores = ranker.scores(servers, query, &texts).await?;
                    for (row, score) in rows.iter_mut().zip(scores) {
                        row.cells[output.0] = Cell::Float(score.into());
                    }
                }
                done += 1;
                continue;
            }
            let steps = self.steps[done..].iter().take(steps_max);
            let next = done + steps.take_while(|step| step.computes()).count();
            let chain = Arc::clone(self);
            let computed = move || {
                for rows in &mut queries {
                    chain.steps[done..next]
                        .iter()
                        .for_each(|step| step.run(rows));
                }
                queries
            };
            queries = pool.run(computed).await?;
            done = next;
        }
        let ranked = move || queries.into_iter().map(ranked).collect::<Result<_, _>>();
        pool.run(ranked).await?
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
    /// Whether [`Self::run`] does it, and no server is asked.
    fn computes(&self) -> bool {
        !matches!(self, Self::Relevance { .. })
    }

    fn run(&self, rows: &mut Vec<Row>) {
        match self {
            // Not computed.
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
