"""Scalars and arrays of numpy. A program that doesn't use numpy never loads it because of a message."""

from __future__ import annotations

import re
import subprocess
import sys
from types import SimpleNamespace

import numpy
import pytest

from barrel_p2p import Atom, EncodeError
from barrel_p2p.support.shown import shown
from barrel_p2p.term.arrays import _has_plain_name
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.size import weigh
from harness.paths import ROOT

CODEC = Codec(exact_empty_str=True)
GRID = numpy.arange(24, dtype="<f8").reshape(2, 3, 4)


@pytest.mark.parametrize(
    "array",
    [
        GRID,
        GRID[:, ::2],
        GRID.T,
        numpy.array(5, "i2"),
        numpy.zeros((3, 0, 2), "u1"),
        numpy.array([True, False]),
        numpy.array([1 + 2j], ">c16"),
        numpy.array(["2026-01-02", "NaT"], "M8[ns]"),
        numpy.array(["a", "long"]),
        numpy.array([b"a"]),
        numpy.array([numpy.nan, numpy.inf], "f4"),
    ],
    ids=str,
)
def test_an_array_arrives(array: numpy.ndarray) -> None:
    arrived = CODEC.decode(CODEC.encode({"x": array}))["x"]
    assert type(arrived) is numpy.ndarray and arrived.dtype == array.dtype and arrived.shape == array.shape
    numpy.testing.assert_array_equal(arrived, array)


def test_an_array_is_made_of_the_bytes_of_the_message() -> None:
    arrived = CODEC.decode(CODEC.encode(GRID))
    assert type(arrived.base) is bytes and not arrived.flags.writeable


def test_a_scalar_arrives_as_a_number() -> None:
    scalars = [numpy.int64(5), numpy.float32(0.5), numpy.float64(0.5), numpy.bool_(True), numpy.str_("a")]
    arrived = CODEC.decode(CODEC.encode(scalars))
    assert arrived == [5, 0.5, 0.5, True, "a"] and [type(x) for x in arrived] == [int, float, float, bool, str]


@pytest.mark.parametrize(
    "value",
    [
        numpy.array([{}]),
        numpy.zeros(2, "i4,f8"),
        numpy.ma.array([1, 2], mask=[0, 1]),
        numpy.datetime64("2026-01-02", "ns"),
        numpy.datetime64("NaT"),
        numpy.float64("nan"),
        numpy.longdouble(1),
    ],
    ids=repr,
)
def test_what_would_lose_something_is_refused(value: object) -> None:
    with pytest.raises(EncodeError):
        CODEC.encode(value)


@pytest.mark.parametrize(
    "fields",
    [
        {"dtype": "O"}, {"dtype": "<f8,<f8"}, {"dtype": "<M8[xx]"}, {"shape": (3,)}, {"shape": (-1, -2)}, {"shape": 2},
        {"shape": (0, 1 << 62, 1 << 62)}, {"shape": (1,) * 100}, {"data": [1]}, {"more": 1}, {"dtype": 5},
    ],
    ids=str,
)  # fmt: skip
def test_a_hostile_array_stays_a_dict(fields: dict[str, object]) -> None:
    good = {"__struct__": Atom("Elixir.BarrelP2p.Array"), "dtype": "<f8", "shape": (2,), "data": bytes(16)}
    hostile = {Atom(name): value for name, value in (good | fields).items()}
    assert CODEC.decode(CODEC.encode(hostile)) == hostile


@pytest.mark.parametrize("name", ["<f1", "<f2"])
def test_a_type_of_another_package_must_not_borrow_a_name(name: str) -> None:
    assert not _has_plain_name(numpy, SimpleNamespace(str=name))


def test_the_advice_for_a_tensor_names_the_recipe() -> None:
    tensor = type("Tensor", (), {"__module__": "torch"})
    with pytest.raises(EncodeError, match=r"its bytes with its dtype and shape, .* docs/how-to/own-data\.md"):
        CODEC.encode(type("Parameter", (tensor,), {})())


def test_the_advice_for_a_data_frame_names_the_page_with_its_conversion() -> None:
    with pytest.raises(EncodeError) as raised:
        CODEC.encode(type("DataFrame", (), {"__module__": "pandas"})())
    ((conversion, page),) = re.findall(r"send (.+), or call .*\(see (\S+)\)", str(raised.value))
    assert conversion in (ROOT / page).read_text("utf-8")


def test_bounds_hold_for_arrays() -> None:
    assert 8_000_000 <= weigh(numpy.zeros(10**6)) < 8_002_000
    assert shown(numpy.zeros(10**6)) == "<array of float64, shape (1000000,)>"


@pytest.mark.slow
def test_numpy_is_not_loaded_for_a_message() -> None:
    data = CODEC.encode([GRID])
    code = f"""
import sys
from barrel_p2p.term.codec import Codec
(array,) = Codec(exact_empty_str=True).decode({data!r})
assert "numpy" not in sys.modules
assert array["shape"] == (2, 3, 4) and array["dtype"] == "<f8" and len(array["data"]) == 192
"""
    subprocess.run([sys.executable, "-c", code], check=True)
