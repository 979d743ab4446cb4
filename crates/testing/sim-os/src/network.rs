//! TCP over IPv4 between the machines. Links have a latency, but no limit of bandwidth or buffers.

use std::collections::BTreeSet;
use std::{
    collections::{BTreeMap, VecDeque},
    ffi::c_int,
    net::{Ipv4Addr, SocketAddrV4},
    ops::Range,
    time::Duration,
};

use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};
use rand::RngExt;

use crate::{
    Machine, Process,
    descriptors::{Fd, Kind},
    kernel::{self, Event, Kernel, SysResult},
};

/// The default latency of a link.
const LATENCY: Duration = Duration::from_micros(200);
const EPHEMERAL_PORTS: Range<u16> = 32768..61000;

/// One direction of the path between two machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Packets arrive after about this time.
    Up(Duration),
    /// Packets are held until the link is up again, as if they were retransmitted.
    Down,
}

/// Sets one direction of a link.
pub fn set_link(from: Machine, to: Machine, link: Link) {
    kernel::with(|kernel| {
        kernel.network.links.insert((from, to), link);
        kernel.resume_deliveries(from, to);
    });
}

/// Drops the packets of all connections that `from` opens to a port of `to`, as a firewall does, or lets them
/// pass again. Connections in the other direction are not affected.
pub fn set_blocked(from: Machine, to: Machine, port: u16, is_blocked: bool) {
    kernel::with(|kernel| {
        if is_blocked {
            kernel.network.blocked.insert((from, to, port));
        } else {
            kernel.network.blocked.remove(&(from, to, port));
        }
        kernel.resume_deliveries(from, to);
        kernel.resume_deliveries(to, from);
    });
}

/// Breaks the connections between two machines at both ends. Data in flight is lost.
pub fn reset_connections(a: Machine, b: Machine) {
    kernel::with(|kernel| {
        for fd in kernel.sockets(|it| it.joins(a, b) || it.joins(b, a)) {
            kernel.receive(fd, Packet::Reset);
        }
    });
}

/// How many connections one machine has tried to open to another.
pub fn connection_attempts(from: Machine, to: Machine) -> u64 {
    kernel::with(|kernel| {
        let attempts = &kernel.network.attempts;
        attempts.get(&(from, to)).copied().unwrap_or(0)
    })
}

#[derive(Default)]
pub(crate) struct Network {
    attempts: BTreeMap<(Machine, Machine), u64>,
    links: BTreeMap<(Machine, Machine), Link>,
    /// The rules of [`set_blocked`].
    blocked: BTreeSet<(Machine, Machine, u16)>,
    listeners: BTreeMap<(Machine, u16), Fd>,
}

enum Packet {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

enum State {
    Unconnected,
    /// A listening socket, with the connections that wait to be accepted.
    Listening(VecDeque<Fd>),
    Connected,
    Failed(c_int),
}

#[derive(Clone, Copy)]
pub(crate) struct Peer {
    fd: Fd,
    machine: Machine,
    pub(crate) address: SocketAddrV4,
}

pub(crate) struct Socket {
    machine: Machine,
    /// The process that owns the socket. `None` for the far end of a connection that has not
    /// reached a listener yet.
    owner: Option<Process>,
    pub(crate) address: SocketAddrV4,
    pub(crate) peer: Option<Peer>,
    state: State,
    /// The packets that are on their way here, with their times of arrival.
    in_flight: VecDeque<(Duration, Packet)>,
    received: VecDeque<u8>,
    has_received_fin: bool,
    has_sent_fin: bool,
}

impl Socket {
    pub(crate) fn new(machine: Machine, owner: Option<Process>) -> Box<Self> {
        Box::new(Self {
            machine,
            owner,
            address: SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
            peer: None,
            state: State::Unconnected,
            in_flight: VecDeque::new(),
            received: VecDeque::new(),
            has_received_fin: false,
            has_sent_fin: false,
        })
    }

    fn joins(&self, here: Machine, there: Machine) -> bool {
        self.machine == here && self.peer.is_some_and(|peer| peer.machine == there)
    }

    pub(crate) fn readiness(&self) -> c_int {
        match &self.state {
            State::Listening(backlog) if !backlog.is_empty() => EPOLLIN,
            State::Unconnected | State::Listening(_) => 0,
            State::Connected if self.has_received_fin => EPOLLOUT | EPOLLIN | EPOLLRDHUP,
            State::Connected if self.received.is_empty() => EPOLLOUT,
            State::Connected => EPOLLOUT | EPOLLIN,
            State::Failed(_) => EPOLLOUT | EPOLLIN | EPOLLRDHUP | EPOLLHUP | EPOLLERR,
        }
    }

