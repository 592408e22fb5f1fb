//! The four rules of the ledger, for random schedules. The writers use the real `Allowance`. Bytes and credits travel
//! apart, so either may overtake the other.

use super::ledger::{Key, Ledger, STEP};
use crate::quic::credit::{Allowance, Credit, Demand, FlowControl, Kind, BASE_WINDOW, WINDOW};
use std::collections::{BTreeMap, VecDeque};

const SEEDS: u64 = 500;

struct Random(u64);

impl Random {
    /// Knuth's linear congruential generator.
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 32) % bound
    }

    fn size(&mut self) -> u64 {
        let scale = [100, STEP, BASE_WINDOW, WINDOW, 3 * WINDOW][self.below(5) as usize];
        self.below(scale)
    }
}

#[derive(Default)]
struct Stream {
    allowance: Allowance,
    written: u64,
    received: u64,
    read: u64,
    is_finished: bool,
    is_recalled: bool,
    /// What its path carries in two round trips.
    usable: u64,
    to_writer: VecDeque<Credit>,
    releases: VecDeque<u64>,
}

struct World {
    seed: u64,
    budget: u64,
    ledger: Ledger,
    streams: BTreeMap<Key, Stream>,
    opened: u64,
    /// Grows whenever something travels.
    traffic: u64,
}

impl World {
    fn new(seed: u64, budget: u64) -> Self {
        Self {
            seed,
            budget,
            ledger: Ledger::new(budget),
            streams: BTreeMap::new(),
            opened: 0,
            traffic: 0,
        }
    }

    fn after_random_use(seed: u64) -> Self {
        let mut random = Random(seed);
        let budget = [0, 100_000, WINDOW, 3 * WINDOW, 20 * WINDOW][random.below(5) as usize];
        let mut world = Self::new(seed, budget);
        for _ in 0..random.below(3000) {
            world.take_random_step(&mut random);
            world.check_bounds();
        }
        world
    }

    fn take_random_step(&mut self, random: &mut Random) {
        let Some(&key) = self.keys().get(random.below(10) as usize) else {
            let key = self.open();
            self.stream(key).usable = random.size();
            return;
        };
        match random.below(100) {
            0 => self.close(key),
            1 => self.stream(key).is_finished = true,
            2..10 => self.write(key, random.size()),
            10..30 => self.send(key, random.size()),
            30..50 => self.receive(key, random.size()),
            50..70 => self.read(key, random.size()),
            70..90 => self.deliver_credit(key),
            _ => self.deliver_release(key),
        }
    }

    /// Rules 1 and 3: all that the writers may send fits into the budget and the base windows.
    fn check_bounds(&self) {
        let mut promised = 0;
        for (key, stream) in &self.streams {
            let mut most = stream.allowance.sent + stream.allowance.left() as u64;
            if stream.is_finished {
                most = most.min(stream.written);
            }
            assert!(most <= self.ledger.limit(*key), "seed {}", self.seed);
            assert!(most <= stream.read + WINDOW, "seed {}", self.seed);
            promised += most.saturating_sub(stream.read + BASE_WINDOW);
        }
        assert!(promised <= self.ledger.lent(), "seed {}", self.seed);
        assert!(self.ledger.lent() <= self.budget, "seed {}", self.seed);
    }

    fn keys(&self) -> Vec<Key> {
        self.streams.keys().copied().collect()
    }

    fn stream(&mut self, key: Key) -> &mut Stream {
        self.streams.get_mut(&key).unwrap()
    }

    fn open(&mut self) -> Key {
        self.opened += 1;
        let key = Key {
            connection: self.opened % 3,
            stream: self.opened / 3,
        };
        self.ledger.open(key);
        self.streams.entry(key).or_default().allowance =
            Allowance::new(FlowControl::Credits, BASE_WINDOW);
        key
    }

    fn close(&mut self, key: Key) {
        self.streams.remove(&key);
        self.ledger.close(key);
    }

    fn write(&mut self, key: Key, bytes: u64) {
        let stream = self.stream(key);
        if !stream.is_finished {
            stream.written += bytes;
        }
    }

    fn send(&mut self, key: Key, most: u64) {
        let stream = self.stream(key);
        let queued = stream.written - stream.allowance.sent;
        let demand = match queued > 0 || stream.allowance.sent - stream.received >= BASE_WINDOW {
            true => Demand::Busy {
                usable: stream.usable,
            },
            false => Demand::Idle,
        };
        if stream.is_recalled {
            let unused = stream.allowance.release(demand);
            stream.is_recalled = unused.is_none();
            stream.releases.extend(unused);
        }
        let bytes = most.min(queued).min(stream.allowance.left() as u64);
        stream.allowance.sent += bytes;
        self.traffic += bytes;
    }

    fn receive(&mut self, key: Key, most: u64) {
        let stream = self.stream(key);
        let bytes = most.min(stream.allowance.sent - stream.received);
        stream.received += bytes;
        let total = stream.received;
        let is_complete = stream.is_finished && total == stream.written;
        self.ledger.received(key, total, is_complete);
        self.traffic += bytes;
    }

    fn read(&mut self, key: Key, most: u64) {
        let stream = self.stream(key);
        stream.read += most.min(stream.received - stream.read);
        let total = stream.read;
        self.ledger.read(key, total);
    }

