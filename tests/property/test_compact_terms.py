"""A compact payload means the same as its ordinary term, and meets the same bounds."""

import socket
import subprocess
import sys
import threading
from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from random import Random
from uuid import UUID
from zoneinfo import ZoneInfo, reset_tzpath

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p import Atom, DecodeError, EncodeError, MessageTooLarge, sendable
from barrel_p2p._native import Backlog, DistStream
from barrel_p2p.net.inbox import MANY_TERMS
from barrel_p2p.term import times
from barrel_p2p.term.annotations import converter_for
from barrel_p2p.term.codec import Codec
from harness import needs
from harness.costs import work_of
from harness.samples import examples, seeds
from harness.term import terms
from harness.term.versions import release as release
from upgrade.scripts.same_terms import Box, Model, damaged, described, random_type

MARK = b"\x84"
PADDING = bytes(1024)  # texts, constants and maps are abbreviated only behind it
BERLIN = ZoneInfo("Europe/Berlin")
NOON = datetime(2026, 7, 1, 12)
OBJECTS = [UUID(int=1), Decimal("-1.50"), NOON.date(), *(NOON.replace(tzinfo=zone) for zone in (None, UTC, BERLIN))]
SAMPLES = [*OBJECTS, None, "tea", {"key": 1}, Box(1), Model(content=1)]


def compact(**options):
    return Codec(exact_empty_str=True, **options).with_compact_payloads()


CODEC = compact()


def enclosed(term, saved=10_000):
    return b"\x83" + MARK + saved.to_bytes(4) + term + MARK


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except (EncodeError, DecodeError) as error:
        return error


def check(value, sender=CODEC, receiver=CODEC):
    """Both forms have one size, and give the same objects or the same error."""
    ordinary = outcome(sender.encode, value)
    if isinstance(ordinary, EncodeError):
        assert repr(outcome(sender.encode_payload, value)) == repr(ordinary)
        return
    data, size = sender.encode_payload(value)
    assert size == len(ordinary)
    arrived, expected = receiver.decode_payload(data), receiver.decode(ordinary)
    assert described(arrived, {}) == described(expected, {})
    assert repr(outcome(receiver.encode, arrived)) == repr(outcome(receiver.encode, expected))


# --- the same meaning -------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_random_objects_and_damaged_structs_arrive_alike():
    for seed in seeds(400, for_release=2000):
        rng = Random(seed)
        _, make = random_type(rng, seed % 4)
        values = [make(), PADDING, make(), make()]
        check(values)
        if type(data := outcome(CODEC.encode, values)) is bytes:
            check(damaged(rng, CODEC.decode(data.replace(b"__struct__", b"__hidden__"))))


@pytest.mark.slow
def test_a_long_list_is_converted_like_each_of_its_items():
    for seed in seeds(300, for_release=2000):
        kind, make = random_type(Random(seed), seed % 4)
        values = [make() for _ in range(10)]
        convert, data = converter_for(kind), outcome(CODEC.encode, values)
        if convert is None or type(data) is not bytes:
            continue
        for items in (CODEC.decode(data), CODEC.decode(data) + values):
            before = described(items, {})
            assert described([items, converter_for(list[kind])(items)[:]], {}) == described(
                [items, list(map(convert, items))], {}
            )
            assert described(items, {}) == before


class Foreign(tzinfo):
    """As the zones of pydantic, dateutil and pytz."""

    def __init__(self, offset):
        self.offset = offset

    def utcoffset(self, moment):
        return self.offset

    def dst(self, moment):
        return None

    def tzname(self, moment):
        return None


offsets = st.integers(-86_399, 86_399).map(lambda seconds: timedelta(seconds=seconds))
zones = st.one_of(
    st.sampled_from([None, UTC, BERLIN, ZoneInfo("UTC"), timezone(timedelta(microseconds=1))]),
    st.builds(timezone, offsets, st.sampled_from(["", "é", "x" * 256])),
    st.builds(Foreign, st.none() | offsets),
    st.timezones(),
)
decimals = st.builds("{}{}E{}".format, st.sampled_from("+-"), st.integers(0, 2**65), st.integers(-130, 130))
objects = st.datetimes(timezones=zones) | st.dates() | decimals.map(Decimal) | st.uuids()
keys = st.sampled_from(["a", "b", "", b"a", b"c", Atom("a"), Atom("true"), True, UUID(int=1), ("a", None)])
values = st.recursive(
    objects | terms.leaves, lambda parts: st.lists(parts) | st.dictionaries(keys, parts), max_leaves=12
)
codecs = st.sampled_from([CODEC, compact(none_atom="nil")])