    /// Fails with `EAGAIN` until the socket is connected, and with the socket's error once it has
    /// failed.
    pub(crate) fn check_connected(&self) -> SysResult<()> {
        match self.state {
            State::Connected => Ok(()),
            State::Failed(error) => Err(error),
            State::Unconnected | State::Listening(_) => Err(libc::EAGAIN),
        }
    }

    pub(crate) fn read(&mut self, limit: usize, peek: bool) -> SysResult<Vec<u8>> {
        if self.received.is_empty() && !self.has_received_fin {
            return self.check_connected().and(Err(libc::EAGAIN));
        }
        let count = limit.min(self.received.len());
        let bytes = self.received.make_contiguous()[..count].to_vec();
        if !peek {
            self.received.drain(..count);
        }
        Ok(bytes)
    }

    pub(crate) fn accept(&mut self) -> SysResult<Fd> {
        match &mut self.state {
            State::Listening(backlog) => backlog.pop_front().ok_or(libc::EAGAIN),
            _ => Err(libc::EINVAL),
        }
    }
}

impl Kernel {
    pub(crate) fn socket(&mut self, fd: Fd) -> SysResult<&mut Socket> {
        match &mut self.descriptors.get(fd)?.kind {
            Kind::Socket(socket) => Ok(socket),
            _ => Err(libc::ENOTSOCK),
        }
    }

    fn sockets(&self, wanted: impl Fn(&Socket) -> bool) -> Vec<Fd> {
        let open = self.descriptors.open.iter();
        let found = open.filter(|(_, it)| matches!(&it.kind, Kind::Socket(it) if wanted(it)));
        found.map(|(&fd, _)| fd).collect()
    }

    pub(crate) fn bind(&mut self, fd: Fd, mut address: SocketAddrV4) -> SysResult<()> {
        let machine = self.machine();
        if self.machine_at(*address.ip()) != Some(machine) {
            return Err(libc::EADDRNOTAVAIL);
        }
        let is_taken = |port| self.network.listeners.contains_key(&(machine, port));
        if is_taken(address.port()) {
            return Err(libc::EADDRINUSE);
        }
        while address.port() == 0 || is_taken(address.port()) {
            address.set_port(self.rng.random_range(EPHEMERAL_PORTS));
        }
        self.socket(fd)?.address = address;
        Ok(())
    }

    pub(crate) fn listen(&mut self, fd: Fd) -> SysResult<()> {
        let socket = self.socket(fd)?;
        socket.state = State::Listening(VecDeque::new());
        let key = (socket.machine, socket.address.port());
        self.network.listeners.insert(key, fd);
        Ok(())
    }

    /// Begins a connection. Its far end is created at once, as the target of its packets.
    pub(crate) fn connect(&mut self, fd: Fd, address: SocketAddrV4) -> SysResult<()> {
        let machine = self.machine_at(*address.ip()).ok_or(libc::ENETUNREACH)?;
        let link = (self.machine(), machine);
        *self.network.attempts.entry(link).or_default() += 1;
        let source = if address.ip().is_loopback() {
            Ipv4Addr::LOCALHOST
        } else {
            self.machine().ip()
        };
        self.bind(fd, SocketAddrV4::new(source, 0))?;
        let mut far_end = Socket::new(machine, None);
        far_end.address = address;
        far_end.peer = Some(Peer {
            fd,
            machine: self.machine(),
            address: self.socket(fd)?.address,
        });
        let far_end = self.descriptors.add(Kind::Socket(far_end), 0);
        self.socket(fd)?.peer = Some(Peer {
            fd: far_end,
            machine,
            address,
        });
        self.transmit(fd, Packet::Syn);
        Ok(())
    }

    pub(crate) fn send(&mut self, fd: Fd, bytes: &[u8]) -> SysResult<()> {
        let socket = self.socket(fd)?;
        socket.check_connected()?;
        if socket.has_sent_fin {
            return Err(libc::EPIPE);
        }
        self.record("sends on", fd as u64, bytes);
        self.transmit(fd, Packet::Data(bytes.to_vec()));
        Ok(())
    }

    pub(crate) fn shutdown(&mut self, fd: Fd) -> SysResult<()> {
        self.socket(fd)?.has_sent_fin = true;
        self.transmit(fd, Packet::Fin);
        Ok(())
    }

    pub(crate) fn close_socket(&mut self, fd: Fd) {
        while let Ok(waiting) = self.socket(fd).and_then(Socket::accept) {
            self.close_socket(waiting);
        }
        self.transmit(fd, Packet::Fin);
        self.remove_socket(fd);
    }

