//! Converts log records and collection definitions into change events.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_history::{self as history, ImportedSegment, Rows, primary_keys};
use holdfast_meta::CollectionMeta;
use holdfast_proto::{
    admin::{
        Change,
        change::{Key, Kind},
    },
    field_data,
};
use holdfast_region::Region;
use holdfast_storage::{SegmentEntry, imported};
use holdfast_types::{
    ChannelId, Failure, FieldId, FieldSchema, Namespace, PartitionId, Pk, PkList, Timestamp,
    columns,
    stored_as::{FLOAT16, STORED_AS},
};
use serde_json::{Map, Value, json};

use crate::updates::{RecordPlace, UpdatedRows};

/// Consecutive changes of one kind in one shard.
#[derive(Clone)]
pub(crate) struct Run {
    shard: u32,
    content: Content,
}

#[derive(Clone)]
enum Content {
    Deletes(Arc<PkList>),
    Rows(PartitionId, RecordBatch),
    /// Rows of an import. [`Run::open`] makes them readable.
    Stored(Arc<SegmentEntry>, Option<ImportedSegment>),
    /// Updates, and the rows after some of them. [`Run::open`] reads those.
    Updates(RecordBatch, Option<Arc<UpdatedRows>>),
    /// This many imported rows of namespaces that the reader does not follow.
    Unwanted(usize),
    Truncate,
}

/// The changes of a record of this channel. Deletes come first, because they spare the rows of their
/// own record.
pub(crate) fn runs(
    change: &history::Change<'_>,
    channel: ChannelId,
    meta: &CollectionMeta,
    followed: Option<&Namespace>,
) -> Result<Vec<Run>, Failure> {
    let mut runs = Vec::new();
    let mut inserts = Vec::new();
    for part in &change.parts {
        let shard = part.shard.index;
        let run = |content| Run { shard, content };
        let deletes = part.deletes.cloned();
        runs.extend(deletes.map(|keys| run(Content::Deletes(keys.into()))));
        inserts.extend(
            part.updates
                .map(|updates| run(Content::Updates(updates.clone(), None))),
        );
        match part.rows {
            None => {}
            Some(Rows::Logged(rows)) => {
                inserts.push(run(Content::Rows(part.partition, rows.clone())));
            }
            Some(Rows::Imported(import)) => {
                let is_wanted =
                    followed.is_none_or(|it| import.keys.iter().any(|key| it.contains(&key)));
                for segment in &import.segments {
                    let entry = Arc::new(imported::decode(segment)?);
                    inserts.push(run(if is_wanted {
                        Content::Stored(entry, None)
                    } else {
                        Content::Unwanted(entry.rows as usize)
                    }));
                }
            }
        }
    }
    if change.truncates {
        let shards = (0..).zip(&meta.shards).filter(|(_, its)| **its == channel);
        runs.extend(shards.map(|(shard, _)| Run {
            shard,
            content: Content::Truncate,
        }));
    }
    runs.append(&mut inserts);
    Ok(runs)
}

impl Run {
    /// Returns the number of changes in the run.
    pub(crate) fn len(&self) -> usize {
        match &self.content {
            Content::Deletes(keys) => keys.len(),
            Content::Rows(_, rows) | Content::Updates(rows, _) => rows.num_rows(),
            Content::Stored(entry, _) => entry.rows as usize,
            Content::Unwanted(rows) => *rows,
            Content::Truncate => 1,
        }
    }

    /// Reads what the log lacks of the changes from index `first` on. Returns the index up to which
    /// [`Self::changes`] has them.
    pub(crate) async fn open(
        &mut self,
        region: &Region,
        meta: &Arc<CollectionMeta>,
        (place, first): (RecordPlace, usize),
        followed: Option<&Namespace>,
    ) -> Result<usize, Failure> {
        match &mut self.content {
            Content::Stored(entry, segment @ None) => {
                let pool = region.proxy.pool();
                *segment = Some(ImportedSegment::open(&region.store, pool, entry, meta).await?);
            }
            Content::Updates(updates, rows) => {
                let reading = UpdatedRows::read(
                    region,
                    meta,
                    (self.shard, place),
                    (updates, first),
                    followed,
                );
                return Ok(rows.insert(Arc::new(reading.await?)).end);
            }
            _ => {}
        }
        Ok(self.len())
    }

