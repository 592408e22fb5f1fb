//! The parts of the extension that read bytes of the network, without QUIC, for the fuzz targets.

#[path = "../../src/etf/mod.rs"]
pub mod etf;
#[path = "../../src/frame/mod.rs"]
pub mod frame;
pub mod input;
pub mod memory;
#[path = "../../src/quic/preamble.rs"]
pub mod preamble;
mod same_keys;

/// The message with all its bytes in `body`, so that it doesn't matter in which chunks it came.
pub fn whole(mut message: frame::RawMessage) -> frame::RawMessage {
    if let Some(apart) = message.apart.take() {
        let (before, behind) = message.body.split_at(apart.at);
        message.body = [before, &apart.content[..], behind].concat().into();
    }
    message
}
