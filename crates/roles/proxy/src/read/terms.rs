//! Searches by text: the terms of the queries, and their weights.
//!
//! The weight of a term is its inverse document frequency, ln(1 + (N - n + 0.5) / (n + 0.5)), times
//! its frequency in the query. N is the number of rows and n the number of those that have the
//! term. Both count the rows of the whole collection that are visible at the timestamp of the read,
//! in all shards. So a score does not depend on which node answers, on where a row is stored, or on
//! the filter. In a collection with namespaces, only the rows of the namespace count.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_index::{QueryVector, SparseScoring};
use holdfast_meta::CollectionMeta;
use holdfast_segment::{CancelOnDrop, SearchSpec, TermSpec, TermStatistics, cancellable};
use holdfast_text::{FieldAnalyzer, QueryStopWords, terms::query_frequencies};
use holdfast_types::{Failure, FieldSchema, TtlCutoff};

use crate::{Proxy, read::view::View};

/// The texts of a search.
#[derive(Clone, Debug)]
pub(crate) struct Texts {
    /// The text of each query.
    pub(crate) texts: Arc<[String]>,
    /// Name of the analyzer, for a field that has several.
    pub(crate) analyzer: Option<String>,
}

/// The terms of each text, with their frequencies.
///
/// # Errors
/// The field is not the output of a BM25 function any more.
pub(crate) async fn analyze(
    proxy: &Proxy,
    meta: &CollectionMeta,
    field: &FieldSchema,
    Texts { texts, analyzer }: &Texts,
) -> Result<Arc<[QueryVector]>, Failure> {
    let input = meta.schema.bm25_of(field.id);
    let input = input.and_then(|f| meta.schema.field_by_id(f.input));
    let input = input
        .ok_or_else(|| Failure::internal(format!("field {}: no function fills it", field.name)))?;
    let stop_words = stop_words_of(input)?;
    let input = input.clone();
    let name = analyzer.clone();
    let texts = Arc::clone(texts);
    // The flag is set only when nobody is waiting for the terms.
    let waiting = CancelOnDrop::new();
    let cancel = waiting.flag();
    let terms = move || {
        // The first call may have to load a dictionary.
        let analyzers = FieldAnalyzer::of(&input)
            .map_err(|e| Failure::invalid(format!("field {}: {e}", input.name)))?;
        let analyzer = &cancellable(analyzers.for_name(name.as_deref()), &cancel);
        let texts = texts.iter().take_while(|_| !cancel.is_cancelled());
        let terms =
            texts.map(|text| QueryVector::Sparse(query_frequencies(analyzer, text, stop_words)));
        Ok::<Arc<[QueryVector]>, Failure>(terms.collect())
    };
    proxy.pool.run(terms).await?
}

/// The words that are left out of the queries of a text field.
pub(crate) fn stop_words_of(field: &FieldSchema) -> Result<QueryStopWords, Failure> {
    QueryStopWords::of(field).map_err(|e| Failure::invalid(format!("field {}: {e}", field.name)))
}

/// Replaces the frequencies of terms in the queries by the terms' weights, and completes the formula.
/// Terms that no row has are left out. Rows that have expired by `ttl_before` are not counted.
///
/// # Errors
/// Any error of a read.
pub(crate) async fn weigh(
    proxy: &Proxy,
    view: &View,
    spec: &mut SearchSpec,
    ttl_before: Option<TtlCutoff>,
) -> Result<(), Failure> {
    let mut weights: BTreeMap<u32, f64> = BTreeMap::new();
    for query in spec.queries.iter() {
        weights.extend(terms_of(query).iter().map(|(term, _)| (*term, 0.0)));
    }
    let statistics = view
        .term_statistics(
            proxy,
            TermSpec {
                field: spec.field,
                terms: weights.keys().copied().collect(),
                at: spec.at,
                ttl_before,
            },
        )
        .await?;
    for (weight, rows_with) in weights.values_mut().zip(&statistics.rows_with) {
        *weight = inverse_document_frequency(statistics.rows, *rows_with);
    }
    let queries = spec.queries.iter().map(|query| {
        let terms = terms_of(query).iter();
        let terms = terms.map(|(term, frequency)| {
            let weight = weights.get(term).copied().unwrap_or_default();
            (*term, (f64::from(*frequency) * weight) as f32)
        });
        QueryVector::Sparse(terms.filter(|(_, weight)| *weight > 0.0).collect())
    });
    spec.queries = queries.collect();
    if let SparseScoring::Bm25 { average_length, .. } = &mut spec.params.scoring {
        *average_length = self::average_length(&statistics);
    }
    Ok(())
}

fn terms_of(query: &QueryVector) -> &[(u32, f32)] {
    match query {
        QueryVector::Sparse(terms) => terms,
        _ => &[],
    }
}

/// The weight of a term that `rows_with` of `rows` have; 0 if none has it.
fn inverse_document_frequency(rows: u64, rows_with: u64) -> f64 {
    if rows_with == 0 {
        return 0.0;
    }
    let rows = rows as f64;
    let rows_with = rows_with as f64;
    ((rows - rows_with + 0.5) / (rows_with + 0.5)).ln_1p()
}

fn average_length(statistics: &TermStatistics) -> f32 {
    match statistics.rows {
        0 => 0.0,
        rows => (statistics.total_length / rows as f64) as f32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_terms_weigh_more_and_every_found_term_weighs_something() {
        assert_eq!(inverse_document_frequency(10, 0), 0.0);
        let one_of_ten = inverse_document_frequency(10, 1);
        assert!((one_of_ten - (1.0 + 9.5_f64 / 1.5).ln()).abs() < 1e-12);
        let all = inverse_document_frequency(10, 10);
        assert!(0.0 < all && all < one_of_ten);
    }
}