@pytest.mark.slow
@examples(600)
@given(values | terms.terms(), codecs, codecs)
def test_any_value_arrives_alike(value, sender, receiver):
    check([value, PADDING, value, value], sender, receiver)


def test_each_hour_around_a_change_of_clocks_arrives_alike():
    nights = [datetime(2026, 3, 29, tzinfo=BERLIN), datetime(2026, 10, 25, tzinfo=BERLIN)]
    check([night.replace(hour=hour, fold=fold) for night in nights for hour in range(5) for fold in (0, 1)])


@pytest.mark.parametrize("name", ["Europe/Berlin", "Europe/Lisbon", "Europe/Utopia"])
@pytest.mark.parametrize("standard_s", [3600, 0, 2**31 - 1])
def test_a_zone_with_other_rules_arrives_as_its_struct_does(name, standard_s):
    data, _ = CODEC.encode_payload([NOON.replace(tzinfo=BERLIN)] * 2)
    term = data[6:-1].replace(
        b"Europe/BerlinCEST" + (3600).to_bytes(4), name.encode() + b"CEST" + standard_s.to_bytes(4)
    )
    ordinary = CODEC.encode([times.struct_in_zone(NOON, (name, "CEST", standard_s, 3600))] * 2)
    arrived = CODEC.decode_payload(enclosed(term))
    assert described(arrived, {}) == described(CODEC.decode(ordinary), {})
    assert CODEC.encode(arrived) == ordinary


@pytest.mark.parametrize(("name", "content"), [("Zone-was-lost", None), ("Zone-is-short", b"TZif2" + bytes(25))])
def test_a_zone_whose_file_is_unreadable_arrives_as_its_offset(name, content, tmp_path, monkeypatch, request):
    moment = NOON.replace(tzinfo=BERLIN)
    data, _ = CODEC.encode_payload([moment] * 2)
    if content is not None:
        (tmp_path / name).write_bytes(content)
    monkeypatch.setattr(times, "_names", lambda: {name})
    request.addfinalizer(reset_tzpath)
    reset_tzpath([tmp_path])
    assert CODEC.decode_payload(data.replace(b"Europe/Berlin", name.encode())) == [moment] * 2


MOCKED_ZONES = """
import datetime, unittest.mock, {imported}
moments = [datetime.datetime(2026, 7, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))] * 2
with unittest.mock.patch("zoneinfo.ZoneInfo", autospec={autospec}):
    from barrel_p2p.term.codec import Codec
    codec = Codec(exact_empty_str=True).with_compact_payloads()
    assert codec.decode_payload(codec.encode_payload(moments)[0]) == moments
assert codec.decode_payload(codec.encode_payload(moments)[0])[0].tzinfo is moments[0].tzinfo
"""


@pytest.mark.slow
@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize("imported", ["zoneinfo", "zoneinfo, barrel_p2p.node.node"])
def test_datetimes_travel_while_a_program_mocks_their_zones(imported, autospec):
    program = MOCKED_ZONES.format(imported=imported, autospec=autospec)
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_what_exceeds_the_tables_stays_ordinary(release):
    check([PADDING, Model(content=1, part=None), *({f"key {n}": None} for n in range(80)), *SAMPLES] * 2)
    check([NOON.replace(tzinfo=timezone(timedelta(minutes=n))) for n in range(80)] * 2)
    for count in range(253, 257):
        fields = {f"field{n}": None for n in range(count)}
        wide = sendable("Compact.Wide")(make_dataclass("Wide", fields, repr=False, eq=False))
        check([PADDING, wide(**fields), fields] * 2)


