//! Records of the maximum size. A client's message of 128 MiB becomes one record.

use bytes::Bytes;
use futures::StreamExt;
use holdfast_types::{ChannelId, Epoch, Lsn, limits::MAX_RECORD_BYTES};
use holdfast_wal::{AppendError, Wal};

use crate::{
    append, expect_all,
    nodes::{Cluster, with_timeout},
};

/// A log-node must not mistake a record of more than 64 MiB for a failure of its disk: it would
/// refuse all logs until it is restarted, and the writer would then take the record to the next
/// one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_record_is_written_and_harms_no_other_log() {
    let cluster = Cluster::start(3).await;
    let log = ChannelId(1);
    let other = ChannelId(2);
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(log, Epoch(1)).await.expect("open");
    let (others, _) = wal.open_writer(other, Epoch(1)).await.expect("open");
    append(&*writer, "before").await;
    let large = Bytes::from(vec![7; 65 << 20]);
    let (lsn, done) = writer.append(large.clone());
    append(&*others, "meanwhile").await;
    assert_eq!(with_timeout(done).await.expect("it is written"), lsn);
    append(&*writer, "after").await;
    append(&*others, "after").await;
    expect_all(&wal, other, &["meanwhile", "after"]).await;
    let mut tail = wal.tail(log, lsn).await.expect("tail");
    let entry = with_timeout(tail.next()).await.expect("it goes on");
    assert!(entry.expect("entry").payload == large, "it is read back");
    for node in 0..3 {
        assert!(!cluster.is_read_only(node).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_too_large_record_is_refused_with_advice() {
    let cluster = Cluster::start(3).await;
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(ChannelId(1), Epoch(1)).await.expect("open");
    let vast = Bytes::from(vec![0; MAX_RECORD_BYTES + 1]);
    let refused = with_timeout(writer.append(vast).1).await;
    let refused = refused.expect_err("more than any record may have");
    assert!(matches!(refused, AppendError::TooLarge { .. }));
    assert!(refused.to_string().contains("send fewer rows"), "{refused}");
    assert_eq!(append(&*writer, "after").await, Lsn(1));
}
