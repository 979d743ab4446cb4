//! Makes backups while clients write and read, restores them, and damages them.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    Testbed,
    books::{ANSWER_MAX, Books, NAME, PAGE},
};
use crate::{
    client::Client,
    client_stats::ClientStats,
    cluster::STOP_MAX,
    disk::flip_byte,
    load::CopyOf,
    operator::{Operator, run},
    process::Process,
    programs::holdfast_command,
    public_api::PublicApi,
};

/// Clients are measured for this long, before the backups and during them.
const WATCH: Duration = Duration::from_secs(15);
/// Number of rows of the collection that is copied.
const ROWS: i64 = 50 * PAGE;
/// Number of rows that are changed, and as many are deleted, between a backup and its restore.
const CHANGED: usize = 100;

/// Copies one backup after the other, and compares what clients notice with the time before.
pub(super) async fn under_load(testbed: &mut Testbed) -> anyhow::Result<()> {
    let mut books = Books::create(testbed).await?;
    books.insert(ROWS - PAGE).await?;
    books.flush().await?;
    let operator = testbed.cluster.operator()?;
    // Merges and index builds of the new rows are not what is measured.
    testbed.wait(WATCH).await?;
    let quiet = Instant::now();
    testbed.wait(WATCH).await?;
    let copying = Instant::now();
    let mut copies = 0_u64;
    let mut bytes = 0;
    while copying.elapsed() < WATCH {
        let place = place(testbed, &format!("copy-{copies}"));
        let report = create(testbed, &operator, &place, &[]).await?;
        bytes += report["bytes_copied"].as_u64().unwrap_or_default();
        copies += 1;
        testbed.remove_copy(&place)?;
    }
    let ended = Instant::now();
    testbed.mark_repaired();
    testbed.measure("backups", copies);
    testbed.measure("bytes_copied", bytes);
    let before = testbed.load.noticed(quiet, copying);
    let beside = testbed.load.noticed(copying, ended);
    testbed.measure("quiet", latencies(&before, copying - quiet));
    testbed.measure("beside_backups", latencies(&beside, ended - copying));
    testbed.during(books.remove()).await?
}

/// Latencies in milliseconds, and the number of writes per second.
fn latencies(noticed: &ClientStats, time: Duration) -> Value {
    let ms = |time: Duration| (time.as_secs_f64() * 10_000.0).round() / 10.0;
    serde_json::json!({
        "reads_p50_ms": ms(noticed.reads.quantile(0.5)),
        "reads_p99_ms": ms(noticed.reads.quantile(0.99)),
        "writes_p50_ms": ms(noticed.writes.quantile(0.5)),
        "writes_p99_ms": ms(noticed.writes.quantile(0.99)),
        "writes_per_second": (noticed.acked as f64 / time.as_secs_f64()).round(),
    })
}

/// Backs the cluster up, creates a standalone server from the backup, and compares its rows with
/// the history: it must have everything that was acknowledged before the backup was begun.
pub(super) async fn restore_elsewhere(testbed: &mut Testbed) -> anyhow::Result<()> {
    let mut books = Books::create(testbed).await?;
    let operator = testbed.cluster.operator()?;
    let place = place(testbed, "backups");
    let began = Instant::now();
    let report = create(testbed, &operator, &place, &[]).await?;
    let until = Instant::now();
    testbed.measure_time("backup_ms", until - began);
    testbed.measure("backup_bytes", report["bytes"].clone());

    let empty = Instant::now();
    let from = format!("{}/{BACKUP}", place.display());
    let dir = testbed.cluster.dir().join("elsewhere");
    let data = dir.display().to_string();
    let words = ["bootstrap", "--from", &from, "--data-dir", &data];
    let root_key = Vec::from_iter(testbed.cluster.root_key());
    testbed.during(run(&words, &root_key)).await??;
    testbed.measure_time("bootstrap_ms", empty.elapsed());
    let log = testbed.cluster.dir().join("elsewhere.log");
    let mut server = Process::new("elsewhere".to_owned(), log);
    let port = testbed.cluster.more_ports()?;
    let address = |port: u16| format!("127.0.0.1:{port}");
    let mut command = holdfast_command()?;
    command.args([
        "standalone",
        "--data-dir",
        &data,
        "--memory-budget",
        "512MiB",
    ]);
    command.args(["--grpc-address", &address(port)]);
    command.args(["--http-address", &address(port + 1)]);
    command.envs(root_key);
    server.spawn(command)?;
    let api = PublicApi::new([address(port)].into(), None)?;
    let rows = books.rows.clone();
    let here = Client::new(testbed.cluster.public_api()?, 0, ANSWER_MAX);
    books.move_to(Client::new(api.clone(), 0, ANSWER_MAX));
    let checked = testbed.during(books.check(&rows)).await?;
    testbed.measure_time("reads_right_ms", empty.elapsed());
    if let Err(error) = checked {
        let text = format!("{error:#}: {}", server.log_tail());
        testbed.fault_failures.push(text);
    }
    let expected = CopyOf {
        acknowledged: Some(began),
        flushed: None,
        until,
    };
    let (violations, lost) = testbed.load.check_copy(&api, expected).await?;
    testbed.fault_violations.extend(violations);
    testbed.measure("written_during_backup_and_not_in_it", lost.rows);
    server.stop(STOP_MAX).await?;
    testbed.remove_copy(&dir)?;
    testbed.remove_copy(&place)?;
    testbed.mark_repaired();
    books.move_to(here);
    testbed.during(books.remove()).await?
}