    /// Returns `count` changes of the run, starting at index `first`. Those of other namespaces than
    /// `followed` are `None`.
    pub(crate) fn changes(
        &self,
        (first, count): (usize, usize),
        ts: Timestamp,
        meta: &CollectionMeta,
        followed: Option<&Namespace>,
    ) -> Result<Vec<Option<Change>>, Failure> {
        let change = |kind: Kind| Change {
            kind: kind.into(),
            timestamp: ts.0,
            shard: self.shard,
            ..Change::default()
        };
        let has_namespaces = meta.schema.has_namespaces();
        let is_wanted = |key: &Pk| followed.is_none_or(|it| it.contains(key));
        let with_key = |stored: Pk, mut change: Change| -> Result<Option<Change>, Failure> {
            if !is_wanted(&stored) {
                return Ok(None);
            }
            if has_namespaces {
                change.namespace = Namespace::of_key(&stored).map(|it| it.name().to_owned());
            }
            change.key = Some(match meta.schema.client_key(&stored)? {
                Pk::Int(number) => Key::IntKey(number),
                Pk::Str(text) => Key::TextKey(text.into()),
            });
            Ok(Some(change))
        };
        let delete = |key| with_key(key, change(Kind::Delete));
        let insert = |key, partition, json| {
            // A write that raced with the drop of its partition only replaces older rows.
            let Some(partition) = meta.partition_by_id(partition) else {
                return delete(key);
            };
            // Requests to a collection with namespaces would take the partition's name for a namespace.
            let partition = if has_namespaces { "" } else { &partition.name };
            let insert = Change {
                partition: partition.to_owned(),
                json,
                ..change(Kind::Insert)
            };
            with_key(key, insert)
        };
        let closed = || Failure::internal("a run of changes is not open");
        let (partition, rows) = match &self.content {
            Content::Updates(updates, rows) => {
                let rows = &rows.as_ref().ok_or_else(closed)?.rows;
                let keys = primary_keys(&updates.slice(first, count), meta.schema.primary().id)?;
                let changes = keys.iter().map(|key| match rows.get(&key) {
                    Some((partition, json)) => insert(key, *partition, json.clone()),
                    None => Ok(None),
                });
                return changes.collect();
            }
            Content::Truncate => return Ok(vec![Some(change(Kind::Truncate))]),
            Content::Unwanted(_) => return Ok(vec![None; count]),
            Content::Deletes(keys) => {
                return (first..first + count)
                    .map(|i| delete(keys.get(i)))
                    .collect();
            }
            Content::Rows(partition, rows) => (*partition, rows.slice(first, count)),
            Content::Stored(entry, segment) => {
                let segment = segment.as_ref().ok_or_else(closed)?;
                (entry.partition, segment.rows(first, count)?)
            }
        };
        let keys = primary_keys(&rows, meta.schema.primary().id)?;
        if !keys.iter().any(|key| is_wanted(&key)) {
            return Ok(vec![None; count]);
        }
        let rows = keys.iter().zip(json_rows(&rows, meta)?);
        rows.map(|(key, json)| insert(key, partition, json))
            .collect()
    }
}

