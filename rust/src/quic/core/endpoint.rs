//! One socket with its quinn endpoint: the listener, or one dialed connection.

use super::config::Configs;
use crate::budget::Bucket;
use crate::quic::socket::Socket;
use quinn_proto::ConnectionHandle;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;

/// All peers of a killed run ask at about the same time, and a node has up to about this many clients.
const RESET_BURST: u64 = 1000;
/// quinn's default rate. It limits what replayed packets with a forged source make us send to others.
const RESETS_PER_SECOND: u64 = 50;

pub struct Endpoint {
    pub socket: Socket,
    pub quinn: quinn_proto::Endpoint,
    /// The numbers of the connections here.
    pub ids: HashMap<ConnectionHandle, u64>,
    /// The local address of the socket. A listener on all interfaces has an unspecified IP.
    pub address: SocketAddr,
    pub is_listener: bool,
    /// Packets that belong to no connection are dropped unread at the moment.
    pub is_shut: bool,
    /// The budget of stateless resets. quinn makes one only for an id of ours, and shorter than its cause.
    pub resets: Bucket,
}

impl Endpoint {
    pub fn new(socket: Socket, configs: &Configs, is_listener: bool) -> io::Result<Self> {
        let address = socket.local_address()?;
        let server = is_listener.then(|| configs.listener(false));
        let may_probe_mtu = !socket.may_fragment();
        let config = configs.endpoint(is_listener).map_err(io::Error::other)?;
        let quinn = quinn_proto::Endpoint::new(config, server, may_probe_mtu, None);
        Ok(Self {
            socket,
            quinn,
            ids: HashMap::new(),
            address,
            is_listener,
            is_shut: false,
            resets: Bucket::new(RESET_BURST, RESETS_PER_SECOND),
        })
    }

    /// Applies the current configuration. If `shut`, packets that belong to no connection are dropped unread.
    pub fn configure(&mut self, shut: bool, configs: &Configs) {
        self.is_shut = shut;
        self.quinn.set_server_config(Some(configs.listener(shut)));
    }
}
