//! Writes of rows.

use std::{collections::BTreeSet, ops::Range};

use holdfast_proto::milvus::milvus::{MutationResult, field_change::Operation as Change};

use crate::{
    CallError, Client, ConsistencyLevel, Context, Done, Operation,
    model::{Item, Table, WriteId},
    rows::{self, Row},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Rows, 20, insert, calls: &["Insert"]),
    operation!(Rows, 10, upsert, calls: &["Upsert"]),
    operation!(Rows, 8, partial_upsert),
    operation!(Rows, 10, update, calls: &["Update"]),
    operation!(Rows, 4, update_by_filter),
    operation!(Rows, 8, delete, calls: &["Delete"]),
    operation!(Rows, 3, delete_by_filter),
    operation!(Definition, 3, insert_large_rows),
    operation!(Definition, 10, insert_bulk_of_large_rows, applies: |layout| layout.division),
    operation!(Definition, 5, truncate, calls: &["TruncateCollection"]),
];

async fn insert(cx: Context) -> Done {
    cx.client()?.write(&cx.table()?).await
}

async fn insert_large_rows(cx: Context) -> Done {
    let table = cx.table()?;
    let keys = cx.draw_keys(&table, 4..12);
    cx.client()?.write_large_rows(&table, &keys).await
}

async fn insert_bulk_of_large_rows(cx: Context) -> Done {
    cx.client()?.write_bulk(&table_with_own_keys(&cx)?).await
}

async fn upsert(cx: Context) -> Done {
    let client = cx.client()?;
    let table = table_with_own_keys(&cx)?;
    let keys = cx.draw_keys(&table, 1..6);
    let (write, rows) = client.begin_rows(&table, &keys, cx.model.serial());
    cx.model.expect_atomic(write);
    let request = request!(UpsertRequest for table {
        partition_name: partition_name(&keys),
        namespace: namespace_name(&keys),
        fields_data: rows::to_columns(&rows, table.spec),
        num_rows: rows.len() as u32,
    });
    client
        .end_rows(&table, write, client.call("Upsert", request).await)
        .await
}

async fn partial_upsert(cx: Context) -> Done {
    let table = table_with_own_keys(&cx)?;
    cx.client()?
        .write_notes(&table, &cx.draw_keys(&table, 1..3))
        .await
}

async fn update(cx: Context) -> Done {
    let table = table_with_own_keys(&cx)?;
    let keys = cx.draw_keys(&table, 1..12);
    cx.client()?.update_notes(&table, "id", &keys).await
}

async fn update_by_filter(cx: Context) -> Done {
    let table = cx.table()?;
    let first = cx.pick(cx.model.keys(&table))?;
    let keys = Vec::from_iter(first..first + 5);
    cx.client()?.update_notes(&table, "key", &keys).await
}

async fn delete(cx: Context) -> Done {
    let table = table_with_own_keys(&cx)?;
    cx.client()?
        .delete_keys(&table, &cx.draw_keys(&table, 1..4))
        .await
}

async fn delete_by_filter(cx: Context) -> Done {
    let table = cx.table()?;
    // A filter finds no rows in partitions that are released.
    let keys = cx.model.keys(&table).into_iter();
    let first = cx.pick(keys.filter(|key| rows::partition_of(*key) == 0))?;
    cx.client()?
        .delete(&table, "key", &[first, first + 1, first + 2])
        .await
}

async fn truncate(cx: Context) -> Done {
    let table = cx.table()?;
    cx.client()?.truncate(&table).await?;
    cx.client()?.check_table(&table).await
}

fn table_with_own_keys(cx: &Context) -> anyhow::Result<Table> {
    cx.pick(
        cx.model
            .tables()
            .into_iter()
            .filter(|table| !table.spec.auto_id),
    )
}

pub(super) fn partition_name(keys: &[i64]) -> String {
    rows::partition_name(rows::partition_of(keys[0]))
}

