//! Finds the rows that have a text and lack its vector, and writes them again with that vector.
//!
//! Each write is conditional, as that of a partial upsert is. So it neither undoes an edit nor brings back
//! a deleted row. A row whose text the model refuses stays as it is.

use std::{collections::HashMap, sync::Arc, time::Duration};

use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use holdfast_expr::{CompareOp, FieldAccess, Operand, Predicate};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{read::Guarantee, write::WritePart};
use holdfast_runtime::{Backoff, MemoryKind};
use holdfast_segment::{QuerySpec, Rows};
use holdfast_types::{
    Code, Coded, Failure, FieldId, FunctionSchema, PartitionId, Pk, Timestamp, Value, columns,
    embedding::RefusedRows,
};

use super::requests::backfill_request;
use crate::{
    Proxy,
    job_errors::PLACES_BYTES_MAX,
    read::view::{Scope, View, with_view},
    resolve,
    write::{
        embedding::{input, name_of_key, output},
        missing_vectors::{Embedded, texts_of},
        request::check_all_loaded,
        rows::keys_of,
        send::send_as,
        stored,
    },
};

/// Maximum number of rows in one write. That many keep all concurrent calls to a model server busy.
const PAGE_ROWS: usize = 512;
/// Maximum size of the rows in one write.
const PAGE_BYTES: u64 = 4 << 20;
/// Copies of a page that are in memory: as it was read, and as it is encoded without and with its vectors.
const PAGE_COPIES: u64 = 3;
/// The pauses after conflicts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(250));
/// Conflicts in a row after which the job's attempt fails.
const CONFLICTS_MAX: u32 = 100;

/// The rows of a collection that lack their vector in one field.
pub(super) struct Missing<'p> {
    proxy: &'p Proxy,
    meta: Arc<CollectionMeta>,
    function: FunctionSchema,
    filter: Arc<Predicate>,
}

/// The rows that passes have left without their vector.
#[derive(Default)]
pub(super) struct Skipped {
    pub(super) rows: RefusedRows,
    /// What the model has answered for the last of them.
    pub(super) answer: String,
}

impl<'p> Missing<'p> {
    /// # Errors
    /// No model fills the field any more, or the collection is not loaded.
    pub(super) fn of(
        proxy: &'p Proxy,
        meta: &Arc<CollectionMeta>,
        field: FieldId,
    ) -> Result<Self, Failure> {
        let function = meta.schema.embedding_of(field);
        let function = function.ok_or_else(|| Failure::invalid("its vectors were discarded"))?;
        check_all_loaded(meta).map_err(|it| it.within("the rows can't be read"))?;
        // A null text fails the comparison too.
        let has_text = Predicate::Compare {
            left: Operand::Column(FieldAccess::column(input(&meta.schema, function)?)),
            op: CompareOp::Gt,
            right: Operand::Literal(Value::Str(String::new())),
        };
        let access = FieldAccess::column(output(&meta.schema, function)?);
        Ok(Self {
            proxy,
            meta: Arc::clone(meta),
            function: function.clone(),
            filter: Arc::new(Predicate::And(vec![Predicate::IsNull { access }, has_text])),
        })
    }

    /// Counts the rows, and returns the timestamp of that count.
    pub(super) async fn count(&self) -> Result<(u64, Timestamp), Failure> {
        let proxy = self.proxy;
        with_view!(
            proxy,
            &self.meta,
            self.scope(None),
            Guarantee::Strong,
            |view| async {
                let rows = view.count(proxy, self.spec(view), false).await?;
                Ok::<_, Failure>((rows, view.ts))
            }
        )
    }

    fn scope(&self, partition: Option<PartitionId>) -> Scope {
        if self.meta.schema.has_namespaces() {
            Scope::AllNamespaces
        } else {
            Scope::from(partition.map(|id| Arc::<[PartitionId]>::from([id])))
        }
    }

    fn spec(&self, view: &View) -> QuerySpec {
        QuerySpec {
            filter: Some(Arc::clone(&self.filter)),
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at: view.ts,
            ttl_before: resolve::expired_before(self.proxy, &self.meta),
            one_per_namespace: false,
        }
    }

    /// The fields that are read and written back.
    fn stored_fields(&self) -> Vec<FieldId> {
        let schema = &self.meta.schema;
        let all = schema.fields.iter().map(|field| field.id);
        all.filter(|id| !schema.is_computed(*id)).collect()
    }

    /// Reads the next rows of a pass, and returns the timestamp of that read.
    async fn read(&self, pass: &Pass) -> Result<(Rows, Timestamp), Failure> {
        let proxy = self.proxy;
        let is_by_key = self.meta.schema.partition_key().is_some();
        let scope = self.scope((!is_by_key).then_some(pass.partition));
        with_view!(proxy, &self.meta, scope, Guarantee::Strong, |view| async {
            let spec = QuerySpec {
                fields: self.stored_fields(),
                limit: Some(pass.limit),
                after: pass.after.clone(),
                ..self.spec(view)
            };
            let rows = view.query_piece(proxy, spec, false, Some(PAGE_BYTES));
            Ok::<_, Failure>((rows.await?, view.ts))
        })
    }

