//! Sockets and host names. Nothing reaches the real network.

use std::{
    ffi::{CStr, CString, c_char, c_int, c_void},
    net::{Ipv4Addr, SocketAddrV4},
    time::Duration,
};

use libc::{addrinfo, sockaddr_in, socklen_t};

use super::{fail, status};
use crate::{
    Machine,
    descriptors::{FIRST, Fd, Kind, retry_if_blocking},
    kernel::{self, SysResult},
    network::Socket,
};

fn decode(address: &sockaddr_in) -> SocketAddrV4 {
    let ip = Ipv4Addr::from_bits(u32::from_be(address.sin_addr.s_addr));
    SocketAddrV4::new(ip, u16::from_be(address.sin_port))
}

fn encode(address: SysResult<SocketAddrV4>, out: &mut sockaddr_in, len: &mut socklen_t) -> c_int {
    status(address.map(|address| {
        out.sin_family = libc::AF_INET as _;
        out.sin_port = address.port().to_be();
        out.sin_addr.s_addr = address.ip().to_bits().to_be();
        *len = size_of::<sockaddr_in>() as _;
    }))
}

replace! {
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> Fd {
        let is_stream = kind & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) == libc::SOCK_STREAM;
        if domain != libc::AF_INET || !is_stream {
            return fail(libc::EAFNOSUPPORT);
        }
        kernel::with(|kernel| {
            let socket = Socket::new(kernel.machine(), Some(kernel.process()));
            kernel.descriptors.add(Kind::Socket(socket), kind)
        })
    }

    fn bind(fd: Fd, address: *const sockaddr_in, len: socklen_t) -> c_int {
        status(kernel::with(|kernel| kernel.bind(fd, decode(&*address))))
    }

    fn listen(fd: Fd, backlog: c_int) -> c_int {
        status(kernel::with(|kernel| kernel.listen(fd)))
    }

    fn accept4(fd: Fd, address: *mut sockaddr_in, len: *mut socklen_t, flags: c_int) -> Fd {
        let accepted = retry_if_blocking(fd, |kernel| {
            let accepted = kernel.socket(fd)?.accept()?;
            kernel.descriptors.get(accepted)?.is_blocking = flags & libc::SOCK_NONBLOCK == 0;
            Ok(accepted)
        });
        if let Ok(accepted) = accepted && !address.is_null() {
            getpeername(accepted, address, len);
        }
        accepted.unwrap_or_else(fail)
    }

    fn connect(fd: Fd, address: *const sockaddr_in, len: socklen_t) -> c_int {
        let begun = kernel::with(|kernel| kernel.connect(fd, decode(&*address)));
        match begun.and_then(|()| retry_if_blocking(fd, |kernel| kernel.socket(fd)?.check_connected())) {
            Err(libc::EAGAIN) => fail(libc::EINPROGRESS),
            result => status(result),
        }
    }

    fn shutdown(fd: Fd, how: c_int) -> c_int where (fd >= FIRST) {
        match how {
            libc::SHUT_RD => 0,
            _ => status(kernel::with(|kernel| kernel.shutdown(fd))),
        }
    }

    fn getsockname(fd: Fd, out: *mut sockaddr_in, len: *mut socklen_t) -> c_int where (fd >= FIRST) {
        encode(kernel::with(|kernel| Ok(kernel.socket(fd)?.address)), &mut *out, &mut *len)
    }

    fn getpeername(fd: Fd, out: *mut sockaddr_in, len: *mut socklen_t) -> c_int where (fd >= FIRST) {
        let peer = kernel::with(|kernel| kernel.socket(fd)?.peer.ok_or(libc::ENOTCONN));
        encode(peer.map(|it| it.address), &mut *out, &mut *len)
    }

    // Other options, such as keep-alive, are accepted and have no effect.
    fn setsockopt(fd: Fd, level: c_int, name: c_int, value: *const c_void, len: socklen_t) -> c_int
    where (fd >= FIRST) {
        if (level, name) != (libc::SOL_SOCKET, libc::SO_RCVTIMEO) {
            return 0;
        }
        let time = &*value.cast::<libc::timeval>();
        let timeout = Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
        let timeout = (!timeout.is_zero()).then_some(timeout);
        status(kernel::with(|kernel| kernel.descriptors.get(fd).map(|it| it.read_timeout = timeout)))
    }

    fn getsockopt(fd: Fd, level: c_int, name: c_int, value: *mut c_int, len: *mut socklen_t) -> c_int
    where (fd >= FIRST) {
        if (level, name) != (libc::SOL_SOCKET, libc::SO_ERROR) {
            return fail(libc::ENOPROTOOPT);
        }
        *value = match kernel::with(|kernel| kernel.socket(fd)?.check_connected()) {
            Ok(()) | Err(libc::EAGAIN) => 0,
            Err(errno) => errno,
        };
        0
    }

    fn getaddrinfo(host: *const c_char, service: *const c_char, hints: *const addrinfo, out: *mut *mut addrinfo) -> c_int {
        let host = CStr::from_ptr(host).to_string_lossy();
        kernel::with(|kernel| {
            let ip = match kernel.machines.iter().position(|it| it.name == host) {
                Some(index) => Machine(index).ip(),
                None if host == "localhost" => Ipv4Addr::LOCALHOST,
                None => return libc::EAI_NONAME,
            };
            // The real `getaddrinfo` allocates the answer, and asks no DNS server about a numeric
            // address.
            let number = CString::new(ip.to_string()).expect("digits and dots");
            getaddrinfo(number.as_ptr(), service, hints, out)
        })
    }
}
