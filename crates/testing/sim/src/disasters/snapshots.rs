//! Milvus's snapshots, which stay with a collection through restores and changes of the primary.

use std::{cell::Cell, rc::Rc};

use anyhow::{Context as _, ensure};
use holdfast_proto::milvus::milvus::{
    GetRestoreSnapshotStateResponse, PinSnapshotDataResponse, RestoreSnapshotResponse,
    RestoreSnapshotState,
};

use super::{RECOVERY_TIME, moments::Target};
use crate::{
    Context, Done, Invariant, Operation,
    model::{Table, View},
    now,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Admin, 10, create_snapshot, calls: &["CreateSnapshot"]),
    operation!(Admin, 8, restore_snapshot, calls: &["RestoreSnapshot"]),
    operation!(Admin, 3, drop_snapshot, calls: &["DropSnapshot"]),
    operation!(Admin, 3, pin_snapshot, calls: &["PinSnapshotData", "UnpinSnapshotData"]),
];

/// A snapshot whose creation was acknowledged.
pub(super) struct Snapshot {
    name: String,
    table: Table,
    view: View,
    may_be_gone: Cell<bool>,
}

/// Picks a random snapshot. If there is none yet, creates one and waits a while before returning
/// it.
async fn choose(cx: &Context) -> anyhow::Result<Rc<Snapshot>> {
    if cx.disasters.snapshots.borrow().is_empty() && !cx.disasters.is_settled.get() {
        cx.run("create_snapshot").await?;
        cx.sleep(0..5000).await;
    }
    cx.pick(
        cx.disasters
            .snapshots
            .borrow()
            .iter()
            .filter(|it| !it.may_be_gone.get())
            .cloned(),
    )
}

async fn create_snapshot(cx: Context) -> Done {
    create(&cx, cx.table()?).await
}

pub(super) async fn create(cx: &Context, table: Table) -> Done {
    let name = cx.new_name("snapshot");
    let target = Target::new(&table);
    let done = cx
        .client()?
        .change(
            "CreateSnapshot",
            request!(CreateSnapshotRequest for table { name: name.clone() }),
        )
        .await;
    cx.require_if(
        target.is_available(cx),
        Invariant::Copies,
        done.context("creating a snapshot"),
    )?;
    cx.note(format_args!("{name} of {table}"));
    let snapshot = Snapshot {
        name,
        table,
        view: View::between(target.began, now()),
        may_be_gone: Cell::new(false),
    };
    cx.disasters.snapshots.borrow_mut().push(Rc::new(snapshot));
    Ok(())
}

async fn restore_snapshot(cx: Context) -> Done {
    let snapshot = choose(&cx).await?;
    let Snapshot { table, view, .. } = &*snapshot;
    let name = cx.new_name("restored");
    let target = Target::new(table);
    let restoring = async {
        let request = request!(RestoreSnapshotRequest for table {
            name: snapshot.name.clone(),
            target_db_name: table.database.clone(),
            target_collection_name: name.clone(),
        });
        let job_id = cx
            .client()?
            .call::<RestoreSnapshotResponse>("RestoreSnapshot", request)
            .await?
            .job_id;
        let is_completed = async || {
            let request = request!(GetRestoreSnapshotStateRequest { job_id });
            let answer: GetRestoreSnapshotStateResponse = cx
                .client()?
                .call("GetRestoreSnapshotState", request)
                .await?;
            let job = answer.info.unwrap_or_default();
            ensure!(
                job.state() == RestoreSnapshotState::RestoreSnapshotCompleted,
                "{job:?}"
            );
            Ok(())
        };
        cx.retry(RECOVERY_TIME, is_completed).await
    };
    let done = restoring
        .await
        .with_context(|| format!("restoring {}", snapshot.name));
    let is_due = target.is_available(&cx)
        && !snapshot.may_be_gone.get()
        && !cx.model.has_loss(view.from, view.to);
    cx.require_if(is_due, Invariant::Garbage, done)?;
    cx.adopt(&target, view, &name).await.map(drop)
}

async fn drop_snapshot(cx: Context) -> Done {
    let snapshot = choose(&cx).await?;
    let table = &snapshot.table;
    let name = snapshot.name.clone();
    snapshot.may_be_gone.set(true);
    Ok(cx
        .client()?
        .change(
            "DropSnapshot",
            request!(DropSnapshotRequest for table { name }),
        )
        .await?)
}

async fn pin_snapshot(cx: Context) -> Done {
    let snapshot = choose(&cx).await?;
    let table = &snapshot.table;
    let request =
        request!(PinSnapshotDataRequest for table { name: snapshot.name.clone(), ttl_seconds: 10 });
    let pin_id = cx
        .client()?
        .call::<PinSnapshotDataResponse>("PinSnapshotData", request)
        .await?
        .pin_id;
    cx.sleep(0..5000).await;
    Ok(cx
        .client()?
        .change(
            "UnpinSnapshotData",
            request!(UnpinSnapshotDataRequest { pin_id }),
        )
        .await?)
}
