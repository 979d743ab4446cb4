//! The hits of a search do not depend on which segments are searched together, on their order, on how they
//! are read, on memory, or on other searches.

use arrow_array::{FixedSizeListArray, Float32Array};
use arrow_schema::{DataType as Arrow, Field};
use holdfast_index::QueryVector;

use super::*;
use crate::{
    Bounds, Candidates, FilterMethod,
    fixture::{floats, spare},
    merge_hit_lists,
    sealed::tests::planned::index,
};

const DIM: usize = 64;
const V: FieldId = FieldId(120);
const ROWS: i64 = 4_200;
const SEARCHES: u64 = 120;
const QUERIES: usize = 3;

fn schema() -> Arc<CollectionSchema> {
    schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        field(101, "n", DataType::Int64),
        field(102, "text", DataType::VarChar),
        field(103, "doc", DataType::Json),
        vector(V.0, "v", DataType::FLOAT_VECTOR, DIM as u32),
    ])
}

/// A random vector. Some have one large value, which the codes of a graph clip.
fn vector_of(key: i64) -> Vec<f32> {
    let mut values = floats(3, key, 1, DIM);
    if number(3, key, 2).is_multiple_of(20) {
        values[number(3, key, 3) as usize % DIM] *= 3.0;
    }
    values
}

fn files(id: i64) -> SegmentFiles {
    let schema = schema();
    let keys = Vec::from_iter(id * ROWS..(id + 1) * ROWS);
    let batch = rows(&schema, &keys, 5);
    let values = Float32Array::from_iter_values(keys.iter().flat_map(|key| vector_of(*key)));
    let item = Arc::new(Field::new("item", Arrow::Float32, false));
    let mut columns = batch.columns().to_vec();
    columns[4] = Arc::new(FixedSizeListArray::new(
        item,
        DIM as i32,
        Arc::new(values),
        None,
    ));
    let batch = RecordBatch::try_new(batch.schema(), columns).unwrap();
    let segment = growing(&schema, id);
    segment.append(&batch, Timestamp(10), Lsn(1)).unwrap();
    segment.seal(Compression::Off, &Cancel::new()).unwrap()
}

/// Two copies each of segments with a graph, with IVF lists and without an index. The second copy is read by
/// ranges where that is possible, and has a delete that is later than all searches.
fn segments() -> Vec<[SealedSegment; 2]> {
    let schema = schema();
    let graph = |id| {
        let files = files(id);
        let build = IndexBuild::Hnsw {
            metric: Metric::L2,
            params: HnswParams {
                m: 8,
                ef_construction: 32,
            },
            layout: HnswLayout::Compact,
        };
        let file = index(&open(&schema, id, files.clone()), 1, V, build);
        [(); 2].map(|()| {
            open(&schema, id, files.clone())
                .with_index(file.clone())
                .unwrap()
        })
    };
    let pair = |id, lists| {
        let pair = Pair::new(&schema, &files(id), lists);
        [pair.whole, pair.ranged]
    };
    let lists = Some(IvfParams::default());
    let segments = vec![
        graph(0),
        graph(1),
        pair(2, lists),
        pair(3, lists),
        pair(4, None),
        pair(5, None),
    ];
    for (id, [_, second]) in (0..).zip(&segments) {
        second.delete(&PkList::Int(vec![id * ROWS]), Timestamp(u64::MAX));
    }
    segments
}

/// Chooses by a seed.
fn pick<T: Copy>(seed: u64, salt: u64, among: &[T]) -> T {
    among[number(seed, 0, salt) as usize % among.len()]
}

fn search_of(seed: u64) -> SearchSpec {
    let schema = schema();
    let v = schema.field("v").unwrap();
    let mut spec = search_spec(v, Metric::L2, pick(seed, 1, &[1, 10, 10, 40]));
    spec.at = Timestamp(100);
    let query = |at| QueryVector::F32(floats(seed, at as i64, 7, DIM));
    spec.queries = (0..QUERIES).map(query).collect();
    spec.params.recall = Some(pick(seed, 2, &[0.7, 0.9, 0.98]));
    spec.params.ef = pick(seed, 3, &[None, None, None, Some(12)]);
    let filters = [
        "",
        "",
        "",
        "n < 5",
        "n >= 0",
        "doc['a'] != 1",
        "text like '%1%'",
        "text like '%29'",
    ];
    let filter = pick(seed, 4, &filters);
    spec.filter = (!filter.is_empty()).then(|| predicate(&schema, filter));
    match pick(seed, 5, &["", "", "", "", "", "radius", "groups"]) {
        "radius" => spec.within.to = Bound::Excluded(24.0),
        "groups" => {
            let access = FieldAccess::column(schema.field("n").unwrap());
            spec.group_by = Some(GroupBy::new(access, 1, false));
        }
        _ => {}
    }
    spec
}

