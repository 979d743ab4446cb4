//! Damage to any byte is reported. Damaged data is never returned, and no promise is lost.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use holdfast_disk::{Faults, SimDisk};
use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal_protocol::NodeRecord;
use proptest::prelude::*;
use rand::{SeedableRng, rngs::StdRng};

use super::model::{DIR, Model, append, check, open, open_segment, opened, read_all, used};
use crate::{Journal, JournalError, Report, error::Loss, stored_identity};

/// A closed journal of several files, and its expected contents.
struct Sample {
    disk: SimDisk,
    model: Model,
    /// Length of the used part of each file, in bytes.
    live: BTreeMap<PathBuf, u64>,
}

fn sample(seed: u64) -> Sample {
    let disk = SimDisk::new(seed);
    let (mut journal, _) = opened(&disk);
    let mut model = Model::default();
    let mut rng = StdRng::seed_from_u64(seed);
    while journal.inspect().unwrap().files.len() < 4 {
        let records = model.random(&mut rng);
        journal.append(&records).unwrap();
        records.iter().for_each(|r| model.apply(r));
    }
    for _ in 0..12 {
        let records = model.random(&mut rng);
        journal.append(&records).unwrap();
        records.iter().for_each(|r| model.apply(r));
    }
    let live = live(&disk, &journal);
    journal.close().unwrap();
    Sample { disk, model, live }
}

/// Determines the number of meaningful bytes in each file: up to where the scan of the file ends.
fn live(disk: &SimDisk, journal: &Journal) -> BTreeMap<PathBuf, u64> {
    let report = journal.verify().unwrap();
    assert_eq!(report.damage, []);
    let mut live = BTreeMap::new();
    for (path, bytes) in disk.durable_files() {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if name == "identity" || name.ends_with(".idx") {
            live.insert(path, bytes.len() as u64);
        }
    }
    let ends = journal.file_ends();
    live.extend(ends);
    live
}

fn covers(report: &Report, file: &Path, byte: u64) -> bool {
    report
        .damage
        .iter()
        .any(|d| d.file == file && (d.offset..d.offset.saturating_add(d.bytes)).contains(&byte))
}

/// Checks that a damaged journal's statements about itself are true: it claims no entries that it
/// lacks, does not shorten segments, and keeps every promise.
fn is_honest(journal: &Journal, model: &Model, context: &str) {
    let found = used(&journal.image());
    let truth = used(&model.image);
    let logs: Vec<_> = truth.logs.keys().collect();
    assert_eq!(found.logs.keys().collect::<Vec<_>>(), logs, "{context}");
    for (log, truth) in &truth.logs {
        let found = &found.logs[log];
        assert_eq!(found.promise, truth.promise, "{context}");
        assert_eq!(found.trimmed, truth.trimmed, "{context}");
        let segments: Vec<_> = truth.segments.keys().collect();
        assert_eq!(
            found.segments.keys().collect::<Vec<_>>(),
            segments,
            "{context}"
        );
        for (segment, truth) in &truth.segments {
            let held = &found.segments[segment];
            assert_eq!(held.end, truth.end, "{context}");
            assert!(
                held.certain <= truth.certain,
                "{context}: {held:?} {truth:?}"
            );
            assert!(
                held.possible >= truth.certain,
                "{context}: {held:?} {truth:?}"
            );
            let (entries, _) = read_all(&journal.reader(), *log, *segment, held.first, 50_000);
            for entry in &entries {
                let expected = &model.entries[&(*log, *segment, entry.lsn)];
                assert_eq!(entry, expected, "{context}");
            }
        }
    }
}

/// Damages one byte, then checks the journal: once while it is open, and once after a restart.
fn damage_one(sample: &Sample, file: &Path, byte: u64, xor: u8) {
    let context = format!("{} byte {byte} xor {xor}", file.display());
    let disk = sample.disk.image(1);
    let (journal, _) = opened(&disk.image(2));
    drop(journal);
    let flip = |disk: &SimDisk| disk.damage(file, |bytes| bytes[byte as usize] ^= xor);

    let watched = disk.image(3);
    let (journal, _) = opened(&watched);
    flip(&watched);
    let report = journal.verify().unwrap();
    assert!(covers(&report, file, byte), "{context}: {report:?}");
    drop(journal);

    flip(&disk);
    let (journal, recovered) = opened(&disk);
    is_honest(&journal, &sample.model, &context);
    let lost_control = recovered.damage.iter().any(|d| d.loss == Loss::Control);
    assert!(!lost_control, "{context}: {:?}", recovered.damage);
    drop(journal);
    // The next start must report the same damage, and no more.
    let (journal, _) = opened(&disk);
    is_honest(&journal, &sample.model, &context);
}

