//! Converts aggregation buckets to the protobuf messages of a search result.

use std::{collections::HashMap, sync::Arc};

use holdfast_proto::milvus::schema::{
    AggBucket, AggHit, AggHitField, BucketKeyEntry, MetricValue, agg_bucket, agg_hit,
    bucket_key_entry, metric_value,
};
use holdfast_segment::{Cell, Hit, RowRef};
use holdfast_types::{DataType, FieldSchema, Pk};

use super::{Bucket, Level, SearchAggregation};

/// The output fields of each row that is a top hit.
pub type HitFields = HashMap<RowRef, Vec<AggHitField>>;

/// Appends the rows of the buckets' top hits to `rows`, including those of nested buckets.
pub fn add_rows(buckets: &[Bucket], rows: &mut Vec<RowRef>) {
    for bucket in buckets {
        rows.extend(bucket.top_hits.iter().map(|hit| hit.row));
        add_rows(&bucket.children, rows);
    }
}

/// Converts buckets to protobuf messages.
pub struct Writer<S> {
    /// The aggregation that produced the buckets.
    pub aggregation: Arc<SearchAggregation>,
    /// Turns a distance into the score that clients see.
    pub score: S,
    /// The output fields of the buckets' top hits.
    pub fields: HitFields,
}

impl<S: Fn(f32) -> f32> Writer<S> {
    /// The messages of the buckets of all queries.
    pub fn write(&self, queries: Vec<Vec<Bucket>>) -> Vec<AggBucket> {
        let buckets = queries.into_iter().flatten();
        buckets
            .map(|bucket| self.bucket(bucket, &self.aggregation.levels))
            .collect()
    }

    /// Converts one bucket and its nested buckets. `levels` begins with the bucket's own level.
    fn bucket(&self, bucket: Bucket, levels: &[Level]) -> AggBucket {
        let level = &levels[0];
        let below = &levels[1..];
        let keys = self.aggregation.keys[level.keys.clone()].iter();
        let metrics = level.metrics.iter().zip(bucket.metrics);
        // A metric of no values is left out.
        let metrics = metrics.filter_map(|(metric, value)| {
            let value = Some(metric_value(value)?);
            Some(agg_bucket::MetricsEntry {
                key: metric.alias.clone(),
                value: Some(MetricValue { value }),
            })
        });
        let children = bucket.children.into_iter();
        AggBucket {
            key: keys.zip(bucket.key).map(key_entry).collect(),
            count: bucket.count.number().map_or(0, |count| count as i64),
            metrics: metrics.collect(),
            hits: bucket.top_hits.into_iter().map(|h| self.hit(h)).collect(),
            sub_groups: children.map(|child| self.bucket(child, below)).collect(),
        }
    }

    fn hit(&self, hit: Hit) -> AggHit {
        AggHit {
            score: (self.score)(hit.distance),
            fields: self.fields.get(&hit.row).cloned().unwrap_or_default(),
            pk: Some(match hit.pk {
                Pk::Int(int) => agg_hit::Pk::IntPk(int),
                Pk::Str(text) => agg_hit::Pk::StrPk(text.into()),
            }),
        }
    }
}

fn key_entry((field, value): (&FieldSchema, Cell)) -> BucketKeyEntry {
    use bucket_key_entry::Value;
    BucketKeyEntry {
        field_id: field.id.0,
        field_name: field.name.clone(),
        value: match value {
            Cell::Null | Cell::Float(_) => None,
            Cell::Int(int) if field.data_type == DataType::Bool => Some(Value::BoolVal(int != 0)),
            Cell::Int(int) => Some(Value::IntVal(int)),
            Cell::Text(text) | Cell::Json(text) => Some(Value::StringVal(text.into())),
        },
    }
}

fn metric_value(value: Cell) -> Option<metric_value::Value> {
    use metric_value::Value;
    match value {
        Cell::Null => None,
        Cell::Int(int) => Some(Value::IntVal(int)),
        Cell::Float(float) => Some(Value::DoubleVal(float)),
        Cell::Text(text) | Cell::Json(text) => Some(Value::StringVal(text.into())),
    }
}
