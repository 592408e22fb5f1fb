//! The user streams of one connection: tagged byte streams beside the distribution.
//!
//! A stream begins with a preamble that holds its tag (`preamble.rs`). After that, both directions carry bytes of the
//! application. We only report that bytes have come. The bytes wait in `unread.rs` until somebody reads them. Flow
//! control stalls the writer of a slow reader, and nobody else: see `grants/ledger.rs`.
//!
//! Written bytes queue here. The streams take turns, one quantum each, while their share of the send window has room.
//! Messages have a share of their own and a higher priority. A bulk transfer therefore delays them only by the packets
//! that are in flight.
//!
//! Erlang's stack keeps a broken record of a stream whose first frame is a RESET_STREAM or STOP_SENDING. On our own
//! streams both frames therefore wait until the peer has acknowledged something that we wrote.
//!
//! A reset drops the bytes that the peer's program hasn't read. A *cut* is a reset that keeps them: it waits until all
//! bytes are acknowledged, and its code tells `unread.rs` not to drop them. Other peers take it for an ordinary reset.

use super::credit::{Allowance, Credit, Demand, FlowControl, Kind, BASE_WINDOW};
use super::grants::{Grants, Key};
use super::meter::Meter;
use super::options::{varint, Options};
use super::preamble::Preamble;
use super::stream_id::{is_user, stream_id, RESERVED_STREAMS};
use super::unread::{Quota, Unread, CUT};
use super::{End, Event, Found};
use bytes::{Buf, Bytes};
use quinn_proto::{Connection, Dir, ReadError, WriteError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// The error code of a stream that nobody takes, as in Erlang.
pub const REFUSED: u64 = 0x100;
/// Below the streams of messages, which have priority 0.
const PRIORITY: i32 = -1;
/// Bytes that a stream may give to QUIC in its turn, and the largest chunk: a chunk counts until all of it is
/// acknowledged. It is half a packet on loopback. With two packets, a sender waited for acknowledgements that the
/// receiver delayed by 25 ms.
pub const QUANTUM: usize = 32 << 10;
/// Smaller writes are gathered, so that many of them don't become many chunks.
const GATHER_BELOW: usize = 8 << 10;
const GATHERED: usize = 64 << 10;

#[derive(Default)]
pub struct UserStreams {
    id: u64,
    is_dialer: bool,
    streams: BTreeMap<u64, UserStream>,
    /// Streams with an incomplete preamble and their deadlines, in order of arrival.
    parked: VecDeque<(u64, Instant)>,
    /// Streams with something to send, in turn.
    sendable: VecDeque<u64>,
    /// Streams that must wait for acknowledgements before they give QUIC more.
    full: Vec<u64>,
    /// Streams of ours to reset or stop once something on them is acknowledged.
    doomed: Vec<u64>,
    /// Streams to cut once everything on them is acknowledged. They have given QUIC all their bytes.
    cuts: Vec<u64>,
    /// Streams on which the peer waits for our release.
    recalled: BTreeSet<u64>,
    held: Meter,
    /// The number of streams that the connection's receive window has room for.
    roomy_for: u64,
    flow: FlowControl,
    pub grants: Grants,
    quota: Quota,
    /// Credits that the connection has to send.
    pub due_credits: Vec<Credit>,
    pub counters: Counters,
}

/// Streams that were refused, by reason.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counters {
    /// Nobody accepts the tag, or the tag is empty.
    pub refused: u64,
    /// There were too many incomplete preambles.
    pub crowded: u64,
    /// The preamble was late, or the stream ended within it.
    pub unfinished: u64,
}

struct UserStream {
    ours: bool,
    unread: Unread,
    sending: Sending,
    receiving: Receiving,
}

