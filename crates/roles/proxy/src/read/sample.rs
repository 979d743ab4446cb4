//! Gives the random sample of a query its exact size.
//!
//! Each key has a random rank, and nodes pass the rows whose rank is below the share. How many these
//! are is left to chance, and a small sample may be empty. So the rows of the filter are counted, the
//! keys of a slightly larger sample are read, and the share is moved to the rank at which the sample
//! is complete.

use std::sync::Arc;

use holdfast_expr::{Predicate, Sample};
use holdfast_segment::QuerySpec;
use holdfast_types::{Failure, Pk};

use crate::{Proxy, read::view::View, write::rows::keys_in};

/// The largest sample that gets an exact size. Larger samples deviate by less than one percent on
/// average.
const EXACT_ROWS_MAX: usize = 16_384;
/// The oversampling margin: this many standard deviations, plus this many rows.
const MARGIN: f64 = 8.0;

/// Returns the filter of `spec`, adjusted so that its sample has exactly its share of the rows:
/// rounded down, and at least one.
pub(super) async fn with_exact_size(
    proxy: &Proxy,
    view: &View,
    spec: QuerySpec,
    ignore_growing: bool,
) -> Result<Option<Arc<Predicate>>, Failure> {
    let filter = spec.filter.clone();
    let Some((whole, sample)) = filter.as_deref().and_then(|it| Some((it, it.sample()?))) else {
        return Ok(filter);
    };
    let with_share = |share| {
        Some(Arc::new(
            whole.clone().with_sample(Sample { share, ..sample }),
        ))
    };
    let spec_with = |share| QuerySpec {
        filter: with_share(share),
        fields: vec![view.meta.schema.client_primary().id],
        limit: None,
        ..spec.clone()
    };
    let rows = view.count(proxy, spec_with(1.0), ignore_growing).await?;
    // In 32 bits, as Milvus computes it.
    let size = ((rows as f32 * sample.share as f32) as usize).max(1);
    if rows == 0 || size > EXACT_ROWS_MAX {
        return Ok(filter);
    }
    let larger = size as f64 + MARGIN * ((size as f64).sqrt() + 1.0);
    let larger = (larger / rows as f64).min(1.0);
    let found = view.query(proxy, spec_with(larger), ignore_growing).await?;
    let keys = keys_in(&found.batch, &view.meta.schema)?;
    let ranks = keys.iter().map(|key| match key {
        Pk::Int(key) => sample.rank_of_int(key),
        Pk::Str(key) => sample.rank_of_text(&key),
    });
    let mut ranks: Vec<f64> = ranks.collect();
    ranks.sort_unstable_by(f64::total_cmp);
    Ok(with_share(ranks.get(size).copied().unwrap_or(larger)))
}