    pub(crate) fn close_sockets(&mut self, process: Process) {
        for fd in self.sockets(|it| it.owner == Some(process)) {
            self.close_socket(fd);
        }
    }

    /// Removes the sockets of a machine. Their peers notice when they send, or if they have data
    /// to retransmit.
    pub(crate) fn forget_connections(&mut self, machine: Machine) {
        for fd in self.sockets(|it| it.machine == machine && it.owner.is_some()) {
            if self.socket(fd).is_ok_and(|it| !it.in_flight.is_empty()) {
                self.transmit(fd, Packet::Reset);
            }
            self.remove_socket(fd);
        }
    }

    fn resume_deliveries(&mut self, from: Machine, to: Machine) {
        for fd in self.sockets(|it| it.joins(to, from) && !it.in_flight.is_empty()) {
            let at = self.arrival_time(from, to);
            self.schedule(at, Event::Arrival(fd));
        }
    }

    fn remove_socket(&mut self, fd: Fd) {
        self.descriptors.open.remove(&fd);
        self.network.listeners.retain(|_, listener| *listener != fd);
    }

    fn arrival_time(&mut self, from: Machine, to: Machine) -> Duration {
        let latency = match self.network.links.get(&(from, to)) {
            Some(&Link::Up(latency)) => latency,
            Some(Link::Down) | None => LATENCY,
        };
        self.now + self.about(latency)
    }

    /// Sends a packet to the peer of this socket. A peer that is gone answers with a reset.
    fn transmit(&mut self, fd: Fd, packet: Packet) {
        let Ok((machine, Some(peer))) = self.socket(fd).map(|it| (it.machine, it.peer)) else {
            return;
        };
        let at = self.arrival_time(machine, peer.machine);
        let (target, packet) = match self.socket(peer.fd) {
            Ok(_) => (peer.fd, packet),
            Err(_) => (fd, Packet::Reset),
        };
        let socket = self.socket(target).expect("it was just found");
        socket.in_flight.push_back((at, packet));
        self.schedule(at, Event::Arrival(target));
    }

    /// Hands a socket the packets that are due, in order, unless its link is down.
    pub(crate) fn deliver(&mut self, fd: Fd) {
        let Ok((machine, Some(peer))) = self.socket(fd).map(|it| (it.machine, it.peer)) else {
            return;
        };
        let port = self.socket(fd).map_or(0, |it| it.address.port());
        let rules = [
            (peer.machine, machine, port),
            (machine, peer.machine, peer.address.port()),
        ];
        if self.network.links.get(&(peer.machine, machine)) == Some(&Link::Down)
            || rules.iter().any(|rule| self.network.blocked.contains(rule))
        {
            return;
        }
        let now = self.now;
        while let Ok(socket) = self.socket(fd)
            && let Some((_, packet)) = socket.in_flight.pop_front_if(|(at, _)| *at <= now)
        {
            self.receive(fd, packet);
        }
    }

    fn receive(&mut self, fd: Fd, packet: Packet) {
        let Ok(socket) = self.socket(fd) else { return };
        match (&socket.state, packet) {
            (State::Failed(_), _) => return,
            (_, Packet::Syn) => match self.offer_to_listener(fd) {
                Some(()) => self.transmit(fd, Packet::SynAck),
                None => {
                    self.transmit(fd, Packet::Reset);
                    self.remove_socket(fd);
                }
            },
            (_, Packet::SynAck) => socket.state = State::Connected,
            (_, Packet::Data(bytes)) => socket.received.extend(bytes),
            (_, Packet::Fin) => socket.has_received_fin = true,
            (State::Connected, Packet::Reset) => socket.state = State::Failed(libc::ECONNRESET),
            (_, Packet::Reset) => socket.state = State::Failed(libc::ECONNREFUSED),
        }
        self.notify(fd);
    }

    /// Queues a new connection at the listener of its address, if there is one.
    fn offer_to_listener(&mut self, fd: Fd) -> Option<()> {
        let (machine, address) = self.socket(fd).map(|it| (it.machine, it.address)).ok()?;
        let listener_fd = *self.network.listeners.get(&(machine, address.port()))?;
        let listener = self.socket(listener_fd).ok()?;
        let ip = *listener.address.ip();
        let owner = listener.owner;
        match &mut listener.state {
            State::Listening(backlog) if ip.is_unspecified() || ip == *address.ip() => {
                backlog.push_back(fd);
            }
            _ => return None,
        }
        let socket = self.socket(fd).ok()?;
        socket.owner = owner;
        socket.state = State::Connected;
        self.notify(listener_fd);
        Some(())
    }
}