/// Restores a collection in place after a mistake, and then undoes the restore.
pub(super) async fn restore_undo(testbed: &mut Testbed) -> anyhow::Result<()> {
    let mut books = Books::create(testbed).await?;
    let before = books.rows.clone();
    let operator = testbed.cluster.operator()?;
    let place = place(testbed, "backups");
    create(testbed, &operator, &place, &["--collection", NAME]).await?;
    books.change(CHANGED).await?;
    let after = books.rows.clone();
    let from = format!("{}/{BACKUP}", place.display());

    for (figure, words, expect) in [
        (
            "restore_ms",
            &["restore", "collection", NAME, "--from", &from][..],
            &before,
        ),
        ("undo_ms", &["restore", "undo", NAME][..], &after),
    ] {
        let began = Instant::now();
        testbed.during(operator.ask(words)).await??;
        let checked = testbed.during(books.check(expect)).await?;
        testbed.measure_time(figure, began.elapsed());
        if let Err(error) = checked {
            let text = format!("after `holdfast {}`: {error:#}", words.join(" "));
            testbed.fault_failures.push(text);
        }
    }
    let same = testbed.during(books.check_same()).await?;
    same.context("after the undo")?;
    testbed.remove_copy(&place)?;
    testbed.mark_repaired();
    testbed.during(books.remove()).await?
}

/// A function that damages a file.
type Damage = fn(&Path) -> anyhow::Result<()>;

/// Alters, truncates and deletes an object of a backup. Each time the backup must be refused without
/// any change, and the next backup must repair it.
pub(super) async fn damaged(testbed: &mut Testbed) -> anyhow::Result<()> {
    let mut books = Books::create(testbed).await?;
    let operator = testbed.cluster.operator()?;
    let place = place(testbed, "backups");
    let only = ["--collection", NAME];
    create(testbed, &operator, &place, &only).await?;
    let folder = place.display().to_string();
    let from = format!("{folder}/{BACKUP}");
    let verify = ["backup", "verify", BACKUP, "--from", &folder];
    testbed.during(operator.ask(&verify)).await??;

    let damages: [(&str, Damage); 3] = [
        ("altered", |file| {
            flip_byte(file, fs::metadata(file)?.len() / 2, 0x10)
        }),
        ("truncated", |file| {
            let open = fs::File::options().write(true).open(file)?;
            Ok(open.set_len(fs::metadata(file)?.len() / 2)?)
        }),
        ("deleted", |file| Ok(fs::remove_file(file)?)),
    ];
    for (how, damage) in damages {
        let file = largest_file(&place.join("objects"))?;
        let file = file.context("the backup has no objects")?;
        let name = file
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        damage(&file)?;
        let restore = ["restore", "collection", NAME, "--from", &from];
        // A restore may stop at the first object that it misses.
        for (words, must_name) in [(verify, true), (restore, false)] {
            let answer = testbed.during(operator.ask(&words)).await?;
            let wrong = match answer {
                Ok(_) => Some("it was accepted".to_owned()),
                Err(error) if must_name && !format!("{error:#}").contains(&name) => {
                    Some(format!("{name} is not named: {error:#}"))
                }
                Err(_) => None,
            };
            if let Some(wrong) = wrong {
                let text = format!("{how} object, `holdfast {}`: {wrong}", words.join(" "));
                testbed.fault_failures.push(text);
            }
        }
        if let Err(error) = testbed.during(books.check_same()).await? {
            let text = format!("a refused restore changed something: {error:#}");
            testbed.fault_failures.push(text);
        }
        let repair = ["backup", "create", how, "--to", &folder, only[0], only[1]];
        testbed.during(operator.ask(&repair)).await??;
        let repaired = testbed.during(operator.ask(&verify)).await?;
        repaired.with_context(|| format!("{how} object, after the next backup"))?;
    }
    testbed.remove_copy(&place)?;
    testbed.mark_repaired();
    testbed.during(books.remove()).await?
}

/// Name of the backups.
const BACKUP: &str = "nightly";

/// A folder for backups, which all processes can use.
fn place(testbed: &Testbed, name: &str) -> PathBuf {
    testbed.cluster.dir().join(name)
}

async fn create(
    testbed: &mut Testbed,
    operator: &Operator,
    place: &Path,
    scope: &[&str],
) -> anyhow::Result<Value> {
    let place = place.display().to_string();
    let words = ["backup", "create", BACKUP, "--to", &place];
    let words = [&words, scope].concat();
    testbed.during(operator.ask(&words)).await?
}

/// The largest file in a folder and its subfolders.
fn largest_file(folder: &Path) -> anyhow::Result<Option<PathBuf>> {
    let mut largest = None;
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let about = entry.metadata()?;
            if about.is_dir() {
                folders.push(entry.path());
            } else {
                largest = largest.max(Some((about.len(), entry.path())));
            }
        }
    }
    Ok(largest.map(|(_, path)| path))
}
