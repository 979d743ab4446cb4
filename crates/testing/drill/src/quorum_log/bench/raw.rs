//! Measures what the disk and the loopback interface can do without Holdfast.

use std::{
    fs::File,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::time::Instant;

use crate::latency::Latencies;

const BLOCK: usize = 4 << 10;
/// Number of blocks in the file that is overwritten.
const BLOCKS: u64 = 4_096;
const SYNC_TIME: Duration = Duration::from_secs(3);
/// Maximum number of bytes that a journal writes before a sync.
const BATCH: usize = 8 << 20;
/// Size of a journal file in bytes.
const FILE: u64 = 256 << 20;
/// Number of writers, one for each journal on the disk.
const WRITERS: usize = 3;
const WRITE_TIME: Duration = Duration::from_secs(4);
/// Time between two syncs of [`DiskProbe`]: much shorter than the stalls that it looks for, and
/// much longer than a sync.
const PROBE_EVERY: Duration = Duration::from_millis(2);
const ROUND_TRIPS: usize = 20_000;

/// The measured performance of the disk and the loopback interface.
#[derive(Clone, Debug)]
pub struct Raw {
    /// Latency of overwriting and syncing one block.
    pub sync: Latencies,
    /// Latency of a round trip of one byte.
    pub round_trip: Latencies,
    /// Throughput of [`one_of_three_writers`].
    pub megabytes_per_second: f64,
    /// Throughput of one of three writers that write to newly allocated blocks.
    pub fresh_megabytes_per_second: f64,
}

/// Runs all measurements, which takes several seconds.
///
/// # Errors
/// The disk or the network fails.
pub fn measure(dir: &Path) -> anyhow::Result<Raw> {
    let fresh = writers(dir, Blocks::New)?;
    let over = one_of_three_writers(dir)?;
    Ok(Raw {
        sync: sync_loop(dir)?,
        round_trip: round_trips()?,
        megabytes_per_second: over,
        fresh_megabytes_per_second: fresh,
    })
}

/// Throughput of one of three writers that write at the same time like journals do, in megabytes
/// per second. Each writes batches to a file that was filled with zeros, and syncs after every
/// batch. A single writer, a single sync at the end, or a file in the page cache would show a speed
/// that three journals on one disk can never reach.
///
/// # Errors
/// The disk fails.
pub fn one_of_three_writers(dir: &Path) -> anyhow::Result<f64> {
    writers(dir, Blocks::Zeroed)
}

fn sync_loop(dir: &Path) -> anyhow::Result<Latencies> {
    let path = dir.join("raw-sync");
    let file = File::create_new(&path)?;
    for block in 0..BLOCKS {
        file.write_all_at(&[0; BLOCK], block * BLOCK as u64)?;
    }
    file.sync_all()?;
    let mut took = Vec::new();
    let begin = Instant::now();
    while begin.elapsed() < SYNC_TIME {
        let began = Instant::now();
        let at = took.len() as u64 % BLOCKS * BLOCK as u64;
        file.write_all_at(&[7; BLOCK], at)?;
        file.sync_data()?;
        took.push((began, began.elapsed()));
    }
    std::fs::remove_file(path)?;
    let mut latencies = Latencies::default();
    latencies.extend(took);
    Ok(latencies)
}

#[derive(Clone, Copy, PartialEq)]
enum Blocks {
    New,
    Zeroed,
}

/// Throughput of one of three writers, in megabytes per second.
fn writers(dir: &Path, blocks: Blocks) -> anyhow::Result<f64> {
    let mut files = Vec::new();
    for writer in 0..WRITERS {
        let path = dir.join(format!("raw-writer-{writer}"));
        let file = File::create_new(&path)?;
        if blocks == Blocks::Zeroed {
            let zeros = vec![0; BATCH];
            for at in (0..FILE).step_by(BATCH) {
                file.write_all_at(&zeros, at)?;
            }
            file.sync_all()?;
        }
        files.push((path, file));
    }
    let began = Instant::now();
    let written = thread::scope(|scope| {
        let write = |file| scope.spawn(move || write_batches(file, blocks, began + WRITE_TIME));
        let threads: Vec<_> = files.iter().map(|(_, file)| write(file)).collect();
        let done = threads
            .into_iter()
            .map(|r| r.join().expect("a writer does not panic"));
        done.sum::<std::io::Result<u64>>()
    })?;
    let seconds = began.elapsed().as_secs_f64();
    for (path, _) in files {
        std::fs::remove_file(path)?;
    }
    Ok(written as f64 / WRITERS as f64 / seconds / 1e6)
}

fn write_batches(file: &File, blocks: Blocks, until: Instant) -> std::io::Result<u64> {
    let batch = vec![7; BATCH];
    let mut written = 0;
    while Instant::now() < until {
        let at = match blocks {
            Blocks::New => written,
            Blocks::Zeroed => written % FILE,
        };
        file.write_all_at(&batch, at)?;
        file.sync_data()?;
        written += BATCH as u64;
    }
    Ok(written)
}

/// Regularly syncs a block while something else is measured, to detect stalls of the disk.
#[derive(Debug)]
pub struct DiskProbe {
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<std::io::Result<Latencies>>,
}

impl DiskProbe {
    /// Starts the syncs.
    ///
    /// # Errors
    /// The disk fails.
    pub fn start(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("raw-beside");
        let file = File::create(&path)?;
        file.write_all_at(&[0; BLOCK], 0)?;
        file.sync_all()?;
        let stop = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let mut took = Vec::new();
            while !ends.load(Ordering::Relaxed) {
                let began = Instant::now();
                file.write_all_at(&[7; BLOCK], 0)?;
                file.sync_data()?;
                took.push((began, began.elapsed()));
                thread::park_timeout(PROBE_EVERY);
            }
            std::fs::remove_file(path)?;
            let mut latencies = Latencies::default();
            latencies.extend(took);
            Ok(latencies)
        });
        Ok(Self { stop, thread })
    }

    /// Stops, and returns the latencies of the syncs.
    ///
    /// # Errors
    /// The disk fails.
    pub fn stop(self) -> anyhow::Result<Latencies> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(self.thread.join().expect("it does not panic")?)
    }
}

fn round_trips() -> anyhow::Result<Latencies> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let echo = thread::spawn(move || -> std::io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        let mut byte = [0];
        while stream.read(&mut byte)? > 0 {
            stream.write_all(&byte)?;
        }
        Ok(())
    });
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let mut took = Vec::new();
    for _ in 0..ROUND_TRIPS {
        let began = Instant::now();
        stream.write_all(&[1])?;
        stream.read_exact(&mut [0])?;
        took.push((began, began.elapsed()));
    }
    drop(stream);
    echo.join().expect("the echo does not panic")?;
    let mut latencies = Latencies::default();
    latencies.extend(took);
    Ok(latencies)
}