    /// Writes rows with their vectors, unless one of them has changed since they were read. Returns how many
    /// it has written, and adds the others to `skipped`.
    async fn write(
        &self,
        partition: PartitionId,
        (rows, read_at): (&Rows, Timestamp),
        embedded: &mut Embedded,
        skipped: &mut Skipped,
    ) -> Result<u64, Failure> {
        let schema = &self.meta.schema;
        let mut parts = self.parts(partition, &rows.batch, embedded).await?;
        let texts = texts_of(schema, &self.function, &rows.batch)?;
        let mut refusals = Vec::with_capacity(rows.len());
        for text in &texts {
            let answer = embedded.refusal(self.function.output, text.unwrap_or_default());
            refusals.push(answer.map(str::to_owned));
        }
        let is_taken = BooleanArray::from(Vec::from_iter(refusals.iter().map(Option::is_none)));
        let written = is_taken.true_count();
        if written > 0 {
            if written < rows.len() {
                let taken = filter_record_batch(&rows.batch, &is_taken);
                let taken = taken.map_err(|e| Failure::internal(format!("rows of a page: {e}")))?;
                parts = self.parts(partition, &taken, embedded).await?;
            }
            let request = || backfill_request(self.proxy);
            send_as(self.proxy, &self.meta, parts, Some(read_at), request).await?;
        }
        let keys = keys_of(rows.batch.column(0), schema.primary())?;
        for (key, refusal) in keys.iter().zip(refusals) {
            if let Some(answer) = refusal {
                skipped
                    .rows
                    .add(name_of_key(schema, &key), PLACES_BYTES_MAX);
                skipped.answer = answer;
            }
        }
        Ok(written as u64)
    }

    /// The write that stores these rows with the vectors of all texts that the model takes.
    async fn parts(
        &self,
        partition: PartitionId,
        rows: &RecordBatch,
        embedded: &mut Embedded,
    ) -> Result<Vec<WritePart>, Failure> {
        let mut values = HashMap::new();
        for id in self.stored_fields() {
            let column = columns::column(rows, id);
            // Nodes leave out a field that was dropped meanwhile.
            let column =
                column.ok_or_else(|| Failure::new(Code::Conflict, "the schema changed"))?;
            values.insert(id, Arc::clone(column));
        }
        stored::parts(self.proxy, &self.meta, partition, values, embedded).await
    }
}

/// A pass over the rows of one partition in key order. With a partition key, it covers all partitions,
/// because each row says where it belongs.
pub(super) struct Pass {
    partition: PartitionId,
    /// The last key that was written.
    after: Option<Pk>,
    /// How many rows to read. Each conflict halves it, so that a busy row holds up ever fewer others.
    limit: usize,
    /// The last key whose text may have been embedded.
    embedded_until: Option<Pk>,
    conflicts: u32,
}

impl Pass {
    /// The passes that cover a collection.
    pub(super) fn all(meta: &CollectionMeta) -> Vec<Self> {
        let count = match meta.schema.partition_key() {
            Some(_) => 1,
            None => usize::MAX,
        };
        let pass = |partition| Self {
            partition,
            after: None,
            limit: PAGE_ROWS,
            embedded_until: None,
            conflicts: 0,
        };
        let partitions = meta.partitions.iter().take(count);
        partitions.map(|it| pass(it.id)).collect()
    }

    /// Tries to write the next rows. Returns how many were written, or `None` at the end of the pass.
    /// `embedded` keeps their vectors until they are.
    pub(super) async fn step(
        &mut self,
        missing: &Missing<'_>,
        embedded: &mut Embedded,
        skipped: &mut Skipped,
    ) -> Result<Option<u64>, Failure> {
        if missing.meta.partition_by_id(self.partition).is_none() {
            return Ok(None);
        }
        let budget = &missing.proxy.budget;
        let memory = budget.try_reserve(MemoryKind::Incoming, PAGE_COPIES * PAGE_BYTES);
        let _memory = memory.map_err(|over| over.to_failure())?;
        let (rows, read_at) = missing.read(self).await?;
        let Some(last) = rows.last_key()? else {
            return Ok(None);
        };
        self.embedded_until = self.embedded_until.take().max(Some(last.clone()));
        let written = missing.write(self.partition, (&rows, read_at), embedded, skipped);
        match written.await {
            Ok(written) => {
                self.after = Some(last);
                self.conflicts = 0;
                if self.after >= self.embedded_until {
                    embedded.clear();
                    self.limit = PAGE_ROWS;
                }
                Ok(Some(written))
            }
            // With several channels, a conflict on one of them leaves the outcome unknown. The next
            // read finds only the rows that were not written.
            Err(failure)
                if matches!(failure.code, Code::Conflict | Code::OutcomeUnknown)
                    && self.conflicts < CONFLICTS_MAX =>
            {
                // The first conflict may only mean that the model took long.
                if self.conflicts > 0 {
                    self.limit = rows.len().div_ceil(2);
                }
                tokio::time::sleep(BACKOFF.pause_after(self.conflicts)).await;
                self.conflicts += 1;
                Ok(Some(0))
            }
            Err(failure) => Err(failure),
        }
    }
}
