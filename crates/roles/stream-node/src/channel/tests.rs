//! What is logged of a write, and how it is answered when it is logged but can't be applied.

use std::sync::Arc;

use arrow_array::{Int64Array, RecordBatch};
use arrow_ipc::writer::StreamWriter;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_node_api::{
    read::Guarantee,
    write::{EncodedRows, WritePart, WriteRequest},
};
use holdfast_types::{Code, CollectionId, Lsn, PartitionId, PkList, Timestamp, columns};

use crate::{
    take_over::{Opened, take_over},
    testing::{CHANNEL, collection, node},
};

/// Deletes a row, if the collection has that shard.
fn request(collection: CollectionId, shard: u32) -> WriteRequest {
    let part = WritePart {
        shard,
        partition: PartitionId(0),
        rows: None,
        deletes: Some(PkList::Int(vec![1])),
        updates: None,
    };
    WriteRequest {
        name: None,
        collection,
        unchanged_since: None,
        keeps_partition_keys: false,
        request: Some((1, 1)),
        parts: vec![part],
    }
}

#[tokio::test]
async fn a_write_whose_applier_stopped_has_an_unknown_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let node = node(&dir).await;
    let request = request(collection(&node, "c").await, 0);
    let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
    let Opened {
        channel, applier, ..
    } = opened;
    applier.abort();
    assert!(applier.await.unwrap_err().is_cancelled());
    let first = channel.write(request.clone(), None).await.unwrap_err();
    assert_eq!(first.code, Code::OutcomeUnknown, "{first}");
    let second = channel.write(request, None).await.unwrap_err();
    assert_eq!(second.code, Code::Unavailable, "{second}");
}

#[tokio::test]
async fn a_logged_write_that_no_read_sees_is_not_acknowledged_when_it_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let node = node(&dir).await;
    let request = request(collection(&node, "c").await, 1);
    let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
    let first = opened
        .channel
        .write(request.clone(), None)
        .await
        .unwrap_err();
    assert_eq!(first.code, Code::OutcomeUnknown, "{first}");
    let second = opened.channel.write(request, None).await.unwrap_err();
    assert_eq!(second.code, Code::Unavailable, "{second}");
}

#[tokio::test]
async fn a_timestamp_that_is_ahead_is_accepted_once_it_was_issued() {
    let dir = tempfile::tempdir().unwrap();
    let node = node(&dir).await;
    let request = request(collection(&node, "c").await, 0);
    let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
    let channel = opened.channel;
    let now_ms = node.components.clock.unix_ms();
    let ahead = Timestamp::from_unix_ms(now_ms + 86_400_000);
    let point = async |guarantee| channel.read_point(guarantee).await.map_err(|f| f.code);
    for made_up in [Guarantee::AtLeast(ahead), Guarantee::Issued(Timestamp::MAX)] {
        assert_eq!(point(made_up).await, Err(Code::InvalidArgument));
    }
    point(Guarantee::Issued(ahead)).await.unwrap();
    point(Guarantee::Exactly(ahead)).await.unwrap();
    assert!(channel.write(request, None).await.unwrap().ts > ahead);
    // A replaced owner does not answer bounded reads for as long as its timestamps are ahead.
    let _successor = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
    let bounded = Guarantee::AtLeast(Timestamp::from_unix_ms(now_ms));
    assert_eq!(point(bounded).await, Err(Code::NotOwner));
}

/// If the log held other bytes, the rows would have been encoded a second time.
#[tokio::test]
async fn rows_are_logged_as_the_bytes_that_were_sent() {
    let dir = tempfile::tempdir().unwrap();
    let node = node(&dir).await;
    let id = collection(&node, "c").await;
    let catalog = node.components.catalog.snapshot();
    let meta = catalog.collection(id).unwrap();
    let keys = Arc::new(Int64Array::from(vec![1, 2, 3]));
    let batch = RecordBatch::try_new(columns::row_schema(&meta.schema), vec![keys]).unwrap();
    // This writer aligns buffers to 64 bytes, and that of the product does not.
    let mut writer = StreamWriter::try_new(Vec::new(), &batch.schema()).unwrap();
    writer.write(&batch).unwrap();
    let sent = Bytes::from(writer.into_inner().unwrap());
    assert_ne!(EncodedRows::encode(batch).unwrap().bytes(), &sent);

    let part = WritePart {
        shard: 0,
        partition: meta.partitions[0].id,
        rows: Some(EncodedRows::decode(sent.clone()).unwrap()),
        deletes: None,
        updates: None,
    };
    let write = WriteRequest {
        name: None,
        collection: id,
        unchanged_since: None,
        keeps_partition_keys: false,
        request: None,
        parts: vec![part],
    };
    let opened = take_over(CHANNEL, &node, &mut None).await.ok().unwrap();
    opened.channel.write(write, None).await.unwrap();
    let mut log = node.components.wal.tail(CHANNEL, Lsn(1)).await.unwrap();
    let logged = log.next().await.unwrap().unwrap().payload;
    let mut places = logged.windows(sent.len());
    assert!(places.any(|bytes| bytes == sent), "{logged:?}");
}
