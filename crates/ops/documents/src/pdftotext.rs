//! Runs the program `pdftotext` on a PDF file. A separate process can be limited in
//! time and memory, and its crash costs only one document.

use std::{io, os::unix::process::ExitStatusExt, process::Stdio, time::Duration};

use anyhow::{Context, bail, ensure};
use holdfast_os::{ProcessLimits, limit_child};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    process::Command,
    runtime::Handle,
    time::timeout,
};

use crate::format::{TEXT_BYTES_MAX, check_text_size};

const CPU_SECONDS_MAX: u64 = 20;
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// How long a conversion may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// How much of the program's complaints is kept.
const COMPLAINT_BYTES_MAX: u64 = 4 << 10;
/// Readers of PDF accept the signature anywhere in this many bytes.
const SIGNATURE_BYTES: usize = 1_024;

type Take<'t> = &'t mut dyn FnMut(&str) -> anyhow::Result<()>;

/// The text of a file, in which a form feed ends each page.
pub(crate) fn text(pdf: &[u8]) -> anyhow::Result<String> {
    let mut text = String::new();
    let complaint = run(pdf, &[], &mut |line| {
        text.push_str(line);
        check_text_size(text.len())
    })?;
    refuse(complaint.filter(|_| text.trim().is_empty()))?;
    Ok(text)
}

/// Hands each line that the program prints with these options to `take`. Returns its last complaint, which
/// may be about a flaw that it has worked around.
pub(crate) fn run(pdf: &[u8], options: &[&str], take: Take<'_>) -> anyhow::Result<Option<String>> {
    let start = &pdf[..pdf.len().min(SIGNATURE_BYTES)];
    ensure!(
        start.windows(5).any(|it| it == b"%PDF-"),
        "it does not begin like a PDF file"
    );
    let converting = async { timeout(WAIT_MAX, Box::pin(convert(pdf, options, take))).await };
    let Ok(complaint) = Handle::current().block_on(converting) else {
        bail!("pdftotext has not ended within {WAIT_MAX:?}: divide the file");
    };
    complaint
}

/// Fails with the program's complaint, if there is one.
pub(crate) fn refuse(complaint: Option<String>) -> anyhow::Result<()> {
    complaint.map_or(Ok(()), |it| bail!("pdftotext can't read it: {it}"))
}

async fn convert(pdf: &[u8], options: &[&str], take: Take<'_>) -> anyhow::Result<Option<String>> {
    let spawned = Command::new("pdftotext")
        .args(options)
        .args(["-enc", "UTF-8", "-", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = match spawned {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!("PDF files need the program pdftotext: install the package poppler-utils")
        }
        other => other.context("cannot run pdftotext")?,
    };
    // The program has no input yet, so the limits apply to all its work.
    let limits = ProcessLimits {
        cpu_seconds: CPU_SECONDS_MAX,
        memory_bytes: MEMORY_BYTES_MAX,
    };
    let pid = child.id().expect("nothing has waited for it");
    limit_child(pid, limits).context("cannot limit the resources of pdftotext")?;
    let mut input = child.stdin.take().expect("it is piped");
    let output = child.stdout.take().expect("it is piped");
    let mut errors = child.stderr.take().expect("it is piped");
    let feeding = async move {
        // If the program has ended early, its status says why.
        drop(input.write_all(pdf).await);
        anyhow::Ok(())
    };
    let reading = async {
        let mut output = BufReader::new(output);
        let mut line = Vec::new();
        loop {
            line.clear();
            let mut limited = (&mut output).take(TEXT_BYTES_MAX + 1);
            if limited.read_until(b'\n', &mut line).await? == 0 {
                return Ok(());
            }
            check_text_size(line.len())?;
            take(&String::from_utf8_lossy(&line))?;
        }
    };
    let listening = async {
        let mut complaints = Vec::new();
        let mut first = (&mut errors).take(COMPLAINT_BYTES_MAX);
        first.read_to_end(&mut complaints).await?;
        tokio::io::copy(&mut errors, &mut tokio::io::sink()).await?;
        anyhow::Ok(String::from_utf8_lossy(&complaints).into_owned())
    };
    let ((), (), complaints) = tokio::try_join!(feeding, reading, listening)?;
    let status = child.wait().await?;
    if let Some(signal) = status.signal() {
        bail!(
            "pdftotext was ended by signal {signal}: the file is damaged, or needs more than {CPU_SECONDS_MAX} s of CPU time or {} MiB of memory",
            MEMORY_BYTES_MAX >> 20
        );
    }
    let complaint = complaints.lines().rfind(|it| it.contains("Error"));
    let complaint = complaint.map(str::to_owned);
    if !status.success() {
        refuse(complaint.clone().or_else(|| Some(status.to_string())))?;
    }
    Ok(complaint)
}
