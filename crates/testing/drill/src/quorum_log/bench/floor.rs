//! A lower bound for the latency of any log with three copies in three processes on this machine:
//! send a message over the loopback interface to three processes that each write a block, sync it
//! and answer, and wait for two answers.

use std::{
    fs::File,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::Context;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::tcp::OwnedWriteHalf,
    sync::mpsc,
    task::JoinSet,
    time::Instant,
};

use crate::latency::Latencies;

/// The hidden subcommand that runs one of the three processes.
pub const WORD: &str = "floor-node";

const NODES: usize = 3;
const QUORUM: usize = 2;
const MESSAGE: usize = 256;
const BLOCK: usize = 4 << 10;
/// Number of blocks in the file that is overwritten.
const BLOCKS: u64 = 4_096;
const TIME: Duration = Duration::from_secs(3);

/// Runs one of the three processes: prints its port, serves one client, and exits with it.
///
/// # Errors
/// The disk or the network fails.
pub fn serve(path: &Path) -> anyhow::Result<()> {
    let file = File::create_new(path)?;
    for block in 0..BLOCKS {
        file.write_all_at(&[0; BLOCK], block * BLOCK as u64)?;
    }
    file.sync_all()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    writeln!(std::io::stdout(), "{}", listener.local_addr()?.port())?;
    let (mut stream, _): (TcpStream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut block = [0; BLOCK];
    for at in (0..BLOCKS).cycle() {
        if stream.read_exact(&mut block[..MESSAGE]).is_err() {
            break;
        }
        file.write_all_at(&block, at * BLOCK as u64)?;
        file.sync_data()?;
        if stream.write_all(&[1]).is_err() {
            // The client does not wait for the third answer to its last message.
            break;
        }
    }
    Ok(std::fs::remove_file(path)?)
}

/// Measures for a few seconds, with one message at a time.
///
/// # Errors
/// A process does not start, or exits early.
pub async fn measure(dir: &Path) -> anyhow::Result<Latencies> {
    let (answered, mut answers) = mpsc::channel(2 * NODES);
    let mut nodes = Vec::new();
    let mut readers = JoinSet::new();
    for node in 0..NODES {
        let (child, port) = start(&dir.join(format!("floor-{node}")))?;
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let (mut read, write) = stream.into_split();
        let answered = answered.clone();
        readers.spawn(async move {
            for round in 0_u64.. {
                if read.read_u8().await.is_err() || answered.send(round).await.is_err() {
                    return;
                }
            }
        });
        nodes.push((child, write));
    }
    drop(answered);
    let mut took = Vec::new();
    let begin = Instant::now();
    while begin.elapsed() < TIME {
        let round = took.len() as u64;
        let began = Instant::now();
        for (_, write) in &mut nodes {
            write.write_all(&[7; MESSAGE]).await?;
        }
        let mut missing = QUORUM;
        while missing > 0 {
            // Ignores late answers from the third process, as a writer does with the third
            // log-node.
            let of = answers
                .recv()
                .await
                .context("a process of the measurement ended")?;
            missing -= usize::from(of == round);
        }
        took.push((began, began.elapsed()));
    }
    stop(nodes)?;
    let mut latencies = Latencies::default();
    latencies.extend(took);
    Ok(latencies)
}

fn start(path: &Path) -> anyhow::Result<(Child, u16)> {
    let mut child = Command::new(std::env::current_exe()?)
        .arg(WORD)
        .arg(path)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let stdout = child.stdout.take().context("stdout")?;
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line)?;
    Ok((child, line.trim().parse().context("a port")?))
}

fn stop(nodes: Vec<(Child, OwnedWriteHalf)>) -> anyhow::Result<()> {
    for (mut child, write) in nodes {
        // The process exits when its stream ends.
        drop(write);
        child.wait()?;
    }
    Ok(())
}
