//! Checks a `search_aggregation`, and derives the grouping search that it needs.

use holdfast_expr::FieldAccess;
use holdfast_proto::milvus::common::{
    MetricAggSpec, OrderSpec, SearchAggregationSpec, TopHitsSpec,
};
use holdfast_segment::{AggregateFunction, Direction, GroupBy, is_sortable};
use holdfast_types::{CollectionSchema, DataType, FieldSchema};

use super::{BucketMetric, BucketOrder, Input, Level, SearchAggregation, TopHits};
use crate::{
    aggregates, groups,
    order_by::{ITEMS_MAX, check_not_struct, type_name},
};

/// Maximum number of levels.
const LEVELS_MAX: usize = 4;
/// Maximum hits that are searched for: queries, times the `search_size` of each level, times the largest
/// size of top hits.
const HITS_MAX: usize = 10_000;
/// The name of a hit's score where a field is expected.
const SCORE: &str = "_score";

impl SearchAggregation {
    /// Checks a request's aggregation.
    pub fn parse(spec: &SearchAggregationSpec, schema: &CollectionSchema) -> Result<Self, String> {
        let levels = std::iter::successors(Some(spec), |spec| spec.sub_aggregation.as_deref());
        let levels: Vec<&SearchAggregationSpec> = levels.collect();
        if levels.len() > LEVELS_MAX {
            return Err(format!(
                "search_aggregation nesting exceeds max {LEVELS_MAX} levels"
            ));
        }
        let mut this = Self::default();
        for spec in levels {
            let level = this.level(spec, schema)?;
            this.levels.push(level);
        }
        Ok(this)
    }

    /// Returns the grouping for the underlying search, and the number of groups that it must find
    /// per query. Fails if `queries` queries would need too many hits.
    pub fn groups(&self, queries: usize) -> Result<(GroupBy, usize), String> {
        let sizes = self.levels.iter().map(|level| level.search_size);
        let groups = sizes.fold(1_usize, usize::saturating_mul);
        let top_hits = self.levels.iter().filter_map(|l| l.top_hits.as_ref());
        let group_size = top_hits.map(|top| top.size).max().unwrap_or(1);
        if i64::try_from(groups).is_err() {
            return Err("search_aggregation derived topK overflows int64".to_owned());
        }
        let queries = queries.max(1);
        if groups.saturating_mul(group_size).saturating_mul(queries) > HITS_MAX {
            return Err(format!(
                "number of search_aggregation result entries is too large: {queries} queries times {groups} buckets times {group_size} hits are more than {HITS_MAX}; lower the sizes"
            ));
        }
        let mut accesses: Vec<FieldAccess> = self.keys.iter().map(FieldAccess::column).collect();
        let mut group_by = GroupBy::new(accesses.remove(0), group_size, true);
        group_by.others = accesses;
        Ok((group_by, groups))
    }

    fn level(
        &mut self,
        spec: &SearchAggregationSpec,
        schema: &CollectionSchema,
    ) -> Result<Level, String> {
        if spec.fields.is_empty() {
            return Err("group_by level has no fields".to_owned());
        }
        let sort = spec.top_hits.as_ref().map_or(0, |top| top.sort.len());
        if spec.metrics.len().max(spec.order.len()).max(sort) > ITEMS_MAX {
            return Err(format!(
                "a level has at most {ITEMS_MAX} metrics, and as many items in order and in sort"
            ));
        }
        let size = non_negative(spec.size, "search_aggregation size")?.max(1);
        let search_size = match non_negative(spec.search_size, "search_aggregation search_size")? {
            0 => size,
            given if given >= size => given,
            _ => {
                return Err(
                    "search_aggregation search_size must be greater than or equal to size".into(),
                );
            }
        };
        let first = self.keys.len();
        for name in &spec.fields {
            self.add_key(name, first, schema)?;
        }
        let mut named: Vec<(&String, &MetricAggSpec)> = spec.metrics.iter().collect();
        named.sort_unstable_by_key(|(alias, _)| *alias);
        let mut metrics = Vec::with_capacity(named.len());
        for (alias, metric) in named {
            if alias.trim().is_empty() {
                return Err("metric alias cannot be empty".to_owned());
            }
            let metric = self.metric(alias, metric, schema);
            metrics.push(metric.map_err(|problem| format!("invalid metric {alias:?}: {problem}"))?);
        }
        let top_hits = spec.top_hits.as_ref();
        let top_hits = top_hits.map(|top| self.top_hits(top, schema)).transpose()?;
        Ok(Level {
            keys: first..self.keys.len(),
            size,
            search_size,
            order: order(&spec.order, spec.fields.len(), &metrics)?,
            metrics,
            top_hits,
        })
    }

    /// Adds a grouping field to the current level, whose keys begin at index `first`.
    fn add_key(
        &mut self,
        name: &str,
        first: usize,
        schema: &CollectionSchema,
    ) -> Result<(), String> {
        let field = field(schema, name, "group_by field")?;
        if field.data_type.is_floating() {
            return Err(format!(
                "group_by field {name:?}: FLOAT / DOUBLE fields are not supported with search_aggregation"
            ));
        }
        groups::check_type(name, &field.data_type)?;
        match self.keys.iter().position(|key| key.id == field.id) {
            Some(at) if at >= first => {
                Err(format!("duplicated group_by field {name:?} in one level"))
            }
            Some(_) => Err(format!("duplicated group_by field {name:?} across levels")),
            None => {
                self.keys.push(field.clone());
                Ok(())
            }
        }
    }

