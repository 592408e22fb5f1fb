//! The configuration of quinn: who we are, and how connections behave.

use super::connection_ids::ConnectionIds;
use crate::quic::options::Options;
use crate::quic::tls;
use quinn_proto::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn_proto::crypto::HandshakeTokenKey;
use quinn_proto::{
    ClientConfig, EndpointConfig, ServerConfig, TransportConfig, ValidationTokenConfig,
};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// First packets in one batch that wait for the gate's verdict, and the bytes that may follow each.
const MAX_INCOMING: usize = 1024;
const INCOMING_BYTES: u64 = 16 << 10;

/// How a node identifies itself on the wire.
pub struct Identity<'a> {
    pub certificate: &'a [u8],
    pub private_key: &'a [u8],
    pub reset_key: &'a [u8],
    /// The protocols that it offers and accepts, the preferred one first.
    pub alpns: &'a [Vec<u8>],
}

/// Why an endpoint can't be set up.
#[derive(Debug)]
pub enum SetupError {
    Identity(String),
    Bind(io::Error),
}

pub struct Configs {
    listening: Arc<EndpointConfig>,
    client: Arc<QuicClientConfig>,
    alpns: Vec<Vec<u8>>,
    /// Seals the tokens of Retry packets. It outlives a change of the certificate.
    token_key: Arc<dyn HandshakeTokenKey>,
    server: Arc<ServerConfig>,
    /// Takes no connections. quinn then drops an unknown Initial before it derives keys.
    shut: Arc<ServerConfig>,
}

impl Configs {
    pub fn new(identity: &Identity<'_>, options: &Options) -> Result<Self, String> {
        let crypto = tls::server(identity.certificate, identity.private_key, identity.alpns)?;
        let token_key: Arc<dyn HandshakeTokenKey> = Arc::new(token_key()?);
        let (server, shut) = servers(&crypto, &token_key, options);
        Ok(Self {
            listening: Arc::new(endpoint(identity.reset_key)?),
            client: tls::client(identity.alpns)?,
            alpns: identity.alpns.to_vec(),
            token_key,
            server,
            shut,
        })
    }

    pub fn set_certificate(
        &mut self,
        certificate: &[u8],
        private_key: &[u8],
        options: &Options,
    ) -> Result<(), String> {
        let crypto = tls::server(certificate, private_key, &self.alpns)?;
        (self.server, self.shut) = servers(&crypto, &self.token_key, options);
        Ok(())
    }

    /// Only the listener has the node's reset key, with which it resets the connections of its last run.
    ///
    /// An endpoint resets each connection of its key that it doesn't know. If two shared a key, anybody could fetch
    /// from one the reset for a living connection of the other (RFC 9000, section 21.11).
    pub fn endpoint(&self, is_listener: bool) -> Result<Arc<EndpointConfig>, String> {
        if is_listener {
            return Ok(self.listening.clone());
        }
        endpoint(&random_secret()?).map(Arc::new)
    }

    /// For one dialed connection.
    pub fn client(&self, transport: TransportConfig) -> ClientConfig {
        let mut config = ClientConfig::new(self.client.clone());
        config.transport_config(Arc::new(transport));
        config
    }

    /// For one accepted connection.
    pub fn server(&self, transport: TransportConfig) -> Arc<ServerConfig> {
        let mut config = ServerConfig::clone(&self.server);
        config.transport_config(Arc::new(transport));
        Arc::new(config)
    }

    /// For the listener itself. Before it accepts a connection, it can't know where the peer is.
    pub fn listener(&self, shut: bool) -> Arc<ServerConfig> {
        let config = if shut { &self.shut } else { &self.server };
        config.clone()
    }
}

fn endpoint(reset_key: &[u8]) -> Result<EndpointConfig, String> {
    let reset_key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, reset_key);
    let mut config = EndpointConfig::new(Arc::new(reset_key.clone()));
    config
        .cid_generator(move || Box::new(ConnectionIds::new(&reset_key)))
        .grease_quic_bit(false)
        // quinn's limit allows no burst. `Endpoint::resets` takes its place.
        .min_reset_interval(Duration::ZERO)
        .max_udp_payload_size(65_527)
        .map_err(|e| e.to_string())?;
    Ok(config)
}

fn random_secret() -> Result<[u8; 32], String> {
    let mut secret = [0; 32];
    aws_lc_rs::rand::SecureRandom::fill(&aws_lc_rs::rand::SystemRandom::new(), &mut secret)
        .map_err(|_| "the system gives no random bytes".to_owned())?;
    Ok(secret)
}

fn token_key() -> Result<aws_lc_rs::hkdf::Prk, String> {
    let secret = random_secret()?;
    Ok(aws_lc_rs::hkdf::Salt::new(aws_lc_rs::hkdf::HKDF_SHA256, &[]).extract(&secret))
}

/// The configuration that accepts connections, and the one that takes none.
fn servers(
    crypto: &Arc<QuicServerConfig>,
    token_key: &Arc<dyn HandshakeTokenKey>,
    options: &Options,
) -> (Arc<ServerConfig>, Arc<ServerConfig>) {
    let one = |max_incoming: usize| {
        let mut config = ServerConfig::new(crypto.clone(), token_key.clone());
        config.migration(options.refuse_migration == 0);
        let mut tokens = ValidationTokenConfig::default();
        tokens.sent(0);
        config.validation_token_config(tokens);
        config.max_incoming(max_incoming);
        // Bytes that may follow the first packet in the same batch. The rest of a handshake is short.
        config.incoming_buffer_size(INCOMING_BYTES);
        config.incoming_buffer_size_total(INCOMING_BYTES * MAX_INCOMING as u64);
        Arc::new(config)
    };
    (one(MAX_INCOMING), one(0))
}
