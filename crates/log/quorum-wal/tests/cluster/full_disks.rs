//! Log-nodes with full disks: writes are rejected with a definite outcome, and continue once there
//! is free space.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal::{AppendError, Wal, WalWriter};
use tokio::time::Instant;

use crate::{
    append, expect_all,
    nodes::{Cluster, PATIENCE, with_timeout},
};

const LOG: ChannelId = ChannelId(8);

async fn try_append(writer: &dyn WalWriter, text: &str) -> Result<Lsn, AppendError> {
    with_timeout(writer.ready()).await;
    with_timeout(writer.append(Bytes::copy_from_slice(text.as_bytes())).1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_to_full_disks_are_refused_and_leave_nothing() {
    let cluster = Cluster::start(3).await;
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    append(&*writer, "before").await;
    let mut written = vec!["before"];
    cluster.set_disks_full(true);
    // The log-nodes still accept some appends, until they check their disks.
    let refused = loop {
        match try_append(&*writer, "while it fills").await {
            Ok(_) => written.push("while it fills"),
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, AppendError::Full(_)), "{refused:?}");
    let under_way: Vec<_> = (0..10)
        .map(|_| writer.append(Bytes::from_static(b"no")).1)
        .collect();
    for done in under_way {
        let refused = with_timeout(done).await;
        assert!(matches!(refused, Err(AppendError::Full(_))), "{refused:?}");
    }
    with_timeout(writer.confirm())
        .await
        .expect("it is still the writer");

    cluster.set_disks_full(false);
    let began = Instant::now();
    let mut tries = tokio::time::interval(Duration::from_millis(50));
    loop {
        tries.tick().await;
        match try_append(&*writer, "after").await {
            Ok(lsn) => {
                written.push("after");
                assert_eq!(lsn, Lsn(written.len() as u64));
                break;
            }
            Err(AppendError::Full(_)) => assert!(began.elapsed() < PATIENCE, "it stays full"),
            Err(error) => panic!("{error}"),
        }
    }
    println!("written again after {:?}", began.elapsed());
    drop(writer);
    let (_writer, last) = wal.open_writer(LOG, Epoch(2)).await.expect("reopen");
    assert_eq!(last, Lsn(written.len() as u64));
    expect_all(&wal, LOG, &written).await;
}

/// If the appends that fill the window are truncated, callers that wait in `ready` must be woken.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_waiting_in_ready_are_woken_by_a_truncation() {
    let cluster = Cluster::start(3).await;
    let wal = cluster.wal_with_window(10_000).await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    append(&*writer, "before").await;
    cluster.set_disks_full(true);
    let refused = loop {
        with_timeout(writer.ready()).await;
        let (_, done) = writer.append(Bytes::from(vec![7; 3_000]));
        if let Some(Err(refused)) = done.now_or_never() {
            break refused;
        }
    };
    assert!(matches!(refused, AppendError::Full(_)), "{refused:?}");
}
