//! Calls on descriptors of any kind, and waiting for them.

use std::{
    ffi::{c_int, c_long, c_uint, c_ulong, c_void},
    fs::File,
    os::fd::FromRawFd,
    slice,
    time::Duration,
};

use libc::{epoll_event, iovec};

use super::{count, fail, files::is_file, status};
use crate::{
    Process,
    descriptors::{FIRST, Fd, Kind, Registration, retry, retry_if_blocking},
    kernel, scheduler,
};

/// Whether writes to this descriptor go through the simulated kernel.
fn is_intercepted(fd: Fd) -> bool {
    match fd {
        FIRST.. => true,
        libc::STDOUT_FILENO | libc::STDERR_FILENO => Process::current() != Process::DRIVER,
        _ => is_file(fd),
    }
}

/// Converts a timeout in milliseconds. A negative number means no timeout.
fn timeout(millis: c_int) -> Option<Duration> {
    u64::try_from(millis).ok().map(Duration::from_millis)
}

replace! {
    fn recv(fd: Fd, buffer: *mut u8, len: usize, flags: c_int) -> isize where (fd >= FIRST) {
        let read = retry_if_blocking(fd, |kernel| kernel.read(fd, len, flags & libc::MSG_PEEK != 0));
        count(read.map(|bytes| {
            buffer.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
            bytes.len()
        }))
    }

    fn read(fd: Fd, buffer: *mut c_void, len: usize) -> isize where (fd >= FIRST) {
        recv(fd, buffer.cast(), len, 0)
    }

    fn write(fd: Fd, buffer: *const c_void, len: usize) -> isize where (is_intercepted(fd)) {
        let bytes = slice::from_raw_parts(buffer.cast::<u8>(), len);
        count(kernel::with(|kernel| match fd {
            FIRST.. => kernel.write(fd, bytes),
            libc::STDOUT_FILENO | libc::STDERR_FILENO => {
                // Not through `io::stderr`, which the caller may have borrowed.
                if let Some(lines) = kernel.capture(fd, bytes) {
                    write(libc::STDERR_FILENO, lines.as_ptr().cast(), lines.len());
                }
                Ok(len)
            }
            _ => kernel.write_file(fd, bytes, None),
        }))
    }

    fn writev(fd: Fd, parts: *const iovec, len: c_int) -> isize where (is_intercepted(fd)) {
        let mut bytes: Vec<u8> = Vec::new();
        for part in slice::from_raw_parts(parts, len as usize) {
            bytes.extend_from_slice(slice::from_raw_parts(part.iov_base.cast(), part.iov_len));
        }
        write(fd, bytes.as_ptr().cast(), bytes.len())
    }

    fn send(fd: Fd, buffer: *const u8, len: usize, flags: c_int) -> isize where (fd >= FIRST) {
        write(fd, buffer.cast(), len)
    }

    fn sendmsg(fd: Fd, message: *const libc::msghdr, flags: c_int) -> isize where (fd >= FIRST) {
        writev(fd, (*message).msg_iov, (*message).msg_iovlen as c_int)
    }

    fn close(fd: Fd) -> c_int where (fd >= FIRST || is_file(fd)) {
        status(kernel::with(|kernel| match kernel.files.open.remove(&fd) {
            Some(_closed) => Ok(()),
            None => kernel.close(fd),
        }))
    }

    fn fcntl(fd: Fd, command: c_int, argument: c_long) -> c_int
    where (fd >= FIRST || (command == libc::F_DUPFD_CLOEXEC && is_file(fd))) {
        let result = kernel::with(|kernel| {
            if let Some(flags) = kernel.files.open.get(&fd).map(|it| it.flags) {
                return match fcntl(fd, command, argument) {
                    -1 => Err(libc::EMFILE),
                    copy => kernel.adopt(File::from_raw_fd(copy), flags),
                };
            }
            let descriptor = kernel.descriptors.get(fd)?;
            match command {
                libc::F_DUPFD_CLOEXEC => {
                    descriptor.duplicates += 1;
                    return Ok(fd);
                }
                libc::F_GETFL if !descriptor.is_blocking => return Ok(libc::O_NONBLOCK),
                libc::F_SETFL => descriptor.is_blocking = argument as c_int & libc::O_NONBLOCK == 0,
                libc::F_GETFL | libc::F_GETFD | libc::F_SETFD => {}
                _ => return Err(libc::EINVAL),
            }
            Ok(0)
        });
        result.unwrap_or_else(fail)
    }

    fn ioctl(fd: Fd, request: c_ulong, value: *const c_int) -> c_int where (fd >= FIRST) {
        status(kernel::with(|kernel| match request {
            libc::FIONBIO => kernel.descriptors.get(fd).map(|it| it.is_blocking = *value == 0),
            _ => Err(libc::ENOTTY),
        }))
    }

    fn eventfd(initial: c_uint, flags: c_int) -> Fd {
        kernel::with(|kernel| kernel.descriptors.add(Kind::EventFd(initial.into()), flags))
    }

    fn epoll_create1(flags: c_int) -> Fd {
        kernel::with(|kernel| kernel.descriptors.add(Kind::Epoll(Vec::new()), 0))
    }

    fn epoll_ctl(epoll: Fd, operation: c_int, fd: Fd, event: *const epoll_event) -> c_int {
        // A real descriptor, such as tokio's pipe for signals, is never ready.
        if fd < FIRST {
            return 0;
        }
        let registration = (operation != libc::EPOLL_CTL_DEL).then(|| Registration {
            epoll,
            events: (*event).events.cast_signed(),
            token: (*event).u64,
        });
        status(kernel::with(|kernel| {
            kernel.descriptors.get(fd)?.registration = registration;
            kernel.notify(fd);
            Ok(())
        }))
    }

    fn epoll_wait(epoll: Fd, events: *mut epoll_event, limit: c_int, millis: c_int) -> c_int {
        let take = |kernel: &mut kernel::Kernel| kernel.take_events(epoll, limit as usize);
        let taken = match millis {
            // A runtime that is always busy must let time pass too.
            0 => {
                scheduler::sleep(Duration::ZERO);
                kernel::with(take)
            }
            _ => retry(epoll, timeout(millis), take),
        };
        match taken {
            Ok(ready) => {
                events.copy_from_nonoverlapping(ready.as_ptr(), ready.len());
                ready.len() as c_int
            }
            Err(libc::EAGAIN) => 0,
            Err(errno) => fail(errno),
        }
    }

    fn poll(entry: *mut libc::pollfd, len: libc::nfds_t, millis: c_int) -> c_int
    where (len == 1 && (*entry).fd >= FIRST) {
        let entry = &mut *entry;
        let wanted = entry.events | libc::POLLERR | libc::POLLHUP;
        let ready = retry(entry.fd, timeout(millis), |kernel| {
            match kernel.descriptors.get(entry.fd)?.readiness() as i16 & wanted {
                0 => Err(libc::EAGAIN),
                ready => Ok(ready),
            }
        });
        entry.revents = ready.unwrap_or(0);
        ready.is_ok().into()
    }
}
