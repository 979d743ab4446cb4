//! Sites whose rows and definitions are given by the test.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use arrow_array::{ArrayRef, Int64Array, ListArray, RecordBatch, StringArray, types::Float32Type};
use holdfast_types::PartitionId;

use super::*;

/// A key, a text and a vector.
type Row = (i64, Option<&'static str>, f32);

struct Given {
    name: &'static str,
    rows: Vec<Row>,
    /// Number of rows per segment.
    segment_rows: usize,
    definitions: Vec<(&'static str, u64)>,
    /// The hash of a user whose password keeps changing.
    busy: &'static AtomicU64,
}

fn site(name: &'static str, segment_rows: usize) -> Given {
    static BUSY: AtomicU64 = AtomicU64::new(0);
    Given {
        name,
        rows: (0..300).map(|key| (key, Some(""), 0.5)).collect(),
        segment_rows,
        definitions: vec![("user alice", 1), ("role reader", 2)],
        busy: &BUSY,
    }
}

fn batch(rows: &[Row]) -> RecordBatch {
    let keys = Int64Array::from_iter_values(rows.iter().map(|row| row.0));
    let texts: StringArray = rows.iter().map(|row| row.1).collect();
    let vectors = rows.iter().map(|row| Some([Some(1.0), Some(row.2)]));
    let vectors = ListArray::from_iter_primitive::<Float32Type, _, _>(vectors);
    let columns: [ArrayRef; 3] = [Arc::new(keys), Arc::new(texts), Arc::new(vectors)];
    RecordBatch::try_from_iter(["key", "text", "vector"].into_iter().zip(columns)).unwrap()
}

#[async_trait]
impl Site for Given {
    fn name(&self) -> &str {
        self.name
    }

    async fn answer(&self, question: VerifyRequest) -> Result<Value, Failure> {
        // Round-trip through JSON, as between real sites.
        match serde_json::from_str(&to_json(&question)?.to_string()).unwrap() {
            VerifyRequest::Now | VerifyRequest::Revision => to_json(&1_u64),
            VerifyRequest::Definitions => {
                let busy = ("user busy", self.busy.fetch_add(1, Ordering::Relaxed));
                let hashes = self.definitions.iter().copied().chain([busy]);
                to_json(&Definitions {
                    hashes: hashes.map(|(name, hash)| (name.to_owned(), hash)).collect(),
                    collections: [(7, "default.books".to_owned())].into(),
                })
            }
            VerifyRequest::Rows(RowsQuestion { listed, .. }) => {
                let mut digest = Digest::default();
                let redefined = 0;
                for rows in self.rows.chunks(self.segment_rows) {
                    digest.add(&batch(rows), PartitionId(1), None, &listed)?;
                }
                to_json(&Rows::Read { redefined, digest })
            }
        }
    }
}

async fn differences(change: impl FnOnce(&mut Given)) -> Vec<String> {
    let east = site("east", 300);
    let mut west = site("west", 7);
    change(&mut west);
    let verified = compare(&[&east, &west]).await.unwrap();
    assert_eq!((verified.collections, verified.rows), (1, 300));
    let found = verified.differences.iter();
    found.map(|it| format!("{} {}", it.what, it.how)).collect()
}

#[tokio::test(start_paused = true)]
async fn other_segments_and_a_definition_that_keeps_changing_are_no_difference() {
    assert_eq!(differences(|west| west.rows.reverse()).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rows_that_differ_are_named() {
    let found = differences(|west| {
        west.rows[3].2 = 0.25;
        west.rows[4].1 = None;
        west.rows[5].0 = 500;
        west.rows.push(west.rows[6]);
    });
    assert_eq!(
        found.await,
        [
            "the rows of default.books differ in at least 5 of their keys: east has 300 rows, west has 301",
            "row 3 of default.books differs between east and west",
            "row 4 of default.books differs between east and west",
            "row 5 of default.books is at east, but not at west",
            "row 500 of default.books is at west, but not at east",
            "row 6 of default.books differs between east and west",
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn users_and_roles_that_differ_are_named() {
    assert_eq!(
        differences(|west| west.definitions = vec![("user alice", 3)]).await,
        [
            "role reader is at east, but not at west",
            "user alice differs between east and west",
        ]
    );
}
