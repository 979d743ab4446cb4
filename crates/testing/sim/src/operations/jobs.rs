//! Flushes, compactions and imports.

use std::{fs, time::Duration};

use anyhow::ensure;
use holdfast_proto::milvus::{
    common::{CompactionState, ImportState},
    milvus::{
        GetCompactionStateResponse, GetImportStateResponse, ImportResponse,
        ManualCompactionResponse,
    },
};

use crate::{Client, Context, Done, Invariant, Operation, model::Table, now, rows};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Rows, 7, flush, calls: &["Flush"]),
    operation!(Definition, 4, flush_all, calls: &["FlushAll"]),
    operation!(Definition, 1, flush_many_deletes),
    operation!(Definition, 10, compact, calls: &["ManualCompaction"]),
    operation!(Definition, 12, import, calls: &["Import"]),
    operation!(Definition, 2, import_large_rows),
];

/// How long a client waits for its job. The last checks of a run demand that all jobs end.
const JOB_WAIT: Duration = Duration::from_secs(15);

async fn flush(cx: Context) -> Done {
    cx.client()?.flush(&cx.table()?).await
}

async fn flush_all(cx: Context) -> Done {
    Ok(cx.client()?.call("FlushAll", ()).await?)
}

/// Leaves enough delete logs for a fold.
async fn flush_many_deletes(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let key = cx.pick(
        cx.model
            .keys(&table)
            .into_iter()
            .filter(|key| rows::partition_of(*key) == 0),
    )?;
    for _ in 0..70 {
        client.delete_keys(&table, &[key]).await?;
        client.flush(&table).await?;
    }
    Ok(())
}

async fn compact(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    let request = request!(ManualCompactionRequest for table { target_size: cx.pick([0, 1024])? });
    let started: ManualCompactionResponse = client.call("ManualCompaction", request).await?;
    cx.retry(JOB_WAIT, async || {
        let request = request!(GetCompactionStateRequest {
            compaction_id: started.compaction_id
        });
        let job: GetCompactionStateResponse = client.call("GetCompactionState", request).await?;
        ensure!(
            job.state() == CompactionState::Completed,
            "it is still running"
        );
        Ok(())
    })
    .await
}

async fn import(cx: Context) -> Done {
    cx.client()?.import(&cx.table()?).await
}

/// Imports rows that are large enough to be stored as segments, without going through the log.
async fn import_large_rows(cx: Context) -> Done {
    let table = cx.table()?;
    let keys = cx.draw_keys(&table, 40..50);
    cx.client()?
        .import_files(&table, &keys, rows::LARGE + cx.model.serial(), keys.len())
        .await
}

impl Client {
    /// Flushes a collection.
    pub async fn flush(&self, table: &Table) -> Done {
        self.note(format_args!("flushes {table}"));
        let request = request!(FlushRequest {
            db_name: table.database.clone(),
            collection_names: vec![table.name()]
        });
        Ok(self.call("Flush", request).await?)
    }

    /// Imports some rows from several files, and waits for the job.
    pub async fn import(&self, table: &Table) -> Done {
        self.import_files(
            table,
            &self.cx.draw_keys(table, 4..16),
            self.cx.model.serial(),
            3,
        )
        .await
    }

    async fn import_files(
        &self,
        table: &Table,
        keys: &[i64],
        serial: i64,
        rows_per_file: usize,
    ) -> Done {
        let began = now();
        let (write, rows) = self.begin_rows(table, keys, serial);
        let mut files = Vec::new();
        for (number, rows) in rows.chunks(rows_per_file).enumerate() {
            let lines: Vec<String> = rows
                .iter()
                .map(|row| row.to_json(table.spec).to_string())
                .collect();
            files.push(format!("{serial}-{number}.jsonl"));
            fs::write(self.cx.import_dir().join(&files[number]), lines.join("\n"))?;
        }
        let request = request!(ImportRequest for table { partition_name: super::writes::partition_name(keys), files });
        let started: ImportResponse = match self.call("Import", request).await {
            Ok(started) => started,
            failed => self.end(write, failed)?,
        };
        let ended = self.cx.retry(JOB_WAIT, async || {
            let request = request!(GetImportStateRequest {
                task: started.tasks[0]
            });
            let job: GetImportStateResponse = self.call("GetImportState", request).await?;
            ensure!(
                matches!(
                    job.state(),
                    ImportState::ImportCompleted | ImportState::ImportFailed
                ),
                "it is still running"
            );
            Ok(job)
        });
        // The rows that a failed import has stored stay, so its outcome remains unknown.
        let job = ended.await?;
        ensure!(
            job.state() == ImportState::ImportCompleted,
            "it failed: {:?}",
            job.infos
        );
        if job.row_count != keys.len() as i64 && !self.cx.model.has_loss(began, now()) {
            self.cx.violation(
                Invariant::Once,
                format!("an import of {} rows counts {}", keys.len(), job.row_count),
            );
        }
        Ok(self.end(write, Ok(()))?)
    }
}
