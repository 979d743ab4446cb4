//! Cost of reading when many logs share batches.

use std::{path::Path, sync::Arc};

use holdfast_disk::SimDisk;
use holdfast_types::{ChannelId, LogSegment, Lsn};

use super::{
    model::{DIR, Model, append, check, expected_identity, open_segment, opened, options},
    rules::{trim, write},
};
use crate::{Journal, Options};

/// Creates a journal in which each batch has one entry of each of a hundred logs. Also returns the
/// number of entries per log.
fn shared_by_many(disk: &SimDisk, model: &mut Model) -> (Journal, u64) {
    let options = Options {
        file_bytes: 256 << 10,
        ..options()
    };
    let disk: Arc<dyn holdfast_disk::Disk> = Arc::new(disk.clone());
    let (mut journal, _) =
        Journal::open(disk, Path::new(DIR), &expected_identity(), &options).unwrap();
    let opens: Vec<_> = (1..=100).map(|log| open_segment(log, 1, 1, 1)).collect();
    write(&mut journal, model, &opens);
    let mut lsn = 0;
    while journal.inspect().unwrap().files.len() < 4 {
        lsn += 1;
        let entries: Vec<_> = (1..=100).map(|log| append(log, 1, lsn, b"small")).collect();
        write(&mut journal, model, &entries);
    }
    (journal, lsn)
}

/// An entry must not keep its whole batch in memory: otherwise reading one segment takes as much
/// memory as all logs wrote in the same time.
#[test]
fn entries_do_not_keep_their_batch_in_memory() {
    let disk = SimDisk::new(1);
    let (journal, lsn) = shared_by_many(&disk, &mut Model::default());
    let reader = journal.reader();
    let read = reader.read(ChannelId(7), LogSegment(1), Lsn(1), usize::MAX);
    let read = read.unwrap();
    assert_eq!(read.len() as u64, lsn);
    for entry in read {
        let len = entry.payload.len();
        let memory = Vec::from(entry.payload).capacity();
        assert!(memory <= 2 * len, "{memory} bytes for {len}");
    }
}

/// Compaction must read each batch once, not once for each log in it.
#[test]
fn a_file_is_emptied_in_one_pass() {
    let disk = SimDisk::new(1);
    let mut model = Model::default();
    let (mut journal, _) = shared_by_many(&disk, &mut model);
    let trims: Vec<_> = (11..=100).map(|log| trim(log, 1)).collect();
    write(&mut journal, &mut model, &trims);
    let files = journal.inspect().unwrap().files;
    let before = disk.bytes_read();
    while journal.compact().unwrap() {}
    let read = disk.bytes_read() - before;
    let left = journal.inspect().unwrap().files;
    assert!(left[0].seq > files[0].seq);
    let all: u64 = files.iter().map(|f| f.bytes).sum();
    assert!(read <= all, "{read} of {all}");
    check(&journal, &model, "emptied");
}

/// Reading a quiet log must neither read everything that busy logs wrote at the same time in one
/// call, nor keep it in memory.
#[test]
fn a_quiet_log_is_read_without_keeping_what_others_wrote() {
    let (mut journal, _) = opened(&SimDisk::new(1));
    let opens = [open_segment(1, 1, 1, 1), open_segment(2, 1, 1, 1)];
    journal.append(&opens).unwrap();
    for lsn in 1..=30 {
        let both = [append(1, 1, lsn, b"quiet"), append(2, 1, lsn, &[1; 9_000])];
        journal.append(&both).unwrap();
    }
    let mut next = Lsn(1);
    let mut reads = 0;
    while next <= Lsn(30) {
        let read = journal
            .reader()
            .read(ChannelId(1), LogSegment(1), next, 1_000);
        for entry in read.unwrap() {
            assert_eq!((entry.lsn, &*entry.payload), (next, &b"quiet"[..]));
            let kept = entry.payload.try_into_mut().unwrap().capacity();
            assert!(kept < 100, "{kept} bytes are kept for five");
            next = next.next();
        }
        reads += 1;
    }
    assert!((10..30).contains(&reads), "{reads}");
}
