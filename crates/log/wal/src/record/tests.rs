//! Tests of the encoding of records.

use std::sync::Arc;

use arrow_array::{FixedSizeListArray, Float32Array, Int64Array, StringArray};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{DataType, Field, Schema};
use holdfast_crypto::FixedKeys;
use holdfast_types::FieldId;
use proptest::prelude::*;

use super::*;

fn rows(ids: &[i64]) -> RecordBatch {
    let item = Arc::new(Field::new("item", DataType::Float32, false));
    let schema = Schema::new(vec![
        Field::new("id", DataType::Int64, false)
            .with_metadata([("holdfast.field_id".to_owned(), "100".to_owned())]),
        Field::new("title", DataType::Utf8, true),
        Field::new("vector", DataType::FixedSizeList(item.clone(), 2), false),
    ]);
    let titles = ids.iter().map(|i| (i % 3 != 0).then(|| format!("t{i}")));
    let floats = ids.iter().flat_map(|&i| [i as f32, -(i as f32)]);
    RecordBatch::try_new(
        Arc::new(schema),
        vec![
            Arc::new(Int64Array::from(ids.to_vec())),
            Arc::new(titles.collect::<StringArray>()),
            Arc::new(FixedSizeListArray::new(
                item,
                2,
                Arc::new(Float32Array::from_iter_values(floats)),
                None,
            )),
        ],
    )
    .unwrap()
}

const TS: Timestamp = Timestamp(77);
const REQUEST: Option<(u64, u64)> = Some((0, 9));

fn encoded(rows: RecordBatch) -> EncodedRows {
    EncodedRows::encode(rows).unwrap()
}

fn parts() -> Vec<WritePart> {
    vec![
        WritePart {
            shard: 1,
            partition: PartitionId(3),
            rows: Some(encoded(rows(&[1, 2, 3]))),
            deletes: Some(PkList::Int(vec![1, 2, 3])),
            updates: None,
        },
        WritePart {
            shard: 2,
            partition: PartitionId(3),
            rows: None,
            deletes: Some(PkList::Str(vec!["a".into(), "".into()])),
            updates: None,
        },
    ]
}

fn payload(parts: &[WritePart]) -> Bytes {
    EncodedRecord::write(CollectionId(5), REQUEST, parts).with_timestamp(TS)
}

fn write(parts: Vec<WritePart>) -> Record {
    Record::Write(WriteRecord {
        receipt: None,
        dropped_namespace: None,
        ts: TS,
        collection: CollectionId(5),
        request: REQUEST,
        parts: parts.into_iter().map(WritePart::from).collect(),
    })
}

#[test]
fn every_kind_of_record_survives_the_round_trip() {
    assert_eq!(Record::decode(payload(&parts())).unwrap(), write(parts()));
    let ts = Timestamp(9);
    let collection = CollectionId(-1);
    for request in [None, Some(0), Some(u64::MAX)] {
        let truncation = EncodedRecord::truncate(collection, request).with_timestamp(ts);
        assert_eq!(
            Record::decode(truncation).unwrap(),
            Record::Truncate {
                ts,
                collection,
                request
            }
        );
    }
}

#[test]
fn an_import_keeps_its_bytes() {
    let import = ImportRecord {
        ts: TS,
        collection: CollectionId(5),
        request: REQUEST,
        parts: vec![ImportPart {
            shard: 1,
            partition: PartitionId(3),
            keys: PkList::Int(vec![7]),
            segments: vec![Bytes::from_static(b"s")],
            rows: Vec::new(),
        }],
    };
    let golden: &[u8] = b"\x2a\x26\x09\x4d\0\0\0\0\0\0\0\x10\x05\x18\x00\x20\x09\
        \x2a\x15\x08\x01\x10\x03\x1a\x0c\x0a\x0a\x0a\x08\x07\0\0\0\0\0\0\0\x22\x01s";
    let payload = EncodedRecord::import(&import).with_timestamp(TS);
    assert_eq!(payload, golden);
    assert_eq!(Record::decode(payload).unwrap(), Record::Import(import));
}

#[test]
fn the_drop_of_a_namespace_keeps_its_bytes() {
    let acme = Namespace::new("acme").unwrap();
    let golden: &[u8] = b"\x0a\x15\x09\x4d\0\0\0\0\0\0\0\x10\x05\x18\x00\x20\x09\x3a\x04acme";
    let record = EncodedRecord::write_with(CollectionId(5), REQUEST, None, Some(&acme), &[], None);
    let payload = record.with_timestamp(TS);
    assert_eq!(payload, golden);
    let decoded = Record::decode(payload).unwrap();
    assert_eq!(decoded.dropped_namespace(), Some(&acme));
}

