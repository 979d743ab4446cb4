//! How the task behaves when its disk fails, or when the task itself panics.

use std::time::Duration;

use holdfast_types::{ChannelId, Epoch, LogSegment};
use holdfast_wal_protocol::{
    StorageId,
    messages::{Ask, ClusterId, ProcessId, SealRequest},
};

use super::*;
use crate::testing::scripted::ScriptedDevice;

/// Time limit of each step. Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, future)
        .await
        .expect("nothing happened")
}

fn start(device: &Arc<ScriptedDevice>, shutdown: &Shutdown) -> LogNode {
    let options = Options {
        space_check_interval: Duration::from_millis(10),
        ..Options::default()
    };
    let node = NodeOptions {
        cluster: ClusterId([7; 16]),
        node: "log-1".into(),
        storage: StorageId([1; 16]),
        generation: 1,
        data_loss: false,
        pending_bytes_max: options.pending_bytes_max,
        read_entries_max: options.read_entries_max,
        recent_bytes_max: options.recent_bytes_max,
    };
    let device = Arc::clone(device) as Arc<dyn Device>;
    LogNode::start(&options, node, device, shutdown)
}

fn promise(log: u32) -> Request {
    let one = SealRequest {
        log: ChannelId(log),
        segment: LogSegment(1),
        epoch: Epoch(1),
    };
    Request {
        cluster: ClusterId([7; 16]),
        storage: Some(StorageId([1; 16])),
        sender: ProcessId {
            node: "test".into(),
            incarnation: 1,
        },
        ask: Ask::Seal(vec![one]),
    }
}

/// Others must learn that the task panicked, or they wait for an answer forever.
#[tokio::test]
async fn a_task_that_panicked_is_known_to_have_ended() {
    let device = Arc::new(ScriptedDevice::default());
    let shutdown = Shutdown::new();
    let node = start(&device, &shutdown);
    with_timeout(node.status()).await.expect("it runs");
    device.panic();
    with_timeout(node.ended()).await;
    assert!(node.join().await.is_err());
    assert!(!shutdown.is_triggered());
}

/// The restart after a full disk must not hide that the disk has failed since.
#[tokio::test]
async fn a_disk_that_is_full_and_then_fails_has_failed() {
    let device = Arc::new(ScriptedDevice::default());
    let full = Arc::new(std::io::Error::from(std::io::ErrorKind::StorageFull));
    let failed = Arc::new(std::io::Error::other("told to fail"));
    device.fail([AppendError::Full(full), AppendError::Unknown(failed)]);
    let node = start(&device, &Shutdown::new());
    let (session, mut answers) = node.join().await.expect("it runs");
    for log in 0..2 {
        let given = session.request(promise(log)).await;
        given.expect("it runs");
    }
    // Both writes are submitted before the first is decided.
    assert!(
        !with_timeout(node.status())
            .await
            .expect("it runs")
            .read_only
    );
    device.write(2);
    for _ in 0..2 {
        let answer = with_timeout(answers.recv())
            .await
            .expect("an answer")
            .answer;
        let why = Reject::ReadOnly;
        assert!(
            matches!(&answer, Answer::Rejected { why: found, .. } if *found == why),
            "{answer:?}"
        );
    }
    assert!(
        with_timeout(node.status())
            .await
            .expect("it runs")
            .read_only
    );
}
