//! Jobs of the pool: their results, panics and priorities.

use std::{sync::mpsc, thread};

use rayon::prelude::*;

use super::*;

#[tokio::test]
async fn a_job_runs_on_a_pool_thread_and_returns_its_result() {
    let pool = CpuPool::new(2).unwrap();
    let name = pool
        .run(|| thread::current().name().map(str::to_owned))
        .await
        .unwrap();
    assert!(name.unwrap().starts_with("cpu-"));
}

#[tokio::test]
async fn a_panic_cancels_one_job_and_the_pool_goes_on() {
    let pool = CpuPool::new(1).unwrap();
    let panicked: Result<(), Cancelled> = pool.run(|| panic!("on purpose")).await;
    assert_eq!(panicked, Err(Cancelled));
    assert_eq!(pool.run(|| 7).await, Ok(7));
    let permits = pool.threads.tenants().permits(None);
    assert_eq!(permits.slots.available_permits(), QUEUED_PER_THREAD);
}

#[tokio::test]
async fn a_full_queue_makes_the_next_caller_wait() {
    let pool = CpuPool::new(1).unwrap();
    let permits = pool.threads.tenants().permits(None);
    let all = Arc::clone(&permits.slots)
        .acquire_many_owned(u32::try_from(QUEUED_PER_THREAD).unwrap())
        .await
        .unwrap();
    let mut waiting = Box::pin(pool.run(|| 1));
    let first_poll = std::future::poll_fn(|cx| {
        std::task::Poll::Ready(std::future::Future::poll(waiting.as_mut(), cx).is_pending())
    });
    assert!(first_poll.await, "the queue is full");
    for tenant in [1, 2, 1] {
        let other = pool.serve(Some(tenant), Box::pin(pool.run(|| 2)));
        assert_eq!(other.await, Ok(2), "each tenant has its own");
    }
    drop(all);
    assert_eq!(waiting.await, Ok(1));
}

#[tokio::test]
async fn a_short_job_does_not_wait_for_long_ones() {
    let pool = CpuPool::new(1).unwrap();
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let (end, ended) = mpsc::channel::<()>();
    let ended = Arc::new(std::sync::Mutex::new(ended));
    let long: Vec<_> = (0..5)
        .map(|_| {
            let pool = Arc::clone(&pool);
            let started = started.clone();
            let ended = Arc::clone(&ended);
            tokio::spawn(async move {
                let job = move || {
                    started.send(()).unwrap();
                    ended.lock().unwrap().recv().is_err()
                };
                pool.run(job).await
            })
        })
        .collect();
    for _ in &long {
        starts.recv().await.unwrap();
    }
    assert_eq!(pool.run(|| 7).await, Ok(7));
    drop(end);
    for job in long {
        assert_eq!(job.await.unwrap(), Ok(true));
    }
    assert_eq!(pool.run(|| 8).await, Ok(8));
}

#[cfg(target_os = "linux")]
fn nice() -> i32 {
    rustix::process::getpriority_process(None).unwrap()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_long_job_gets_a_low_priority_and_the_next_one_a_normal_priority() {
    let pool = CpuPool::new(1).unwrap();
    let normal = nice();
    if normal == 19 {
        eprintln!("not tested: this process has the lowest priority already");
        return;
    }
    let lowered = pool
        .run(move || {
            while nice() == normal {
                thread::yield_now();
            }
            nice()
        })
        .await
        .unwrap();
    assert_eq!(lowered, (normal + 10).min(19));
    assert_eq!(pool.run(nice).await, Ok(normal));
}

#[tokio::test]
async fn a_parallel_job_has_its_own_threads_and_a_low_priority() {
    let pool = CpuPool::new(3).unwrap();
    let sum = pool
        .run_parallel(|| {
            assert_eq!(rayon::current_num_threads(), 3);
            #[cfg(target_os = "linux")]
            (0..64).into_par_iter().for_each(|_| assert!(nice() >= 10));
            (1..=100_u32).into_par_iter().sum::<u32>()
        })
        .await;
    assert_eq!(sum, Ok(5_050));
}

#[tokio::test]
async fn a_panic_cancels_a_parallel_job() {
    let pool = CpuPool::new(2).unwrap();
    let panicked: Result<(), Cancelled> = pool
        .run_parallel(|| (0..9).into_par_iter().for_each(|_| panic!("on purpose")))
        .await;
    assert_eq!(panicked, Err(Cancelled));
}

#[tokio::test]
async fn short_jobs_run_in_place_until_one_is_slow() {
    let pool = CpuPool::new(1).unwrap();
    let thread = || std::thread::current().id();
    let slow = move || {
        let since = std::time::Instant::now();
        while since.elapsed() < 40 * super::SHORT_TIME_MAX {}
        thread()
    };
    assert_ne!(pool.run_sized(1 << 20, thread).await.unwrap(), thread());
    assert_eq!(pool.run_short(slow).await.unwrap(), thread());
    assert_ne!(pool.run_short(thread).await.unwrap(), thread());
}

#[tokio::test]
async fn a_short_job_that_panics_fails_only_its_caller() {
    let pool = CpuPool::new(1).unwrap();
    assert_eq!(
        pool.run_short(|| panic!("a defect")).await,
        Err::<(), _>(Cancelled)
    );
    assert_eq!(pool.run_short(|| 7).await, Ok(7));
}
