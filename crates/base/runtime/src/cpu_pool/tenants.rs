//! Whom a job is for, and whether several tenants use the pool.
//!
//! With a single tenant, the overhead for calls and short jobs is reading two numbers.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    task::Poll,
    time::{Duration, Instant},
};

use tokio::sync::Semaphore;

use super::QUEUED_PER_THREAD;

/// The pool counts as shared for this long after a job of one tenant has followed that of another.
const SHARED_FOR: Duration = Duration::from_secs(2);
/// Placeholder for the most recent tenant until the first job arrives.
const NOBODY: i64 = i64::MIN;

/// The tenant that a job runs for, or `None` for background work that no call waits for.
pub(super) type Tenant = Option<i64>;

tokio::task_local! {
    static CURRENT: i64;
}

#[derive(Debug)]
pub(super) struct Tenants {
    threads: usize,
    started: Instant,
    last: AtomicI64,
    /// Until when the pool counts as shared, in milliseconds after `started`; 0 if that has passed.
    shared_until: AtomicU64,
    permits: Mutex<HashMap<Tenant, Arc<Permits>>>,
}

/// One tenant's semaphores, so that a waiting tenant does not block others.
#[derive(Debug)]
pub(super) struct Permits {
    /// Places in the queue.
    pub(super) slots: Arc<Semaphore>,
    /// Limits on how many async threads the tenant's calls may start at once.
    turns: Semaphore,
}

/// The threads that one tenant may occupy in a shared pool. One stays free, because the kernel takes
/// milliseconds to interrupt even a thread of low priority, and a search takes less.
pub(super) fn share_of(threads: usize) -> usize {
    (threads - 1).max(1)
}

impl Tenants {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            threads,
            started: Instant::now(),
            last: AtomicI64::new(NOBODY),
            shared_until: AtomicU64::new(0),
            permits: Mutex::default(),
        }
    }

    /// Notes that the calling task has a job, and returns its tenant.
    pub(super) fn note_job(&self) -> Tenant {
        let tenant = CURRENT.try_with(|tenant| *tenant).ok()?;
        if self.last.load(Relaxed) != tenant
            && ![NOBODY, tenant].contains(&self.last.swap(tenant, Relaxed))
        {
            let until = self.started.elapsed() + SHARED_FOR;
            self.shared_until.store(until.as_millis() as u64, Relaxed);
        }
        Some(tenant)
    }

    pub(super) fn is_shared(&self) -> bool {
        let until = self.shared_until.load(Relaxed);
        until != 0
            && (self.started.elapsed() < Duration::from_millis(until)
                || self
                    .shared_until
                    .compare_exchange(until, 0, Relaxed, Relaxed)
                    .is_err())
    }

    pub(super) fn permits(&self, tenant: Tenant) -> Arc<Permits> {
        let mut all = self.permits.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the permits of idle tenants instead of growing the map.
        if all.len() == all.capacity() && !all.contains_key(&tenant) {
            all.retain(|_, permits| Arc::strong_count(permits) > 1);
        }
        Arc::clone(all.entry(tenant).or_insert_with(|| {
            Arc::new(Permits {
                slots: Arc::new(Semaphore::new(self.threads * QUEUED_PER_THREAD)),
                turns: Semaphore::new(share_of(self.threads)),
            })
        }))
    }

    /// Runs a tenant's call. In a shared pool, the call first takes one of the tenant's turns and
    /// holds it until it first waits. A short search runs entirely on an async thread, and async
    /// threads take tasks in order, so one tenant could otherwise occupy them all.
    pub(super) async fn serve<F: Future + Unpin>(&self, tenant: i64, mut call: F) -> F::Output {
        if self.is_shared() {
            let permits = self.permits(Some(tenant));
            let _turn = permits.turns.acquire().await;
            // The runtime reads the sockets before it goes on here.
            tokio::task::yield_now().await;
            let begin = poll_fn(|cx| Poll::Ready(Pin::new(&mut call).poll(cx)));
            if let Poll::Ready(answer) = CURRENT.scope(tenant, begin).await {
                return answer;
            }
        }
        CURRENT.scope(tenant, call).await
    }
}
