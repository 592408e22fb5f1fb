"""Metrics in the text format of Prometheus (exposition format 0.0.4).

Names follow the conventions of Prometheus: ``barrel_p2p.dist.auth.attempts`` becomes
``barrel_p2p_dist_auth_attempts_total``, and names end with the unit. Every line has the label ``node``, so that several
nodes of one OS process can share a page.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final

from barrel_p2p.metrics.instruments import CATALOGUE, Instrument
from barrel_p2p.metrics.telemetry import Distribution, Measured, Metric
from barrel_p2p.support.pace import Pace
from barrel_p2p.support.slices import batched

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
"""The content type for an HTTP response that carries ``prometheus_text``."""

LINES_PER_PIECE: Final = 100
_UNITS: Final = {"s": "_seconds", "By": "_bytes"}


def prometheus_text(*nodes: Measured) -> str:
    """Write all metrics of running nodes as a page for Prometheus. Call it in the event loop of the nodes.

    ::

        async def metrics(request):           # a handler of your HTTP framework
            return Response(prometheus_text(node), content_type=CONTENT_TYPE)
    """
    measured = [(str(node.name), node.telemetry.metrics()) for node in nodes]
    return "\n".join(_page(measured)) + "\n"


async def prometheus_text_in_steps(node: Measured) -> str:
    """As ``prometheus_text``, but other tasks run meanwhile."""
    pace = Pace()
    measured = [(str(node.name), await node.telemetry.metrics_in_steps(pace))]
    lines: list[str] = []
    for batch in batched(_page(measured), LINES_PER_PIECE):
        lines += batch
        await pace.give_way()
    return "\n".join(lines) + "\n"


def _page(measured: list[tuple[str, dict[str, Metric]]]) -> Iterator[str]:
    for instrument in CATALOGUE:
        name = name_of(instrument)
        yield f"# HELP {name} {_escaped(instrument.text)}"
        yield f"# TYPE {name} {instrument.kind}"
        for node, metrics in measured:
            for values, number in metrics[instrument.name].series.items():
                yield from _lines(name, [("node", node), *instrument.labels(values).items()], number)


def name_of(instrument: Instrument) -> str:
    """The name of an instrument in Prometheus."""
    name = instrument.name.replace(".", "_")
    unit = _UNITS.get(instrument.unit, "")
    if not name.endswith(unit):
        name += unit
    return f"{name}_total" if instrument.kind == "counter" else name


def _lines(name: str, labels: list[tuple[str, str]], number: float | Distribution) -> Iterator[str]:
    if not isinstance(number, Distribution):
        yield f"{name}{_in_braces(labels)} {_number(number)}"
        return
    bounds = [*map(_number, number.bounds), "+Inf"]
    for bound, count in zip(bounds, accumulate(number.buckets), strict=True):
        yield f"{name}_bucket{_in_braces([*labels, ('le', bound)])} {count}"
    yield f"{name}_sum{_in_braces(labels)} {_number(number.total)}"
    yield f"{name}_count{_in_braces(labels)} {number.count}"


def _in_braces(labels: Iterable[tuple[str, str]]) -> str:
    inside = ",".join(f'{name}="{_escaped(value, quote=True)}"' for name, value in labels)
    return f"{{{inside}}}"


def _escaped(text: str, *, quote: bool = False) -> str:
    text = text.replace("\\", r"\\").replace("\n", r"\n")
    return text.replace('"', r"\"") if quote else text


def _number(number: float) -> str:
    return str(int(number)) if number == int(number) else repr(float(number))
