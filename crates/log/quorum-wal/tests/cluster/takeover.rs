//! A writer that ends is noticed, one that is alive is left alone, and the next one soon writes.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_quorum_wal::{Options, Registry, TcpConnect};
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};
use holdfast_wal::Wal;
use holdfast_wal_protocol::{
    Entry,
    messages::{Answer, Append, Ask},
    meta::{NewSegment, SegmentToSeal, TxnOutcome, seal_and_open},
};
use tokio::time::Instant;

use crate::{
    append,
    nodes::{Cluster, PATIENCE, assert_quick, with_timeout},
};

const LOG: ChannelId = ChannelId(5);

/// Maximum time for a take-over. It is shorter than every timeout after which something else is
/// tried.
const SOON: Duration = Duration::from_secs(2);

/// A writer may end while it seals a segment, when two nodes have a record beyond the segment's
/// end. If a query-node that starts to follow the log were told that position, it would skip the
/// record that the next writer puts there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_may_be_replaced_are_not_reported_as_committed() {
    let cluster = Cluster::start(3).await;
    let log = LOG;
    let wal = cluster.wal().await;
    let (writer, _) = wal.open_writer(log, Epoch(1)).await.expect("open");
    append(&*writer, "it stays").await;
    let registry = Registry::new(Arc::clone(&cluster.store));
    let view = registry.view(log).await.expect("a view");
    let (segment, open) = view.last().expect("a segment");
    for i in 0..2 {
        cluster.wait_for_entry(i, log, Lsn(1)).await;
    }
    drop((writer, wal));
    let late = Entry::new(log, Lsn(2), Bytes::from_static(b"late"));
    for i in 0..2 {
        let append = Append {
            log,
            segment,
            epoch: Epoch(1),
            open: None,
            acknowledged: Lsn(1),
            committed: Lsn(1),
            entries: vec![late.clone()],
        };
        let answer = cluster.ask(i, Ask::Append(append)).await;
        assert!(
            matches!(answer, Answer::Durable { lsn: Lsn(2), .. }),
            "{answer:?}"
        );
    }
    let other = cluster.wal().await;
    let committed = other.committed(log).await.expect("a position");
    // The transaction that the writer had sent is applied late.
    let to_seal = SegmentToSeal {
        open: open.clone(),
        end: Lsn(1),
        copies: open.copies.clone(),
    };
    let new = NewSegment {
        segment: LogSegment(segment.0 + 1),
        first: Lsn(2),
        copies: open.copies.clone(),
    };
    let head = view.head.as_ref().expect("a head");
    let (_, txn) = seal_and_open(log, head, Some(&to_seal), &new);
    assert_eq!(registry.txn(&txn).await, TxnOutcome::Applied);
    let (writer, last) = other.open_writer(log, Epoch(2)).await.expect("reopen");
    assert_eq!(last, Lsn(1));
    assert_eq!(append(&*writer, "another").await, Lsn(2));
    assert_eq!(committed, Lsn(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_that_ends_is_noticed_and_replaced_while_a_zone_is_down() {
    for lost in 0..3 {
        assert_quick(SOON, async || take_over_without(lost).await).await;
    }
}

/// Returns how long the next writer needs for its first record while log-node `lost` is down.
async fn take_over_without(lost: usize) -> Duration {
    let mut cluster = Cluster::start(3).await;
    let active = cluster.wal().await;
    let standby = cluster.wal().await;
    let (writer, _) = active.open_writer(LOG, Epoch(1)).await.expect("open");
    append(&*writer, "before").await;
    let mut tail = standby.tail(LOG, Lsn(1)).await.expect("tail");
    with_timeout(tail.next())
        .await
        .expect("more")
        .expect("entry");
    let missed = standby.writer_lost(LOG);
    tokio::pin!(missed);
    assert!(futures::poll!(missed.as_mut()).is_pending());

    cluster.stop(lost).await;
    append(&*writer, "without the zone").await;
    let ended = Instant::now();
    drop((writer, active));
    assert_eq!(with_timeout(missed).await, Epoch(1));
    let noticed = ended.elapsed();

    let began = Instant::now();
    let (writer, last) = standby.open_writer(LOG, Epoch(2)).await.expect("reopen");
    assert_eq!(last, Lsn(2));
    let open = began.elapsed();
    append(&*writer, "after").await;
    let took = began.elapsed();
    for lsn in 2..=3 {
        let entry = with_timeout(tail.next())
            .await
            .expect("more")
            .expect("entry");
        assert_eq!(entry.lsn, Lsn(lsn));
    }
    let shown = began.elapsed();
    println!("noticed {noticed:?}, open {open:?}, written {took:?}, shown {shown:?}");
    took
}

/// Entries that are resent when a connection breaks must not be dropped, or the node would get them
/// only with the next resend.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_node_that_is_back_gets_missing_entries_at_once() {
    let mut cluster = Cluster::start(3).await;
    let never = 10 * PATIENCE;
    let patient = |options: &mut Options| {
        options.resend_after = never;
        options.stall_timeout = never;
    };
    let connect = Arc::new(TcpConnect::default());
    let wal = cluster.wal_with_options(connect, patient).await;
    let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
    append(&*writer, "before").await;
    // Whether anything would be dropped depends on timing, so this runs several times.
    for round in 0..6 {
        for i in 0..2 {
            cluster.stop(i).await;
        }
        let (lsn, done) = writer.append(Bytes::from_static(b"meanwhile"));
        cluster.restart(round % 2).await;
        assert_eq!(with_timeout(done).await.expect("it is written"), lsn);
        cluster.restart(1 - round % 2).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_writer_is_noticed() {
    let cluster = Arc::new(Cluster::start(3).await);
    let standby = cluster.wal().await;
    let (opened, open) = tokio::sync::oneshot::channel();
    let (resume, paused) = mpsc::channel::<()>();
    let active = Arc::clone(&cluster);
    let process = std::thread::spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let wal = active.wal().await;
            let (writer, _) = wal.open_writer(LOG, Epoch(1)).await.expect("open");
            append(&*writer, "before").await;
            opened.send(()).expect("somebody waits");
            // The writer's connections stay open, but nothing is sent over them any more.
            let _resumed = paused.recv();
            drop(writer);
        });
    });
    with_timeout(open).await.expect("it writes");
    let began = Instant::now();
    assert_eq!(with_timeout(standby.writer_lost(LOG)).await, Epoch(1));
    println!("noticed {:?}", began.elapsed());
    drop(resume);
    process.join().expect("it ended");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_writer_does_not_count_as_dead_while_log_nodes_restart() {
    let mut cluster = Cluster::start(3).await;
    let active = cluster.wal().await;
    let standby = cluster.wal().await;
    let (writer, _) = active.open_writer(LOG, Epoch(1)).await.expect("open");
    append(&*writer, "the only one").await;
    let missed = standby.writer_lost(LOG);
    tokio::pin!(missed);
    let mut looks = tokio::time::interval(Duration::from_millis(50));
    for look in 0..60 {
        tokio::select! {
            biased;
            epoch = &mut missed => panic!("{epoch} was given up at look {look}"),
            _ = looks.tick() => {}
        }
        if look % 20 == 10 {
            let node = look / 20;
            cluster.stop(node).await;
            cluster.restart(node).await;
        }
    }
    drop(writer);
    assert_eq!(with_timeout(missed).await, Epoch(1));
}
