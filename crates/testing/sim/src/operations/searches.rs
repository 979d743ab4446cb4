//! Searches for the rows nearest to the zero vector. A divided shard may skip far segments, unless a
//! search has to be complete.

use holdfast_proto::{
    kv::pair,
    milvus::{
        common::{KeyValuePair, PlaceholderGroup, PlaceholderType, PlaceholderValue},
        milvus::{SearchResults, search_request::SearchInput},
    },
};
use prost::Message;

use super::reads::Read;
use crate::{
    CallError,
    ConsistencyLevel::Strong,
    Context, Done, Layout, Operation,
    model::Item,
    rows::{self, Row},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Rows, 8, search_nearest, applies: Layout::divides_rows),
    operation!(Rows, 4, search_roughly, applies: Layout::divides_rows),
    operation!(Rows, 4, search_range, applies: Layout::divides_rows),
    operation!(Rows, 2, search_in_pages, applies: Layout::divides_rows),
];

/// A search limit above any collection's number of rows, so that a search finds all of them.
const TOP_K: usize = 1000;
/// The number of hits on a page of an iterator.
const PAGE_HITS: usize = 24;

async fn search_nearest(cx: Context) -> Done {
    let read = Read::draw(&cx)?;
    let limit = cx.range(1..20);
    let (hits, _) = read.hits(limit, vec![pair("recall", "1")]).await?;
    read.check_within(&hits, hits.get(limit - 1).map_or(f32::INFINITY, distance));
    Ok(())
}

/// An approximate search may miss any row, as long as it fills its limit.
async fn search_roughly(cx: Context) -> Done {
    let read = Read::draw(&cx)?;
    let limit = cx.range(1..20);
    let (hits, _) = read.hits(limit, vec![pair("recall", "0.9")]).await?;
    let radius = if hits.len() < limit {
        f32::INFINITY
    } else {
        0.0
    };
    read.check_within(&hits, radius);
    Ok(())
}

async fn search_range(cx: Context) -> Done {
    let read = Read::draw(&cx)?;
    let radius = f32::from(cx.range(1..u8::MAX));
    let (hits, _) = read
        .hits(TOP_K, vec![pair("radius", radius.to_string())])
        .await?;
    if let Some(hit) = hits.iter().find(|hit| distance(hit) >= radius) {
        read.verify(Err(format!(
            "{}: beyond the radius {radius} is {hit:?}",
            read.table
        )));
    }
    read.check_within(&hits, radius);
    Ok(())
}

/// Pages through all hits. All pages must show the moment of the first, whatever is divided in between.
async fn search_in_pages(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let id = client.id_param(&table).await?;
    let mut read = Read::begin(&client, &table, cx.draw_namespace(&table), Strong);
    let mut rows = Vec::new();
    let mut first_view = None;
    let mut params = Vec::new();
    loop {
        params.extend([
            pair("iterator", "True"),
            pair("search_iter_v2", "True"),
            id.clone(),
        ]);
        let (hits, page) = read.hits(PAGE_HITS, params).await?;
        let view = first_view.get_or_insert_with(|| {
            read.timestamp = page.session_ts;
            read.view()
        });
        if hits.is_empty() {
            read.check(&rows, view, &|_| true);
            return Ok(());
        }
        rows.extend(hits);
        let next = page.results.and_then(|it| it.search_iterator_v2_results);
        let next = next.unwrap_or_default();
        params = vec![
            pair("search_iter_id", next.token),
            pair("search_iter_last_bound", next.last_bound.to_string()),
        ];
        cx.sleep(0..1000).await;
    }
}

impl Read {
    /// Searches with a limit that leaves no row out.
    pub(super) async fn search(self) -> Done {
        let (hits, _) = self.hits(TOP_K, Vec::new()).await?;
        self.check(&hits, &self.view(), &|_| true);
        Ok(())
    }

    /// Sends a search, and checks the scores and the order of its hits.
    async fn hits(
        &self,
        limit: usize,
        mut params: Vec<KeyValuePair>,
    ) -> Result<(Vec<Row>, SearchResults), CallError> {
        let table = &self.table;
        let origin = PlaceholderValue {
            tag: "$0".to_owned(),
            r#type: PlaceholderType::FloatVector.into(),
            values: vec![vec![0; 4 * rows::DIM].into()],
            element_level: false,
        };
        let vectors = PlaceholderGroup {
            placeholders: vec![origin],
        }
        .encode_to_vec();
        params.extend([
            pair("anns_field", "vector"),
            pair("topk", limit.to_string()),
        ]);
        let request = request!(SearchRequest for table {
            namespace: rows::namespace_name(self.namespace),
            search_input: Some(SearchInput::PlaceholderGroup(vectors.into())),
            nq: 1,
            output_fields: vec!["*".to_owned()],
            search_params: params,
            consistency_level: self.level.into(),
            guarantee_timestamp: self.timestamp,
        });
        let mut answer: SearchResults = self.client.call("Search", request).await?;
        let hits = answer.results.get_or_insert_default();
        let rows = self.client.decode(&hits.fields_data);
        let distances: Vec<f32> = rows.iter().map(distance).collect();
        if distances != hits.scores || !distances.is_sorted() {
            self.verify(Err(format!(
                "{table}: hits at {distances:?} have the scores {:?}",
                hits.scores
            )));
        }
        Ok((rows, answer))
    }

    /// Checks the hits, and that no row is missing that must be nearer than `radius`.
    fn check_within(&self, hits: &[Row], radius: f32) {
        let model = &self.client.cx.model;
        let view = self.view();
        let is_near = |key| {
            let serials = model.possible(Some(&self.table), &Item::Row(key), &view);
            serials
                .into_iter()
                .flatten()
                .all(|serial| distance(&Row::new(key, serial, &[])) < radius)
        };
        self.check(hits, &view, &|key| {
            hits.iter().any(|hit| hit.key == key) || is_near(key)
        });
    }
}

fn distance(row: &Row) -> f32 {
    row.vector.iter().map(|x| x * x).sum()
}
