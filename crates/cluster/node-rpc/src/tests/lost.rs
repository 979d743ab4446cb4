//! Calls whose answer never comes: the caller's error depends on what certainly happened.

use async_trait::async_trait;
use holdfast_node_api::{
    Worker,
    worker::{Compacted, CompactionJob, IndexJob, JobOutcome},
};
use holdfast_types::{CollectionId, Failure, IndexId, SegmentId, ShardId};
use tokio::sync::{Semaphore, watch};

use super::*;

/// A worker whose index builds never end.
struct StuckWorker {
    begun: Semaphore,
    /// Number of running builds.
    running: watch::Sender<u32>,
}

#[async_trait]
impl Worker for StuckWorker {
    async fn build_index(&self, _: IndexJob) -> Result<JobOutcome, Failure> {
        struct CountsDown<'a>(&'a watch::Sender<u32>);
        impl Drop for CountsDown<'_> {
            fn drop(&mut self) {
                self.0.send_modify(|n| *n -= 1);
            }
        }
        self.running.send_modify(|n| *n += 1);
        let _counts_down = CountsDown(&self.running);
        self.begun.add_permits(1);
        std::future::pending().await
    }

    async fn compact(&self, _: CompactionJob) -> Result<Compacted, Failure> {
        Err(Failure::invalid("it only builds"))
    }
}

fn stuck_worker() -> (Arc<StuckWorker>, Services) {
    let worker = Arc::new(StuckWorker {
        begun: Semaphore::new(0),
        running: watch::Sender::new(0),
    });
    let services = Services {
        worker: Some(worker.clone()),
        ..Services::default()
    };
    (worker, services)
}

fn job() -> IndexJob {
    IndexJob {
        shard: ShardId {
            collection: CollectionId(1),
            index: 0,
        },
        segment: SegmentId(1),
        index: IndexId(1),
        kind: None,
    }
}

#[tokio::test]
async fn a_call_that_was_never_sent_is_unavailable() {
    let process = Process::start(Services::default(), separate_catalog().await);
    let address = process.address();
    drop(process);
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    let node = remote.stream_node(&address);
    // The first call may still reach the process that is being killed.
    drop(in_time(node.write(samples::write())).await);
    let lost = in_time(node.write(samples::write())).await.unwrap_err();
    assert_eq!(lost.code, Code::Unavailable, "{lost}");
    assert!(lost.message.contains(&address), "{lost}");
}

#[tokio::test]
async fn a_running_change_may_have_happened_and_the_next_call_finds_the_new_process() {
    let (worker, services) = stuck_worker();
    let process = Process::start(services, separate_catalog().await);
    let at = process.address;
    let address = process.address();
    let remote = RemoteNodes::new(CLUSTER, "coordinator-0", separate_catalog().await);
    let node = remote.worker(&address);
    let (lost, ()) = tokio::join!(in_time(node.build_index(job())), async {
        worker.begun.acquire().await.unwrap().forget();
        drop(process);
    });
    let lost = lost.unwrap_err();
    assert_eq!(lost.code, Code::OutcomeUnknown, "{lost}");

    // The port is free when the last socket of the old process is closed.
    let free = async {
        while std::net::TcpListener::bind(at).is_err() {
            tokio::task::yield_now().await;
        }
    };
    in_time(free).await;
    let _again = Process::start_at(at, all(&Arc::default()), separate_catalog().await);
    assert_eq!(
        in_time(node.build_index(job())).await,
        Ok(JobOutcome::Obsolete)
    );
}

/// Accepts connections, as the kernel does for a process that hangs, but never answers.
#[tokio::test]
async fn a_silent_node_is_given_up() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let remote = RemoteNodes::new(CLUSTER, "proxy-0", separate_catalog().await);
    let write = remote.stream_node(&address);
    let read = remote.query_node(&address);
    let (written, read) = tokio::join!(
        in_time(write.write(samples::write())),
        in_time(read.search(samples::search()))
    );
    assert_eq!(written.unwrap_err().code, Code::OutcomeUnknown);
    assert_eq!(read.unwrap_err().code, Code::Unavailable);
}

#[tokio::test]
async fn a_dropped_call_is_cancelled_on_the_other_side() {
    let (worker, services) = stuck_worker();
    let process = Process::start(services, separate_catalog().await);
    let remote = RemoteNodes::new(CLUSTER, "coordinator-0", separate_catalog().await);
    let node = remote.worker(&process.address());
    let begun = async { worker.begun.acquire().await.unwrap().forget() };
    tokio::select! {
        ended = node.build_index(job()) => panic!("{ended:?}"),
        () = in_time(begun) => {}
    }
    let mut running = worker.running.subscribe();
    in_time(running.wait_for(|n| *n == 0)).await.unwrap();
}