/// Returns the file and offset of byte number `place`, counted through the used parts of all files.
fn pick(sample: &Sample, place: u64) -> (PathBuf, u64) {
    let total: u64 = sample.live.values().sum();
    let mut at = place % total;
    for (file, len) in &sample.live {
        match at.checked_sub(*len) {
            Some(beyond) => at = beyond,
            None => return (file.clone(), at),
        }
    }
    unreachable!("it is below the total")
}

#[test]
fn damage_to_any_byte_is_reported_and_never_returned() {
    let samples: Vec<Sample> = (1..=3).map(sample).collect();
    let config = ProptestConfig {
        cases: 400,
        rng_seed: proptest::test_runner::RngSeed::Fixed(3),
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(which in 0..samples.len(), place: u64, xor in 1..=255_u8)| {
        let sample = &samples[which];
        let (file, byte) = pick(sample, place);
        damage_one(sample, &file, byte, xor);
    });
}

#[test]
fn damage_to_any_header_is_reported() {
    let sample = sample(4);
    for (file, len) in &sample.live {
        // Headers are at the start of blocks. Without them the rest has no meaning.
        for block in (0..*len).step_by(4096) {
            for byte in [0, 5, 9, 17, 33, 41, 45, 49, 52, 53, 54, 63, 64, 70, 80] {
                if block + byte < *len {
                    damage_one(&sample, file, block + byte, 1);
                }
            }
        }
    }
}

#[test]
fn a_file_that_was_cut_is_not_taken_for_a_short_log() {
    let sample = sample(5);
    for (file, len) in &sample.live {
        for cut in (0..*len).step_by(1000).chain([len - 1]) {
            let context = format!("{} cut to {cut}", file.display());
            let disk = sample.disk.image(1);
            disk.damage(file, |bytes| bytes.truncate(cut as usize));
            match open(&disk) {
                Ok((journal, recovered)) => {
                    is_honest_about_segments(&journal, &sample.model, &context);
                    assert!(!recovered.damage.is_empty(), "{context}");
                }
                Err(JournalError::Corrupt { file: named, .. }) => {
                    assert_eq!(&named, file, "{context}");
                }
                Err(e) => panic!("{context}: {e}"),
            }
        }
    }
}

/// Like [`is_honest`], for a truncated file. Promises at its end may be lost, which the reported
/// damage covers.
fn is_honest_about_segments(journal: &Journal, model: &Model, context: &str) {
    let found = journal.image();
    for (log, truth) in &model.image.logs {
        for (segment, truth) in &truth.segments {
            let Some(held) = found.logs.get(log).and_then(|l| l.segments.get(segment)) else {
                continue;
            };
            assert!(
                held.possible >= truth.certain,
                "{context}: {held:?} {truth:?}"
            );
            let (entries, _) = read_all(&journal.reader(), *log, *segment, held.first, 50_000);
            for entry in entries.iter().filter(|e| e.lsn <= truth.certain) {
                let expected = &model.entries[&(*log, *segment, entry.lsn)];
                assert_eq!(entry, expected, "{context}");
            }
        }
    }
}

