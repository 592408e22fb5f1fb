//! Learns from the kernel that a UDP socket of this host was closed. Peers on this host then need no keep-alives.
//!
//! A killed process says no goodbye, but the kernel closes its sockets. Linux reports each closed socket to the listeners
//! of a netlink group (sock_diag(7), `SKNLGRP_INET_UDP_DESTROY`). No privilege is needed. A filter in the kernel passes
//! only the ports of peers, so the sockets of other programs wake nobody.
//!
//! A report proves nothing, because the peer may have moved to another socket. So the peer is asked for a sign of life,
//! and its host answers for a dead one: see `quic/connection/suspicion.rs`. Other systems and some sandboxes give no reports.
//! There, keep-alives ask all the time.

use super::set_option;
use crate::platform::{is_linux, Closed, RawFd};
use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

// From linux/sock_diag.h and linux/inet_diag.h, which libc doesn't have.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_UDP_DESTROY: u32 = 1 << 1;
const INET6_UDP_DESTROY: u32 = 1 << 3;
/// Where a report has the local port of the socket: behind nlmsghdr and four bytes of inet_diag_msg.
const PORT_AT: usize = 20;

/// A filter for more ports than this exceeds the kernel's limits (BPF_MAXINSNS, net.core.optmem_max). All reports
/// come then.
const MAX_FILTERED: usize = 1000;

pub struct ClosedPorts {
    socket: OwnedFd,
    /// How many connections each port has.
    ports: BTreeMap<u16, usize>,
}

impl ClosedPorts {
    /// None if this system gives no reports.
    pub fn open() -> Option<Self> {
        if !is_linux() {
            return None;
        }
        let socket = netlink(INET_UDP_DESTROY | INET6_UDP_DESTROY).ok()?;
        let ports = Self {
            socket,
            ports: BTreeMap::new(),
        };
        ports.filter();
        Some(ports)
    }

    pub fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Reports the end of the socket `peer`, which exchanges packets with `local`. False if it is no socket of this
    /// host. An address of this host can lead elsewhere, such as into a container.
    pub fn watch(&mut self, peer: SocketAddr, local: SocketAddr) -> bool {
        self.add(peer.port());
        let here = exists(peer, local).unwrap_or(false);
        if !here {
            self.forget(peer.port());
        }
        here
    }

    /// The peer has another port now.
    pub fn moved(&mut self, from: u16, to: u16) {
        self.add(to);
        self.forget(from);
    }

    fn add(&mut self, port: u16) {
        let connections = self.ports.entry(port).or_default();
        *connections += 1;
        if *connections == 1 {
            self.filter();
        }
    }

    pub fn forget(&mut self, port: u16) {
        if let Some(connections) = self.ports.get_mut(&port) {
            *connections -= 1;
            if *connections == 0 {
                self.ports.remove(&port);
                self.filter();
            }
        }
    }

    /// Tells the kernel which ports matter.
    fn filter(&self) {
        let step = |code, jt, jf, k| libc::sock_filter { code, jt, jf, k };
        let give = (libc::BPF_RET | libc::BPF_K) as u16;
        let is = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
        let load = (libc::BPF_LD | libc::BPF_H | libc::BPF_ABS) as u16;
        let mut program = vec![step(load, 0, 0, PORT_AT as u32)];
        for port in self.ports.keys() {
            program.push(step(is, 0, 1, u32::from(*port)));
            program.push(step(give, 0, 0, u32::MAX));
        }
        program.push(step(give, 0, 0, 0));
        let filter = libc::sock_fprog {
            len: program.len() as u16,
            filter: program.as_mut_ptr(),
        };
        let fits = self.ports.len() <= MAX_FILTERED;
        if !(fits && set_option(self.fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &filter)) {
            set_option(self.fd(), libc::SOL_SOCKET, libc::SO_DETACH_FILTER, &0);
        }
    }

