//! Lets the nodes of this machine share the reports of a peer's closed port.
//!
//! Linux sends one address six such reports at once, and then one a second (`icmp_ratelimit` in icmp(7), and
//! `inet_peer_xrlim_allow`). The workers of a machine share that budget, so most get no report of their own. They can't
//! rely on the cluster for the news either: a client may know no other node than the killed one.
//!
//! So a node that gets a report posts a notice, and a node whose packets go unanswered looks for one. A notice is a name
//! in the abstract namespace of Unix sockets (unix(7)). It needs no file and no privilege, carries no data, and ends with
//! its process. It is visible in one network namespace, whose programs also share their addresses.
//!
//! Like a report, a notice proves nothing: see `quic/connection/suspicion.rs`.

use crate::platform::{is_linux, NOTICE_LIFE};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{SystemTime, UNIX_EPOCH};

/// A posted notice. Dropping it withdraws it.
pub struct Notice {
    _socket: UnixDatagram,
}

impl Notice {
    /// None if somebody has posted it in this second already, or if the system refuses.
    pub fn post(subject: u128) -> Option<Self> {
        Self::post_at(subject, this_second())
    }

    pub fn is_posted(subject: u128) -> bool {
        Self::is_posted_at(subject, this_second())
    }

    fn post_at(subject: u128, second: u64) -> Option<Self> {
        let socket = UnixDatagram::bind_addr(&name(subject, second)?).ok()?;
        Some(Self { _socket: socket })
    }

    fn is_posted_at(subject: u128, second: u64) -> bool {
        let Ok(socket) = UnixDatagram::unbound() else {
            return false;
        };
        (0..NOTICE_LIFE.as_secs())
            .filter_map(|age| name(subject, second.saturating_sub(age)))
            .any(|name| socket.connect_addr(&name).is_ok())
    }
}

/// The name has the time, so that a notice also expires if a frozen process or a forked child keeps its socket.
/// Nodes of different releases read each other's notices, so the form must not change.
fn name(subject: u128, second: u64) -> Option<SocketAddr> {
    let name = format!("barrel_p2p/closed/{subject:032x}/{second}");
    SocketAddr::from_abstract_name(name)
        .ok()
        .filter(|_| is_linux())
}

fn this_second() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other test runs share the namespace.
    fn subject(number: u128) -> u128 {
        u128::from(std::process::id()) << 8 | number
    }

    #[test]
    fn a_notice_is_about_one_subject_and_can_be_withdrawn() {
        let notice = Notice::post_at(subject(1), 100);
        assert!(Notice::is_posted_at(subject(1), 100));
        assert!(!Notice::is_posted_at(subject(2), 100));
        drop(notice);
        assert!(!Notice::is_posted_at(subject(1), 100));
    }

    #[test]
    fn a_notice_expires_although_its_socket_stays() {
        let _notice = Notice::post_at(subject(3), 100);
        assert!(Notice::is_posted_at(subject(3), 102));
        assert!(!Notice::is_posted_at(subject(3), 103));
    }
}
