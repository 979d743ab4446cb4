//! Tests that this binary refuses data whose format level a later release has raised: it exits with
//! a one-sentence error, and changes no byte.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::SystemTime,
};

use holdfast_meta::{MetaStore, RedbStore, Txn, envelope, keys::FORMAT_LEVEL};
use holdfast_storage::{Mirror, MirroredStore, Store};

/// The folders below a folder, and its files with their time of modification and their bytes. Large
/// files are preallocated logs, so their first bytes will do.
fn contents(folder: &Path) -> BTreeMap<PathBuf, Option<(SystemTime, Vec<u8>)>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(folder).expect("it is a folder") {
        let path = entry.expect("it can be listed").path();
        if path.is_dir() {
            all.extend(contents(&path));
            all.insert(path, None);
            continue;
        }
        let file = File::open(&path).expect("it can be opened");
        let mut bytes = Vec::new();
        let modified = file.metadata().and_then(|found| found.modified());
        let read = file.take(4 << 20).read_to_end(&mut bytes);
        all.insert(path, Some((read.and(modified).expect("it is read"), bytes)));
    }
    all
}

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "a test with real programs")]
fn check_refused(root: &Path, words: &str) {
    let before = contents(root);
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    // If the server starts after all, the empty standard input stops it.
    let command = command.args(words.split(' ')).stdin(Stdio::null());
    let done = command
        .env_clear()
        .current_dir(root)
        .output()
        .expect("it runs");
    let said = String::from_utf8_lossy(&done.stderr);
    let last = said.lines().last().unwrap_or_default();
    assert_eq!(done.status.code(), Some(1), "{said}");
    assert!(last.contains("the data are at format level 99"), "{said}");
    let after = contents(root);
    let is_changed = |path: &&PathBuf| before.get(*path) != after.get(*path);
    let changed: Vec<_> = before
        .keys()
        .chain(after.keys())
        .filter(is_changed)
        .collect();
    assert!(changed.is_empty(), "{words} has changed {changed:?}");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a test with real programs")]
async fn an_unknown_level_is_refused_in_a_data_directory_and_in_its_objects() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/released/standalone-383e80d7.tar.xz"
    );
    let mut tar = Command::new("tar");
    let unpacked = tar.args(["-xf", archive]).current_dir(&data).status();
    assert!(unpacked.unwrap().success());
    let meta = RedbStore::open(data.join("meta.redb")).await.unwrap();
    let meta = MirroredStore::new(Arc::new(meta));
    let objects = Arc::new(Store::open_local(&data.join("objects")).unwrap());
    meta.attach(Mirror::new(objects)).await.unwrap();
    let unknown = envelope::seal(FORMAT_LEVEL, &99_u32.to_le_bytes());
    let raised = meta.txn(Txn::new().put(FORMAT_LEVEL, unknown)).await;
    raised.map(drop).unwrap();
    drop(meta);

    let ports = "--grpc-address 127.0.0.1:0 --http-address 127.0.0.1:0";
    let start = format!("standalone --data-dir data --stop-at-eof {ports}");
    check_refused(root.path(), &start);
    std::fs::remove_file(data.join("meta.redb")).unwrap();
    check_refused(root.path(), &start);
    check_refused(root.path(), "bootstrap --from data --data-dir new");
}