    /// The ports that were closed since the last call.
    pub fn closed(&mut self) -> Closed {
        let mut ports = Vec::new();
        let mut lost = false;
        let mut report = [0; 512];
        loop {
            match receive(self.fd(), &mut report, libc::MSG_DONTWAIT) {
                Ok(size) if size >= PORT_AT + 2 => {
                    ports.push(u16::from_be_bytes([report[PORT_AT], report[PORT_AT + 1]]));
                }
                Ok(_) => {}
                // The kernel drops all reports until this has read those before.
                Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => lost = true,
                Err(_) if lost => return Closed::Any,
                Err(_) => return Closed::These(ports),
            }
        }
    }
}

/// Whether `peer` is the address of a UDP socket in our network namespace. It may be connected to `local`.
fn exists(peer: SocketAddr, local: SocketAddr) -> io::Result<bool> {
    let (peer_ip, local_ip) = (peer.ip().to_canonical(), local.ip().to_canonical());
    let family = if peer_ip.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    // inet_diag_req_v2. For UDP, the kernel takes the source for the other end of the socket in question.
    let mut request = vec![family as u8, libc::IPPROTO_UDP as u8, 0, 0];
    request.extend(u32::MAX.to_ne_bytes()); // in any state
    request.extend(local.port().to_be_bytes());
    request.extend(peer.port().to_be_bytes());
    request.extend(padded(local_ip));
    request.extend(padded(peer_ip));
    request.extend([0; 4]); // through any interface
    request.extend([0xff; 8]); // no cookie
    let mut message = Vec::new(); // nlmsghdr
    message.extend((16 + request.len() as u32).to_ne_bytes());
    message.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    message.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
    message.extend([0; 8]);
    message.extend(request);
    let socket = netlink(0)?;
    // SAFETY: the pointer and the length describe the vector.
    let sent = unsafe {
        libc::send(
            socket.as_raw_fd(),
            message.as_ptr().cast(),
            message.len(),
            0,
        )
    };
    if sent < 0 {
        return Err(io::Error::last_os_error());
    }
    // The kernel answers within the call of `send`.
    let mut answer = [0; 512];
    let size = receive(socket.as_raw_fd(), &mut answer, libc::MSG_DONTWAIT)?;
    Ok(size >= 16 && u16::from_ne_bytes([answer[4], answer[5]]) == SOCK_DIAG_BY_FAMILY)
}

fn padded(ip: IpAddr) -> [u8; 16] {
    let mut bytes = [0; 16];
    match ip {
        IpAddr::V4(v4) => bytes[..4].copy_from_slice(&v4.octets()),
        IpAddr::V6(v6) => bytes = v6.octets(),
    }
    bytes
}

fn netlink(groups: u32) -> io::Result<OwnedFd> {
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: `socket` takes no pointer, and a descriptor that it returns belongs to nobody else.
    let socket = unsafe {
        let fd = libc::socket(libc::AF_NETLINK, kind, libc::NETLINK_SOCK_DIAG);
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        OwnedFd::from_raw_fd(fd)
    };
    // SAFETY: sockaddr_nl is a C struct of integers. The pointer and the size describe it.
    let bound = unsafe {
        let mut address: libc::sockaddr_nl = mem::zeroed();
        address.nl_family = libc::AF_NETLINK as u16;
        address.nl_groups = groups;
        let size = mem::size_of_val(&address) as libc::socklen_t;
        libc::bind(socket.as_raw_fd(), (&raw const address).cast(), size)
    };
    if bound < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(socket)
}

fn receive(fd: RawFd, buffer: &mut [u8], flags: i32) -> io::Result<usize> {
    // SAFETY: the pointer and the length describe the buffer.
    let size = unsafe { libc::recv(fd, buffer.as_mut_ptr().cast(), buffer.len(), flags) };
    usize::try_from(size).map_err(|_| io::Error::last_os_error())
}
