//! The counters of a connection. They outlive it, so that the node's metrics miss none of its bytes.

use super::Connection;
use crate::quic::congestion::Observed;

/// Counters by name.
pub type Stats = Vec<(&'static str, u64)>;

impl Connection {
    pub fn stats(&self) -> Stats {
        let quic = self.quic.stats();
        let seen = Observed::look(self.quic.congestion_state());
        let latest_rtt = seen.latest_rtt.unwrap_or(quic.path.rtt);
        vec![
            ("rtt_us", quic.path.rtt.as_micros() as u64),
            ("latest_rtt_us", latest_rtt.as_micros() as u64),
            ("min_rtt_us", quic.path.min_rtt.as_micros() as u64),
            ("in_flight", seen.in_flight),
            ("cwnd", quic.path.cwnd),
            ("mtu", quic.path.current_mtu.into()),
            ("mtu_probes_lost", quic.path.lost_plpmtud_probes),
            ("packets_sent", quic.path.sent_packets),
            ("packets_lost", quic.path.lost_packets),
            ("congestion_events", quic.path.congestion_events),
            ("datagrams_sent", quic.udp_tx.datagrams),
            ("datagrams_received", quic.udp_rx.datagrams),
            ("bytes_sent", quic.udp_tx.bytes),
            ("bytes_received", quic.udp_rx.bytes),
            ("message_bytes_received", self.message_bytes),
            ("queued", (self.channel.queued() + self.unwritten()) as u64),
            ("migrations", self.path.moves),
            ("streams", self.user.open_streams() as u64),
            ("node_budget_lent", self.user.grants.lent()),
            ("streams_refused", self.user.counters.refused),
            ("preambles_crowded", self.user.counters.crowded),
            ("preambles_unfinished", self.user.counters.unfinished),
        ]
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.channel.last_stats.get_or_init(|| self.stats());
    }
}