def test_a_registered_class_of_python_travels_as_the_program_says(release):
    sendable("Compact.Day", dump=lambda day: {"n": day.toordinal()}, load=lambda parts: parts["n"])(date)
    assert CODEC.decode_payload(CODEC.encode_payload(date.min)[0]) == 1


def test_only_a_payload_between_two_such_codecs_is_compact():
    ordinary = Codec(exact_empty_str=True)
    data, _ = CODEC.encode_payload(SAMPLES)
    assert CODEC.encode(SAMPLES) == ordinary.encode_payload(SAMPLES)[0] == ordinary.encode(SAMPLES)
    for decode in (CODEC.decode, CODEC.decode_stored, ordinary.decode_payload):
        with pytest.raises(DecodeError, match="unknown tag 132"):
            decode(data)


def test_a_short_message_without_objects_keeps_its_bytes():
    message = (Atom("put"), "tea", None, {"count": 1})
    assert CODEC.encode_payload(message)[0] == CODEC.encode(message)


@pytest.mark.parametrize(("item", "size"), list(zip(SAMPLES, [17, 4, 4, 9, 9, 10, 1, 4, 3, 3, 6], strict=True)))
def test_the_size_of_one_more_item(item, size):
    one, two = (len(CODEC.encode_payload([PADDING] + [item] * count)[0]) for count in (1, 2))
    assert two - one == size


def test_a_zone_costs_calls_in_python_only_once():
    def calls(count):
        moments = [NOON.replace(month=month, tzinfo=BERLIN) for month in (1, 7)] * count
        return work_of(lambda: CODEC.decode_payload(CODEC.encode_payload(moments)[0])).calls

    calls(1)  # The first zone of an OS process also lists the files of all zones.
    assert calls(100) < calls(1) + 100


# --- the same bounds --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("item", SAMPLES)
def test_both_ends_limit_the_ordinary_size_and_depth(item):
    value = [PADDING] + [item] * 20
    data, size = CODEC.encode_payload(value)
    enough, less = compact(max_bytes=size - 1), compact(max_bytes=size - 2)
    assert enough.decode_payload(enough.encode_payload(value)[0]) == value
    with pytest.raises(MessageTooLarge):
        less.encode_payload(value)
    with pytest.raises(DecodeError, match="max_bytes"):
        less.decode_payload(data)
    with pytest.raises(DecodeError, match="larger than it claims"):
        CODEC.decode_payload(enclosed(data[6:-1], saved=19))
    for depth in range(1, 6):
        shallow = compact(max_depth=depth)
        check(value, shallow)
        assert type(outcome(shallow.decode_payload, data)) is type(outcome(shallow.decode, CODEC.encode(value)))


FUN = b"p" + bytes(25) + b"\0\0\0\1w\1ma\0a\0Xw\1n" + bytes(12)  # its one variable follows
MOMENT = CODEC.encode_payload(NOON)[0][7:-1]


@pytest.mark.parametrize(
    ("term", "fault"),
    [
        (b"t\0\0\0\1\x85j", "unknown tag 133"),
        (b"t\0\0\0\1h\1\xa1aj", "unknown tag 161"),
        (FUN + b"\x85", "unknown tag 133"),
        (enclosed(b"j")[1:], "unknown tag 132"),
        (b"jj", "closing mark"),
        (b"\xc0", "unknown shape"),
        (b"\x92j", "expected a shape"),
        (b"h\x41" + b"\x90\0" * 65, "too many shapes"),
        (b"\x91\1w\1a", "no name"),
        (b"\x90\1m\0\0\0\0j", "not an atom or a text"),
        (b"\x90\2w\1aw\1ajj", "duplicate key"),
        (b"\x90\1w\1a" + b"\xc0" * 100 + b"j", "max_depth"),
        (b"\x8a\0\x09" + bytes(9), "more than 8 bytes"),
        (b"\x8b" + (2100 << 9 | 2 << 5 | 29).to_bytes(3), "no such date"),
        (b"\x8c" + MOMENT[:5] + (1_000_000).to_bytes(3), "no such datetime"),
        (b"\x8e\0" + MOMENT, "unknown time zone"),
        (b"\x8f\1\0\xff" + bytes(8) + MOMENT, "UTF-8"),
        (b"h\x41" + (b"\x8f" + bytes(10) + MOMENT) * 65, "too many time zones"),
    ],
    ids=lambda each: each if type(each) is str else "",
)
def test_a_broken_rule_is_named(term, fault):
    with pytest.raises(DecodeError, match=fault):
        compact(max_depth=100).decode_payload(enclosed(term))


