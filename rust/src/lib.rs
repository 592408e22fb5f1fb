//! The native data plane of barrel_p2p. Only `py` knows Python, and only `platform` knows the operating system.

mod budget;
mod burst;
mod etf;
mod frame;
mod places;
mod platform;
mod py;
mod quic;
mod sql;
mod step_clock;
mod tcp;
