//! Times every method of a graph search, and fails if the chosen one costs over 1.5 times the best.
//!
//! Usage: `methods [FILE.npy METRIC]...`. Without arguments, it makes up rows of 128 and of 1,536
//! dimensions. The last rows of a set are its queries.

mod npy;

use std::{hint::black_box, path::Path, process::ExitCode};

use holdfast_index::{
    AllowedRows, BitSet, Cancel, DistanceRange, Forced, HnswEffort, HnswIndex, HnswParams,
    QueryVector, RecallTarget, SearchMethod, SignCodes, SignEncoder, VectorData, build_hnsw,
    calibrate_hnsw, is_too_small_for_index, lay_out_fast,
};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// The chosen method may cost this many times as much as the best.
const RATIO_MAX: f64 = 1.5;
/// The methods take turns, so that a busy machine slows them alike. Each turn has other queries.
const TURNS: usize = 12;
const QUERIES_PER_TURN: usize = 8;
/// A case that fails is measured up to this many times, because other programs disturb the caches.
const TRIES: usize = 3;
/// A method that costs this many times as much as the best gets no further turn.
const HOPELESS: f64 = 4.0;
const METHODS: [SearchMethod; 5] = [
    SearchMethod::RankedWalk,
    SearchMethod::CodeWalk,
    SearchMethod::SignScan,
    SearchMethod::CodeScan,
    SearchMethod::ExactScan,
];

struct Set {
    name: String,
    metric: Metric,
    dim: usize,
    values: Vec<f32>,
}

impl Set {
    /// Rows that resemble embeddings: noisy points near a space of few dimensions.
    fn made_up(rows: usize, dim: usize) -> Self {
        const FACTORS: usize = 48;
        let mut rng = StdRng::seed_from_u64(1);
        let mut random = || rng.random_range(-1.0..1.0_f32);
        let axes: Vec<f32> = (0..FACTORS * dim).map(|_| random()).collect();
        let mut values = vec![0.0; rows * dim];
        for row in values.chunks_mut(dim) {
            row.fill_with(|| 0.3 * random());
            for (at, axis) in axes.chunks(dim).enumerate() {
                let weight = random() / (1.0 + at as f32 / 4.0);
                row.iter_mut().zip(axis).for_each(|(x, a)| *x += weight * a);
            }
        }
        Self {
            name: "made up".to_owned(),
            metric: Metric::Cosine,
            dim,
            values,
        }
    }

    fn read(path: &str, metric: &str) -> Self {
        let (values, dim) = npy::read(Path::new(path));
        Self {
            name: path.to_owned(),
            metric: metric.parse().expect("the metric exists"),
            dim,
            values,
        }
    }
}

/// One kind of search in one index.
struct Case<'a> {
    index: &'a HnswIndex,
    data: &'a VectorData<'a>,
    queries: &'a [QueryVector],
    passing: Option<&'a BitSet>,
    limit: usize,
    effort: HnswEffort,
}

impl Case<'_> {
    /// The CPU time of these queries in microseconds, by `method` or else by the index's own choice.
    /// `None` if the index can't use the method.
    fn time(&self, method: Option<SearchMethod>, queries: &[QueryVector]) -> Option<f64> {
        let Self {
            index,
            data,
            limit,
            effort,
            ..
        } = *self;
        let allow = self.passing.map_or(AllowedRows::All, AllowedRows::Bits);
        let index = &method.map_or_else(|| index.clone(), |it| index.forced(Forced::Method(it)));
        let all = (&DistanceRange::ALL, None);
        let cancel = &Cancel::new();
        // The method before has displaced from the cache what all searches by this one read.
        let other = &self.queries[TURNS * QUERIES_PER_TURN];
        let first = index.search_reading_ahead(data, other, limit, effort, allow, all, cancel);
        black_box(first).expect("the search is not cancelled");
        let started = thread_microseconds();
        let mut is_used = method.is_none();
        for query in queries {
            let found = index.search_reading_ahead(data, query, limit, effort, allow, all, cancel);
            let (_, stats) = black_box(found).expect("the search is not cancelled");
            is_used |= Some(stats.method) == method;
        }
        is_used.then(|| thread_microseconds() - started)
    }

    /// Prints a line of the table. Returns the cost of the index's own choice over that of the best.
    fn compare(&self) -> f64 {
        let mut own = 0.0;
        let mut sums = [0.0; METHODS.len()];
        let mut turns = [0; METHODS.len()];
        let mut means = [f64::NAN; METHODS.len()];
        let best = |means: &[f64]| means.iter().copied().fold(f64::INFINITY, f64::min);
        let parts: Vec<_> = self.queries.chunks(QUERIES_PER_TURN).collect();
        for turn in 0..TURNS {
            // No method gets the queries whose rows the one before has just brought into the cache.
            own += self.time(None, parts[turn]).unwrap_or_default();
            for (at, method) in METHODS.into_iter().enumerate() {
                if (turn < 2 || means[at] < HOPELESS * best(&means))
                    && let Some(time) = self.time(Some(method), parts[(turn + 1 + at) % TURNS])
                {
                    sums[at] += time;
                    turns[at] += 1;
                    means[at] = sums[at] / (turns[at] * QUERIES_PER_TURN) as f64;
                }
            }
        }
        own /= (TURNS * QUERIES_PER_TURN) as f64;
        let passing = self.passing.map(BitSet::count);
        let choice = self.index.choose(self.limit, self.effort, passing);
        let effort = match self.effort {
            HnswEffort::Beam(ef) => format!("ef {ef}"),
            HnswEffort::Recall(target) => format!("recall {}", target.recall),
        };
        let ratio = own / best(&means);
        let times = means.map(|mean| format!("{mean:7.0}").replace("NaN", "  -"));
        println!(
            "{:7} {:5} {effort:11} {} {:>12} {:8} {own:7.0} {ratio:5.2}{}",
            passing.unwrap_or(self.index.len()),
            self.limit,
            times.join(" "),
            format!("{:?}", choice.method),
            choice.nanos / 1_000,
            if ratio > RATIO_MAX { " !" } else { "" },
        );
        ratio
    }
}