#[derive(Default)]
struct Sending {
    queue: VecDeque<Bytes>,
    /// Small writes, gathered.
    tail: Vec<u8>,
    /// Bytes in `queue` and `tail`.
    queued: usize,
    held: Meter,
    allowance: Allowance,
    phase: SendPhase,
    /// `queued` reached the high-water mark. `StreamWritable` follows.
    congested: bool,
    /// The stream is in `sendable`.
    scheduled: bool,
    /// QUIC or the peer has no room on this stream.
    blocked: bool,
    reset_later: Option<u64>,
}

#[derive(Default, PartialEq, Eq, Clone, Copy)]
enum SendPhase {
    #[default]
    Open,
    /// The end follows what is queued.
    Ending,
    /// A cut follows what is queued.
    Cutting,
    /// QUIC has all bytes. The peer has not acknowledged them, or their end.
    Ended,
    Done,
}

#[derive(Default)]
struct Receiving {
    phase: ReceivePhase,
    /// A reader found nothing, so `StreamReadable` follows.
    waiting: bool,
    stop_later: Option<u64>,
}

#[derive(Default)]
enum ReceivePhase {
    Preamble(Preamble),
    #[default]
    Open,
    Done,
}

impl UserStreams {
    pub fn new(id: u64, is_dialer: bool) -> Self {
        Self {
            id,
            is_dialer,
            ..Self::default()
        }
    }

    /// The distribution starts. Each side may keep at least `max_streams` user streams open from now on.
    ///
    /// Both sides must have agreed on that number. Each needs a quota for the bytes on its own streams too, or these
    /// would wait in quinn and use up the window of the messages.
    pub fn start(
        &mut self,
        quic: &mut Connection,
        flow: FlowControl,
        max_streams: Option<u64>,
        grants: Grants,
        options: &Options,
    ) {
        let places = max_streams
            .map_or(0, places_for)
            .max(options.max_bidi_streams);
        quic.set_max_concurrent_streams(Dir::Bi, varint(places));
        let window = options.stream_receive_window;
        // Both sides open streams. One more window pays for the gaps of a lossy path.
        let beside_budget = 2 * places * BASE_WINDOW + window;
        self.quota = Quota::new(
            window,
            options.max_unread_bytes.saturating_add(beside_budget),
        );
        self.flow = flow;
        self.grants = grants;
    }

    // --- what the application asks for -------------------------------------------------------------------------

    /// Opens a stream of ours. None if the peer allows no more at the moment.
    pub fn open(&mut self, quic: &mut Connection, options: &Options) -> Option<u64> {
        // If the peer allowed few streams at first, the next numbers may still belong to the distribution.
        let id = std::iter::from_fn(|| quic.streams().open(Dir::Bi))
            .find(|id| is_user(u64::from(*id)))?;
        let stream = self.new_stream(id.into());
        self.add(quic, id.into(), stream, options);
        Some(id.into())
    }

    /// Queues bytes. Returns how many are now queued on the stream.
    pub fn write(&mut self, stream: u64, data: Bytes, options: &Options) -> usize {
        let Some(known) = self.streams.get_mut(&stream) else {
            return 0;
        };
        let sending = &mut known.sending;
        if sending.phase != SendPhase::Open {
            return 0;
        }
        sending.push(data);
        sending.congested |= sending.queued >= options.stream_high_water as usize;
        let queued = sending.queued;
        self.schedule(stream);
        queued
    }

    /// Ends our half after what is queued.
    pub fn finish(&mut self, stream: u64) {
        self.end_after_queue(stream, SendPhase::Ending);
    }

    /// Resets our half with the code `CUT`, once the peer has everything that is queued.
    pub fn cut(&mut self, stream: u64) {
        self.end_after_queue(stream, SendPhase::Cutting);
    }

    fn end_after_queue(&mut self, stream: u64, phase: SendPhase) {
        if let Some(known) = self.streams.get_mut(&stream) {
            if known.sending.phase == SendPhase::Open {
                known.sending.phase = phase;
                self.schedule(stream);
            }
        }
    }

