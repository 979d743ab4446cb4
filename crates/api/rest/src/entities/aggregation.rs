//! Aggregations of searches: the request in gRPC form, and the buckets of the answer as JSON.

use std::collections::BTreeMap;

use holdfast_proto::milvus::{
    common::{MetricAggSpec, OrderSpec, SearchAggregationSpec, SortSpec, TopHitsSpec},
    schema::{
        AggBucket, AggHit, SearchResultData, agg_hit, agg_hit_field, bucket_key_entry, metric_value,
    },
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    caller::Int64,
    entities::cell::{put, put_int64},
    json::Raw,
    parser,
    refusal::Refusal,
};

/// Maximum nesting depth that is parsed. The server allows fewer levels, and reports its own limit.
const LEVELS_MAX: usize = 8;

/// One level of buckets.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct SearchAggregation {
    /// Hits with the same values in these fields are in one bucket.
    #[serde(default)]
    fields: Vec<String>,
    /// Maximum number of buckets.
    #[serde(default)]
    size: i64,
    /// The number of buckets from which `order` chooses. By default `size`.
    #[serde(default)]
    search_size: i64,
    /// What is computed for each bucket, by its name in the answer.
    #[serde(default)]
    metrics: BTreeMap<String, BucketMetric>,
    #[serde(default)]
    order: Vec<BucketOrder>,
    #[serde(default)]
    top_hits: Option<TopHits>,
    /// The next level. It stays text until it is its turn, so that nesting takes no stack.
    #[serde(default)]
    #[schemars(with = "Option<Box<SearchAggregation>>")]
    sub_aggregation: Raw,
}

/// An aggregate of the hits in a bucket.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BucketMetric {
    /// `count`, `sum`, `min`, `max` or `avg`.
    #[serde(default)]
    op: String,
    /// A field, `_score`, or `*` for a count.
    #[serde(default)]
    field_name: String,
}

/// What buckets are sorted by.
#[derive(Debug, Deserialize, JsonSchema)]
struct BucketOrder {
    /// `_count`, `_key` or the name of a metric.
    #[serde(default)]
    key: String,
    /// `asc` or `desc`.
    #[serde(default)]
    direction: String,
}

/// The hits that each bucket shows.
#[derive(Debug, Deserialize, JsonSchema)]
struct TopHits {
    #[serde(default)]
    size: i64,
    #[serde(default)]
    sort: Vec<HitOrder>,
}

/// What the hits of a bucket are sorted by.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct HitOrder {
    /// A field, or `_score`.
    #[serde(default)]
    field_name: String,
    /// `asc` or `desc`.
    #[serde(default)]
    direction: String,
    /// Whether nulls come before all values.
    #[serde(default)]
    null_first: bool,
}

impl SearchAggregation {
    /// The aggregation in gRPC form.
    pub(super) fn into_spec(self) -> Result<SearchAggregationSpec, Refusal> {
        self.level(1)
    }

    fn level(self, depth: usize) -> Result<SearchAggregationSpec, Refusal> {
        let problem = if self.fields.is_empty() {
            Some("fields must be non-empty")
        } else if self.size <= 0 {
            Some("size must be positive")
        } else if self.search_size != 0 && self.search_size < self.size {
            Some("searchSize must be greater than or equal to size")
        } else if self.top_hits.as_ref().is_some_and(|top| top.size <= 0) {
            Some("topHits.size must be positive")
        } else {
            (depth > LEVELS_MAX).then_some("subAggregation is nested too deeply")
        };
        if let Some(problem) = problem {
            return Err(Refusal::invalid(format!("searchAggregation.{problem}")));
        }
        let below = match &self.sub_aggregation {
            None => None,
            Some(text) => {
                let below = parser::parse::<Self>(text.get());
                let below = below.map_err(|refusal| refusal.within("subAggregation"))?;
                Some(Box::new(below.level(depth + 1)?))
            }
        };
        let metric =
            |(alias, BucketMetric { op, field_name })| (alias, MetricAggSpec { op, field_name });
        let order = |BucketOrder { key, direction }| OrderSpec {
            key,
            direction,
            null_first: false,
        };
        let sort = |order: HitOrder| SortSpec {
            field_name: order.field_name,
            direction: order.direction,
            null_first: order.null_first,
        };
        Ok(SearchAggregationSpec {
            fields: self.fields,
            size: self.size,
            search_size: self.search_size,
            metrics: self.metrics.into_iter().map(metric).collect(),
            order: self.order.into_iter().map(order).collect(),
            top_hits: self.top_hits.map(|top| TopHitsSpec {
                size: top.size,
                sort: top.sort.into_iter().map(sort).collect(),
            }),
            sub_aggregation: below,
        })
    }
}