#[test]
fn a_batch_without_rows_and_a_part_without_rows_stay_different() {
    let mut parts = parts();
    parts[0].rows = Some(encoded(rows(&[])));
    assert_eq!(
        Record::decode(payload(&parts)).unwrap(),
        write(parts.clone())
    );
}

#[test]
fn a_part_with_updates_is_read_back_and_counted() {
    let parts = vec![WritePart {
        shard: 1,
        partition: PartitionId(3),
        rows: None,
        deletes: None,
        updates: Some(encoded(rows(&[4, 5]))),
    }];
    assert_eq!(WriteCounts::of(&parts).updates, 2);
    assert_eq!(Record::decode(payload(&parts)).unwrap(), write(parts));
}

/// The length before the timestamp takes one byte in a short record and up to four in a long one.
#[test]
fn the_timestamp_gets_to_its_place_in_records_of_all_sizes() {
    for keys in [0, 1, 12, 13, 14, 15, 2_000, 2_050, 300_000] {
        let part = WritePart {
            shard: 0,
            partition: PartitionId(0),
            rows: None,
            deletes: Some(PkList::Int(vec![-1; keys])),
            updates: None,
        };
        let record = EncodedRecord::write(CollectionId(5), REQUEST, std::slice::from_ref(&part));
        let size = record.len();
        let bytes = record.with_timestamp(TS);
        assert_eq!(bytes.len(), size);
        assert_eq!(Record::decode(bytes).unwrap(), write(vec![part]));
    }
}

/// Records of release 0.1.0. Its servers and those of this version read and write the same logs
/// while a cluster is upgraded, so the bytes must stay the same in both directions.
#[test]
fn records_of_the_first_release_are_read_and_written_unchanged() {
    let rows: &[u8] = include_bytes!("../../testdata/released/rows.record");
    let deletes: &[u8] = include_bytes!("../../testdata/released/deletes.record");
    let end: &[u8] = include_bytes!("../../testdata/released/end-of-segments.record");
    for (released, changes) in [(rows, (1, 0)), (deletes, (0, 67)), (end, (0, 0))] {
        let Record::Write(record) = Record::decode(released.into()).unwrap() else {
            panic!("a write");
        };
        let parts: Vec<WritePart> = record
            .parts
            .into_iter()
            .map(|part| WritePart {
                shard: part.shard,
                partition: part.partition,
                rows: part.rows.map(encoded),
                deletes: part.deletes,
                updates: None,
            })
            .collect();
        let rows = parts.iter().flat_map(|part| &part.rows);
        let deletes = parts.iter().flat_map(|part| &part.deletes);
        let found = (
            rows.map(|rows| rows.num_rows()).sum::<usize>(),
            deletes.map(PkList::len).sum::<usize>(),
        );
        assert_eq!(found, changes);
        let again = EncodedRecord::write(record.collection, record.request, &parts);
        assert_eq!(again.with_timestamp(record.ts), released);
    }
}

#[test]
fn the_records_of_drops_change_nothing() {
    let ts = 9;
    let collection = 5;
    let partition = pb::DropPartition {
        ts,
        collection,
        partition: 4,
    };
    for body in [
        pb::record::Body::DropPartition(partition),
        pb::record::Body::DropCollection(pb::DropCollection { ts, collection }),
    ] {
        let bytes = pb::Record { body: Some(body) }.encode_to_vec();
        let record = Record::decode(bytes.into()).unwrap();
        assert_eq!((record.ts(), record.parts()), (Timestamp(ts), &[][..]));
    }
}

#[test]
fn rows_are_sent_on_as_they_came() {
    let sent = encoded(rows(&[4, 5]));
    let arrived = EncodedRows::decode(sent.bytes().clone()).unwrap();
    assert_eq!(arrived, sent);
    assert_eq!(arrived.bytes().as_ptr(), sent.bytes().as_ptr());
}

/// All columns of decoded rows lie in one allocation.
#[test]
fn decoded_rows_count_as_many_bytes_as_the_original_ones() {
    let ids: Vec<i64> = (0..1_000).collect();
    let original = rows(&ids);
    let decoded = encoded(original.clone()).into_bytes();
    let decoded = EncodedRows::decode(decoded).unwrap();
    let expect = rows_bytes(&original);
    let found = rows_bytes(&decoded);
    assert!(expect.abs_diff(found) < 256, "{found} instead of {expect}");
    assert!((20_000..30_000).contains(&expect), "{expect}");
}

