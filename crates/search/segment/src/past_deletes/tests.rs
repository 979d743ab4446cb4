//! A copy of a segment, made later, shows what the segment showed at an earlier time.

use holdfast_index::Cancel;
use holdfast_types::{DataType, FileRole, Lsn};
use proptest::prelude::*;

use super::*;
use crate::{
    Compression, QuerySpec, SealPlan, SegmentFiles,
    fixture::{ID, field, growing, ints_of, open, query_spec, rows, schema_of, vector},
};

const ROWS: i64 = 12;

fn file(files: &SegmentFiles, role: FileRole) -> SegmentFile {
    let file = files.files.iter().find(|file| file.role == role).unwrap();
    SegmentFile {
        role,
        name: file.name.clone(),
        bytes: file.bytes.clone(),
    }
}

/// Writes the first keys, then applies each delete or upsert two ticks after the one before. The
/// segment is sealed after `sealed` of them.
fn check(changes: &[(i64, bool)], sealed: usize, at: u64) {
    let schema = schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        vector(120, "v", DataType::FLOAT_VECTOR, 3),
    ]);
    let segment = growing(&schema, 1);
    let write = |keys: &[i64], now: u64| {
        let batch = rows(&schema, keys, now);
        segment.append(&batch, Timestamp(now), Lsn(now)).unwrap();
    };
    write(&(0..ROWS).collect::<Vec<_>>(), 2);
    let mut files = None;
    let mut later = Vec::new();
    for ((key, is_upsert), now) in changes.iter().zip((4_u64..).step_by(2)) {
        if later.is_empty() && files.is_none() && now / 2 > sealed as u64 + 1 {
            files = Some(segment.seal(Compression::Always, &Cancel::new()).unwrap());
        }
        let keys = PkList::Int(vec![*key]);
        segment.delete(&keys, Timestamp(now));
        if files.is_some() {
            later.push((Timestamp(now), keys));
        } else if *is_upsert {
            write(&[*key], now);
        }
    }
    let files = files.unwrap_or_else(|| segment.seal(Compression::Always, &Cancel::new()).unwrap());
    let query = |at| QuerySpec { at, ..query_spec() };
    let expect = segment
        .query(&query(Timestamp(at)), &Cancel::new())
        .unwrap();
    let expect = ints_of(&expect);

    let [keys, deletes, columns] =
        [FileRole::Keys, FileRole::Deletes, FileRole::Columns].map(|role| file(&files, role));
    let stored = StoredDeletes::open(&keys, &deletes).unwrap();
    let past = stored.at(&columns, &later, Timestamp::ZERO, Timestamp(at));
    let PastDeletes { file, rows } = past.unwrap();
    let mut copied = files;
    for entry in &mut copied.files {
        if entry.role == FileRole::Deletes {
            entry.bytes = file.clone();
        }
    }
    let copied = open(&schema, 2, copied);
    assert_eq!(copied.len() as u64 - rows, expect.len() as u64);
    for now in [Timestamp(at), Timestamp(at + 100), Timestamp::MAX] {
        if now >= copied.ts_range().1 {
            let found = copied.query(&query(now), &Cancel::new()).unwrap();
            assert_eq!(ints_of(&found), expect, "read at {now}, copied at {at}");
        }
    }
    if !stored.has_later_than(Timestamp(at)) && at >= copied.ts_range().1.0 {
        let reached = later.iter().any(|(_, keys)| stored.has_any(keys));
        assert!(reached || file == deletes.bytes, "nothing had changed");
    }
    // The rows that were visible, written from memory.
    let size = crate::SegmentSize {
        rows: u64::MAX,
        bytes: u64::MAX,
    };
    let visible = crate::SealedRows::VisibleAt(Timestamp(at));
    let fresh = SealPlan::new(&[&segment], visible, size, &Cancel::new()).unwrap();
    if expect.is_empty() {
        assert!(fresh.sizes().is_empty());
    } else {
        let fresh = open(
            &schema,
            3,
            fresh.write(0, Compression::Always, &Cancel::new()).unwrap(),
        );
        assert_eq!((fresh.len(), fresh.deleted()), (expect.len(), 0));
        let found = fresh.query(&query(Timestamp::MAX), &Cancel::new()).unwrap();
        assert_eq!(ints_of(&found), expect);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        rng_seed: proptest::test_runner::RngSeed::Fixed(20_261_222),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_copy_shows_what_was_visible_then(
        changes in prop::collection::vec((0..ROWS, any::<bool>()), 0..14),
        sealed in 0_usize..14,
        at in 1_u64..34,
    ) {
        check(&changes, sealed, at);
    }
}

#[test]
fn rows_from_before_a_truncation_are_gone() {
    let schema = schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        vector(120, "v", DataType::FLOAT_VECTOR, 3),
    ]);
    let segment = growing(&schema, 1);
    for now in [2, 4, 6] {
        let keys = [now as i64];
        let batch = rows(&schema, &keys, now);
        segment.append(&batch, Timestamp(now), Lsn(now)).unwrap();
    }
    let files = segment.seal(Compression::Always, &Cancel::new()).unwrap();
    let stored = StoredDeletes::open(
        &file(&files, FileRole::Keys),
        &file(&files, FileRole::Deletes),
    );
    let columns = file(&files, FileRole::Columns);
    let past = stored
        .unwrap()
        .at(&columns, &[], Timestamp(4), Timestamp(9));
    assert_eq!(past.unwrap().rows, 2);
}
