//! One UDP socket: batches in (recvmmsg, GRO), batches out (GSO, sendmmsg), and the kernel's reports of unreachable ports.
//!
//! Linux tells of an ICMP report twice (`IP_RECVERR`, ip(7)). The report goes into the socket's error queue, and it fails
//! the next read or send, whichever peer that call is for. Such a call has done nothing, and it clears the error. So it
//! is simply repeated. The error's number can't tell a report from a failure of the call itself: EMSGSIZE, EACCES and
//! ENETUNREACH can be either.
//!
//! Other systems have no error queue. There a call on a connected socket fails with `PORT_UNREACHABLE`.
//! A socket that isn't connected doesn't learn which peer is gone (see `Connection::has_lost_its_port`).

use super::arena::Arena;
use crate::platform::{self, is_linux, RawFd, Report};
use quinn_udp::{RecvMeta, Transmit, UdpSockRef, UdpSocketState};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSliceMut};
use std::mem;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Bytes of one GSO send. The IP length field covers all segments and their headers.
pub const MAX_SEND: usize = 65_000;
/// Tries of one read or send. The second fails only for a reason of its own, or if a new report has just arrived.
const TRIES: usize = 8;
/// Reports read in one call, so that a flood of them leaves time for datagrams.
const REPORTS: usize = 64;

pub struct Socket {
    io: UdpSocket,
    state: UdpSocketState,
    /// Packets that the kernel had no room for.
    blocked: VecDeque<Packet>,
    /// A call failed, so the error queue may hold reports. They take room from datagrams until they are read.
    has_reports: bool,
    /// Peers that the kernel called unreachable since `take_unreachable`.
    unreachable: Vec<SocketAddr>,
    /// Where all packets go, if there is only one such address. A socket of our own is connected to it.
    connected_to: Option<SocketAddr>,
    /// The peer's address as QUIC knows it, if packets go to a relay.
    known_as: Option<SocketAddr>,
    /// The address for which the kernel keeps a route, because the socket is connected to it.
    routed_to: Option<SocketAddr>,
}

pub struct Packet {
    pub transmit: quinn_proto::Transmit,
    pub data: Vec<u8>,
}

impl Socket {
    pub fn bind(address: SocketAddr, buffer: usize) -> io::Result<Self> {
        Self::new(platform::bind_udp(address)?, None, buffer)
    }

    /// A socket that exchanges packets with `to`, while QUIC calls the address `peer`. It is a new socket, or the
    /// caller's, which is bound and perhaps connected.
    pub fn dial(
        given: Option<UdpSocket>,
        to: SocketAddr,
        peer: SocketAddr,
        buffer: usize,
    ) -> io::Result<Self> {
        let io = match given {
            Some(io) => {
                io.set_nonblocking(true)?;
                io
            }
            None => {
                let any: IpAddr = match to {
                    SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                    SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
                };
                let io = platform::bind_udp((any, 0).into())?;
                io.connect(to)?;
                io
            }
        };
        let mut socket = Self::new(io, Some(to), buffer)?;
        socket.known_as = (to != peer).then_some(peer);
        Ok(socket)
    }

    /// Where all packets go, if there is only one such address.
    pub fn destination(&self) -> Option<SocketAddr> {
        self.connected_to
    }

    fn new(io: UdpSocket, connected_to: Option<SocketAddr>, buffer: usize) -> io::Result<Self> {
        let state = UdpSocketState::new(UdpSockRef::from(&io))?;
        ask_for(buffer, |size| {
            state.set_recv_buffer_size((&io).into(), size)
        });
        ask_for(buffer, |size| {
            state.set_send_buffer_size((&io).into(), size)
        });
        platform::tune_udp(&io, &state);
        Ok(Self {
            routed_to: io.peer_addr().ok(),
            io,
            state,
            blocked: VecDeque::new(),
            has_reports: false,
            unreachable: Vec::new(),
            connected_to,
            known_as: None,
        })
    }

    pub fn fd(&self) -> RawFd {
        platform::fd_of(&self.io)
    }

    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    pub fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    pub fn max_segments(&self) -> usize {
        match is_linux() {
            true => self.state.max_gso_segments(),
            false => 1,
        }
    }