#[test]
fn an_empty_message_and_a_cut_one_are_refused() {
    assert!(matches!(
        Record::decode(Bytes::new()),
        Err(RecordError::UnknownKind)
    ));
    let bytes = payload(&parts());
    for cut in 1..bytes.len() {
        assert!(Record::decode(bytes.slice(..cut)).is_err(), "cut at {cut}");
    }
}

#[test]
fn two_batches_in_one_part_are_refused() {
    let batch = rows(&[1]);
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema()).unwrap();
    writer.write(&batch).unwrap();
    writer.write(&batch).unwrap();
    let stream = Bytes::from(writer.into_inner().unwrap());
    assert!(matches!(
        decode_rows(0, stream.clone()),
        Err(RecordError::NotOneBatch {
            problem: "more than one batch",
            ..
        })
    ));
}

proptest! {
    #[test]
    fn damaged_bytes_never_panic(at in 0_usize..4_096, with in any::<u8>()) {
        let mut bytes = payload(&parts()).to_vec();
        let at = at % bytes.len();
        bytes[at] = with;
        // Without a checksum, damage within a value goes unnoticed. What matters is that decoding
        // returns.
        drop(Record::decode(bytes.into()));
    }

    #[test]
    fn foreign_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..512)) {
        drop(decode_rows(0, bytes.clone().into()));
        drop(Record::decode(bytes.into()));
    }
}

#[test]
fn a_receipt_has_these_bytes() {
    let receipt = Some(super::Receipt {
        fingerprint: 7,
        first_key: 8,
        found: 9,
    });
    let record = EncodedRecord::write_with(CollectionId(5), REQUEST, receipt, None, &[], None);
    let bytes = record.with_timestamp(TS);
    assert!(bytes.ends_with(&[0x32, 13, 9, 7, 0, 0, 0, 0, 0, 0, 0, 0x10, 8, 0x18, 9]));
    assert!(matches!(Record::decode(bytes), Ok(Record::Write(it)) if it.receipt == receipt));
}

fn decrypt(payload: &Bytes) -> Result<Record, RecordError> {
    let record = EncryptedRecord::parse(payload)?.ok_or(RecordError::UnknownKind)?;
    record.decrypt(&FixedKeys::data_key(1))
}

#[test]
fn an_encrypted_record_hides_its_rows_and_notices_any_change() {
    let plain = EncodedRecord::write(CollectionId(5), REQUEST, &parts());
    let encrypted = plain.encrypted(Some(&FixedKeys::data_key(1)), FieldId(103));
    let payload = encrypted.with_timestamp(TS);
    assert!(!payload.windows(5).any(|bytes| bytes == b"title"));
    let decoded: holdfast_proto::persisted::record::Record =
        prost::Message::decode(payload.clone()).unwrap();
    assert_eq!(prost::Message::encode_to_vec(&decoded), payload);
    assert!(Record::decode(payload.clone()).is_err());
    assert_eq!(Record::timestamp_of(payload.clone()).unwrap(), TS);
    let outside = EncryptedRecord::parse(&payload).unwrap().unwrap();
    let counts = WriteCounts {
        rows: 3,
        deletes: 2,
        updates: 0,
    };
    assert_eq!((outside.counts(), outside.shards().count()), (counts, 2));
    assert_eq!(decrypt(&payload).unwrap(), write(parts()));
    for at in 0..payload.len() {
        let mut changed = payload.to_vec();
        changed[at] ^= 1;
        assert!(decrypt(&changed.into()).is_err(), "byte {at}");
    }
}

#[test]
fn a_stored_encrypted_record_is_read() {
    let golden = Bytes::from_static(include_bytes!("encrypted.golden"));
    let receipt = Receipt {
        fingerprint: 6,
        first_key: 7,
        found: 8,
    };
    let plain = EncodedRecord::write_with(
        CollectionId(5),
        REQUEST,
        Some(receipt),
        None,
        &parts()[1..],
        None,
    );
    let expect = Record::decode(plain.with_timestamp(TS)).unwrap();
    assert_eq!(decrypt(&golden).unwrap(), expect);
    let kept = EncryptedRecord::parse(&golden).unwrap().unwrap().receipt();
    assert_eq!(
        kept.unwrap().decrypt(&FixedKeys::data_key(1)).unwrap(),
        receipt
    );
}