    /// Ends our half at once and drops what is queued.
    pub fn reset(&mut self, quic: &mut Connection, stream: u64, code: u64) {
        let Some(known) = self.streams.get_mut(&stream) else {
            return;
        };
        let sending = &mut known.sending;
        if sending.phase == SendPhase::Done {
            return;
        }
        if known.ours && !sending.acknowledged() {
            sending.drop_unsent_but_first();
            sending.reset_later = Some(code);
            self.doomed.push(stream);
            return;
        }
        sending.end();
        // Fails only if the stream has ended already.
        let _ = quic.send_stream(stream_id(stream)).reset(varint(code));
        self.forget_if_done(stream);
    }

    /// Tells the peer that we read nothing more of its half.
    pub fn stop(&mut self, quic: &mut Connection, stream: u64, code: u64) {
        let Some(known) = self.streams.get_mut(&stream) else {
            return;
        };
        if matches!(known.receiving.phase, ReceivePhase::Done) {
            return;
        }
        if known.ours && !known.sending.acknowledged() && known.sending.phase != SendPhase::Done {
            known.receiving.stop_later = Some(code);
            self.doomed.push(stream);
            return;
        }
        known.receiving.phase = ReceivePhase::Done;
        known.unread.discard(End::Closed);
        // Fails only if the stream has ended already.
        let _ = quic.recv_stream(stream_id(stream)).stop(varint(code));
        self.forget_if_done(stream);
    }

    /// Nobody takes this stream of the peer.
    pub fn refuse(&mut self, quic: &mut Connection, stream: u64) {
        self.counters.refused += 1;
        self.turn_away(quic, stream);
    }

    /// Reads up to `max` bytes that have arrived. Also returns whether there is something to send now.
    pub fn read(&mut self, quic: &mut Connection, stream: u64, max: usize) -> (Found, bool) {
        let mut found = Found::default();
        let Some(known) = self.streams.get_mut(&stream) else {
            found.end = Some(End::Closed);
            return (found, false);
        };
        if matches!(known.receiving.phase, ReceivePhase::Done) || max == 0 {
            found.end = (max != 0).then_some(End::Closed);
            return (found, false);
        }
        let mut left = max;
        while left > 0 {
            let Some(bytes) = known.unread.next(quic, left) else {
                found.end = known.unread.end();
                known.receiving.waiting = found.chunks.is_empty() && found.end.is_none();
                break;
            };
            left -= bytes.len();
            found.chunks.push(bytes);
        }
        let transmit = known.unread.settle();
        if found.end.is_some() {
            known.receiving.phase = ReceivePhase::Done;
            self.forget_if_done(stream);
        }
        let has_credits = !self.due_credits.is_empty() || self.grants.has_due();
        (found, transmit || has_credits)
    }

    // --- what happened -----------------------------------------------------------------------------------------

    /// The peer opened a stream, or something came on one.
    pub fn arrived(
        &mut self,
        quic: &mut Connection,
        stream: u64,
        now: Instant,
        options: &Options,
        events: &mut VecDeque<Event>,
    ) {
        if let Some(known) = self.streams.get_mut(&stream) {
            known.unread.fill(quic);
            if let ReceivePhase::Preamble(_) = known.receiving.phase {
                self.read_preamble(quic, stream, events);
            } else if known.receiving.waiting {
                known.receiving.waiting = false;
                let id = self.id;
                events.push_back(Event::StreamReadable { id, stream });
            }
            return;
        }
        if self.is_ours(stream) || !has_something(quic, stream) {
            return; // the stream has ended, or a later one opened it and nothing has come on it yet
        }
        let mut state = self.new_stream(stream);
        state.unread.fill(quic);
        state.receiving.phase = ReceivePhase::Preamble(Preamble::default());
        self.add(quic, stream, state, options);
        self.read_preamble(quic, stream, events);
        let unfinished = self
            .streams
            .get(&stream)
            .is_some_and(|s| matches!(s.receiving.phase, ReceivePhase::Preamble(_)));
        if unfinished {
            if self.parked.len() as u64 >= options.max_preambles {
                self.counters.crowded += 1;
                self.turn_away(quic, stream);
            } else {
                let limit = Duration::from_millis(options.preamble_timeout_ms);
                self.parked.push_back((stream, now + limit));
            }
        }
    }

