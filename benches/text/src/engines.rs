//! The two engines behind the same calls.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use holdfast_index::{
    AllowedRows, Cancel, DistanceRange, SparseIndex, SparseRows, SparseScoring, SparseValues,
    VectorData, build_sparse,
};
use tantivy::{
    Index, IndexReader, Searcher, Term,
    collector::TopDocs,
    query::{BooleanQuery, Occur, Query, TermQuery},
    schema::{Field, IndexRecordOption, Schema, TextFieldIndexing, TextOptions},
};

/// Memory in which tantivy collects postings before it writes a segment.
const WRITER_MEMORY: usize = 2_000_000_000;
const K1: f32 = 1.2;
const B: f32 = 0.75;

/// Holdfast's index over one segment, with what it is built from.
pub struct Holdfast {
    index: SparseIndex,
    /// As many rows as there are documents. Exact searches do not read them, so they are empty.
    rows: SparseRows<'static>,
    bytes: usize,
}

fn term_id(word: &str) -> u32 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(word) as u32
}

impl Holdfast {
    pub fn build(texts: &[String]) -> anyhow::Result<Self> {
        let mut offsets = vec![0];
let mut pairs = Vec::new();
        let mut terms: Vec<u32> = Vec::new();
        for text in texts {
            terms.clear();
            terms.extend(text.split(' ').map(term_id));
            terms.sort_unstable();
            for same in terms.chunk_by(|a, b| a == b) {
                pairs.extend(same[0].to_le_bytes());
                pairs.extend((same.len() as f32).to_le_bytes());
            }
            offsets.push(i32::try_from(pairs.len())?);
        }
        let rows = SparseRows::new(&offsets, &pairs)?;
        let file = build_sparse(&rows, SparseValues::Frequencies, None, &Cancel::new())?;
        let bytes = file.len();
        let index = SparseIndex::open(file.into())?;
        Ok(Self {
            index,
            rows: SparseRows::new(Vec::leak(vec![0; offsets.len()]), &[])?,
            bytes,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// The scores of the best documents.
    pub fn search(&self, words: &[String], k: usize) -> Vec<f32> {
        let mut terms: Vec<u32> = words.iter().map(|word| term_id(word)).collect();
        terms.sort_unstable();
        let never = Cancel::new();
        let all = AllowedRows::All;
        let statistics = self
            .index
            .term_statistics(&terms, all, &never)
            .expect("not cancelled");
        let rows = statistics.rows as f32;
        let query: Vec<(u32, f32)> = terms
            .iter()
            .zip(&statistics.rows_with)
            .map(|(&term, &with)| {
                (
                    term,
                    (1.0 + (rows - with as f32 + 0.5) / (with as f32 + 0.5)).ln(),
                )
            })
            .collect();
        let scoring = SparseScoring::Bm25 {
            k1: K1,
            b: B,
            average_length: (statistics.total_length / statistics.rows as f64) as f32,
        };
        let data = VectorData::Sparse(self.rows);
        let within = &DistanceRange::ALL;
        let hits = self
            .index
            .search(&data, &query, scoring, k, 0.0, all, within, &never);
        hits.expect("not cancelled")
            .iter()
            .map(|hit| -hit.distance)
            .collect()
    }
}

/// tantivy's index in memory, in one segment, with frequencies and without positions.
pub struct Tantivy {
    searcher: Searcher,
    field: Field,
}

impl Tantivy {
    pub fn build(texts: &[String]) -> anyhow::Result<Self> {
        let indexing = TextFieldIndexing::default()
            .set_tokenizer("whitespace")
            .set_index_option(IndexRecordOption::WithFreqs)
            .set_fieldnorms(true);
        let mut schema = Schema::builder();
        let options = TextOptions::default().set_indexing_options(indexing);
        let field = schema.add_text_field("text", options);
        let index = Index::create_in_ram(schema.build());
        let mut writer = index.writer_with_num_threads(1, WRITER_MEMORY)?;
        for text in texts {
            writer.add_document(tantivy::doc!(field => text.as_str()))?;
        }
        writer.commit()?;
        let segments = index.searchable_segment_ids()?;
        if segments.len() > 1 {
            writer.merge(&segments).wait()?;
        }
        writer.wait_merging_threads()?;
        let reader: IndexReader = index.reader()?;
        let searcher = reader.searcher();
        anyhow::ensure!(searcher.segment_readers().len() == 1, "several segments");
        Ok(Self { searcher, field })
    }

    /// What searches by words need: without documents and other columns.
    pub fn bytes(&self) -> anyhow::Result<u64> {
        let usage = self.searcher.space_usage()?;
        let of_search = usage.segments().iter().map(|segment| {
            segment.termdict().total() + segment.postings().total() + segment.fieldnorms().total()
        });
        Ok(of_search.map(|bytes| bytes.get_bytes()).sum())
    }

    /// The scores of the best documents.
    pub fn search(&self, words: &[String], k: usize) -> anyhow::Result<Vec<f32>> {
        let clauses = words.iter().map(|word| {
            let term = Term::from_field_text(self.field, word);
            let query: Box<dyn Query> =
                Box::new(TermQuery::new(term, IndexRecordOption::WithFreqs));
            (Occur::Should, query)
        });
        let query = BooleanQuery::new(clauses.collect());
        let hits = self
            .searcher
            .search(&query, &TopDocs::with_limit(k).order_by_score())?;
        Ok(hits.into_iter().map(|(score, _)| score).collect())
    }
}
