//! Which job starts next: the oldest of the tenant that occupies the fewest threads.

use std::collections::VecDeque;

use super::tenants::Tenant;

/// The tenants that have jobs, beginning with the one whose turn was longest ago.
pub(super) struct Queue<J>(Vec<Jobs<J>>);

struct Jobs<J> {
    tenant: Tenant,
    waiting: VecDeque<J>,
    /// The number of the tenant's jobs that run on normal-priority threads.
    short: usize,
    long: usize,
}

/// How many jobs of one tenant may run.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The limit on normal-priority threads. It does not apply to work without a tenant.
    pub(super) short: usize,
    pub(super) all: usize,
}

impl<J> Default for Queue<J> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<J> Queue<J> {
    pub(super) fn push(&mut self, tenant: Tenant, job: J) {
        match self.0.iter_mut().find(|jobs| jobs.tenant == tenant) {
            Some(jobs) => jobs.waiting.push_back(job),
            None => self.0.push(Jobs {
                tenant,
                waiting: VecDeque::from([job]),
                short: 0,
                long: 0,
            }),
        }
    }

    /// Whether a queued job could start if a thread were free.
    pub(super) fn can_start(&self, limits: Limits) -> bool {
        self.next(limits).is_some()
    }

    pub(super) fn start(&mut self, limits: Limits) -> Option<(Tenant, J)> {
        let at = self.next(limits)?;
        self.0[at..].rotate_left(1);
        let jobs = self.0.last_mut()?;
        jobs.short += 1;
        Some((jobs.tenant, jobs.waiting.pop_front()?))
    }

    pub(super) fn note_long(&mut self, tenant: Tenant) {
        if let Some(jobs) = self.0.iter_mut().find(|jobs| jobs.tenant == tenant) {
            jobs.short -= 1;
            jobs.long += 1;
        }
    }

    /// Records that a job has ended, and moves its tenant behind the other waiting tenants.
    pub(super) fn note_end(&mut self, tenant: Tenant, was_long: bool) {
        let Some(at) = self.0.iter().position(|jobs| jobs.tenant == tenant) else {
            return;
        };
        let mut jobs = self.0.remove(at);
        if was_long {
            jobs.long -= 1;
        } else {
            jobs.short -= 1;
        }
        if jobs.short + jobs.long + jobs.waiting.len() > 0 {
            self.0.push(jobs);
        }
    }

    /// Returns the index of the tenant whose job starts next. Long jobs do not lower a tenant's
    /// rank, or its short jobs would starve.
    fn next(&self, limits: Limits) -> Option<usize> {
        let ready = self.0.iter().enumerate().filter(|(_, jobs)| {
            !jobs.waiting.is_empty()
                && (jobs.tenant.is_none()
                    || jobs.short < limits.short && jobs.short + jobs.long < limits.all)
        });
        ready.min_by_key(|(_, jobs)| jobs.short).map(|(at, _)| at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Tenant = Some(1);
    const QUIET: Tenant = Some(2);
    const LIMITS: Limits = Limits { short: 2, all: 3 };

    #[test]
    fn a_tenant_overtakes_the_backlog_of_another() {
        let mut queue = Queue::default();
        (0..100).for_each(|job| queue.push(BUSY, job));
        assert_eq!(queue.start(LIMITS), Some((BUSY, 0)));
        queue.push(QUIET, 7);
        queue.note_end(BUSY, false);
        assert_eq!(queue.start(LIMITS), Some((QUIET, 7)));
        assert_eq!(queue.start(LIMITS), Some((BUSY, 1)));
    }

    #[test]
    fn a_tenant_keeps_to_its_threads() {
        let mut queue = Queue::default();
        (0..100).for_each(|job| queue.push(BUSY, job));
        let start_all = |queue: &mut Queue<i32>| std::iter::from_fn(|| queue.start(LIMITS)).count();
        assert_eq!(start_all(&mut queue), 2);
        (0..2).for_each(|_| queue.note_long(BUSY));
        assert_eq!(start_all(&mut queue), 1);
        queue.note_end(BUSY, true);
        assert_eq!(start_all(&mut queue), 1);
    }
}