    /// QUIC may have room on this stream.
    pub fn writable(&mut self, stream: u64) {
        if let Some(known) = self.streams.get_mut(&stream) {
            known.sending.blocked = false;
            self.schedule(stream);
        }
    }

    /// The peer has sent a credit.
    pub fn credited(&mut self, credit: Credit) {
        let stream = credit.stream;
        let Some(known) = self.streams.get_mut(&stream) else {
            return;
        };
        match credit.kind {
            Kind::Read | Kind::Grant => {
                known.sending.allowance.raise(credit);
                self.writable(stream);
            }
            Kind::Recall => drop(self.recalled.insert(stream)),
            Kind::Release => self.grants.released(self.key(stream), credit.bytes),
        }
    }

    /// Our ledger has a grant or a recall for the peer. A peer without grants sends regardless, and the excess waits in
    /// quinn. So we play its part: a grant takes bytes out of quinn, and a recall is answered unless bytes wait there.
    pub fn pass_on(&mut self, quic: &mut Connection, credit: Credit) {
        let stream = credit.stream;
        let Some(known) = self.streams.get_mut(&stream) else {
            return;
        };
        if self.flow == FlowControl::Credits {
            self.due_credits.push(credit);
            return;
        }
        if known.unread.is_full() {
            known.unread.fill(quic);
        }
        if !known.unread.is_full() {
            self.grants.released(self.key(stream), u64::MAX); // ignored without a recall
        }
    }

    /// The peer has received everything that we wrote, and the end.
    pub fn finished(&mut self, stream: u64, events: &mut VecDeque<Event>) {
        if let Some(known) = self.streams.get_mut(&stream) {
            known.sending.end();
            let id = self.id;
            events.push_back(Event::StreamFinished { id, stream });
            self.forget_if_done(stream);
        }
    }

    /// The peer takes nothing more of our half.
    pub fn stopped(
        &mut self,
        quic: &mut Connection,
        stream: u64,
        code: u64,
        events: &mut VecDeque<Event>,
    ) {
        if let Some(known) = self.streams.get_mut(&stream) {
            known.sending.end();
            // RFC 9000 (3.5) asks us to end our half. Fails only if it has ended already.
            let _ = quic.send_stream(stream_id(stream)).reset(varint(code));
            let id = self.id;
            events.push_back(Event::StreamStopped { id, stream, code });
            self.forget_if_done(stream);
        }
    }

    /// Refuses streams whose preamble is late. True if there were any.
    pub fn expire(&mut self, quic: &mut Connection, now: Instant) -> bool {
        let mut any = false;
        while let Some((stream, deadline)) = self.parked.front().copied() {
            if deadline > now {
                break;
            }
            self.parked.pop_front();
            self.counters.unfinished += 1;
            self.turn_away(quic, stream);
            any = true;
        }
        any
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.parked.front().map(|(_, deadline)| *deadline)
    }

    /// Streams that are open in either direction.
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    /// Bytes that QUIC has not taken yet.
    pub fn queued(&self) -> usize {
        self.streams.values().map(|s| s.sending.queued).sum()
    }

    /// The connection has ended. Reports what had arrived on each stream.
    pub fn close(&mut self, quic: &mut Connection, events: &mut Vec<Event>) {
        let numbers: Vec<u64> = self.streams.keys().copied().collect();
        for stream in numbers {
            let Some(known) = self.streams.get_mut(&stream) else {
                continue;
            };
            if matches!(known.receiving.phase, ReceivePhase::Open) {
                let account = known.unread.take_account();
                let (rest, _) = self.read(quic, stream, usize::MAX);
                let id = self.id;
                events.push(Event::StreamRest {
                    id,
                    stream,
                    rest,
                    account,
                });
            }
        }
        self.clear();
    }

