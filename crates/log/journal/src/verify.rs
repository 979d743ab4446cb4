//! Reads every meaningful byte of a journal and reports damage.

use std::{io, path::Path, sync::Arc};

use crate::{
    codec::Found,
    error::{Damage, JournalError, Loss, failed},
    file::JournalFile,
    file_index::{self, FileIndex},
    format::{BATCH_HEADER_LEN, BLOCK, BatchHeader, Kind},
    identity::{self, IdentityFile},
    reader::Shared,
    recover::{Records, describe},
    scan::{Item, padding, walk},
};

/// What was checked, and the damage found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Files read.
    pub files: u64,
    /// Intact batches.
    pub batches: u64,
    /// Intact records.
    pub records: u64,
    /// Bytes up to the end of each file's contents.
    pub bytes: u64,
    /// All damage that was found.
    pub damage: Vec<Damage>,
}

pub(crate) fn verify(shared: &Shared, identity: &IdentityFile) -> Result<Report, JournalError> {
    let mut report = Report::default();
    let path = shared.dir.join(identity::NAME);
    for (at, problem) in (0..).zip(identity.problems(&path)?) {
        if let Some(problem) = problem {
            report.damage.push(Damage {
                file: path.clone(),
                offset: at * BLOCK,
                bytes: BLOCK,
                problem: format!("a copy of the identity: {problem}"),
                loss: Loss::Nothing,
            });
        }
    }
    // References to the files keep them from being recycled during the check.
    let (files, tail): (Vec<Arc<JournalFile>>, _) = {
        let state = shared.state();
        let files = state.files.values().map(|f| Arc::clone(&f.file));
        (files.collect(), state.tail)
    };
    for (at, file) in files.iter().enumerate() {
        let next = files.get(at + 1);
        let adjacent = next.filter(|n| n.header.file_seq == file.header.file_seq + 1);
        let mut next_seq = match next {
            None => Some(tail.seq),
            Some(_) => adjacent.map(|n| n.header.first_seq),
        };
        if next.is_some() {
            let next_seq_by_index = verify_index(shared, file, &mut report)?;
            next_seq = next_seq.or(next_seq_by_index);
        }
        verify_file(file, next_seq, &mut report)?;
    }
    Ok(report)
}

/// Checks an index file and returns the sequence number that it records for the next file's first
/// batch.
fn verify_index(
    shared: &Shared,
    file: &JournalFile,
    report: &mut Report,
) -> Result<Option<u64>, JournalError> {
    let seq = file.header.file_seq;
    let path = shared.dir.join(file_index::name(seq));
    let (problem, bytes) = match FileIndex::read(&*shared.disk, &shared.dir, seq, file.seed) {
        Ok(Ok(file_index)) => return Ok(Some(file_index.next_seq)),
        Ok(Err(problem)) => (problem, u64::MAX),
        // The next start rebuilds a missing index.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(failed("read", &path)(e)),
    };
    report.damage.push(Damage {
        file: path,
        offset: 0,
        bytes,
        problem: format!("the index of a journal file: {problem}"),
        loss: Loss::Nothing,
    });
    Ok(None)
}

fn verify_file(
    file: &JournalFile,
    next_seq: Option<u64>,
    report: &mut Report,
) -> Result<(), JournalError> {
    let io = |e| failed("read", &file.path)(e);
    report.files += 1;
    report.damage.extend(file.header_damage().map_err(io)?);
    let len = file.file.len().map_err(io)?;
    if len < file.header.capacity {
        report.damage.push(Damage {
            file: file.path.clone(),
            offset: len,
            bytes: file.header.capacity - len,
            problem: "cut short".to_owned(),
            loss: Loss::Nothing,
        });
    }
    let mut bad_padding = Vec::new();
    let mut batches = 0;
    let mut records = 0;
    let mut damage = Vec::new();
    let checkpoint_last = file.header.checkpoint_last;
    let end = walk(file, next_seq, &mut |item| {
        match item {
            Item::Batch(batch) => {
                batches += 1;
                records += u64::from(batch.header.records);
                if !padding_is_zero(file, batch.at, &batch.header).map_err(io)? {
                    bad_padding.push((batch.at, batch.header));
                }
                let all = Records::of(&batch.header, file.seed, batch.payload);
                let sound = all.into_iter().all(|r| matches!(r, Ok(Found::Record(_))));
                if !sound {
                    let problem = "a record that was never intact";
                    damage.push(batch_damage(
                        &file.path,
                        batch.at,
                        &batch.header,
                        problem,
                        Loss::Entries,
                    ));
                }
            }
            Item::Damaged(bad) => {
                let loss = match bad.control {
                    _ if bad.last_seq <= checkpoint_last => Loss::Nothing,
                    _ if is_repeat(bad.readable.as_ref().map(|(header, _)| header)) => {
                        Loss::Nothing
                    }
                    Some(false) => Loss::Entries,
                    Some(true) | None => Loss::Control,
                };
                damage.push(describe(file, &bad, loss));
            }
        }
        Ok(())
    })?;
    report.bytes += end.at;
    report.batches += batches;
    report.records += records;
    report.damage.extend(damage);
    for (start, header) in bad_padding {
        let (offset, bytes) = padding(start, &header);
        report.damage.push(Damage {
            file: file.path.clone(),
            offset,
            bytes,
            problem: format!("padding of batch {} is not zero", header.seq),
            loss: Loss::Nothing,
        });
    }
    Ok(())
}

fn is_repeat(header: Option<&BatchHeader>) -> bool {
    header.is_some_and(|header| header.kind == Kind::Repeat)
}

fn batch_damage(
    path: &Path,
    offset: u64,
    header: &BatchHeader,
    problem: &str,
    loss: Loss,
) -> Damage {
    Damage {
        file: path.to_owned(),
        offset,
        bytes: BATCH_HEADER_LEN as u64 + u64::from(header.len),
        problem: problem.to_owned(),
        loss,
    }
}

fn padding_is_zero(file: &JournalFile, start: u64, header: &BatchHeader) -> io::Result<bool> {
    let (offset, len) = padding(start, header);
    let mut bytes = vec![0; usize::try_from(len).expect("less than a block")];
    file.file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes.iter().all(|&byte| byte == 0))
}
