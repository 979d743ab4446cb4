//! Moves the keys that the target generates above those that were copied.
//!
//! Holdfast and milvus-lite count from small numbers, so a later insert could get the key of a copied
//! row, and replace it. The one public call that moves the counter is the restore of a collection with
//! generated keys: it continues in the next band of ids. So an empty collection is restored until the
//! counter is past the copied keys.

use anyhow::bail;
use holdfast_proto::{
    kv,
    milvus::{
        milvus::{GetRestoreSnapshotStateRequest, RestoreSnapshotState},
        schema::{CollectionSchema, DataType, FieldSchema},
    },
};
use prost::Message;
use tokio::time::sleep;

use crate::{
    definitions::describe,
    rows::{Key, Page},
    server::{Collection, PAUSE, request},
};

/// No process generates a key from a band below that of a collection's id.
const BAND_IDS: i64 = 1 << 32;
/// Counting does not get this far. The keys of Milvus are timestamps, far above it.
const REACHABLE: i64 = 1 << 42;

/// The highest key of a page that the target could generate too, or 0.
pub(crate) fn highest(page: &Page) -> i64 {
    let numbers = page.hashes.keys().filter_map(|key| match key {
        Key::Number(number) => Some(*number),
        Key::Text(text) => text.parse().ok(),
    });
    numbers.filter(|key| *key < REACHABLE).max().unwrap_or(0)
}

/// Makes sure that the target generates only keys above `highest`.
pub(crate) async fn skip_past(target: Collection<'_>, highest: i64) -> anyhow::Result<()> {
    let mut id = describe(target).await?.collection_id;
    let names = [format!("_copy_{id}"), format!("_copy_{id}_restored")];
    let [empty, restored] = names.each_ref().map(|name| Collection {
        server: target.server,
        name,
    });
    loop {
        // At first, these are what an interrupted run has left.
        for scratch in [empty, restored] {
            let exists = target.server.call(request!(HasCollectionRequest, scratch));
            if exists.await?.value {
                let remove = request!(DropCollectionRequest, scratch);
                target.server.call(remove).await?;
            }
        }
        if highest <= 0 || highest < id - id % BAND_IDS {
            return Ok(());
        }
        let next = restore_empty(empty, restored).await?;
        if next / BAND_IDS <= id / BAND_IDS {
            bail!("a restore has not moved the counter of the target");
        }
        id = next;
    }
}

/// Creates `empty`, and restores it as `restored`. Returns the id of that.
async fn restore_empty(empty: Collection<'_>, restored: Collection<'_>) -> anyhow::Result<i64> {
    let server = empty.server;
    let key = FieldSchema {
        name: "id".to_owned(),
        data_type: DataType::Int64.into(),
        is_primary_key: true,
        auto_id: true,
        ..FieldSchema::default()
    };
    let vector = FieldSchema {
        name: "vector".to_owned(),
        data_type: DataType::FloatVector.into(),
        type_params: vec![kv::pair("dim", "2")],
        ..FieldSchema::default()
    };
    let definition = CollectionSchema {
        fields: vec![key, vector],
        ..CollectionSchema::default()
    };
    let create =
        request!(CreateCollectionRequest, empty, schema: definition.encode_to_vec().into());
    server.call(create).await?;
    let snapshot = format!("copy_{}", describe(empty).await?.collection_id);
    let create = request!(CreateSnapshotRequest, empty, name: snapshot.clone());
    server.call(create).await?;
    let restore = request!(RestoreSnapshotRequest, empty,
        name: snapshot.clone(),
        target_db_name: server.database.clone(),
        target_collection_name: restored.name.to_owned(),
    );
    let job_id = server.call(restore).await?.job_id;
    loop {
        let ask = GetRestoreSnapshotStateRequest { base: None, job_id };
        let job = server.call(ask).await?.info.unwrap_or_default();
        match job.state() {
            RestoreSnapshotState::RestoreSnapshotCompleted => break,
            RestoreSnapshotState::RestoreSnapshotFailed => bail!("{}", job.reason),
            _ => sleep(PAUSE).await,
        }
    }
    let remove = request!(DropSnapshotRequest, empty, name: snapshot);
    server.call(remove).await?;
    Ok(describe(restored).await?.collection_id)
}
