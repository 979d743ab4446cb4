//! Descriptors that exist only in the simulation, and epoll over them.
//!
//! Epoll is edge-triggered, and a descriptor is in at most one set: that is how tokio uses it.

use std::{collections::BTreeMap, ffi::c_int, time::Duration};

use crate::{
    kernel::{self, Kernel, SysResult},
    network::Socket,
    scheduler::{self, Wait},
};

pub(crate) type Fd = c_int;

/// The first simulated descriptor, above all real ones. Numbers are not reused.
pub(crate) const FIRST: Fd = 1 << 24;

pub(crate) enum Kind {
    /// An epoll set, with the descriptors that have changed since the last wait.
    Epoll(Vec<Fd>),
    EventFd(u64),
    Socket(Box<Socket>),
}

#[derive(Clone, Copy)]
pub(crate) struct Registration {
    pub(crate) epoll: Fd,
    pub(crate) events: c_int,
    pub(crate) token: u64,
}

pub(crate) struct Descriptor {
    pub(crate) kind: Kind,
    /// How often the descriptor was duplicated. A duplicate has the same descriptor number.
    pub(crate) duplicates: u32,
    pub(crate) is_blocking: bool,
    pub(crate) read_timeout: Option<Duration>,
    pub(crate) registration: Option<Registration>,
}

impl Descriptor {
    /// The epoll events that the descriptor is ready for.
    pub(crate) fn readiness(&self) -> c_int {
        match &self.kind {
            Kind::Epoll(_) | Kind::EventFd(0) => 0,
            Kind::EventFd(_) => libc::EPOLLIN,
            Kind::Socket(socket) => socket.readiness(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Descriptors {
    pub(crate) open: BTreeMap<Fd, Descriptor>,
    created: Fd,
}

impl Descriptors {
    pub(crate) fn add(&mut self, kind: Kind, flags: c_int) -> Fd {
        let fd = FIRST + self.created;
        self.created += 1;
        let descriptor = Descriptor {
            kind,
            duplicates: 0,
            is_blocking: flags & libc::O_NONBLOCK == 0,
            read_timeout: None,
            registration: None,
        };
        self.open.insert(fd, descriptor);
        fd
    }

    pub(crate) fn get(&mut self, fd: Fd) -> SysResult<&mut Descriptor> {
        self.open.get_mut(&fd).ok_or(libc::EBADF)
    }
}

/// Repeats `attempt` after each change of the descriptor, while it fails with `EAGAIN`.
pub(crate) fn retry<T>(
    fd: Fd,
    timeout: Option<Duration>,
    mut attempt: impl FnMut(&mut Kernel) -> SysResult<T>,
) -> SysResult<T> {
    let deadline = timeout.map(|timeout| crate::now().saturating_add(timeout));
    let mut has_time = true;
    loop {
        match kernel::with(&mut attempt) {
            Err(libc::EAGAIN) if has_time => {
                has_time = scheduler::block(Wait::Descriptor(fd), deadline);
            }
            result => return result,
        }
    }
}

/// Like [`retry`] if the descriptor is blocking. Otherwise makes one attempt.
pub(crate) fn retry_if_blocking<T>(
    fd: Fd,
    attempt: impl FnMut(&mut Kernel) -> SysResult<T>,
) -> SysResult<T> {
    let mode = |it: &mut Descriptor| it.is_blocking.then_some(it.read_timeout);
    match kernel::with(|kernel| kernel.descriptors.get(fd).map(mode))? {
        Some(timeout) => retry(fd, timeout, attempt),
        None => kernel::with(attempt),
    }
}

impl Kernel {
    /// Wakes whoever waits for a change of this descriptor.
    pub(crate) fn notify(&mut self, fd: Fd) {
        self.wake(Wait::Descriptor(fd), usize::MAX);
        if let Ok(Some(Registration { epoll, .. })) =
            self.descriptors.get(fd).map(|it| it.registration)
            && let Ok(Kind::Epoll(changed)) = self.descriptors.get(epoll).map(|it| &mut it.kind)
            && !changed.contains(&fd)
        {
            changed.push(fd);
            self.wake(Wait::Descriptor(epoll), 1);
        }
    }

    /// Takes up to `limit` events of an epoll set.
    pub(crate) fn take_events(
        &mut self,
        epoll: Fd,
        limit: usize,
    ) -> SysResult<Vec<libc::epoll_event>> {
        let Kind::Epoll(changed) = &mut self.descriptors.get(epoll)?.kind else {
            return Err(libc::EINVAL);
        };
        let changed: Vec<_> = changed.drain(..limit.min(changed.len())).collect();
        let event = |fd| {
            let descriptor = self.descriptors.open.get(fd)?;
            let Registration { events, token, .. } = descriptor.registration?;
            let events = descriptor.readiness() & (events | libc::EPOLLERR | libc::EPOLLHUP);
            (events != 0).then_some(libc::epoll_event {
                events: events.cast_unsigned(),
                u64: token,
            })
        };
        let events: Vec<_> = changed.iter().filter_map(event).collect();
        if events.is_empty() {
            Err(libc::EAGAIN)
        } else {
            Ok(events)
        }
    }

    pub(crate) fn read(&mut self, fd: Fd, limit: usize, peek: bool) -> SysResult<Vec<u8>> {
        match &mut self.descriptors.get(fd)?.kind {
            Kind::Socket(socket) => socket.read(limit, peek),
            Kind::EventFd(0) => Err(libc::EAGAIN),
            Kind::EventFd(count) if limit >= size_of::<u64>() => {
                Ok(std::mem::take(count).to_ne_bytes().into())
            }
            _ => Err(libc::EINVAL),
        }
    }

    pub(crate) fn write(&mut self, fd: Fd, bytes: &[u8]) -> SysResult<usize> {
        match (&mut self.descriptors.get(fd)?.kind, bytes.try_into()) {
            (Kind::Socket(_), _) => self.send(fd, bytes)?,
            (Kind::EventFd(count), Ok(number)) => {
                *count += u64::from_ne_bytes(number);
                self.notify(fd);
            }
            _ => return Err(libc::EINVAL),
        }
        Ok(bytes.len())
    }

    pub(crate) fn close(&mut self, fd: Fd) -> SysResult<()> {
        let descriptor = self.descriptors.get(fd)?;
        match (descriptor.duplicates, &descriptor.kind) {
            (1.., _) => descriptor.duplicates -= 1,
            (0, Kind::Socket(_)) => self.close_socket(fd),
            (0, _) => drop(self.descriptors.open.remove(&fd)),
        }
        Ok(())
    }
}