/// If a promise and its repetition are damaged, the first start reports it and continues in a new
/// file, whose checkpoint lacks the promise. The second start finds no damage. It must still know
/// of the loss, or the node would repeat an older promise.
#[test]
fn a_journal_that_may_have_lost_promises_says_so_at_every_start() {
    let whole = SimDisk::new(1);
    let (mut journal, _) = opened(&whole);
    let log = ChannelId(1);
    let epoch = Epoch(7);
    journal.append(&[open_segment(1, 1, 1, 1)]).unwrap();
    journal
        .append(&[NodeRecord::Promise { log, epoch }])
        .unwrap();
    for lsn in 1..4 {
        journal.append(&[append(1, 1, lsn, b"entry")]).unwrap();
    }
    let file = journal.file_ends().into_keys().next().unwrap();
    drop(journal);
    let written = whole.bytes(&file).len() / 4096;
    let mut hits = 0;
    for block in 2..written - 1 {
        let damaged = |seed| {
            let disk = whole.image(seed);
            disk.damage(&file, |bytes| bytes[block * 4096..][..8192].fill(0xff));
            disk
        };
        let Ok((journal, found)) = open(&damaged(1)) else {
            continue;
        };
        let lost = found.damage.iter().any(|d| d.loss == Loss::Control);
        assert_eq!(journal.identity().may_lack_promises, lost);
        if !lost {
            continue;
        }
        hits += 1;
        // The start that finds the damage may be interrupted after any of its steps.
        for cut in 0..30 {
            let disk = damaged(cut);
            disk.fail_power_after(cut);
            drop(open(&disk));
            disk.cut_power();
            for start in 0..3 {
                let (journal, found) = opened(&disk);
                let context = format!("block {block}, cut after {cut}, start {start}");
                assert!(found.identity.may_lack_promises, "{context}");
                assert!(journal.identity().may_lack_promises, "{context}");
            }
            assert!(
                stored_identity(&disk, Path::new(DIR))
                    .unwrap()
                    .unwrap()
                    .may_lack_promises
            );
        }
    }
    assert!(hits > 0);
}

#[test]
fn a_lost_or_misdirected_write_is_found() {
    let mut hits = 0;
    for seed in 0..300 {
        let disk = SimDisk::new(seed);
        let (mut journal, _) = opened(&disk);
        let mut model = Model::default();
        let mut rng = StdRng::seed_from_u64(seed);
        let rate = match seed % 2 {
            0 => Faults {
                lost_write: 0.02,
                ..Faults::default()
            },
            _ => Faults {
                misdirected_write: 0.02,
                ..Faults::default()
            },
        };
        for _ in 0..20 {
            let records = model.random(&mut rng);
            disk.set_faults(rate);
            let outcome = journal.append(&records);
            disk.set_faults(Faults::default());
            outcome.unwrap();
            records.iter().for_each(|r| model.apply(r));
        }
        let report = journal.verify().unwrap();
        drop(journal);
        // Several faults together may destroy a record and its repetition. The damage report must
        // then say so, and everything that is read must be correct.
        match open(&disk) {
            Ok((journal, recovered)) => {
                let context = format!("seed {seed}: {:?}", recovered.damage);
                if report.damage.is_empty() {
                    check(&journal, &model, &context);
                    continue;
                }
                hits += 1;
                for (log, truth) in &model.image.logs {
                    for (segment, truth) in &truth.segments {
                        let (entries, _) =
                            read_all(&journal.reader(), *log, *segment, truth.first, 50_000);
                        for entry in entries.iter().filter(|e| e.lsn <= truth.certain) {
                            let expected = model.entries.get(&(*log, *segment, entry.lsn));
                            assert_eq!(Some(entry), expected, "{context}");
                        }
                    }
                }
            }
            Err(JournalError::Corrupt { .. } | JournalError::Missing { .. }) => hits += 1,
            Err(e) => panic!("seed {seed}: {e}"),
        }
    }
    assert!(hits > 50, "{hits}");
}

#[test]
fn a_gap_is_filled_from_other_log_nodes() {
    let sample = sample(6);
    let newest = sample
        .live
        .keys()
        .rfind(|f| f.extension().is_some_and(|e| e == "journal"));
    let newest = newest.unwrap();
    let end = sample.live[newest];
    let mut repaired = 0;
    for block in (2..end / 4096).rev() {
        let disk = sample.disk.image(1);
        disk.damage(newest, |bytes| {
            bytes[block as usize * 4096..][..4096].fill(0xff);
        });
        let Ok((mut journal, recovered)) = open(&disk) else {
            continue;
        };
        assert!(!recovered.damage.is_empty());
        for (log, image) in &recovered.image.logs {
            for (segment, held) in &image.segments {
                if held.end.is_some() {
                    continue;
                }
                // As a recovery does: appends everything after the last certain entry again.
                for lsn in held.certain.0 + 1..=held.possible.0 {
                    let Some(entry) = sample.model.entries.get(&(*log, *segment, Lsn(lsn))) else {
                        break;
                    };
                    repaired += 1;
                    let mut record = super::model::append(log.0, segment.0, lsn, b"");
                    if let NodeRecord::Append { entry: e, .. } = &mut record {
                        *e = entry.clone();
                    }
                    journal.append(&[record]).unwrap();
                }
                let (entries, _) = read_all(&journal.reader(), *log, *segment, held.first, 50_000);
                let expected = sample
                    .model
                    .entries
                    .range((*log, *segment, Lsn(0))..=(*log, *segment, Lsn(u64::MAX)));
                assert!(entries.iter().eq(expected.map(|(_, e)| e)));
            }
        }
        is_honest(&journal, &sample.model, "repaired");
    }
    assert!(repaired > 0);
    assert_eq!(newest.parent(), Some(Path::new(DIR)));
}

