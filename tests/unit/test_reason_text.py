"""Exit reasons of Python, Erlang and Elixir as text. Any node can send any reason."""

from __future__ import annotations

import random
from typing import Any

import pytest

from barrel_p2p import Atom, CallError, GenServer, call
from barrel_p2p.support.reason_text import reason_text
from harness.term.terms import many_terms


def frame(module: str, function: str, arity: Any, file: str = "", line: int = 0) -> Any:
    location = [(Atom("file"), list(file.encode())), (Atom("line"), line)] if file else []
    return (Atom(module), Atom(function), arity, location)


def exception(name: str, **fields: Any) -> Any:
    return {Atom("__struct__"): Atom(name), Atom("__exception__"): True} | {Atom(k): v for k, v in fields.items()}


IN_SHOP = [frame("shop", "open", 1, "shop.erl", 30)]
GEN_CALL = (Atom("gen_server"), Atom("call"), [Atom("till"), Atom("total"), 5000])


@pytest.mark.parametrize(
    ("reason", "text"),
    [
        (Atom("normal"), "normal"),
        ("any text", "'any text'"),
        ((Atom("burnt"), 1, Atom("a")), "burnt: (1, 'a')"),
        (
            ((Atom("exception"), "ValueError", "only 10 left"), [frame("shop", "handle_call", 0, "shop.py", 12)]),
            "ValueError: only 10 left (shop.py:12 in handle_call)",
        ),
        (((Atom("exception"), b"KeyError", b""), []), "KeyError"),
        (((Atom("badmatch"), (Atom("error"), 5)), IN_SHOP), "badmatch: ('error', 5) (shop.erl:30 in shop:open/1)"),
        (
            (Atom("function_clause"), [frame("shop", "open", [1, 2]), *IN_SHOP]),
            "function_clause: no clause of the function matches the arguments (shop.erl:30 in shop:open/1)",
        ),
        ((Atom("undef"), [frame("shop", "close", [1, 2])]), "undef: no such function (in shop:close/2)"),
        ((Atom("noproc"), GEN_CALL), "noproc: no such process (in gen_server:call('till', 'total', 5000))"),
        (
            (
                exception("Elixir.ArgumentError", message=b"no change"),
                [frame("Elixir.Till", "pay", 1, "lib/till.ex", 9)],
            ),
            "ArgumentError: no change (lib/till.ex:9 in Till.pay/1)",
        ),
        (exception("Elixir.KeyError", key=Atom("x"), message=None), "KeyError: key='x'"),
        (
            (Atom("shutdown"), (Atom("failed_to_start_child"), "web", (Atom("badarith"), IN_SHOP))),
            "shutdown: child 'web' did not start: badarith: wrong argument in arithmetic (shop.erl:30 in shop:open/1)",
        ),
    ],
)
def test_a_reason_reads_as(reason: Any, text: str) -> None:
    assert reason_text(reason) == text


async def test_a_caller_reads_what_went_wrong_and_where(as_process: None) -> None:
    class Shop(GenServer):
        async def handle_call(self, request: Any, from_: Any) -> Any:
            raise ValueError("only 10 left")

    with pytest.raises(CallError, match=r"ValueError: only 10 left \(test_reason_text\.py:\d+ in handle_call\)\.") as e:
        await call(await Shop.start(), 11)
    assert e.value.reason[0] == ("exception", "ValueError", "only 10 left")


def test_any_term_can_be_a_reason() -> None:
    for term in many_terms(300, random.Random(1)):
        stack = [term, term]
        for reason in (
            term,
            (term, stack),
            (Atom("exit"), (Atom("m"), Atom("f"), stack)),
            exception("E", message=term),
        ):
            assert isinstance(reason_text(reason, 50), str)


def test_hostile_reasons_stay_short() -> None:
    nested: Any = 5
    for _ in range(10_000):
        nested = (Atom("shutdown"), nested)
    huge = [1] * 1_000_000
    escape = (Atom("exception"), "\x1b[2J", "a\nb" * 1000)
    odd_places = [frame("m", "f", 1, "x" * 5000, 2**5000), (Atom("a"), Atom("b"), None, [(Atom("file"), [None, -1])])]
    for reason in (
        nested,
        huge,
        escape,
        (huge, odd_places),
        (Atom("a"), [(1, 2, 3, [])]),
        (Atom("x"), (*GEN_CALL[:2], huge)),
    ):
        text = reason_text(reason)
        assert len(text) <= 500 and text.isprintable()


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        ((Atom("login"), "ann", "secret"), "login(...)"),
        ((Atom("$gen_cast"), ("login", "secret")), "login(...)"),
        ((Atom("$within"), 5.0, (Atom("$keywords"), Atom("login"), {"password": "secret"})), "'login'"),
        ((Atom("$stream"), None, (Atom("login"), "secret")), "login(...)"),
        ({"password": "secret"}, "<dict>"),
        ((7, "secret"), "<tuple>"),
    ],
)
def test_a_failed_call_is_named_without_its_values_however_deep_it_is(request_, text):
    call = (Atom("gen_server"), Atom("call"), ["till", request_, 5000])
    reason = (Atom("timeout"), call)
    assert reason_text(reason) == f"timeout (in gen_server:call('till', {text}, 5000))"
    for _ in range(12):
        reason = (reason, call)
        assert "secret" not in reason_text(reason, 10_000)