fn namespace_name(keys: &[i64]) -> Option<String> {
    rows::namespace_name(rows::namespace_of(keys[0]))
}

impl Context {
    /// Draws random keys that all belong to one partition or namespace.
    pub(super) fn draw_keys(&self, table: &Table, count: Range<usize>) -> Vec<i64> {
        let count = self.range(count);
        let namespace = self.draw_namespace(table);
        if table.spec.auto_id {
            return rows::keys_in(namespace, (0..count.min(24)).map(|_| self.model.serial()));
        }
        let named = self
            .pick(self.partitions(table))
            .ok()
            .filter(|_| self.chance(0.4));
        let keys = (0..count).map(|_| self.range(rows::keys_of(named.unwrap_or(0))));
        rows::keys_in(namespace, keys.collect::<BTreeSet<_>>())
    }
}

impl Client {
    /// Inserts a few rows.
    pub async fn write(&self, table: &Table) -> Done {
        self.write_keys(table, &self.cx.draw_keys(table, 1..8))
            .await
    }

    /// Inserts rows with these keys of one partition or namespace.
    pub async fn write_keys(&self, table: &Table, keys: &[i64]) -> Done {
        let begun = self.begin_rows(table, keys, self.cx.model.serial());
        self.insert(table, keys, begun).await
    }

    /// Inserts rows with a value for every added field. Other writes leave some out at random.
    pub async fn write_all_fields(&self, table: &Table, keys: &[i64]) -> Done {
        let fields = self.cx.fields(table);
        let begun = self.begin_rows_with(table, keys, self.cx.model.serial(), &fields);
        self.insert(table, keys, begun).await
    }

    /// Inserts rows of 60 kB.
    pub async fn write_large_rows(&self, table: &Table, keys: &[i64]) -> Done {
        let begun = self.begin_rows(table, keys, rows::LARGE + self.cx.model.serial());
        self.insert(table, keys, begun).await
    }

    /// Inserts and flushes enough rows for a division, if segments are tiny.
    pub async fn write_bulk(&self, table: &Table) -> Done {
        let mut keys = rows::keys_in(self.cx.draw_namespace(table), rows::BULK_IDS);
        if table.spec.has_namespaces() {
            // A namespace needs far fewer rows to get its own segments.
            keys.truncate(keys.len() / 8);
        }
        for keys in keys.chunks(keys.len() / 4) {
            self.write_keys(table, keys).await?;
            self.flush(table).await?;
        }
        Ok(())
    }

    /// Changes one field of these rows with a partial upsert.
    pub async fn write_notes(&self, table: &Table, keys: &[i64]) -> Done {
        let note = self.cx.model.serial();
        self.note(format_args!("note {note} for {keys:?} of {table}"));
        let write = self.cx.model.begin(
            Some(table),
            keys.iter().map(|key| (Item::Note(*key), Some(note))),
        );
        self.cx.model.expect_atomic(write);
        let request = request!(UpsertRequest for table {
            partition_name: partition_name(keys),
            namespace: namespace_name(keys),
            fields_data: vec![
                rows::integer_column("id", rows::ids_of(keys)),
                rows::integer_column("note", vec![note; keys.len()]),
            ],
            num_rows: keys.len() as u32,
            partial_update: true,
        });
        self.end_rows(table, write, self.call("Upsert", request).await)
            .await
    }

    /// Changes one field of those of these rows that exist. They are named by their primary keys if
    /// `field` is `id`, and otherwise by a filter.
    pub async fn update_notes(&self, table: &Table, field: &str, keys: &[i64]) -> Done {
        let note = self.cx.model.serial();
        self.note(format_args!(
            "updates note to {note} for {field} in {keys:?} of {table}"
        ));
        let outcomes = |key: &i64| [Some(note), None].map(|value| (Item::Note(*key), value));
        let write = self
            .cx
            .model
            .begin(Some(table), keys.iter().flat_map(outcomes));
        let mut request = request!(UpdateRequest for table {
            namespace: namespace_name(keys),
            changes: vec![rows::change("note", Change::Set, note)],
        });
        if field == "id" {
            request.primary_keys = Some(rows::primary_keys(keys));
        } else {
            request.filter = rows::filter(field, keys);
        }
        // An update writes nothing for the rows that it does not find, so it begins no session.
        let result = self.call::<MutationResult>("Update", request).await;
        Ok(self.end(write, result.map(drop))?)
    }