    pub fn clear(&mut self) {
        self.streams.clear();
        self.parked.clear();
        self.sendable.clear();
        self.full.clear();
        self.doomed.clear();
        self.cuts.clear();
        self.recalled.clear();
    }

    // --- writing -----------------------------------------------------------------------------------------------

    /// Gives QUIC what it takes, stream by stream.
    pub fn pump(
        &mut self,
        quic: &mut Connection,
        local: bool,
        options: &Options,
        events: &mut VecDeque<Event>,
    ) {
        let window = if local {
            options
                .local_streams_send_window
                .min(options.streams_send_window)
        } else {
            options.streams_send_window
        };
        if self.streams.is_empty() {
            return;
        }
        for stream in std::mem::take(&mut self.doomed) {
            self.carry_out(quic, stream);
        }
        for stream in std::mem::take(&mut self.full) {
            self.schedule(stream);
        }
        while self.held.level() < window as usize {
            let Some(stream) = self.sendable.pop_front() else {
                break;
            };
            let Some(known) = self.streams.get_mut(&stream) else {
                continue;
            };
            let sending = &mut known.sending;
            sending.scheduled = false;
            if sending.held.level() >= options.send_window as usize {
                self.full.push(stream);
                continue;
            }
            let more = sending.give(quic, stream, &self.held);
            if sending.congested && sending.queued <= options.stream_low_water as usize {
                sending.congested = false;
                let id = self.id;
                events.push_back(Event::StreamWritable { id, stream });
            }
            if more {
                self.schedule(stream);
            } else if sending.phase == SendPhase::Cutting && sending.queued == 0 {
                sending.phase = SendPhase::Ended;
                self.cuts.push(stream);
            }
        }
        for stream in std::mem::take(&mut self.cuts) {
            self.cut_if_acknowledged(quic, stream, events);
        }
    }

    /// Releases the room that recalled streams can't use.
    pub fn answer_recalls(&mut self, quic: &Connection) {
        if self.recalled.is_empty() {
            return;
        }
        let usable = self.usable_room(quic);
        self.recalled.retain(|&stream| {
            let Some(known) = self.streams.get_mut(&stream) else {
                return false;
            };
            let demand = match known.sending.is_busy() {
                true => Demand::Busy { usable },
                false => Demand::Idle,
            };
            let Some(unused) = known.sending.allowance.release(demand) else {
                return true;
            };
            self.due_credits
                .push(Credit::new(Kind::Release, stream, unused));
            false
        });
    }

    /// A busy stream's share of two congestion windows. A new grant takes one round trip, in which the window may double.
    fn usable_room(&self, quic: &Connection) -> u64 {
        let senders = self.streams.values().map(|known| &known.sending);
        let rivals = senders.filter(|s| s.is_busy() && !s.blocked).count();
        2 * quic.congestion_state().window() / rivals.max(1) as u64
    }

    fn schedule(&mut self, stream: u64) {
        if let Some(known) = self.streams.get_mut(&stream) {
            let sending = &mut known.sending;
            if !sending.scheduled && !sending.blocked && sending.has_more() {
                sending.scheduled = true;
                self.sendable.push_back(stream);
            }
        }
    }

    /// Does what had to wait for the first acknowledgement.
    fn carry_out(&mut self, quic: &mut Connection, stream: u64) {
        let Some(known) = self.streams.get_mut(&stream) else {
            return;
        };
        if !known.sending.acknowledged() {
            self.doomed.push(stream);
            return;
        }
        let stop = known.receiving.stop_later.take();
        let reset = known.sending.reset_later.take();
        if let Some(code) = stop {
            self.stop(quic, stream, code);
        }
        if let Some(code) = reset {
            self.reset(quic, stream, code);
        }
    }

    fn cut_if_acknowledged(
        &mut self,
        quic: &mut Connection,
        stream: u64,
        events: &mut VecDeque<Event>,
    ) {
        let Some(known) = self.streams.get(&stream) else {
            return;
        };
        if known.sending.phase == SendPhase::Done {
            return; // it was reset or stopped meanwhile
        }
        if known.sending.held.level() > 0 {
            self.cuts.push(stream);
            return;
        }
        // Fails only if the stream has ended already.
        let _ = quic.send_stream(stream_id(stream)).reset(varint(CUT));
        self.finished(stream, events);
    }

