//! Congestion control between hosts: CUBIC, shielded from losses that congestion didn't cause.
//!
//! CUBIC shrinks its window at every loss. A long path that drops one packet in a hundred then carries almost nothing.
//! But congestion has other signs too. A deep queue lengthens the round trip before it overflows, and a shallow queue
//! drops many packets. CUBIC hears of a loss only together with one of these signs. On a path that loses packets only
//! when it is full, this is CUBIC itself. internals/congestion.md compares it with quinn's controllers.

use quinn_proto::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Round trips that exceed the shortest by one part in this many show a queue. CUBIC keeps 70 % of its window, so a
/// smaller queue would leave the link idle after each reduction.
const QUEUE_PARTS: u32 = 4;
/// The loss of more than one byte in this many is congestion, even without a queue.
const LOSS_PARTS: u64 = 20;
/// The share of losses is taken over at least this many bytes, some 200 packets. Among fewer packets, chance alone
/// would often exceed the limit.
const SAMPLE: u64 = 256 << 10;
/// The shortest round trip is that of the last two periods. Together they last as long as BBR's filter, or longer.
const PERIOD: Duration = Duration::from_secs(5);

pub struct LossTolerant(pub Arc<CubicConfig>);

impl ControllerFactory for LossTolerant {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Shielded {
            cubic: self.0.clone().build(now, mtu),
            signs: Signs::new(now),
        })
    }
}

/// The signs of congestion on a path.
#[derive(Clone, Copy)]
struct Signs {
    /// A round ends when a packet is acknowledged that was sent after this.
    round_began: Instant,
    /// The shortest round trips of the last round and of this round. A queue delays all packets, a busy peer only some.
    shortest: [Duration; 2],
    period_began: Instant,
    /// The shortest round trips of the last period and of this period. Older ones may be those of another route.
    base: [Duration; 2],
    queue: bool,
    /// Recent bytes. Both counts are halved from time to time.
    delivered: u64,
    lost: u64,
}

impl Signs {
    fn new(now: Instant) -> Self {
        Self {
            round_began: now,
            shortest: [Duration::MAX; 2],
            period_began: now,
            base: [Duration::ZERO, Duration::MAX],
            queue: false,
            delivered: 0,
            lost: 0,
        }
    }

    /// `smoothed` and `least` are quinn's estimates. Unlike a sample, `smoothed` excludes the peer's delay of its
    /// acknowledgements, which is long when there is little traffic.
    fn timed(&mut self, now: Instant, sent: Instant, smoothed: Duration, least: Duration) {
        if sent > self.round_began {
            self.round_began = now;
            self.shortest = [self.shortest[1], Duration::MAX];
        }
        self.shortest[1] = self.shortest[1].min(now.saturating_duration_since(sent));
        let recent = smoothed.min(self.shortest[0]).min(self.shortest[1]);
        self.base[1] = self.base[1].min(recent);
        let base = self.base[0].min(self.base[1]).max(least);
        self.queue = recent > base + base / QUEUE_PARTS;
    }

    /// The window shrinks. Only that begins a period, so that each period sees our own queue drain. Otherwise a queue
    /// that we keep full would pass for a longer route.
    fn backed_off(&mut self, now: Instant) {
        if now >= self.period_began + PERIOD {
            self.period_began = now;
            self.base = [self.base[1], Duration::MAX];
        }
    }

    fn count(&mut self, delivered: u64, lost: u64, window: u64) {
        if self.delivered + self.lost > 2 * window.max(SAMPLE) {
            self.delivered /= 2;
            self.lost /= 2;
        }
        self.delivered += delivered;
        self.lost += lost;
    }

    fn congested(&self) -> bool {
        self.queue || self.lost * LOSS_PARTS > (self.delivered + self.lost).max(SAMPLE)
    }
}

struct Shielded {
    cubic: Box<dyn Controller>,
    signs: Signs,
}

impl Controller for Shielded {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.signs.timed(now, sent, rtt.get(), rtt.min());
        self.signs.count(bytes, 0, self.cubic.window());
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.signs.count(0, lost, self.cubic.window());
        let marked = lost == 0; // a router has reported congestion (ECN)
        if persistent || marked || self.signs.congested() {
            self.signs.backed_off(now);
            self.cubic.on_congestion_event(now, sent, persistent, lost);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            cubic: self.cubic.clone_box(),
            signs: self.signs,
        })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRIP: Duration = Duration::from_millis(80);
    const PACKET: u64 = 1400;

    /// Whether a loss would count as congestion, after each of 30,000 packets that are a millisecond apart.
    fn verdicts(trip: impl Fn(u32) -> Duration, lost: impl Fn(u32) -> bool) -> Vec<bool> {
        let start = Instant::now();
        let mut signs = Signs::new(start);
        let verdict = |n| {
            let now = start + Duration::from_millis(1000 + u64::from(n));
            if lost(n) {
                signs.count(0, PACKET, 100_000);
                if signs.congested() {
                    signs.backed_off(now);
                }
            } else {
                signs.timed(now, now - trip(n), trip(n), TRIP);
                signs.count(PACKET, 0, 100_000);
            }
            signs.congested()
        };
        (0..30_000).map(verdict).collect()
    }

    #[test]
    fn scattered_losses_are_no_congestion() {
        assert!(!verdicts(|_| TRIP, |n| n % 50 < 1).contains(&true));
        assert!(!verdicts(|_| TRIP, |n| n % 500 < 5).contains(&true));
    }

    #[test]
    fn a_pause_of_the_peer_is_no_queue() {
        let trip = |n| if n % 200 > 150 { 2 * TRIP } else { TRIP };
        assert!(!verdicts(trip, |n| n % 100 == 0).contains(&true));
    }

    #[test]
    fn a_queue_is_congestion_until_it_drains() {
        let queued = |n| (1000..2000).contains(&n);
        let seen = verdicts(|n| if queued(n) { TRIP * 3 / 2 } else { TRIP }, |_| false);
        assert!(!seen[1300..2000].contains(&false));
        assert!(!seen[2000..].contains(&true));
    }

    #[test]
    fn a_longer_route_is_no_queue_after_two_periods() {
        let trip = |n| if n < 1000 { TRIP } else { TRIP * 3 / 2 };
        let seen = verdicts(trip, |n| n % 100 == 0);
        assert!(seen[2000]);
        assert!(!seen[11_000..].contains(&true));
    }

    #[test]
    fn a_queue_that_drains_only_after_a_loss_is_no_longer_route() {
        let trip = |n| if n % 14_000 < 500 { TRIP } else { TRIP * 3 / 2 };
        let seen = verdicts(trip, |n| n % 14_000 == 13_999);
        assert!(seen[13_999] && seen[27_999]);
    }

    #[test]
    fn heavy_loss_is_congestion_until_it_ends() {
        let seen = verdicts(|_| TRIP, |n| (1000..2000).contains(&n) && n % 10 == 0);
        assert!(!seen[1400..2000].contains(&false));
        assert!(!seen[2400..].contains(&true));
    }
}
