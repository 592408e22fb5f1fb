"""The stack in an exit reason: the frames of the user, in Erlang's form."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from barrel_p2p.process import reasons


@pytest.mark.parametrize(
    ("package", "frames"),
    [("barrel_p2p", []), ("barrel_p2p_shop", [("till", "pay")])],
)
def test_only_our_own_frames_are_left_out(package: str, frames: list[tuple[str, str]]) -> None:
    ours = Path(reasons.__file__).parents[2]
    shop: dict[str, object] = {}
    exec(compile("def pay(): raise ValueError('broke')", ours / package / "till.py", "exec"), shop)
    with pytest.raises(ValueError, match="broke") as error:
        shop["pay"]()  # type: ignore[operator]
    reason, stack = reasons.reason_of(error.value)
    assert reason == ("exception", "ValueError", "broke")
    assert [frame[:2] for frame in stack[: len(stack) - 1]] == frames, "and this file's"


@pytest.mark.unix("file names are text there")
def test_a_file_whose_name_is_no_text_has_its_bytes() -> None:
    shop: dict[str, object] = {}
    exec(compile("def pay(): raise ValueError", "till\udcff.py", "exec"), shop)
    with pytest.raises(ValueError) as error:
        shop["pay"]()  # type: ignore[operator]
    _, [(_, _, _, location), *_] = reasons.reason_of(error.value)
    assert location[0] == ("file", list(b"till\xff.py"))


def test_an_error_in_the_standard_library_names_the_line_that_called_it() -> None:
    with pytest.raises(ValueError) as error:
        json.loads("no json")
    _, stack = reasons.reason_of(error.value)
    assert stack[0][0] == "test_stacks"


def test_a_stack_without_frames_of_the_user_keeps_those_of_python() -> None:
    with pytest.raises(ValueError) as error:
        json.loads("no json")
    assert error.value.__traceback__ is not None
    error.value.__traceback__ = error.value.__traceback__.tb_next
    _, stack = reasons.reason_of(error.value)
    assert stack[0][:2] == ("decoder", "raw_decode")