    // --- reading the preamble ----------------------------------------------------------------------------------

    fn read_preamble(&mut self, quic: &mut Connection, stream: u64, events: &mut VecDeque<Event>) {
        let Some(known) = self.streams.get_mut(&stream) else {
            return;
        };
        let ReceivePhase::Preamble(preamble) = &mut known.receiving.phase else {
            return;
        };
        while preamble.missing() > 0 {
            let Some(bytes) = known.unread.next(quic, preamble.missing()) else {
                break;
            };
            preamble.feed(&bytes); // takes all of it, because no more was asked for
        }
        let ended = known.unread.end().is_some();
        match preamble.tag() {
            None if ended => self.give_up(quic, stream),
            None => {}
            Some([]) => {
                self.unpark(stream);
                self.refuse(quic, stream);
            }
            Some(tag) => {
                let tag = tag.to_vec();
                known.receiving.phase = ReceivePhase::Open;
                self.unpark(stream);
                let id = self.id;
                events.push_back(Event::StreamOpened { id, stream, tag });
            }
        }
    }

    /// The stream ended within its preamble.
    fn give_up(&mut self, quic: &mut Connection, stream: u64) {
        self.unpark(stream);
        self.counters.unfinished += 1;
        self.turn_away(quic, stream);
    }

    fn unpark(&mut self, stream: u64) {
        self.parked.retain(|(parked, _)| *parked != stream);
    }

    /// Ends both halves of a peer's stream that has carried something.
    fn turn_away(&mut self, quic: &mut Connection, stream: u64) {
        let (id, code) = (stream_id(stream), varint(REFUSED));
        // Both fail only if that half has ended already.
        let _ = quic.recv_stream(id).stop(code);
        let _ = quic.send_stream(id).reset(code);
        self.streams.remove(&stream);
    }

    // --- bookkeeping -------------------------------------------------------------------------------------------

    fn key(&self, stream: u64) -> Key {
        let connection = self.id;
        Key { connection, stream }
    }

    fn new_stream(&self, stream: u64) -> UserStream {
        let account = self.grants.open(self.key(stream));
        UserStream {
            ours: self.is_ours(stream),
            unread: Unread::new(stream, &self.quota, Some(account)),
            sending: Sending {
                allowance: Allowance::new(self.flow, BASE_WINDOW),
                ..Sending::default()
            },
            receiving: Receiving::default(),
        }
    }

    fn add(&mut self, quic: &mut Connection, stream: u64, state: UserStream, options: &Options) {
        self.streams.insert(stream, state);
        // Fails only if our half has ended already.
        let _ = quic.send_stream(stream_id(stream)).set_priority(PRIORITY);
        // Bytes that wait in quinn must not use up the window of the messages, so each such stream brings its own.
        let streams = (self.streams.len() as u64).min(options.roomy_streams);
        if self.flow == FlowControl::Quic && streams > self.roomy_for {
            self.roomy_for = streams;
            let window = options.receive_window + streams * options.stream_receive_window;
            quic.set_receive_window(varint(window));
        }
    }

    fn forget_if_done(&mut self, stream: u64) {
        let done = self.streams.get(&stream).is_some_and(|s| {
            s.sending.phase == SendPhase::Done && matches!(s.receiving.phase, ReceivePhase::Done)
        });
        if done {
            self.streams.remove(&stream);
        }
    }

    fn is_ours(&self, stream: u64) -> bool {
        (stream & 1 == 0) == self.is_dialer
    }
}

impl Sending {
    fn push(&mut self, data: Bytes) {
        self.queued += data.len();
        if data.len() < GATHER_BELOW {
            self.tail.extend_from_slice(&data);
            if self.tail.len() >= GATHERED {
                self.close_tail();
            }
        } else {
            self.close_tail();
            self.queue.push_back(data);
        }
    }