/// A node that searches some of the segments.
struct Node<'a> {
    segments: Vec<&'a SealedSegment>,
    /// The estimates of graphs are off by up to this many margins.
    noise: f32,
    cancel: &'a Cancel,
}

impl Node<'_> {
    fn search(&self, spec: &SearchSpec) -> Vec<Vec<Hit>> {
        if spec.group_by.is_some() {
            let search = |it: &&SealedSegment| cold(|| it.search(spec, self.cancel)).0.unwrap();
            return merge_hit_lists(self.segments.iter().map(search).collect(), spec);
        }
        let (hits, bounds) = cold(|| self.search_within_bounds(spec, true)).0.unwrap();
        let mut lists = hits.iter().enumerate();
        if lists.all(|(at, hits)| bounds.is_confirmed(at, hits, spec)) {
            return hits;
        }
        cold(|| self.search_within_bounds(spec, false)).0.unwrap().0
    }

    fn search_within_bounds(
        &self,
        spec: &SearchSpec,
        has_bounds: bool,
    ) -> Result<(Vec<Vec<Hit>>, Bounds), SegmentError> {
        let mut bounds = Bounds::new(spec);
        let mut found: Vec<(&SealedSegment, Candidates)> = Vec::new();
        for &segment in &self.segments {
            let parts = segment.parts_of_search(spec, 400_000);
            if parts.is_empty() {
                // With so many rows elsewhere, a graph often exceeds its share.
                let rows = 20 * ROWS as usize;
                let mut own = segment.candidates(spec, rows, &bounds, &|_| (), self.cancel)?;
                self.add_noise(&mut own);
                spec.explain.iter().for_each(|it| it.add(own.work));
                if has_bounds {
                    bounds.add_candidates(&own);
                }
                found.push((segment, own));
            }
            for part in parts {
                found.push((segment, segment.search_part(spec, part, self.cancel)?));
            }
        }
        let mut parts = Vec::from_iter(found.iter_mut().map(|(segment, own)| (*segment, own)));
        Ok((
            best_of_candidates(&mut parts, spec, &|_| (), self.cancel)?,
            bounds,
        ))
    }

    fn add_noise(&self, candidates: &mut Candidates) {
        for list in candidates.lists.iter_mut().filter(|it| it.reach.is_some()) {
            for it in &mut list.estimated {
                it.distance += self.noise * it.margin * floats(9, it.row.into(), 1, 1)[0];
            }
            list.estimated
                .sort_by(|a, b| a.distance.total_cmp(&b.distance).then(a.row.cmp(&b.row)));
        }
    }
}

#[test]
fn any_division_of_the_segments_among_nodes_gives_the_same_hits() {
    let segments = segments();
    let (with_memory, without_memory) = (Cancel::new(), spare(0).1);
    let explanation = crate::Explanation::default();
    let (mut missed, mut ranked_later, mut exceeding) = (0, 0, 0);
    for seed in 0..SEARCHES {
        let spec = SearchSpec {
            explain: Some(explanation.clone()),
            ..search_of(seed)
        };
        let noise = pick(seed, 6, &[0.0, 0.0, 3.0, 12.0]);
        let whole = Node {
            segments: segments.iter().map(|[first, _]| first).collect(),
            noise,
            cancel: &with_memory,
        };
        let expected = whole.search(&spec);

        let mut order = Vec::from_iter(0..segments.len());
        order.sort_by_key(|at| number(seed, *at as i64, 10));
        let per_node = pick(seed, 7, &[1, 2, 3, 6]);
        let query = seed as usize % QUERIES;
        let alone = spec.with_queries(query..query + 1);
        let of_nodes = order.chunks(per_node).map(|own| {
            let node = Node {
                segments: own.iter().map(|at| &segments[*at][1]).collect(),
                noise,
                cancel: &without_memory,
            };
            node.search(&alone)
        });
        let found = merge_hit_lists(of_nodes.collect(), &alone);
        assert_eq!(found[0], expected[query], "seed {seed}");

        let mut exact = spec.clone();
        exact.params.exact = true;
        for (hits, exact) in expected.iter().zip(whole.search(&exact)) {
            missed += usize::from(hit_ids(hits) != hit_ids(&exact));
            ranked_later += hits.iter().filter(|it| it.rank > it.distance).count();
            exceeding += hits.iter().filter(|it| it.exceeds_share).count();
        }
    }
    // Equal hits prove little unless the searches are hard, and take each way.
    assert!(
        missed > 50 && ranked_later > 10 && exceeding > 0,
        "{missed} {ranked_later} {exceeding}"
    );
    let steps = explanation
        .segments()
        .into_iter()
        .flat_map(|it| explanation.filter_steps(&it));
    let methods = Vec::from_iter(steps.map(|it| it.method));
    for method in [
        FilterMethod::PostFilter,
        FilterMethod::Dictionary,
        FilterMethod::Scan,
    ] {
        assert!(methods.contains(&method), "{method:?}");
    }
}