@pytest.mark.slow
def test_damaged_bytes_give_valid_objects_or_a_decode_error():
    whole, _ = CODEC.encode_payload([PADDING, *SAMPLES, *SAMPLES])
    whole = enclosed(whole[6:-1].replace(CODEC.encode(PADDING)[1:], b"j"))
    for seed in seeds(5000, for_release=200_000):
        rng, data = Random(seed), bytearray(whole)
        for _ in range(rng.randint(1, 3)):
            data[rng.randrange(len(data))] = rng.choice([rng.randrange(256), rng.randrange(132, 147)])
        arrived = outcome(CODEC.decode_payload, bytes(data))
        for item in arrived if type(arrived) is list else ():
            if type(item) in (date, datetime):
                item.replace(year=item.year)  # validates all fields


@pytest.mark.slow
def test_memory_is_bounded_by_the_ordinary_size():
    count = 1_000_000
    term = b"l" + count.to_bytes(4) + b"\x90\1w\0j" + b"\xc0j" * (count - 1) + b"j"
    with pytest.raises(DecodeError, match="more memory"):
        CODEC.decode_payload(enclosed(term, saved=6 * count))


@pytest.mark.slow
def test_a_sender_refuses_only_what_takes_too_much_memory_as_an_ordinary_term():
    careful = compact(decodable=True)
    fitting = [{"a key that pays for the memory of its dict": None}] * 400_000
    assert careful.decode_payload(careful.encode_payload(fitting)[0]) == fitting
    with pytest.raises(MessageTooLarge, match="more memory"):
        careful.encode_payload([{"a": 1}] * 400_000)


@pytest.mark.parametrize(("wrap", "levels"), [(lambda part: {"a": part}, 1023), (Box, 511)])
def test_the_deepest_term_fits_a_small_stack(wrap, levels):
    codec, value, arrived = compact(max_depth=1024), None, []
    for _ in range(levels):
        value = wrap(value)
    thread = threading.Thread(
        target=lambda: arrived.append(codec.decode_payload(codec.encode_payload([PADDING, value])[0]))
    )
    before = threading.stack_size(needs.SMALL_STACK)
    try:
        thread.start()
    finally:
        threading.stack_size(before)
    thread.join()
    assert codec.encode(arrived[0]) == codec.encode([PADDING, value])


def batch_of(messages, has_header):
    """What one end of a connection makes of messages that arrive together."""
    limits = {"max_frame": 64 << 20, "high_water": 1 << 20, "low_water": 1 << 18, "tick_ms": 60_000}
    ours, wire = socket.socketpair()
    ours.setblocking(False)
    stream = DistStream(CODEC, lambda *_: None, ours.detach(), fragments=has_header, atom_cache=has_header, **limits)
    with wire, closing(stream):
        for message in messages:
            stream.send((Atom("control"),), message)
        stream.flush()
        return stream.feed(wire.recv(1 << 20))[0]


@pytest.mark.parametrize("has_header", [False, True])
def test_a_turn_of_the_loop_decodes_by_the_ordinary_size(has_header):
    message = [{"k" * 100: None}] * 60  # two of them fit into a piece
    assert type(batch_of([message] * 2, has_header)) is list
    backlog = batch_of([message] * 10, has_header)
    assert type(backlog) is Backlog
    assert backlog.take() == ([((Atom("control"),), message)] * 2, True, None)


def test_a_thread_decodes_many_objects_however_few_their_bytes_are():
    assert not batch_of([SAMPLES * 400], True).next_exceeds(MANY_TERMS)
    assert batch_of([[*SAMPLES, *[Box(None)] * 7000]], True).next_exceeds(MANY_TERMS)
