//! Damages objects in the bucket, and checks that each read returns correct rows or an error.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::ensure;
use holdfast_mock_s3::BUCKET;
use tokio::time::Instant;

use crate::{
    client::{Client, CollectionSpec, KeySource, among},
    disk::flip_byte,
    fault::bucket_index,
    history::Row,
    testbed::Testbed,
};

/// Name of the collection that is damaged.
const NAME: &str = "damaged";
/// Number of rows in the damaged collection. Segments of this size get an index.
const ROWS: i64 = 1_500;
/// Number of rows per insert and per read.
const PAGE: usize = 250;
/// Timeout for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Maximum time until the files exist.
const FILES_MAX: Duration = Duration::from_secs(60);
/// Unit of time between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Creates a collection, damages its objects in one folder of the bucket, and reads it with empty
/// caches.
pub(crate) async fn inject(testbed: &mut Testbed, folder: &str) -> anyhow::Result<()> {
    let mut client = Client::new(testbed.cluster.public_api()?, 0, ANSWER_MAX);
    let shape = CollectionSpec {
        index: "HNSW",
        ..CollectionSpec::default()
    };
    client.create(NAME, shape).await?;
    let row = |key| Row { key, serial: key };
    let rows: Vec<Row> = (0..ROWS).map(row).collect();
    for page in rows.chunks(PAGE) {
        client.insert(NAME, KeySource::Client, page).await?;
    }
    client.flush(NAME).await?;
    let bucket = testbed.cluster.members[bucket_index(testbed)?]
        .data
        .join(BUCKET);
    let id = client.id(NAME).await?.to_string();
    let files = files_below(testbed, &bucket.join(folder).join(id)).await?;
    let wrong = read(&mut client, &rows).await;
    ensure!(
        wrong == Read::default(),
        "reads failed before anything was damaged: {wrong:?}"
    );
    for file in &files {
        flip_byte(file, fs::metadata(file)?.len() / 2, 0x10)?;
    }
    // Processes that cache the objects lose their copies, both on disk and in memory.
    let readers = testbed
        .cluster
        .indexes_of(|spec| spec.has("query-node") || spec.has("stream-node"));
    for at in &readers {
        testbed.cluster.members[*at].process.kill().await?;
        let cache = testbed.cluster.members[*at].data.join("cache");
        if cache.exists() {
            fs::remove_dir_all(cache)?;
        }
    }
    testbed.mark_repaired();
    readers
        .iter()
        .try_for_each(|at| testbed.cluster.launch(*at))?;
    testbed.until_ready().await?;
    let found = read(&mut client, &rows).await;
    tracing::info!(files = files.len(), refused = ?found.refused, "read damaged objects");
    testbed.fault_failures.extend(found.wrong);
    Ok(client.drop_collection(NAME).await?)
}

/// The result of reading all rows.
#[derive(Debug, Default, PartialEq, Eq)]
struct Read {
    /// Wrong answers.
    wrong: Vec<String>,
    /// Errors of reads that were refused.
    refused: Vec<String>,
}

async fn read(client: &mut Client, rows: &[Row]) -> Read {
    let mut read = Read::default();
    for page in rows.chunks(PAGE) {
        let keys: Vec<i64> = page.iter().map(|row| row.key).collect();
        let near = page[0];
        let queried = client.query(NAME, &among("id", &keys)).await;
        let searched = client.search(NAME, near.serial, "", 1).await;
        for (found, expect) in [(queried, page), (searched, &[near][..])] {
            match found {
                Ok(mut found) => {
                    found.sort_unstable();
                    if found != expect {
                        let rows = found.len();
                        let of = expect.len();
                        let text = format!("{rows} rows instead of {of}, or others, from {near:?}");
                        read.wrong.push(text);
                    }
                }
                Err(failed) => {
                    let text = failed.to_string();
                    if !read.refused.contains(&text) {
                        read.refused.push(text);
                    }
                }
            }
        }
    }
    read
}

/// Lists all files in a folder and its subfolders, once there are some and their number no longer
/// changes.
async fn files_below(testbed: &mut Testbed, folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let began = Instant::now();
    let mut before = Vec::new();
    loop {
        let mut files = Vec::new();
        let mut folders = vec![folder.to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).into_iter().flatten() {
                let path = entry?.path();
                if path.is_dir() {
                    folders.push(path);
                } else {
                    files.push(path);
                }
            }
        }
        files.sort();
        if !files.is_empty() && files == before {
            return Ok(files);
        }
        ensure!(
            began.elapsed() < FILES_MAX,
            "there are no files in {}",
            folder.display()
        );
        before = files;
        testbed.wait(POLL_EVERY * 10).await?;
    }
}
