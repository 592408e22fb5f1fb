//! The decoder of compact payloads. It needs the savings that it is told, and memory stays in proportion.
#![no_main]

use barrel_p2p_fuzz::etf::{check::Check, compact, count, AtomText, Limits, Reader};
use barrel_p2p_fuzz::input::Input;
use barrel_p2p_fuzz::memory;
use libfuzzer_sys::fuzz_target;

const MOST_SAVED: u32 = 1 << 15;

fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    let flags = input.byte();
    let term = input.0;
    let limits = Limits {
        depth: if flags & 1 == 0 { 512 } else { 3 },
        bytes: 1 << 16,
        empty_text: true,
        ..Limits::default()
    };
    let atoms = [AtomText::from(&b"ok"[..])];
    let accepts = |saved: u32| {
        let mut payload = term.to_vec();
        compact::enclose(&mut payload, 0, saved);
        count::may_exceed(&payload, flags.into());
        count::unfinished_binary(&payload, 0, flags.into());
        let mut reader = Reader::new(&payload, 0, limits).with_atoms(&atoms);
        let (read, used) = memory::peak(|| reader.payload(&mut Check::default()));
        let enough = 128 * payload.len() + (64 << 10);
        assert!(used <= enough, "{} bytes took {used}", payload.len());
        read.is_ok() && reader.position() == payload.len()
    };

    let mut reader = Reader::new(term, 0, limits).with_atoms(&atoms);
    let ordinary = reader.term(&mut Check::default());
    let is_ordinary = ordinary.is_ok() && reader.position() == term.len();
    // the marks add a little to the budget for comparing keys
    if !ordinary.is_err_and(|fault| fault.what.contains("too often")) {
        assert_eq!(accepts(0), is_ordinary, "each abbreviation saves bytes");
    }
    assert!(accepts(MOST_SAVED) || !is_ordinary);
    assert!(!accepts(limits.bytes as u32), "savings count for the limit");
});