/// The answer: one object with `buckets` for each query vector.
pub(super) fn answer(found: &SearchResultData, int64: Int64) -> Vec<u8> {
    let mut writer = Writer {
        out: br#"{"code":0,"cost":0,"data":"#.to_vec(),
        primary: &found.primary_field_name,
        int64,
    };
    let mut buckets = found.agg_buckets.iter();
    writer.each(*b"[]", &found.agg_topks, |writer, count| {
        writer.out.extend(br#"{"buckets":"#);
        let own = buckets.by_ref().take(usize::try_from(*count).unwrap_or(0));
        writer.each(*b"[]", own, Writer::bucket);
        writer.out.push(b'}');
    });
    writer.out.extend(br#","aggTopks":"#);
    put(&mut writer.out, &found.agg_topks);
    writer.out.push(b'}');
    writer.out
}

struct Writer<'a> {
    out: Vec<u8>,
    /// The name of the primary key.
    primary: &'a str,
    int64: Int64,
}

impl Writer<'_> {
    /// Writes items between brackets, with commas between them.
    fn each<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.out.push(open);
        for (at, item) in items.into_iter().enumerate() {
            if at > 0 {
                self.out.push(b',');
            }
            write(self, item);
        }
        self.out.push(close);
    }

    fn key(&mut self, key: &str) {
        put(&mut self.out, key);
        self.out.push(b':');
    }

    fn int(&mut self, int: i64) {
        put_int64(&mut self.out, int, self.int64);
    }

    fn bucket(&mut self, bucket: &AggBucket) {
        self.out.extend(br#"{"key":"#);
        self.each(*b"[]", &bucket.key, |this, entry| {
            use bucket_key_entry::Value;
            this.out.extend(br#"{"fieldName":"#);
            put(&mut this.out, &entry.field_name);
            this.out.extend(br#","fieldId":"#);
            this.int(entry.field_id);
            this.out.extend(br#","value":"#);
            match &entry.value {
                Some(Value::IntVal(int)) => this.int(*int),
                Some(Value::StringVal(text)) => put(&mut this.out, text),
                Some(Value::BoolVal(truth)) => put(&mut this.out, truth),
                None => this.out.extend(b"null"),
            }
            this.out.push(b'}');
        });
        self.out.extend(br#","count":"#);
        self.int(bucket.count);
        self.out.extend(br#","metrics":"#);
        self.each(*b"{}", &bucket.metrics, |this, metric| {
            use metric_value::Value;
            this.key(&metric.key);
            match metric.value.as_ref().and_then(|value| value.value.as_ref()) {
                Some(Value::IntVal(int)) => this.int(*int),
                Some(Value::DoubleVal(float)) => put(&mut this.out, float),
                Some(Value::StringVal(text)) => put(&mut this.out, text),
                Some(Value::BoolVal(truth)) => put(&mut this.out, truth),
                None => this.out.extend(b"null"),
            }
        });
        self.out.extend(br#","hits":"#);
        self.each(*b"[]", &bucket.hits, Self::hit);
        self.out.extend(br#","subGroups":"#);
        self.each(*b"[]", &bucket.sub_groups, Self::bucket);
        self.out.push(b'}');
    }

    fn hit(&mut self, hit: &AggHit) {
        use agg_hit_field::Value;
        let primary = self.primary;
        self.out.extend(br#"{"distance":"#);
        put(&mut self.out, &hit.score);
        self.out.push(b',');
        self.key(primary);
        match &hit.pk {
            Some(agg_hit::Pk::IntPk(int)) => self.int(*int),
            Some(agg_hit::Pk::StrPk(text)) => put(&mut self.out, text),
            None => self.out.extend(b"null"),
        }
        for field in &hit.fields {
            // The score replaces a field with its name, as in other searches.
            if field.field_name == primary || field.field_name == "distance" {
                continue;
            }
            self.out.push(b',');
            self.key(&field.field_name);
            match &field.value {
                Some(Value::IntVal(int)) => self.int(*int),
                Some(Value::BoolVal(truth)) => put(&mut self.out, truth),
                Some(Value::FloatVal(float)) => put(&mut self.out, float),
                Some(Value::DoubleVal(float)) => put(&mut self.out, float),
                Some(Value::StringVal(text)) => put(&mut self.out, text),
                Some(Value::BytesVal(json)) => put(&mut self.out, &String::from_utf8_lossy(json)),
                None => self.out.extend(b"null"),
            }
        }
        self.out.push(b'}');
    }
}
