//! The files of a local model, and their download from a model hub.

use std::{
    error::Error,
    io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use reqwest::{Client, StatusCode};
use tokio::{fs, io::AsyncWriteExt};

/// The file with the graph and its weights.
pub(super) const GRAPH: &str = "onnx/model.onnx";
/// The paths of a model's files, as sentence-transformers names them, and whether each is required. Collections store a
/// hash of these files in this order, so the list must not change.
const FILES: [(&str, bool); 5] = [
    ("tokenizer.json", true),
    ("1_Pooling/config.json", false),
    ("sentence_bert_config.json", false),
    ("modules.json", false),
    (GRAPH, true),
];
/// The maximum size of an ONNX file.
const FILE_BYTES_MAX: u64 = 2 << 30;
/// How the name of an unfinished download's folder begins.
const PARTIAL_PREFIX: &str = ".download-";
/// The file beside those folders on which every running download holds a shared lock.
const LOCK: &str = ".lock";

/// How far the download of the graph is, in bytes. The other files are small.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) received: AtomicU64,
    pub(super) total: AtomicU64,
}

/// The contents of a model's files, and their hash.
pub(super) fn read(folder: &Path) -> Result<([Vec<u8>; 5], String), String> {
    let mut contents = <[Vec<u8>; 5]>::default();
    let mut hasher = blake3::Hasher::new();
    for (content, (name, is_required)) in contents.iter_mut().zip(FILES) {
        match std::fs::read(folder.join(name)) {
            Ok(bytes) => *content = bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_required => {}
            Err(error) => return Err(format!("{name}: {error}")),
        }
        hasher
            .update(&(content.len() as u64).to_le_bytes())
            .update(content);
    }
    Ok((contents, hasher.finalize().to_string()))
}

/// Downloads the model at `url` into `folder`, which appears only when it is complete.
pub(super) async fn download(
    url: &str,
    folder: &Path,
    timeout: Duration,
    progress: &Progress,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    holdfast_tls::install_provider();
    // Hubs redirect to the hosts of large files. No key and no user's text is sent, so redirects and proxies are safe.
    let client = Client::builder()
        .connect_timeout(timeout)
        .read_timeout(timeout)
        .build()?;
    let parent = folder.parent().unwrap_or(folder);
    fs::create_dir_all(parent).await?;
    let locked = parent.to_owned();
    let _lock = tokio::task::spawn_blocking(move || clean_and_lock(&locked)).await??;
    let partial = tempfile::Builder::new()
        .prefix(PARTIAL_PREFIX)
        .tempdir_in(parent)?;
    for (name, is_required) in FILES {
        let answer = client
            .get(format!("{url}/resolve/main/{name}"))
            .send()
            .await?;
        if answer.status() == StatusCode::NOT_FOUND && !is_required {
            continue;
        }
        let mut answer = answer.error_for_status()?;
        let path = partial.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(partial.path())).await?;
        let mut file = fs::File::create(path).await?;
        let total = answer.content_length().unwrap_or(0);
        let mut received = 0;
        while let Some(chunk) = answer.chunk().await? {
            received += chunk.len() as u64;
            if received > FILE_BYTES_MAX {
                return Err(format!("{name} has more than 2 GiB").into());
            }
            file.write_all(&chunk).await?;
            if name == GRAPH {
                progress.total.store(total.max(received), Relaxed);
                progress.received.store(received, Relaxed);
            }
        }
        file.flush().await?;
        file.sync_all().await?;
    }
    match fs::rename(partial.path(), folder).await {
        // Another process that shares the folder was faster.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        renamed => Ok(renamed?),
    }
}

/// Removes what killed downloads have left in `parent`, unless a download of any process is running
/// there. The returned lock protects the caller's download in the same way.
fn clean_and_lock(parent: &Path) -> io::Result<std::fs::File> {
    let lock = std::fs::File::options()
        .read(true)
        .append(true)
        .create(true)
        .open(parent.join(LOCK))?;
    if lock.try_lock().is_ok() {
        for entry in std::fs::read_dir(parent)? {
            let entry = entry?;
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(PARTIAL_PREFIX)
            {
                std::fs::remove_dir_all(entry.path())?;
            }
        }
        lock.unlock()?;
    }
    lock.lock_shared()?;
    Ok(lock)
}