/// Encodes rows as JSON, with the fields that a query for `*` returns. A field that was added
/// during the write gets its default.
pub(crate) fn json_rows(rows: &RecordBatch, meta: &CollectionMeta) -> Result<Vec<String>, Failure> {
    let mut fields = Vec::new();
    let mut values = Vec::new();
    let readable = meta.schema.visible_fields();
    for field in readable.filter(|field| meta.schema.bm25_of(field.id).is_none()) {
        values.push(match columns::column(rows, field.id) {
            Some(column) => Arc::clone(column),
            None if meta.schema.function_of(field.id).is_some() || field.is_dynamic => continue,
            None => field_data::absent_column(field, rows.num_rows())?,
        });
        fields.push(field.clone());
    }
    let json = holdfast_row_files::json_rows(&fields, &values);
    json.map_err(|error| Failure::internal(format!("logged rows can't be encoded: {error}")))
}

/// The change that gives a collection this definition, or drops it.
pub(crate) fn definition(
    ts: Timestamp,
    meta: Option<&CollectionMeta>,
    differences: &[String],
) -> Change {
    let Some(meta) = meta else {
        return Change {
            kind: Kind::Drop.into(),
            timestamp: ts.0,
            ..Change::default()
        };
    };
    let name_of = |id| meta.schema.field_by_id(id).map(|field| &field.name);
    let key = meta.schema.client_primary().id;
    let fields = meta.schema.visible_fields().map(|it| field(it, key));
    let functions = meta.schema.functions.iter().map(|function| {
        json!({
            "name": function.name,
            "input": name_of(function.input),
            "output": name_of(function.output),
        })
    });
    let indexes = meta.indexes.iter().map(|index| {
        let params = index.asked.iter().map(|(k, v)| (k.clone(), json!(v)));
        let params: Map<String, Value> = params.collect();
        json!({"name": index.name, "field": name_of(index.field), "params": params})
    });
    let partitions = meta.partitions.iter().map(|partition| &partition.name);
    let mut definition = json!({
        "name": meta.name,
        "differences": differences,
        "shards": meta.shards.len(),
        "fields": fields.collect::<Vec<_>>(),
        "functions": functions.collect::<Vec<_>>(),
        "partitions": partitions.collect::<Vec<_>>(),
        "indexes": indexes.collect::<Vec<_>>(),
        "aliases": meta.aliases,
        "properties": meta.properties,
    });
    if meta.schema.has_namespaces() {
        definition["enable_namespace"] = json!(true);
    }
    // A branch or a restored collection keeps the time at which its source's first partition was created.
    let first = meta.partitions.first();
    if ts <= meta.created && first.is_some_and(|it| it.created < meta.created) {
        definition["begins_with_rows"] = json!(true);
    }
    Change {
        kind: Kind::Definition.into(),
        timestamp: ts.0,
        json: definition.to_string(),
        ..Change::default()
    }
}

/// Describes a field as JSON, omitting the attributes that do not apply to it.
fn field(field: &FieldSchema, key: FieldId) -> Value {
    let mut shown = json!({
        "name": field.name,
        "type": field.declared_type().to_string(),
        STORED_AS: field.is_rounded().then_some(FLOAT16),
        "struct": field.parent.map(|_| field.top_name()),
        "dim": field.dim,
        "max_length": field.length_limit(),
        "max_capacity": field.max_capacity,
        "is_primary": field.id == key,
        "auto_id": field.auto_id,
        "is_partition_key": field.is_partition_key,
        "is_dynamic": field.is_dynamic,
        "nullable": field.nullable,
    });
    if let Value::Object(members) = &mut shown {
        members.retain(|_, value| !matches!(value, Value::Null | Value::Bool(false)));
        let default = field.default.as_ref().map(value);
        members.extend(default.map(|default| ("default".to_owned(), default)));
    }
    shown
}

fn value(of: &holdfast_types::Value) -> Value {
    match of {
        holdfast_types::Value::Null => Value::Null,
        holdfast_types::Value::Bool(it) => json!(it),
        holdfast_types::Value::Int(it) => json!(it),
        holdfast_types::Value::Float(it) => json!(it),
        holdfast_types::Value::Str(it) => json!(it),
        holdfast_types::Value::List(items) => items.iter().map(value).collect(),
    }
}
