//! Measures Holdfast's BM25 index beside tantivy: the same documents, the same queries in turns, on one thread, by processor
//! time. The scores of each query are compared.

mod corpus;
mod engines;

use std::{path::PathBuf, time::Duration};

use anyhow::ensure;
use clap::Parser;
use rustix::time::{ClockId, clock_gettime};

use crate::engines::{Holdfast, Tantivy};

#[derive(Parser)]
struct Options {
    /// Number of generated documents.
    #[arg(long, default_value_t = 500_000)]
    documents: usize,
    /// Words of a generated document in the median.
    #[arg(long, default_value_t = 60.0)]
    words: f64,
    /// Takes the lines of this file as documents instead.
    #[arg(long)]
    text: Option<PathBuf>,
    /// Queries of each length.
    #[arg(long, default_value_t = 1_000)]
    queries: usize,
    /// Hits per query.
    #[arg(long, default_value_t = 10)]
    top: usize,
    /// How often all queries run.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

fn time_of(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The result, and the CPU time of all threads.
fn measured<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64)> {
    let start = time_of(ClockId::ProcessCPUTime);
    let result = work()?;
    let took = time_of(ClockId::ProcessCPUTime) - start;
    Ok((result, took.as_secs_f64()))
}

/// The result, and the CPU time of this thread.
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = time_of(ClockId::ThreadCPUTime);
    let result = work();
    (result, time_of(ClockId::ThreadCPUTime) - start)
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let mut texts = match &options.text {
        Some(path) => corpus::lines(path)?,
        None => corpus::generated(options.documents, options.words, 1),
    };
    corpus::cut_to_exact_lengths(&mut texts);
    let words: usize = texts.iter().map(|text| text.split(' ').count()).sum();
    println!(
        "{} documents with {:.1} words on average",
        texts.len(),
        words as f64 / texts.len() as f64
    );

    let (holdfast, holdfast_build) = measured(|| Holdfast::build(&texts))?;
    let (tantivy, tantivy_build) = measured(|| Tantivy::build(&texts))?;
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    println!("\n| | Holdfast | tantivy | ratio |\n|---|---:|---:|---:|");
    row(
        "build, s",
        holdfast_build,
        tantivy_build,
        holdfast_build / tantivy_build,
    );
    let ours = mib(holdfast.bytes());
let theirs = mib(tantivy.bytes()?);
    row("index, MiB", ours, theirs, ours / theirs);
    for words in [2, 5] {
        let queries = corpus::queries(&texts, options.queries, words, words as u64);
        let mut ours = Vec::new();
let mut theirs = Vec::new();
        for _ in 0..options.rounds {
            for query in &queries {
                let (a, took) = timed(|| holdfast.search(query, options.top));
                ours.push(took);
                let (b, took) = timed(|| tantivy.search(query, options.top));
                theirs.push(took);
                let b = b?;
                let equal = a.len() == b.len()
                    && a.iter()
                        .zip(&b)
                        .all(|(a, b)| (a - b).abs() <= 1e-4 * b.max(1.0));
                ensure!(equal, "different scores for {query:?}: {a:?} and {b:?}");
            }
        }
        let per_second =
            |times: &[Duration]| times.len() as f64 / times.iter().sum::<Duration>().as_secs_f64();
        let a = per_second(&ours);
let b = per_second(&theirs);
        row(&format!("{words} words, queries/s"), a, b, a / b);
        for percent in [50, 99] {
            let a = percentile(&mut ours, percent);
let b = percentile(&mut theirs, percent);
            row(&format!("{words} words, p{percent}, us"), a, b, a / b);
        }
    }
    Ok(())
}

fn row(what: &str, ours: f64, theirs: f64, ratio: f64) {
    println!("| {what} | {ours:.1} | {theirs:.1} | {ratio:.2} |");
}

/// In microseconds.
fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    times[times.len() * percent / 100].as_secs_f64() * 1e6
}
