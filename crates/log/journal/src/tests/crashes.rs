//! Power failures after each operation of a workload. Any part of what was not synced may survive.

use holdfast_disk::SimDisk;
use holdfast_types::{ChannelId, Epoch};
use holdfast_wal_protocol::{NodeImage, NodeRecord};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::model::{Model, append, check, open, open_segment, opened, used};
use crate::{AppendError, Journal};

/// Runs a workload until it is over or the disk fails. `model` gets all acknowledged records.
/// Returns the records whose outcome is unknown.
fn run(disk: &SimDisk, seed: u64, steps: u32, model: &mut Model) -> Vec<NodeRecord> {
    let mut rng = StdRng::seed_from_u64(seed);
    let Ok((mut journal, _)) = open(disk) else {
        return Vec::new();
    };
    for _ in 0..steps {
        if rng.random_bool(0.1) && journal.prepare().is_err() {
            return Vec::new();
        }
        let records = model.random(&mut rng);
        match journal.append(&records) {
            Ok(()) => records.iter().for_each(|r| model.apply(r)),
            Err(AppendError::Unknown(_)) => return records,
            Err(AppendError::ReadOnly) => return Vec::new(),
            Err(e) => panic!("{e}"),
        }
    }
    Vec::new()
}

/// Opens the journal after a crash. It must hold everything that was acknowledged. Of the records
/// with unknown outcome it may hold the first ones, and any promises.
pub(super) fn reopen_and_check(
    disk: &SimDisk,
    model: &mut Model,
    unknown: &[NodeRecord],
    context: &str,
) -> Journal {
    let (journal, recovered) = opened(disk);
    assert_eq!(
        recovered.damage,
        [],
        "{context}: a crash must not look like damage"
    );
    let found = used(&recovered.image);
    let promises = unknown.iter().filter_map(|record| match record {
        NodeRecord::Promise { log, epoch } => Some((*log, *epoch)),
        _ => None,
    });
    let kept = |(log, epoch): &(ChannelId, Epoch)| {
        let found = found.logs.get(log);
        found.is_some_and(|log| log.promise == *epoch)
    };
    let kept: Vec<_> = promises.filter(kept).collect();
    let with_promises = |image: &NodeImage| {
        let mut image = image.clone();
        for (log, epoch) in &kept {
            let promise = &mut image.logs.entry(*log).or_default().promise;
            *promise = (*promise).max(*epoch);
        }
        image
    };
    let mut records = unknown.iter();
    while used(&with_promises(&model.image)) != found {
        let next = records.next();
        let next = next.unwrap_or_else(|| {
            panic!(
                "{context}: not what was acknowledged: {found:?}\n{:?}",
                model.image
            )
        });
        model.apply(next);
    }
    model.image = with_promises(&model.image);
    check(&journal, model, context);
    journal
}

#[test]
fn the_power_may_fail_after_any_operation() {
    const STEPS: u32 = 60;
    for workload in 0..3 {
        let disk = SimDisk::new(workload);
        let mut whole = Model::default();
        run(&disk, workload, STEPS, &mut whole);
        let operations = disk.operations();
        assert!(operations > 150, "{operations}");
        for cut in 0..=operations {
            // Of the unsynced sectors none, all, or random ones survive.
            for kept in [0.0, 1.0, 0.3, 0.7] {
                let context = format!("workload {workload}, cut after {cut}, kept {kept}");
                let disk = SimDisk::new(cut ^ 0x5eed);
                disk.fail_power_after(cut);
                let mut model = Model::default();
                let unknown = run(&disk, workload, STEPS, &mut model);
                disk.cut_power_keeping(kept);
                // The next start may be interrupted as well.
                for again in [3, 11] {
                    disk.fail_power_after(again);
                    drop(open(&disk));
                    disk.cut_power_keeping(kept);
                }
                let mut journal = reopen_and_check(&disk, &mut model, &unknown, &context);
                let mut rng = StdRng::seed_from_u64(cut);
                for _ in 0..3 {
                    let records = model.random(&mut rng);
                    journal.append(&records).unwrap();
                    records.iter().for_each(|r| model.apply(r));
                }
                disk.cut_power_keeping(0.0);
                drop(reopen_and_check(&disk, &mut model, &[], &context));
            }
        }
    }
}

/// The power may fail during two starts in a row. If each tore a different copy of the identity,
/// the disk would be lost for good.
#[test]
fn starts_may_be_interrupted_repeatedly() {
    for seed in 0..20 {
        for (first, second) in (0..6).flat_map(|a| (0..6).map(move |b| (a, b))) {
            let disk = SimDisk::new(seed);
            drop(opened(&disk));
            for cut in [first, second] {
                disk.fail_power_after(cut);
                drop(open(&disk));
                disk.cut_power_keeping(0.5);
            }
            let (_, recovered) = opened(&disk);
            let context = format!("seed {seed}, cut after {first}, then after {second}");
            assert_eq!(recovered.damage, [], "{context}");
        }
    }
}

/// A start must sync what a killed process wrote before it writes the mark that calls this durable.
/// If the power fails and only the mark survives, the crash looks like damage.
#[test]
fn the_power_may_fail_while_a_killed_process_is_started_again() {
    let disk = SimDisk::new(1);
    run(&disk, 1, 8, &mut Model::default());
    for kill in 0..=disk.operations() {
        for cut in 0..16 {
            let context = format!("killed after {kill}, power cut after {cut}");
            let disk = SimDisk::new(kill * 100 + cut);
            disk.fail_power_after(kill);
            let mut model = Model::default();
            let unknown = run(&disk, 1, 8, &mut model);
            disk.restart_process();
            disk.fail_power_after(cut);
            drop(open(&disk));
            disk.cut_power_keeping(0.5);
            drop(reopen_and_check(&disk, &mut model, &unknown, &context));
        }
    }
}

/// The batches of a group are written and synced together, so any part of each may survive.
#[test]
fn the_power_may_fail_in_the_middle_of_a_large_group() {
    let entries = |from: u64| -> Vec<NodeRecord> {
        let payload = |lsn: u64| vec![lsn as u8; 11_000];
        (from..from + 100)
            .map(|lsn| append(1, 1, lsn, &payload(lsn)))
            .collect()
    };
    let start = SimDisk::new(1);
    let mut model = Model::default();
    let (mut journal, _) = opened(&start);
    for group in [vec![open_segment(1, 1, 1, 1)], entries(1)] {
        journal.append(&group).unwrap();
        group.iter().for_each(|record| model.apply(record));
    }
    check(&journal, &model, "written");
    drop(journal);
    let mut failed = 0;
    for cut in 0.. {
        // Each operation is the last one in several power cuts, which preserve different blocks.
        let operations = cut / 8;
        let seed = cut;
        let disk = start.image(seed);
        let (mut journal, _) = opened(&disk);
        disk.fail_power_after(operations);
        let outcome = journal.append(&entries(101));
        drop(journal);
        if outcome.is_ok() {
            break;
        }
        failed += 1;
        disk.cut_power();
        let context = format!("after {operations}, seed {seed}");
        reopen_and_check(&disk, &mut model.clone(), &entries(101), &context);
    }
    assert!(failed > 16, "{failed}");
}