/// A crash may tear off the repetition of a promise. Unless it is written again, the next batch
/// takes its place. Damage to that batch would look like damage to a mere repetition, and a promise
/// in it would be lost silently.
#[test]
fn a_promise_whose_repetition_was_torn_gets_another() {
    let disk = SimDisk::new(1);
    let log = ChannelId(1);
    let promise = |epoch| NodeRecord::Promise {
        log,
        epoch: Epoch(epoch),
    };
    let (mut journal, _) = opened(&disk);
    journal.append(&[promise(5)]).unwrap();
    let (file, end) = journal.file_ends().pop_last().unwrap();
    drop(journal);
    disk.damage(&file, |bytes| bytes[end as usize - 4096..].fill(0));
    let (mut journal, recovered) = opened(&disk);
    assert_eq!(recovered.damage, []);
    assert_eq!(recovered.image.logs[&log].promise, Epoch(5));
    journal.append(&[promise(9)]).unwrap();
    let (_, end) = journal.file_ends().pop_last().unwrap();
    journal.close().unwrap();
    for block in 2..end as usize / 4096 {
        let disk = disk.image(1);
        disk.damage(&file, |bytes| bytes[block * 4096..][..4096].fill(0xff));
        let (_, recovered) = opened(&disk);
        assert_eq!(recovered.image.logs[&log].promise, Epoch(9), "{block}");
        assert!(!recovered.identity.may_lack_promises, "{block}");
    }
}

/// A promise and its repetition are written together, and for a moment nothing proves that they are
/// durable. If a node is killed at that moment and one sector is damaged, both look torn. The
/// promise must survive.
#[test]
fn a_promise_outlives_a_bad_sector_though_nothing_says_that_it_was_durable() {
    let log = ChannelId(1);
    let promise = |epoch| NodeRecord::Promise {
        log,
        epoch: Epoch(epoch),
    };
    let whole = SimDisk::new(1);
    let (mut journal, _) = opened(&whole);
    journal
        .append(&[open_segment(1, 1, 1, 1), promise(3)])
        .unwrap();
    let (file, begin) = journal.file_ends().pop_last().unwrap();
    // Larger than a batch, so that there are other batches between the damage and the promise.
    let large = vec![7; 9 << 10];
    let records = [append(1, 1, 1, &large), promise(4), append(1, 1, 2, &large)];
    journal.append(&records).unwrap();
    let (_, end) = journal.file_ends().pop_last().unwrap();
    drop(journal);
    for byte in (begin..end).step_by(4096).flat_map(|at| [at + 10, at + 70]) {
        let damaged = |seed| {
            let disk = whole.image(seed);
            disk.damage(&file, |bytes| bytes[byte as usize] ^= 1);
            disk
        };
        for cut in 0..40 {
            let disk = damaged(cut);
            // The start that saves the promise may be interrupted after any of its steps,
            // repeatedly.
            for after in [cut, cut / 2] {
                disk.fail_power_after(after);
                drop(open(&disk));
                disk.cut_power_keeping(0.5);
            }
            for start in 0..3 {
                let (_, recovered) = opened(&disk);
                let context = format!("byte {byte}, cut after {cut}, start {start}");
                assert_eq!(recovered.image.logs[&log].promise, Epoch(4), "{context}");
                assert_eq!(recovered.damage, [], "{context}");
                assert!(!recovered.identity.may_lack_promises, "{context}");
            }
        }
    }
}