    /// The receive buffer that the kernel granted, in payload bytes.
    pub fn receive_buffer(&self) -> usize {
        let reported = self.state.recv_buffer_size(UdpSockRef::from(&self.io));
        reported.map_or(212_992, |size| size / platform::BUFFER_FACTOR)
    }

    /// Receives one batch of datagrams. If it fills fewer than `BUFFERS`, the socket is empty. It fails only if the
    /// descriptor is no socket any more.
    pub fn receive(&mut self, arena: &mut Arena) -> io::Result<usize> {
        let (mut buffers, meta) = arena.room();
        let count = match is_linux() {
            true => self.read(&mut buffers, meta)?,
            false => self.read_one_by_one(&mut buffers, meta)?,
        };
        // Without a datagram, a report has woken the loop. The queue comes last, because each report that is read makes
        // the one behind it fail a call.
        if count == 0 || self.has_reports {
            self.read_reports();
        }
        Ok(count)
    }

    /// Fills a batch where a system call reads only one datagram.
    fn read_one_by_one(
        &mut self,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> io::Result<usize> {
        for i in 0..buffers.len() {
            if self.read(&mut buffers[i..=i], &mut meta[i..=i])? == 0 {
                return Ok(i);
            }
        }
        Ok(buffers.len())
    }

    fn read(&mut self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> io::Result<usize> {
        for _ in 0..TRIES {
            match self.state.recv(UdpSockRef::from(&self.io), buffers, meta) {
                Ok(count) => {
                    if let (Some(peer), Some(relay)) = (self.known_as, self.connected_to) {
                        let from_relay = meta[..count].iter_mut();
                        from_relay
                            .filter(|m| m.addr == relay)
                            .for_each(|m| m.addr = peer);
                    }
                    return Ok(count);
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(e) if platform::is_no_socket(&e) => return Err(e),
                Err(e) => self.failed(&e),
            }
        }
        Ok(0)
    }

    /// A read or send has failed, perhaps because of a report.
    fn failed(&mut self, error: &io::Error) {
        self.has_reports = true;
        if !is_linux() && error.kind() == platform::PORT_UNREACHABLE {
            let peer = self.known_as.or(self.routed_to);
            self.unreachable = peer.into_iter().collect();
        }
    }

    /// Sends one transmit. If the kernel has no room, the transmit waits for `send_blocked`.
    pub fn send(&mut self, transmit: quinn_proto::Transmit, data: &[u8]) {
        if !self.blocked.is_empty() || !self.try_send(&transmit, data) {
            let data = data.to_vec();
            self.blocked.push_back(Packet { transmit, data });
        }
    }

    /// Sends all `packets`, if possible with one system call. Their buffers go into `spare`.
    pub fn send_all(&mut self, packets: &mut Vec<Packet>, spare: &mut Vec<Vec<u8>>) {
        let sent = self.write_many(packets);
        for (i, Packet { transmit, data }) in packets.drain(..).enumerate() {
            if i >= sent {
                self.send(transmit, &data); // it deals with a full buffer and with errors
            }
            spare.push(data);
        }
    }

    /// Returns how many of the first packets the kernel took. It gets only packets that need no control message.
    fn write_many(&mut self, packets: &[Packet]) -> usize {
        let Some(first) = packets
            .first()
            .filter(|_| is_linux() && self.blocked.is_empty())
        else {
            return 0;
        };
        let peer = first.transmit.destination;
        let to = self.next_hop(peer);
        let address = (self.routed_to != Some(to)).then_some(to);
        let plain = packets.iter().take_while(|Packet { transmit: t, .. }| {
            t.destination == peer && t.segment_size.is_none() && t.src_ip.is_none()
        });
        let mut datagrams: Vec<_> = plain.map(|packet| io::IoSlice::new(&packet.data)).collect();
        let sent = platform::send_many(self.fd(), &mut datagrams, address);
        self.has_reports |= sent < datagrams.len(); // the kernel doesn't tell why it stopped early
        sent
    }

    /// Where a packet for `peer` goes: to the relay, if there is one.
    fn next_hop(&self, peer: SocketAddr) -> SocketAddr {
        self.known_as.and(self.connected_to).unwrap_or(peer)
    }

    /// Whether packets wait for room in the kernel.
    pub fn is_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub fn send_blocked(&mut self) {
        while let Some(next) = self.blocked.pop_front() {
            if !self.try_send(&next.transmit, &next.data) {
                self.blocked.push_front(next);
                return;
            }
        }
    }

    /// False if the kernel has no room. Any other failure is a lost packet, which QUIC repairs.
    fn try_send(&mut self, transmit: &quinn_proto::Transmit, data: &[u8]) -> bool {
        let mut packet = Transmit {
            destination: self.next_hop(transmit.destination),
            ecn: None,
            contents: data,
            segment_size: transmit.segment_size,
            src_ip: transmit.src_ip,
        };
        let mut result = self.write_past_reports(&packet);
        if result.as_ref().is_err_and(|e| !is_congestion(e)) && packet.src_ip.take().is_some() {
            // This host may have lost the address that the peer knows us by. The kernel has to choose another one.
            result = self.write_past_reports(&packet);
        }
        !result.is_err_and(|e| e.kind() == ErrorKind::WouldBlock)
    }

    /// Sends a packet, even if reports about earlier packets are pending. The reports stay in their queue, where they
    /// wake the loop for `receive`.
    fn write_past_reports(&mut self, packet: &Transmit<'_>) -> io::Result<()> {
        for _ in 1..TRIES {
            match self.write(packet) {
                Err(e) if !is_congestion(&e) => self.failed(&e),
                result => return result,
            }
        }
        self.write(packet)
    }

    /// Makes the cheapest system call that can send the packet.
    fn write(&self, packet: &Transmit<'_>) -> io::Result<()> {
        if packet.segment_size.is_some() || packet.src_ip.is_some() {
            self.state.try_send(UdpSockRef::from(&self.io), packet)
        } else if self.routed_to == Some(packet.destination) {
            self.io.send(packet.contents).map(drop)
        } else {
            self.io
                .send_to(packet.contents, packet.destination)
                .map(drop)
        }
    }

    /// The peers that the kernel called unreachable since the last call.
    pub fn take_unreachable(&mut self) -> Vec<SocketAddr> {
        if self.unreachable.is_empty() {
            return Vec::new();
        }
        mem::take(&mut self.unreachable)
    }

    /// Reads the error queue. The socket wakes the loop with POLLERR until the queue is empty.
    ///
    /// Only "port unreachable" matters. QUIC finds the size of a path with its own probes, and repeats lost packets.
    fn read_reports(&mut self) {
        self.has_reports = true;
        for _ in 0..REPORTS {
            match platform::next_report(self.fd()) {
                Some(Report::Unreachable(peer)) => {
                    let peer = self.known_as.or(peer).or(self.connected_to);
                    self.unreachable.extend(peer);
                }
                Some(Report::Other) => {}
                None => {
                    self.has_reports = false;
                    break;
                }
            }
        }
        self.unreachable.sort_unstable();
        self.unreachable.dedup();
    }
}

/// Sets the size of a buffer. Linux grants what the administrator allows, but macOS refuses a larger size.
fn ask_for(mut size: usize, set: impl Fn(usize) -> io::Result<()>) {
    while set(size).is_err() && size > MAX_SEND {
        size /= 2;
    }
}

/// Whether a queue of this host is full: that of the socket, or that of the interface.
fn is_congestion(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock || platform::is_out_of_buffers(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quic::arena::BUFFERS;
    use std::time::Duration;

    fn listener() -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    fn packet(byte: u8, destination: SocketAddr, src_ip: Option<IpAddr>) -> Packet {
        let data = vec![byte; 100];
        let transmit = quinn_proto::Transmit {
            destination,
            ecn: None,
            size: data.len(),
            segment_size: None,
            src_ip,
        };
        Packet { transmit, data }
    }

    /// The first byte of the next datagram, and the address that it came from.
    fn next(socket: &UdpSocket) -> (u8, IpAddr) {
        let mut data = [0; 200];
        let (size, from) = socket.recv_from(&mut data).unwrap();
        assert_eq!(size, 100);
        (data[0], from.ip())
    }

    #[test]
    fn each_packet_of_a_batch_arrives_once_with_its_own_addresses() {
        let ((one, at_one), (two, at_two)) = (listener(), listener());
        let (usual, other) = (at_one.ip(), IpAddr::from([127, 0, 0, 2]));
        let mut socket = Socket::bind("0.0.0.0:0".parse().unwrap(), 1 << 20).unwrap();
        let mut spare = Vec::new();
        let mut send = |mut packets| socket.send_all(&mut packets, &mut spare);
        send(vec![
            packet(1, at_one, None),
            packet(2, at_one, None),
            packet(3, at_two, None),
        ]);
        send(vec![
            packet(4, at_one, None),
            packet(5, at_one, Some(other)),
            packet(6, at_one, None),
        ]);
        let expected = [(1, usual), (2, usual), (4, usual), (5, other), (6, usual)];
        assert_eq!(expected.map(|_| next(&one)), expected);
        assert_eq!(next(&two), (3, usual));
        assert_eq!(spare.len(), 6);
    }

    #[test]
    fn single_reads_fill_a_batch_until_the_socket_is_empty() {
        let (peer, _) = listener();
        let mut socket = Socket::bind("127.0.0.1:0".parse().unwrap(), 1 << 20).unwrap();
        let address = socket.local_address().unwrap();
        let sent: Vec<u8> = (0..BUFFERS as u8 + 3).collect();
        for byte in &sent {
            peer.send_to(&[*byte], address).unwrap();
        }
        let mut arena = Arena::default();
        for expected in sent.chunks(BUFFERS) {
            let (mut buffers, meta) = arena.room();
            let count = socket.read_one_by_one(&mut buffers, meta).unwrap();
            let batch: Vec<u8> = arena.take(count).iter().map(|(_, data)| data[0]).collect();
            assert_eq!(batch, expected);
        }
    }

    /// A socket with a long queue of reports, and the closed port that they are about.
    fn socket_with_reports() -> (Socket, SocketAddr) {
        // A connected socket keeps its port from other programs, and refuses packets from any other address.
        let (closed, at_closed) = listener();
        closed.connect(at_closed).unwrap();
        let mut socket = Socket::bind("0.0.0.0:0".parse().unwrap(), 1 << 20).unwrap();
        let mut packets = (0..3 * REPORTS)
            .map(|_| packet(0, at_closed, None))
            .collect();
        socket.send_all(&mut packets, &mut Vec::new());
        (socket, at_closed)
    }

    #[test]
    fn a_pending_report_costs_no_packet_for_another_peer() {
        if !is_linux() {
            return; // no error queue
        }
        let (peer, at_peer) = listener();
        let (usual, other) = (at_peer.ip(), IpAddr::from([127, 0, 0, 2]));

        let mut batch = vec![packet(1, at_peer, None), packet(2, at_peer, None)];
        let (mut socket, _) = socket_with_reports();
        socket.send_all(&mut batch, &mut Vec::new());
        assert_eq!([next(&peer), next(&peer)], [(1, usual), (2, usual)]);

        let mut segmented = packet(3, at_peer, Some(other));
        segmented.data.extend([4; 100]);
        segmented.transmit.segment_size = Some(100);
        let (mut socket, _) = socket_with_reports();
        socket.send(segmented.transmit, &segmented.data);
        assert_eq!([next(&peer), next(&peer)], [(3, other), (4, other)]);
    }

    #[test]
    fn a_busy_socket_reads_its_datagrams_and_its_reports() {
        if !is_linux() {
            return; // no error queue
        }
        let (mut socket, at_closed) = socket_with_reports();
        let (peer, at_peer) = listener();
        let port = socket.local_address().unwrap().port();
        let (mut arena, mut unreachable) = (Arena::default(), Vec::new());
        for _ in 0..4 {
            let Packet { transmit, data } = packet(1, at_peer, None);
            socket.send(transmit, &data); // the send takes the pending error, so the read sees none
            peer.send_to(&data, (at_peer.ip(), port)).unwrap();
            assert_eq!(socket.receive(&mut arena).unwrap(), 1);
            unreachable.extend(socket.take_unreachable());
        }
        assert!(unreachable.contains(&at_closed));
        assert!(platform::next_report(socket.fd()).is_none());
    }

    #[test]
    fn a_batch_goes_through_the_relay() {
        let ((relay, at_relay), (_peer, at_peer)) = (listener(), listener());
        let mut socket = Socket::dial(None, at_relay, at_peer, 1 << 20).unwrap();
        let mut packets = vec![packet(1, at_peer, None), packet(2, at_peer, None)];
        socket.send_all(&mut packets, &mut Vec::new());
        assert_eq!([next(&relay).0, next(&relay).0], [1, 2]);
    }
}