    fn deliver_credit(&mut self, key: Key) {
        for (connection, credit) in self.ledger.take_due() {
            let stream = credit.stream;
            if let Some(known) = self.streams.get_mut(&Key { connection, stream }) {
                known.to_writer.push_back(credit);
                self.traffic += 1;
            }
        }
        let stream = self.stream(key);
        if let Some(credit) = stream.to_writer.pop_front() {
            stream.is_recalled |= credit.kind == Kind::Recall;
            stream.allowance.raise(credit);
            self.traffic += 1;
        }
    }

    fn deliver_release(&mut self, key: Key) {
        if let Some(bytes) = self.stream(key).releases.pop_front() {
            self.ledger.released(key, bytes);
            self.traffic += 1;
        }
    }

    /// One round trip, in which the path carries at most `most` bytes. Returns their number.
    fn round_trip(&mut self, key: Key, most: u64, is_read: bool) -> u64 {
        let before = self.stream(key).received;
        self.send(key, most);
        self.deliver_release(key);
        self.receive(key, u64::MAX);
        if is_read {
            self.read(key, u64::MAX);
        }
        self.deliver_credit(key);
        while !self.stream(key).to_writer.is_empty() {
            self.deliver_credit(key);
        }
        self.stream(key).received - before
    }

    /// A stream that never runs out of bytes, on a path that carries `per_round_trip` of them.
    fn open_upload(&mut self, per_round_trip: u64) -> Key {
        let key = self.open();
        self.write(key, 1000 * WINDOW);
        self.stream(key).usable = 2 * per_round_trip;
        key
    }

    /// Runs the network until it is silent. Only `readers` read.
    fn settle(&mut self, readers: &[Key]) {
        for _ in 0..100_000 {
            let before = self.traffic;
            for key in self.keys() {
                self.round_trip(key, u64::MAX, readers.contains(&key));
            }
            self.check_bounds();
            if self.traffic == before {
                return;
            }
        }
        panic!("seed {}: the credits never stop", self.seed);
    }
}

#[test]
#[ignore = "slow"]
fn a_stream_that_is_read_gets_all_its_bytes_whatever_the_others_do() {
    for seed in 0..SEEDS {
        let mut world = World::after_random_use(seed);
        for key in world.keys() {
            world.settle(&[key]);
            let stream = world.stream(key);
            assert_eq!(stream.read, stream.written, "seed {seed}");
            if !stream.is_finished {
                let writers_limit = stream.allowance.sent + stream.allowance.left() as u64;
                assert_eq!(world.ledger.limit(key), writers_limit, "seed {seed}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_writer_gets_a_whole_window_ahead_unless_unread_bytes_fill_the_budget() {
    for seed in 0..SEEDS {
        let mut world = World::after_random_use(seed);
        let mut readers = world.keys();
        readers.truncate(seed as usize % 12);
        world.settle(&readers);
        let key = world.open();
        world.write(key, 2 * WINDOW);
        world.settle(&readers);
        let unread: u64 = world.streams.values().map(|s| s.received - s.read).sum();
        // Up to an eighth of a window has been read, and isn't granted again yet.
        let is_full = unread * 8 / 7 + STEP >= world.budget;
        assert!(
            world.stream(key).received == WINDOW || is_full,
            "seed {seed}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn the_budget_is_whole_once_all_streams_are_read_or_closed() {
    for seed in 0..SEEDS {
        let mut world = World::after_random_use(seed);
        for key in world.keys() {
            match key.connection {
                0 => world.close(key),
                _ => world.stream(key).is_finished = true,
            }
        }
        world.settle(&world.keys());
        assert_eq!(world.ledger.lent(), 0, "seed {seed}");
    }
}

#[test]
fn slow_uploads_leave_the_budget_to_a_fast_one() {
    let (slow_pace, fast_pace) = (STEP / 8, WINDOW / 4);
    let mut world = World::new(0, 10 * WINDOW);
    let slow: Vec<Key> = (0..20).map(|_| world.open_upload(slow_pace)).collect();
    let fast = world.open_upload(fast_pace);
    let mut carried = 0;
    for round in 0..120 {
        for &key in &slow {
            assert_eq!(world.round_trip(key, slow_pace, true), slow_pace);
        }
        if round >= 20 {
            carried += world.round_trip(fast, fast_pace, true);
        }
        world.check_bounds();
    }
    assert!(carried >= 90 * fast_pace, "{}", carried / fast_pace);
}

#[test]
fn a_fast_upload_keeps_its_pace_while_unread_streams_wait_for_the_budget() {
    let pace = WINDOW / 4;
    let mut world = World::new(0, 3 * WINDOW);
    let fast = world.open_upload(pace);
    world.round_trip(fast, pace, true);
    let unread: Vec<Key> = (0..10).map(|_| world.open_upload(WINDOW)).collect();
    for _ in 0..1000 {
        assert_eq!(world.round_trip(fast, pace, true), pace);
        for &key in &unread {
            world.round_trip(key, WINDOW, false);
        }
    }
}

#[test]
fn a_stream_that_is_read_borrows_before_an_older_one() {
    let mut ledger = Ledger::new(WINDOW - BASE_WINDOW);
    let connection = 1;
    let [holder, unread, read] = [0, 1, 2].map(|stream| Key { connection, stream });
    for key in [holder, unread, read] {
        ledger.open(key);
        ledger.received(key, BASE_WINDOW, false);
    }
    ledger.read(read, BASE_WINDOW);
    ledger.close(holder);
    assert_eq!(ledger.limit(unread), BASE_WINDOW);
    assert_eq!(ledger.limit(read), BASE_WINDOW + WINDOW);
}