    /// Deletes all rows.
    pub async fn truncate(&self, table: &Table) -> Done {
        self.note(format_args!("truncates {table}"));
        let write = self.cx.model.begin_truncate(table);
        let request = request!(TruncateCollectionRequest for table {});
        Ok(self.end(write, self.call("TruncateCollection", request).await)?)
    }

    /// Deletes the rows with these keys.
    pub async fn delete_keys(&self, table: &Table, keys: &[i64]) -> Done {
        self.delete(table, if table.spec.auto_id { "key" } else { "id" }, keys)
            .await
    }

    async fn insert(&self, table: &Table, keys: &[i64], begun: (WriteId, Vec<Row>)) -> Done {
        let (write, rows) = begun;
        self.cx.model.expect_atomic(write);
        let request = request!(InsertRequest for table {
            partition_name: partition_name(keys),
            namespace: namespace_name(keys),
            fields_data: rows::to_columns(&rows, table.spec),
            num_rows: rows.len() as u32,
        });
        self.end_rows(table, write, self.call("Insert", request).await)
            .await
    }

    async fn delete(&self, table: &Table, field: &str, keys: &[i64]) -> Done {
        let expr = rows::filter(field, keys);
        self.note(format_args!("deletes {field} in {keys:?} of {table}"));
        let write = self.cx.model.begin_rows(table, keys, None, &[]);
        let request = request!(DeleteRequest for table {
            expr,
            namespace: namespace_name(keys),
            consistency_level: ConsistencyLevel::Strong.into(),
        });
        let result = self.call("Delete", request).await;
        if field != "id" {
            // A delete by filter writes nothing for the rows that it does not find, so it
            // constrains no later read.
            return Ok(self.end(write, result.map(drop))?);
        }
        self.cx.model.expect_atomic(write);
        self.end_rows(table, write, result).await
    }

    pub(super) fn begin_rows(
        &self,
        table: &Table,
        keys: &[i64],
        serial: i64,
    ) -> (WriteId, Vec<Row>) {
        let mut fields = self.cx.fields(table);
        fields.retain(|_| self.cx.chance(0.8));
        self.begin_rows_with(table, keys, serial, &fields)
    }

    fn begin_rows_with(
        &self,
        table: &Table,
        keys: &[i64],
        serial: i64,
        fields: &[i64],
    ) -> (WriteId, Vec<Row>) {
        self.note(format_args!("writes {serial} to {keys:?} of {table}"));
        let rows = keys
            .iter()
            .map(|key| Row::new(*key, serial, fields))
            .collect();
        (
            self.cx.model.begin_rows(table, keys, Some(serial), fields),
            rows,
        )
    }

    async fn end_rows(
        &self,
        table: &Table,
        write: WriteId,
        result: Result<MutationResult, CallError>,
    ) -> Done {
        let result = self.end(write, result);
        if result
            .as_ref()
            .is_err_and(|error| error.code == super::NOT_FOUND)
            && !self.cx.model.knows_name(table)
        {
            self.locate(table).await?;
        }
        let state = &self.cx.operations;
        state
            .sessions
            .borrow_mut()
            .insert(table.scope, (write, result?.timestamp));
        if table.spec.has_namespaces() {
            self.cx.count("write to a namespace");
        }
        if self.node.is_running() {
            state
                .acknowledged
                .borrow_mut()
                .entry(self.process())
                .or_default()
                .insert(write);
        }
        Ok(())
    }
}