    fn close_tail(&mut self) {
        if !self.tail.is_empty() {
            self.queue.push_back(std::mem::take(&mut self.tail).into());
        }
    }

    fn has_more(&self) -> bool {
        self.queued > 0 || matches!(self.phase, SendPhase::Ending | SendPhase::Cutting)
    }

    /// On a long path, the queue of a busy stream is often empty, but much is in flight.
    fn is_busy(&self) -> bool {
        self.queued > 0 || self.held.level() as u64 >= BASE_WINDOW
    }

    /// Gives QUIC one quantum. True if the stream has more.
    fn give(&mut self, quic: &mut Connection, stream: u64, total: &Meter) -> bool {
        let mut send = quic.send_stream(stream_id(stream));
        let mut quantum = QUANTUM;
        while self.queued > 0 && quantum > 0 {
            quantum = quantum.min(self.allowance.left());
            if quantum == 0 {
                self.blocked = true;
                return false;
            }
            if self.queue.is_empty() {
                self.close_tail();
            }
            let Some(front) = self.queue.front_mut() else {
                break;
            };
            // Count only what QUIC takes. Otherwise streams with slow readers would use up the share of all streams.
            let piece = front.slice(..front.len().min(quantum));
            let mut chunk = total.count(piece, Some(&self.held));
            match send.write_chunks(std::slice::from_mut(&mut chunk)) {
                Ok(written) => {
                    front.advance(written.bytes);
                    if front.is_empty() {
                        self.queue.pop_front();
                    }
                    self.queued -= written.bytes;
                    self.allowance.sent += written.bytes as u64;
                    quantum -= written.bytes;
                }
                Err(WriteError::Blocked) => {
                    self.blocked = true;
                    return false;
                }
                // The stream was stopped or closed, and an event will say so.
                Err(_) => {
                    self.end();
                    return false;
                }
            }
        }
        if self.queued == 0 && self.phase == SendPhase::Ending {
            self.phase = SendPhase::Ended;
            // Fails only if the stream was stopped, and an event tells of that.
            let _ = send.finish();
        }
        self.queued > 0
    }

    /// Whether the peer has acknowledged any of our bytes.
    fn acknowledged(&self) -> bool {
        self.allowance.sent > self.held.level() as u64
    }

    /// Prepares a reset that has to wait. It keeps one frame, so that the peer learns of the stream.
    fn drop_unsent_but_first(&mut self) {
        if self.allowance.sent > 0 {
            self.drop_queue();
        } else {
            self.close_tail();
            self.queue.truncate(1);
            if let Some(first) = self.queue.front_mut() {
                first.truncate(GATHER_BELOW);
            }
            self.queued = self.queue.iter().map(Bytes::len).sum();
        }
        if self.phase != SendPhase::Done {
            self.phase = SendPhase::Ended; // takes nothing more
        }
    }

    fn drop_queue(&mut self) {
        self.queue.clear();
        self.tail = Vec::new();
        self.queued = 0;
    }

    fn end(&mut self) {
        self.drop_queue();
        self.phase = SendPhase::Done;
        self.congested = false;
    }
}

/// The limit for QUIC under which a peer can always have `user_streams` open.
///
/// quinn tells the peer of free places only once they are more than an eighth of all (`queue_max_stream_id`).
fn places_for(user_streams: u64) -> u64 {
    ((user_streams + RESERVED_STREAMS) * 8).div_ceil(7)
}

/// Whether a byte or the end of the stream has arrived.
fn has_something(quic: &mut Connection, stream: u64) -> bool {
    let mut receive = quic.recv_stream(stream_id(stream));
    let Ok(mut chunks) = receive.read(true) else {
        return false;
    };
    // Asking for 0 bytes takes nothing, but tells whether the stream is blocked.
    let something = !matches!(chunks.next(0), Err(ReadError::Blocked));
    let _ = chunks.finalize();
    something
}
