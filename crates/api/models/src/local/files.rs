//! The files of a local model, and their download from a model hub.

use std::{
    error::Error,
    io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use holdfast_runtime::Backoff;
use holdfast_storage::Digest;
use tokio::{fs, io::AsyncWriteExt};

use super::{
    bits::Bits,
    hub::{Hub, Repository},
};
use crate::retry::{PAUSE_MAX, PAUSE_MIN};

/// The file with the weights of a graph that is too large to have them.
pub(super) const WEIGHTS: &str = "onnx/model.onnx_data";
/// How a graph names [`WEIGHTS`].
pub(super) const WEIGHTS_IN_GRAPH: &str = "model.onnx_data";
/// Collections store a hash of this many of the first [`files`], so those and their order must not change.
const HASHED: usize = 5;
/// The file in which a download records the commit that it has fetched. It is empty if the hub names none.
pub(super) const COMMIT: &str = "commit.txt";
/// The maximum size of a file. A model is one object, and a bucket takes 5 GiB in one request.
const FILE_BYTES_MAX: u64 = 4 << 30;
/// How often the download of a file is begun if the hub or the connection fails.
const ATTEMPTS_MAX: u32 = 5;
/// How the name of an unfinished download's folder begins.
const PARTIAL_PREFIX: &str = ".download-";
/// The file beside those folders on which every running download holds a shared lock.
const LOCK: &str = ".lock";

/// The paths of a model's files, as sentence-transformers names them, and whether each is required.
fn files(bits: Bits) -> [(&'static str, bool); 7] {
    [
        ("tokenizer.json", true),
        ("1_Pooling/config.json", false),
        ("sentence_bert_config.json", false),
        ("modules.json", false),
        (bits.graph(), true),
        ("tokenizer_config.json", false),
        ("config_sentence_transformers.json", false),
    ]
}

/// How far the download of the graph or its weights is, in bytes. The other files are small.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) received: AtomicU64,
    pub(super) total: AtomicU64,
}

/// The contents of a model's files.
pub(super) struct Contents {
    /// The first [`HASHED`] files, and [`WEIGHTS`] if the graph names it, each after its length. This is the
    /// model's object in the store.
    pub(super) hashed: Bytes,
    /// The other files, in the same form.
    pub(super) others: Bytes,
    /// The BLAKE3 of `hashed`.
    pub(super) hash: Digest,
}

/// The contents of the files that compute a vector.
pub(super) struct Runnable {
    pub(super) tokenizer: Vec<u8>,
    pub(super) graph: Vec<u8>,
    pub(super) weights: Option<Vec<u8>>,
}

/// The contents of the optional files. One that the model lacks is empty.
pub(super) struct Configs {
    pub(super) pooling: Vec<u8>,
    pub(super) limits: Vec<u8>,
    pub(super) modules: Vec<u8>,
    pub(super) tokenizer: Vec<u8>,
    pub(super) prompts: Vec<u8>,
}

impl Contents {
    pub(super) fn split(self) -> Result<(Runnable, Configs), String> {
        const UNKNOWN: &str = "its object in the store has an unknown form";
        let mut files = split(&self.hashed).ok_or(UNKNOWN)?;
        let weights = if files.len() > HASHED {
            files.pop()
        } else {
            None
        };
        let files: [Vec<u8>; HASHED] = files.try_into().map_err(|_| UNKNOWN)?;
        let [tokenizer, pooling, limits, modules, graph] = files;
        let others = split(&self.others).and_then(|it| <[Vec<u8>; 2]>::try_from(it).ok());
        let [tokenizer_config, prompts] = others.unwrap_or_default();
        let runnable = Runnable {
            tokenizer,
            graph,
            weights,
        };
        let configs = Configs {
            pooling,
            limits,
            modules,
            tokenizer: tokenizer_config,
            prompts,
        };
        Ok((runnable, configs))
    }
}

/// Splits files that each follow their length.
fn split(mut joined: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut files = Vec::new();
    while let Some((length, rest)) = joined.split_first_chunk() {
        let length = usize::try_from(u64::from_le_bytes(*length)).ok()?;
        let (file, rest) = rest.split_at_checked(length)?;
        files.push(file.to_vec());
        joined = rest;
    }
    Some(files)
}

/// Reads and hashes a model's files.
pub(super) fn read(folder: &Path, bits: Bits) -> Result<Contents, String> {
    let append = |joined: &mut Vec<u8>, files: &[(&str, bool)]| {
        for (name, is_required) in files {
            let content = match std::fs::read(folder.join(name)) {
                Ok(content) => content,
                Err(error) if error.kind() == io::ErrorKind::NotFound && !is_required => Vec::new(),
                Err(error) => return Err(format!("{name}: {error}")),
            };
            joined.extend((content.len() as u64).to_le_bytes());
            joined.extend(content);
        }
        Ok(())
    };
    let mut hashed = Vec::new();
    append(&mut hashed, &files(bits)[..HASHED])?;
    // A file that the graph does not use must not change the hash.
    let name = WEIGHTS_IN_GRAPH.as_bytes();
    if folder.join(WEIGHTS).exists() && hashed.windows(name.len()).any(|it| it == name) {
        append(&mut hashed, &[(WEIGHTS, true)])?;
    }
    let mut others = Vec::new();
    append(&mut others, &files(bits)[HASHED..])?;
    Ok(Contents {
        hash: Digest::of(&hashed),
        hashed: hashed.into(),
        others: others.into(),
    })
}

/// Downloads a model into `folder`, which appears only when it is complete. All files are of one commit, if
/// the hub names its commits.
pub(super) async fn download(
    hub: &Hub,
    model: &str,
    bits: Bits,
    folder: &Path,
    progress: &Progress,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let parent = folder.parent().unwrap_or(folder);
    fs::create_dir_all(parent).await?;
    let locked = parent.to_owned();
    let _lock = tokio::task::spawn_blocking(move || clean_and_lock(&locked)).await??;
    let partial = tempfile::Builder::new()
        .prefix(PARTIAL_PREFIX)
        .tempdir_in(parent)?;
    let mut repository = hub.repository(model)?;
    let weights = (bits == Bits::ThirtyTwo).then_some((WEIGHTS, false));
    for (name, is_required) in files(bits).into_iter().chain(weights) {
        let path = partial.path().join(name);
        let mut pauses = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut attempts = 1;
        let exists = loop {
            match download_file(&mut repository, name, &path, progress).await {
                Err(error) if may_pass(&*error) && attempts < ATTEMPTS_MAX => {
                    tracing::warn!(model, file = name, %error, "a download has failed; trying again");
                }
                ended => break ended?,
            }
            attempts += 1;
            pauses.wait().await;
        };
        if is_required && !exists {
            return Err(format!("the hub has no {name} for it").into());
        }
    }
    let commit = repository.commit().map(|it| format!("{it}\n"));
    fs::write(partial.path().join(COMMIT), commit.unwrap_or_default()).await?;
    match fs::rename(partial.path(), folder).await {
        // Another process that shares the folder was faster.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        renamed => Ok(renamed?),
    }
}

/// Downloads the file `name` to `path`. Returns whether the model has such a file.
async fn download_file(
    repository: &mut Repository<'_>,
    name: &str,
    path: &Path,
    progress: &Progress,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let Some(mut answer) = repository.file(name).await? else {
        return Ok(false);
    };
    fs::create_dir_all(path.parent().unwrap_or(path)).await?;
    let mut file = fs::File::create(path).await?;
    let total = answer.content_length().unwrap_or(0);
    let mut received = 0;
    while let Some(chunk) = answer.chunk().await? {
        received += chunk.len() as u64;
        if received > FILE_BYTES_MAX {
            return Err(format!("{name} has more than 4 GiB").into());
        }
        file.write_all(&chunk).await?;
        // If the connection breaks, no write may be left that could reach the file of the next attempt.
        file.flush().await?;
        if name.starts_with("onnx/") {
            progress.total.store(total.max(received), Relaxed);
            progress.received.store(received, Relaxed);
        }
    }
    file.sync_all().await?;
    Ok(true)
}

/// Whether a download has failed because of a server error or a broken connection.
fn may_pass(error: &(dyn Error + 'static)) -> bool {
    let of_request = error.downcast_ref::<reqwest::Error>();
    of_request.is_some_and(|it| it.status().is_none_or(|status| status.is_server_error()))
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