    fn metric(
        &mut self,
        alias: &str,
        spec: &MetricAggSpec,
        schema: &CollectionSchema,
    ) -> Result<BucketMetric, String> {
        let function = aggregates::function(&spec.op).ok_or_else(|| {
            format!(
                "unsupported metric op {:?}: use count, sum, min, max or avg",
                spec.op
            )
        })?;
        let (input, data_type) = match spec.field_name.trim() {
            "" => return Err("metric field_name is empty".to_owned()),
            SCORE => (Input::Score, &DataType::Float),
            "*" if function == AggregateFunction::Count => (Input::One, &DataType::Int64),
            "*" => return Err("field_name '*' only supports count op".to_owned()),
            name => {
                let field = field(schema, name, "metric field")?;
                (self.input(field), &field.data_type)
            }
        };
        Ok(BucketMetric {
            alias: alias.to_owned(),
            function,
            input,
            result: aggregates::result_type(function, data_type)?,
        })
    }

    fn top_hits(
        &mut self,
        spec: &TopHitsSpec,
        schema: &CollectionSchema,
    ) -> Result<TopHits, String> {
        let size = non_negative(spec.size, "top_hits size")?.max(1);
        let mut sort = Vec::with_capacity(spec.sort.len());
        for item in &spec.sort {
            let name = item.field_name.trim();
            let descending = is_descending(&item.direction).map_err(|problem| {
                format!("invalid top_hits.sort direction for {name:?}: {problem}")
            })?;
            let input = match name {
                "" => return Err("top_hits.sort field_name is empty".to_owned()),
                SCORE => Input::Score,
                _ if name.contains('[') => {
                    return Err(format!(
                        "top_hits.sort JSON path is not yet supported: {name:?}"
                    ));
                }
                _ => match field(schema, name, "top_hits.sort field")? {
                    field if is_sortable(&field.data_type) => self.input(field),
                    field => {
                        return Err(format!(
                            "top_hits.sort field {name:?} has type {} which is not sortable",
                            type_name(&field.data_type)
                        ));
                    }
                },
            };
            let direction = Direction {
                descending,
                nulls_first: item.null_first,
            };
            sort.push((input, direction));
        }
        Ok(TopHits { size, sort })
    }

    /// Notes that a field must be read.
    fn input(&mut self, field: &FieldSchema) -> Input {
        let known = self.inputs.iter().position(|known| known.id == field.id);
        Input::Field(known.unwrap_or_else(|| {
            self.inputs.push(field.clone());
            self.inputs.len() - 1
        }))
    }
}

/// Looks up a declared field by name. `usage` describes its purpose in error messages.
fn field<'s>(
    schema: &'s CollectionSchema,
    name: &str,
    usage: &str,
) -> Result<&'s FieldSchema, String> {
    let name = name.trim();
    check_not_struct(schema, name, &format!("used as {usage}"))?;
    let is_json = |path: FieldAccess| path.data_type == DataType::Json;
    match schema.field(name) {
        Some(field) if field.data_type != DataType::Json => Ok(field),
        _ if name.is_empty() => Err(format!("invalid {usage} \"\": field is empty")),
        _ if holdfast_expr::parse_json_path(name, schema).is_ok_and(is_json) => Err(format!(
            "{usage} {name:?}: JSON / dynamic fields are not yet supported with search_aggregation"
        )),
        _ => Err(format!(
            "invalid {usage} {name:?}: field {name:?} not found in schema"
        )),
    }
}

/// The order of the buckets of a level with this many `keys`. Nulls count as smaller than all values.
fn order(
    items: &[OrderSpec],
    keys: usize,
    metrics: &[BucketMetric],
) -> Result<Vec<(BucketOrder, Direction)>, String> {
    let mut order = Vec::new();
    for item in items {
        let key = item.key.trim();
        let values: Vec<BucketOrder> = match (key, metrics.iter().position(|m| m.alias == key)) {
            ("", _) => return Err("order key is empty".to_owned()),
            ("_count", _) => vec![BucketOrder::Count],
            ("_key", _) => (0..keys).map(BucketOrder::Key).collect(),
            (_, Some(metric)) => vec![BucketOrder::Metric(metric)],
            (_, None) => {
                return Err(format!(
                    "order key {key:?} is neither reserved key nor metric alias: use _count, _key or a metric of its level"
                ));
            }
        };
        let descending = is_descending(&item.direction)
            .map_err(|problem| format!("invalid order direction for key {key:?}: {problem}"))?;
        let direction = Direction {
            descending,
            nulls_first: !descending,
        };
        order.extend(values.into_iter().map(|value| (value, direction)));
    }
    Ok(order)
}

fn is_descending(direction: &str) -> Result<bool, &'static str> {
    match direction.trim().to_ascii_lowercase().as_str() {
        "" | "desc" => Ok(true),
        "asc" => Ok(false),
        _ => Err("direction must be asc or desc"),
    }
}

fn non_negative(size: i64, name: &str) -> Result<usize, String> {
    usize::try_from(size).map_err(|_| format!("{name} must be non-negative"))
}
