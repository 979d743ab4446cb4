//! Builds and searches an index for `benches/ann/run.py`, and measures its own CPU time.
//! `benches/ann/engines.py` describes the arguments and the protocol.

use std::{
    env, fs,
    io::{self, BufRead, Write},
    path::{Path, PathBuf},
    time::Instant,
};

use bytes::Bytes;
use holdfast_index::{
    AllowedRows, BitSet, BuildProgress, Cancel, DistanceRange, GraphBuilder, HnswBuild, HnswIndex,
    HnswLayout, HnswParams, IvfIndex, IvfParams, IvfSearch, MergedIndex, QueryVector, VectorData,
    build_ivf, lay_out_fast,
};
use holdfast_types::Metric;
use rayon::prelude::*;

/// What is searched, and how.
struct Arguments {
    set: PathBuf,
    index: PathBuf,
    metric: Metric,
    dim: usize,
    params: HnswParams,
    builder: GraphBuilder,
    layout: HnswLayout,
    /// Number of indexes that are merged. With 0, the index is built from the rows alone.
    merged: u32,
    /// If set, an IVF index is built instead of a graph. `ef` then means `nprobe`, and 0 selects
    /// the default.
    ivf: Option<IvfParams>,
}

/// An open index.
enum Index {
    Graph(Box<HnswIndex>),
    Ivf(Box<IvfIndex>),
}

/// CPU time of this process in seconds.
fn cpu_seconds() -> f64 {
    let mut now = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `now` is a valid place for the result.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut now) };
    assert_eq!(result, 0, "the clock of the process can be read");
    now.tv_sec as f64 + now.tv_nsec as f64 * 1e-9
}

/// Memory of this process in MiB, from a line of `/proc/self/status`.
fn memory_mib(line: &str) -> f64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux has this file");
    let found = status.lines().find_map(|l| l.strip_prefix(line));
    let kib = found.and_then(|l| l.split_whitespace().next()?.parse::<f64>().ok());
    kib.expect("the line has a number") / 1024.0
}

/// Maps a file as a server does with indexes and flushed vectors after a reboot: it is not cached, and
/// is read into huge pages.
fn map(path: &Path) -> Bytes {
    let file = fs::File::open(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    // SAFETY: the benchmark does not change a file while an engine has it open.
    let pages = unsafe { memmap2::Mmap::map(&file) }.expect("the file can be mapped");
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd;
        file.sync_all().expect("the file can be synced");
        // SAFETY: the file is open, and the advice changes no contents.
        unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        if let Err(error) = pages.advise(memmap2::Advice::HugePage) {
            eprintln!("no huge pages for {}: {error}", path.display());
        }
    }
    Bytes::from_owner(pages)
}

fn read_floats(path: &Path) -> Vec<f32> {
    let bytes = fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let values = bytes.as_chunks::<4>().0.iter();
    values.map(|b| f32::from_le_bytes(*b)).collect()
}

fn read_filter(path: &Path) -> BitSet {
    let bytes = fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let mut bits = BitSet::new(bytes.len());
    (0..bytes.len())
        .filter(|&row| bytes[row] != 0)
        .for_each(|row| bits.set(row));
    bits
}

/// An index over each part of the rows, as if they came from segments that are merged.
fn parts(to: &Arguments, base: &[f32]) -> Vec<(HnswIndex, Vec<Option<u32>>)> {
    let rows = (base.len() / to.dim) as u32;
    let part = |part: u32| {
        let of = |row: &u32| row % to.merged == part;
        let of_part = base.chunks(to.dim).zip(0..rows).filter(|(_, row)| of(row));
        let data: Vec<f32> = of_part.flat_map(|(row, _)| row).copied().collect();
        let dim = to.dim;
        let data = VectorData::F32 { dim, data: &data };
        let file = HnswBuild::new(to.metric, to.params).run(&data, None, &Cancel::new());
        let index = HnswIndex::open(file.expect("the part can be built").into());
        let rows = (0..rows).filter(of).map(Some).collect();
        (index.expect("the part is valid"), rows)
    };
    (0..to.merged).map(part).collect()
}

fn build(to: &Arguments, base: &[f32], data: &VectorData<'_>) {
    let parts = parts(to, base);
    let merged: Vec<MergedIndex<'_>> = parts
        .iter()
        .map(|(index, rows)| MergedIndex {
            index,
            rows: rows.clone(),
        })
        .collect();
    let before = memory_mib("VmRSS:");
    let start = cpu_seconds();
    let clock = Instant::now();
    let build = HnswBuild {
        builder: to.builder,
        merged: &merged,
        ..HnswBuild::new(to.metric, to.params)
    };
    let built = match to.ivf {
        None => build.run(data, None, &Cancel::new()),
        Some(params) => build_ivf(
            data,
            to.metric,
            params,
            &BuildProgress::new(),
            &Cancel::new(),
        ),
    };
    let mut bytes = built.expect("the index can be built");
    if to.layout == HnswLayout::Fast {
        bytes = lay_out_fast(bytes, data, &Cancel::new()).expect("the index can be laid out");
    }
    let spent = cpu_seconds() - start;
    let seconds = clock.elapsed().as_secs_f64();
    let peak = memory_mib("VmHWM:") - before;
    fs::write(&to.index, &bytes).expect("the index can be written");
    println!("{{\"cpu_seconds\": {spent:.6}, \"seconds\": {seconds:.6}, \"peak_mib\": {peak:.1}}}");
}