/// Returns the largest ratio of [`Case::compare`], over both layouts, filters, limits and efforts.
fn measure(set: &Set) -> f64 {
    let Set { metric, dim, .. } = *set;
    let cancel = &Cancel::new();
    let (rows, queries) =
        (set.values).split_at(set.values.len() - (TURNS * QUERIES_PER_TURN + 1) * dim);
    let data = &VectorData::F32 { dim, data: rows };
    let queries = &Vec::from_iter(queries.chunks(dim).map(|q| QueryVector::F32(q.to_vec())));
    let params = HnswParams {
        m: 16,
        ef_construction: 100,
    };
    let compact = build_hnsw(data, None, metric, params, cancel).expect("the build succeeds");
    let fast = lay_out_fast(compact.clone(), data, cancel).expect("the layout succeeds");
    let mut rng = StdRng::seed_from_u64(2);
    let filters = [0.5, 0.1, 0.01].map(|share| {
        let mut bits = BitSet::new(data.len());
        let rows = (0..data.len()).filter(|_| rng.random_bool(share));
        rows.for_each(|row| bits.set(row));
        bits
    });
    let signs = SignCodes::default();
    signs.encoder(metric, || SignEncoder::of_column(data, metric));
    let derived = signs.derive(data, metric, cancel);
    derived.expect("nothing is cancelled");
    let mut worst = 0.0_f64;
    for file in [compact, fast] {
        let file = calibrate_hnsw(file, data, cancel).expect("the calibration succeeds");
        let index = HnswIndex::open(file.into()).expect("the file is valid");
        let index = &index.with_sign_codes(signs.clone());
        index.prepare(data, &drop);
        let layout = index.layout();
        println!(
            "\n{}, {} x {dim}, {layout:?}; microseconds",
            set.name,
            data.len()
        );
        println!(
            "passing limit effort       ranked screen.   8-bit   signs   codes vectors       chosen expected    took ratio"
        );
        for passing in [None].into_iter().chain(filters.iter().map(Some)) {
            let target =
                |recall, limit| (limit, HnswEffort::Recall(RecallTarget::new(recall, limit)));
            let beam = |ef, limit| (limit, HnswEffort::Beam(ef));
            for (limit, effort) in [
                beam(32, 10),
                beam(128, 10),
                beam(512, 10),
                target(0.9, 10),
                target(0.98, 10),
                beam(200, 100),
                target(0.98, 100),
            ] {
                // Such a search is promised to be exact, so it has no choice.
                if is_too_small_for_index(passing.map_or(data.len(), BitSet::count), limit) {
                    continue;
                }
                let case = Case {
                    index,
                    data,
                    queries,
                    passing,
                    limit,
                    effort,
                };
                let mut ratios = (0..TRIES).map(|_| case.compare());
                let mut least = f64::INFINITY;
                while least > RATIO_MAX
                    && let Some(ratio) = ratios.next()
                {
                    least = least.min(ratio);
                }
                worst = worst.max(least);
            }
        }
    }
    worst
}

fn thread_microseconds() -> f64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is that of a live `timespec`.
    let status = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    assert_eq!(status, 0, "the thread has a CPU clock");
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

fn main() -> ExitCode {
    // Cargo passes `--bench`.
    let args = Vec::from_iter(std::env::args().skip(1).filter(|arg| arg != "--bench"));
    let (files, []) = args.as_chunks() else {
        eprintln!("usage: methods [FILE.npy METRIC]...");
        return ExitCode::FAILURE;
    };
    let ratios = if files.is_empty() {
        let sizes = [(60_000, 128), (15_000, 1_536)];
        Vec::from(sizes.map(|(rows, dim)| measure(&Set::made_up(rows, dim))))
    } else {
        let sets = files.iter().map(|[path, metric]| Set::read(path, metric));
        sets.map(|set| measure(&set)).collect()
    };
    let worst = ratios.into_iter().fold(0.0, f64::max);
    println!(
        "\nThe chosen method costs up to {worst:.2} times the best, and may cost {RATIO_MAX}."
    );
    ExitCode::from(u8::from(worst > RATIO_MAX))
}
