//! A segment that is read by ranges answers as the whole one does.

use std::{
    any::Any,
    collections::HashSet,
    fmt::Debug,
    ops::Bound,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use holdfast_index::{FileBlock, IvfParams, RangedFile};
use holdfast_types::VectorType;
use parking_lot::Mutex;

use super::*;
use crate::{Compression, SearchSpec, fixture::query_vector};

mod compressed;
mod lists;
mod namespaces;
mod same_hits;

/// A file that has only the blocks that were fetched.
#[derive(Debug)]
struct Remote {
    name: String,
    bytes: Bytes,
    cached: Mutex<HashSet<FileBlock>>,
}

impl RangedFile for Remote {
    fn name(&self) -> &str {
        &self.name
    }

    fn size(&self) -> usize {
        self.bytes.len()
    }

    fn read(&self, block: FileBlock, at: usize, out: &mut [u8]) -> bool {
        let is_cached = self.cached.lock().contains(&block);
        if is_cached {
            out.copy_from_slice(&self.bytes[block.offset..][..block.len][at..][..out.len()]);
        }
        is_cached
    }
}

fn remote(name: &str, bytes: &Bytes) -> Arc<dyn RangedFile> {
    Arc::new(Remote {
        name: name.to_owned(),
        bytes: bytes.clone(),
        cached: Mutex::default(),
    })
}

fn as_remote(file: &Arc<dyn RangedFile>) -> &Remote {
    (&**file as &dyn Any).downcast_ref().unwrap()
}

/// The result of a read that begins with an empty cache, the number of its rounds, and the bytes
/// that were fetched.
fn cold<T>(read: impl Fn() -> Result<T, SegmentError>) -> (Result<T, SegmentError>, usize, usize) {
    let mut fetched = Vec::new();
    let mut rounds = 0;
    let result = loop {
        let missing = match read() {
            Err(SegmentError::Missing(missing)) => missing,
            result => break result,
        };
        let before = fetched.len();
        for (file, block) in missing.0 {
            let remote = as_remote(&file);
            let found = crc32c::crc32c(&remote.bytes[block.offset..][..block.len]);
            assert_eq!(block.crc32c.unwrap_or(found), found, "{block:?}");
            let is_new = remote.cached.lock().insert(block);
            fetched.extend(is_new.then_some((file, block.len)));
        }
        assert!(fetched.len() > before, "only cached blocks were asked for");
        rounds += 1;
    };
    for (file, _) in &fetched {
        as_remote(file).cached.lock().clear();
    }
    (result, rounds, fetched.iter().map(|(_, len)| len).sum())
}

/// The same segment, opened both whole and by ranges.
struct Pair {
    whole: SealedSegment,
    ranged: SealedSegment,
    /// Number of fetch rounds of the last read.
    rounds: AtomicUsize,
    bytes: AtomicUsize,
}

impl Pair {
    /// With an IVF index over the field `v`, if there are parameters.
    fn new(schema: &Arc<CollectionSchema>, files: &SegmentFiles, lists: Option<IvfParams>) -> Self {
        let id = SegmentId(1);
        let partition = PartitionId(1);
        let metric = Metric::L2;
        let whole = SealedSegment::open(id, partition, schema.clone(), files.files.clone(), vec![]);
        let mut whole = whole.unwrap();
        let columns = files.files.iter().find(|f| f.role == FileRole::Columns);
        let mut ranged = RangedFiles {
            columns: remote("columns", &columns.unwrap().bytes),
            vectors: Vec::new(),
            indexes: Vec::new(),
        };
        let mut local = Vec::new();
        for file in &files.files {
            match file.role {
                FileRole::Vector(id) => ranged.vectors.push((id, remote(&file.name, &file.bytes))),
                FileRole::Keys if schema.has_namespaces() => {}
                FileRole::Keys | FileRole::Deletes | FileRole::Namespaces | FileRole::Updates => {
                    local.push(file.clone());
                }
                FileRole::Columns | FileRole::Centroids => {}
            }
        }
        if let Some(params) = lists {
            let index = IndexId(1);
            let field = schema.field("v").unwrap().id;
            let build = IndexBuild::Ivf { metric, params };
            let options = Default::default();
            let bytes = build_index(&whole, field, &build, &options, &Cancel::new()).unwrap();
            let name = "lists".to_owned();
            let file = remote("lists", &bytes);
            ranged.indexes.push(RangedIndex {
                index,
                field,
                metric,
                file,
            });
            let file = IndexFile {
                index,
                field,
                build,
                name,
                bytes,
            };
            whole = whole.with_index(file).unwrap();
        }
        let (heads, rounds, _) = cold(|| ranged.heads(schema, whole.len()));
        assert!(rounds <= 3, "{rounds}");
        let heads = (heads.unwrap(), whole.stats().clone());
        let ranged =
            SealedSegment::open_by_ranges(id, partition, schema.clone(), local, vec![], heads);
        Self {
            whole,
            ranged: ranged.unwrap(),
            rounds: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
        }
    }

    /// Runs `read` on both segments, checks that the results are equal, and returns the result.
    #[track_caller]
    fn same<T: PartialEq + Debug>(
        &self,
        read: impl Fn(&SealedSegment, &Cancel) -> Result<T, SegmentError>,
    ) -> T {
        let (found, rounds, bytes) = cold(|| read(&self.ranged, &Cancel::new()));
        self.rounds.store(rounds, Relaxed);
        self.bytes.store(bytes, Relaxed);
        let expected = read(&self.whole, &Cancel::new()).unwrap();
        assert_eq!(found.unwrap(), expected);
        expected
    }

    fn delete(&self, keys: &PkList, ts: u64) {
        self.whole.delete(keys, Timestamp(ts));
        self.ranged.delete(keys, Timestamp(ts));
    }
}

/// Searches in two steps, candidates and then rescoring, like a search over many segments.
fn in_steps(
    segment: &SealedSegment,
    spec: &SearchSpec,
    cancel: &Cancel,
) -> Result<Vec<Vec<Hit>>, SegmentError> {
    let mut found = Vec::new();
    for part in segment.parts_of_search(spec, 100_000) {
        found.push(segment.search_part(spec, part, cancel)?);
    }
    if found.is_empty() {
        found.push(segment.candidates(
            spec,
            segment.len(),
            &crate::Bounds::NONE,
            &|_| (),
            cancel,
        )?);
    }
    let mut parts: Vec<_> = found.iter_mut().map(|found| (segment, found)).collect();
    best_of_candidates(&mut parts, spec, &|_| (), cancel)
}

#[test]
fn values_of_every_type_are_fetched_filtered_and_searched() {
    for key_type in [DataType::Int64, DataType::VarChar] {
        let schema = every_type(key_type);
        let pair = Pair::new(&schema, &sealed_files(&schema, &descending(1_500), 4), None);
        let fields: Vec<FieldId> = schema.fields.iter().map(|field| field.id).collect();
        let scattered = [1_499, 0, 7, 8, 9, 7, 700, 63, 64].map(RowIdx);
        let every: Vec<RowIdx> = (0..1_500).map(RowIdx).collect();
        for rows in [&scattered[..], &every[..], &[]] {
            pair.same(|segment, _| segment.fetch(rows, &fields, Timestamp::MAX));
            assert!(pair.rounds.load(Relaxed) <= 3);
        }
        for filter in [
            "flag and i8 > 0",
            "i32 is null or f64 < 0",
            "text like '%1%' or array_length(ints) > 1",
            "texts is not null and v16 is null",
            "doc is not null",
        ] {
            let mut spec = query_spec();
            (spec.filter, spec.fields) = (Some(predicate(&schema, filter)), fields.clone());
            let found = pair.same(|segment, cancel| segment.query(&spec, cancel));
            assert!(!found.is_empty(), "{filter}");
        }
        for field in schema.vectors() {
            let metric = if field.data_type.vector() == Some(VectorType::Binary) {
                Metric::Hamming
            } else {
                Metric::Ip
            };
            let spec = search_spec(field, metric, 7);
            pair.same(|segment, cancel| segment.search(&spec, cancel));
        }
    }
}

#[test]
fn deletes_expiry_and_limits_count_in_every_chunk() {
    let schema = dense();
    // Timestamps are 10 for the first 700 keys, 11 for the next, and so on.
    let keys: Vec<i64> = (0..66_000).collect();
    let pair = Pair::new(&schema, &sealed_files(&schema, &keys, 2), None);
    // After all rows, before all, and after only some.
    pair.delete(&PkList::Int(vec![1, 65_535, 65_536]), 500);
    pair.delete(&PkList::Int(vec![2, 65_540]), 5);
    pair.delete(&PkList::Int(vec![3, 699, 700, 65_541]), 11);
    let mut spec = query_spec();
    assert_eq!(pair.same(|s, cancel| s.count(&spec, cancel)), 66_000 - 5);
    pair.same(|s, cancel| s.count(&spec, cancel));
    assert_eq!(pair.bytes.load(Relaxed), 0);

    spec.fields = schema.fields.iter().map(|field| field.id).collect();
    spec.after = Some(Pk::Int(65_500));
    spec.limit = Some(100);
    for (at, ttl_before) in [(499, None), (500, Some(Timestamp(20).into())), (103, None)] {
        spec.at = Timestamp(at);
        spec.ttl_before = ttl_before;
        for filter in [None, Some(predicate(&schema, "n % 2 == 0"))] {
            spec.filter = filter;
            assert!(!pair.same(|s, cancel| s.query(&spec, cancel)).is_empty());
            pair.same(|s, cancel| s.count(&spec, cancel));
        }
    }
    let mut spec = query_spec();
    let keys = vec![65_999, 3, 4];
    spec.keys = Some(PkList::Int(keys));
    spec.fields = vec![FieldId(120)];
    let found = pair.same(|s, cancel| s.query(&spec, cancel));
    assert_eq!(ints_of(&found), [4, 65_999]);
    // A block of timestamps and one or two of vectors for each row.
    assert!(pair.bytes.load(Relaxed) <= 6 << 16);
}

#[test]
fn an_ivf_index_is_searched_by_its_lists() {
    let schema = dense();
    let v = schema.field("v").unwrap();
    let n = schema.field("n").unwrap();
    let files = sealed_files(&schema, &descending(9_000), 3);
    for refine in [false, true] {
        let nlist = Some(64);
        let pair = Pair::new(&schema, &files, Some(IvfParams { nlist, refine }));
        pair.delete(&PkList::Int((0..9_000).step_by(7).collect()), 50);
        let mut plain = search_spec(v, Metric::L2, 10);
        plain.queries = (0..3).map(|seed| query_vector(v, seed)).collect();
        let hits = pair.same(|s, cancel| in_steps(s, &plain, cancel));
        assert!(pair.rounds.load(Relaxed) <= 8);
        let (_, work) = pair.whole.search_explained(&plain, &Cancel::new()).unwrap();
        assert_eq!(work.method, crate::Method::IvfLists);

        let changed = |change: &dyn Fn(&mut SearchSpec)| {
            let mut spec = plain.clone();
            change(&mut spec);
            spec
        };
        let filter = |text| changed(&|spec| spec.filter = Some(predicate(&schema, text)));
        for spec in [
            filter("n % 2 == 0"),
            filter("id % 20 == 0"),
            filter("id < 50"),
            changed(&|spec| spec.top_k = 300),
            changed(&|spec| spec.params.exact = true),
            changed(&|spec| spec.params.nprobe = Some(1)),
            changed(&|spec| spec.at = Timestamp(15)),
            // The next page of an iterator.
            changed(&|spec| spec.within.from = Bound::Excluded(hits[0][9].distance)),
        ] {
            assert!(!pair.same(|s, cancel| in_steps(s, &spec, cancel))[0].is_empty());
        }
        plain.group_by = Some(GroupBy::new(FieldAccess::column(n), 2, true));
        pair.same(|s, cancel| s.search(&plain, cancel));
    }
}

#[test]
fn damage_to_a_footer_is_refused() {
    let schema = dense();
    let files = sealed_files(&schema, &descending(100), 1).files;
    let good = files.iter().find(|f| f.role == FileRole::Columns);
    let good = &good.unwrap().bytes;
    let heads = |bytes: &Bytes, rows| {
        let files = RangedFiles {
            columns: remote("columns", bytes),
            vectors: Vec::new(),
            indexes: Vec::new(),
        };
        cold(|| files.heads(&schema, rows)).0
    };
    heads(good, 100).unwrap();
    assert!(matches!(heads(good, 99), Err(SegmentError::Damaged(_))));
    for at in good.len() - 400..good.len() {
        let mut bad = good.to_vec();
        bad[at] ^= 0x10;
        let refused = heads(&bad.into(), 100);
        assert!(matches!(refused, Err(SegmentError::Damaged(_))), "{at}");
    }
}

#[test]
fn a_read_fetches_only_the_keys_that_it_names_until_it_has_a_dictionary() {
    const ROWS: i64 = 5_000;
    // This key is also the mark by which a reader finds the checksums in the footer.
    const KEY: &str = ";tail-crc32c=";
    let schema = schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        field(101, "j", DataType::Json),
    ]);
    let document = |row| {
        format!(
            r#"{{"text":"{row:0500}","{KEY}":{},"own{row}":1}}"#,
            row % 10
        )
    };
    let arrays: Vec<arrow_array::ArrayRef> = vec![
        Arc::new(arrow_array::Int64Array::from_iter_values(0..ROWS)),
        Arc::new(arrow_array::StringArray::from_iter_values(
            (0..ROWS).map(document),
        )),
    ];
    let batch = RecordBatch::try_new(holdfast_types::columns::row_schema(&schema), arrays).unwrap();
    let segment = growing(&schema, 1);
    segment.append(&batch, Timestamp(1), Lsn(1)).unwrap();
    let pair = Pair::new(
        &schema,
        &segment.seal(Compression::Off, &Cancel::new()).unwrap(),
        None,
    );
    let count = |segment: &SealedSegment, key: &str, value: i64| {
        let filter = Some(predicate(&schema, &format!("j['{key}'] == {value}")));
        segment.count(
            &QuerySpec {
                filter,
                ..query_spec()
            },
            &Cancel::new(),
        )
    };

    assert_eq!(pair.same(|segment, _| count(segment, "own7", 1)), 1);
    let all_documents = pair.bytes.load(Relaxed);
    let path = holdfast_expr::parse_json_path(&format!("j['{KEY}']"), &schema).unwrap();
    let inputs = [crate::Input::JsonPath(path)];
    let rows: Vec<RowIdx> = (0..ROWS as u32).step_by(3).map(RowIdx).collect();
    pair.same(|segment, _| {
        let batch = segment.fetch_for(&rows, &[inputs[0].field()], &inputs, Timestamp::MAX)?;
        Ok(format!(
            "{:?}",
            crate::InputValues::of_batch(&inputs[0], &batch)?
        ))
    });
    assert!((1..all_documents / 15).contains(&pair.bytes.load(Relaxed)));
    let twice = |segment: &SealedSegment| Ok(count(segment, KEY, 1)? + count(segment, KEY, 2)?);
    assert_eq!(pair.same(|segment, _| twice(segment)), 1_000);
    assert!((1..all_documents / 15).contains(&pair.bytes.load(Relaxed)));
    assert_eq!(pair.same(|segment, _| count(segment, KEY, 3)), 500);
    assert_eq!(pair.bytes.load(Relaxed), 0);
}