fn serve(to: &Arguments, data: &VectorData<'_>) {
    let queries: Vec<QueryVector> = read_floats(&to.set.join("queries.f32"))
        .chunks(to.dim)
        .map(|query| QueryVector::F32(query.to_vec()))
        .collect();
    let before = memory_mib("VmRSS:");
    let index = match to.ivf {
        None => HnswIndex::open(map(&to.index)).map(|index| Index::Graph(index.into())),
        Some(_) => IvfIndex::open(map(&to.index)).map(|index| Index::Ivf(index.into())),
    };
    let index = index.expect("the index is valid");
    let memory = memory_mib("VmRSS:") - before;
    let rows = (data.len() * to.dim * 4) as f64 / 1_048_576.0;
    println!("{{\"memory_mib\": {memory:.1}, \"rows_mib\": {rows:.1}}}");
    let cancel = Cancel::new();
    for line in io::stdin().lock().lines() {
        let line = line.expect("a line can be read");
        let words: Vec<&str> = line.split(' ').collect();
        let &[ef, top_k, filter] = words.as_slice() else {
            panic!("`{line}` is not EF TOP_K FILTER");
        };
        let ef = number(ef);
        let top_k = number(top_k);
        let filter =
            (filter != "100").then(|| read_filter(&to.set.join(format!("filter_{filter}.u8"))));
        let allow = filter.as_ref().map_or(AllowedRows::All, AllowedRows::Bits);
        let within = &DistanceRange::ALL;
        let in_lists = IvfSearch {
            k: top_k,
            nprobe: (ef > 0).then_some(ef),
            recall: None,
            allow,
            passing: filter.as_ref().map_or(data.len(), BitSet::count),
            rows: None,
            within,
        };
        let search = |query| match &index {
            Index::Graph(graph) => {
                graph.search_explained(data, query, top_k, ef, allow, within, &cancel)
            }
            Index::Ivf(lists) => lists.search(data, query, &in_lists, &cancel),
        };
        let start = cpu_seconds();
        let clock = Instant::now();
        let hits: Vec<_> = queries.par_iter().with_max_len(8).map(search).collect();
        let spent = cpu_seconds() - start;
        let seconds = clock.elapsed().as_secs_f64();
        let mut distances = 0;
        let mut found = Vec::with_capacity(queries.len() * top_k);
        for hits in hits {
            let (hits, stats) = hits.expect("the search is not cancelled");
            distances += stats.distances;
            let rows = hits.iter().map(|hit| i64::from(hit.row));
            found.extend(rows.chain(std::iter::repeat(-1)).take(top_k));
        }
        println!(
            "{{\"cpu_seconds\": {spent:.6}, \"seconds\": {seconds:.6}, \"distances\": {distances}, \"found\": {found:?}}}"
        );
        io::stdout().flush().expect("the answer can be written");
    }
}

fn number(text: &str) -> usize {
    text.parse().expect("the argument is a number")
}

fn main() {
    let words: Vec<String> = env::args().skip(1).collect();
    let [mode, set, index, metric, dim, m, ef_construction, more @ ..] = words.as_slice() else {
        panic!(
            "usage: build|serve SET INDEX ip|l2 DIM M EF_CONSTRUCTION [compact | fast | hnsw_rs | merged PARTS | ivf [NLIST] | ivf_sq8 [NLIST]]"
        );
    };
    let to = Arguments {
        set: set.into(),
        index: index.into(),
        metric: if metric == "ip" {
            Metric::Ip
        } else {
            Metric::L2
        },
        dim: number(dim),
        params: HnswParams {
            m: number(m),
            ef_construction: number(ef_construction),
        },
        builder: match more {
            [name] if name == "hnsw_rs" => GraphBuilder::HnswRs,
            _ => GraphBuilder::default(),
        },
        layout: HnswLayout::of(more == ["fast"]),
        merged: match more {
            [name, parts] if name == "merged" => number(parts) as u32,
            _ => 0,
        },
        ivf: match more {
            [name, nlist @ ..] if name.starts_with("ivf") => Some(IvfParams {
                nlist: nlist.first().map(|nlist| number(nlist) as u32),
                refine: name == "ivf_sq8",
            }),
            _ => None,
        },
    };
    let file = map(&to.set.join("base.f32"));
    // SAFETY: every bit pattern is an f32. A map starts at a page, so no bytes are skipped.
    let (_, base, _) = unsafe { file.align_to::<f32>() };
    // Touches every page, so that the vectors do not count as memory of the index.
    std::hint::black_box(base.iter().step_by(1024).sum::<f32>());
    let data = VectorData::F32 {
        dim: to.dim,
        data: base,
    };
    if mode == "build" {
        build(&to, base, &data);
    } else {
        serve(&to, &data);
    }
}
