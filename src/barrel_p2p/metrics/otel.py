"""Metrics of a node as OpenTelemetry instruments. Needs only the API (extra ``otel``).

Counters and gauges are observable: OpenTelemetry calls back when a reader collects them, from the reader's own thread.
Only the thread of the node's event loop may read the node. So that thread reads all instruments once for each
collection. If the loop is blocked for ``LOOP_TIMEOUT_S`` seconds, the last values are reported again.

Histograms get each value at once. Errors of a provider, a reader or an exporter are logged once.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from barrel_p2p.errors import ConfigError
from barrel_p2p.metrics.instruments import CATALOGUE, Instrument
from barrel_p2p.metrics.telemetry import Distribution, Measured, Metric, Telemetry, Values
from barrel_p2p.support.version import __version__

if TYPE_CHECKING:
    from opentelemetry.metrics import CallbackOptions, Meter, MeterProvider, Observation

log = logging.getLogger("barrel_p2p.metrics")

Provider = Callable[[], object]  # returns the meter provider; the program may set the global one later

#: How long a reader's thread waits for the event loop. That is far below a reader's usual timeout.
LOOP_TIMEOUT_S: Final = 1.0
FRESH: Final = 0.2  # seconds in which requests belong to one collection: it asks for all instruments in a row


def instrument(node: Measured, meter_provider: MeterProvider | None = None) -> Instrumentation:
    """Report the metrics of ``node`` to OpenTelemetry, under the meter ``barrel_p2p``.

    ::

        node = Node("alice@127.0.0.1")
        instrument(node)                  # before the start, because histograms miss earlier values
        async with node: ...

    Further calls for the same node and provider count nothing twice. The metrics go on until all results are stopped.

    Args:
        node: Its name is the attribute ``node`` of every value.
        meter_provider: By default the global one of OpenTelemetry.

    Raises:
        ConfigError: ``opentelemetry-api`` is not installed.
    """
    try:
        from opentelemetry import metrics
    except ImportError as error:
        raise ConfigError("instrument() needs OpenTelemetry: pip install opentelemetry-api") from error
    # All nodes share one meter. Attributes can't tell meters apart, because they are lost if the provider is set later.
    meter = metrics.get_meter("barrel_p2p", __version__, meter_provider)
    return Instrumentation(node, meter, metrics.Observation, lambda: meter_provider or metrics.get_meter_provider())


class Instrumentation:
    """The result of ``instrument``."""

    def __init__(self, node: Measured, meter: Meter, observation: type[Observation], provider: Provider) -> None:
        self._reporter = _find_reporter(node, provider()) or _Reporter(node, meter, observation, provider)
        self._reporter.hold()
        self._is_stopped = False

    def stop(self) -> None:
        """Report no more values, unless another instrumentation of this node and provider goes on."""
        if not self._is_stopped:
            self._is_stopped = True
            self._reporter.release()


#: The latest last. Its node keeps each one alive.
_active: weakref.WeakKeyDictionary[_Reporter, None] = weakref.WeakKeyDictionary()
_active_lock: Final = threading.Lock()


def _find_reporter(node: Measured, provider: object) -> _Reporter | None:
    with _active_lock:
        candidates = list(_active)
    return next((each for each in candidates if each._node is node and each._provider() is provider), None)


def _observe(one: Instrument, provider: Provider, options: CallbackOptions) -> Iterable[Observation]:
    """Ask the latest node of each name. The SDK calls only the first callback that an instrument got."""
    with _active_lock:
        candidates = list(_active)
    latest = {each._node.name: each for each in candidates if each._reports_to(provider())}
    return [observation for each in latest.values() for observation in each._observations(one)]


class _Reporter:
    """Reports one node to one provider. Their instrumentations share it, or histograms would get each value twice."""

    def __init__(self, node: Measured, meter: Meter, observation: type[Observation], provider: Provider) -> None:
        self._holders = 0
        self._provider = provider
        self._telemetry = node.telemetry
        self._node = node  # A worker gets its name only when it starts.
        self._readings = _Readings(node.telemetry)
        self._observation = observation
        self._histograms: dict[Instrument, Any] = {}
        for one in CATALOGUE:
            try:
                self._register(one, meter)
            except Exception:  # the provider's fault; the other instruments still work
                log.exception("OpenTelemetry refused the instrument %s", one.name)
        self._end = node.telemetry.listen(self._record)

    def hold(self) -> None:
        with _active_lock:
            self._holders += 1
            _active.pop(self, None)  # It becomes the latest.
            _active[self] = None

    def release(self) -> None:
        """The last release ends the reports. OpenTelemetry can't remove an instrument."""
        with _active_lock:
            self._holders -= 1
            if not self._holders:
                del _active[self]
                self._end()

    def _register(self, one: Instrument, meter: Meter) -> None:
        observe = partial(_observe, one, self._provider)
        if one.kind == "counter":
            meter.create_observable_counter(one.name, [observe], one.unit, one.text)
        elif one.kind == "gauge":
            meter.create_observable_gauge(one.name, [observe], one.unit, one.text)
        else:
            self._histograms[one] = meter.create_histogram(
                one.name, one.unit, one.text, explicit_bucket_boundaries_advisory=one.bounds
            )

    def _reports_to(self, provider: object) -> bool:
        return self._provider() is provider and self._telemetry.loop is not None

    def _observations(self, one: Instrument) -> list[Observation]:
        metric = self._readings.now().get(one.name)
        if metric is None:
            return []
        return [
            self._observation(number, self._attributes(one, values))
            for values, number in metric.series.items()
            if not isinstance(number, Distribution)
        ]

    def _record(self, one: Instrument, value: float, values: Values) -> None:
        histogram = self._histograms.get(one)
        if histogram is not None:
            histogram.record(value, self._attributes(one, values))

    def _attributes(self, one: Instrument, values: Values) -> dict[str, str]:
        return {"node": str(self._node.name), **one.labels(values)}


class _Readings:
    """Reads the metrics of a node from any thread."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._lock = threading.Lock()
        self._last: Mapping[str, Metric] = {}
        self._read_at = float("-inf")

    def now(self) -> Mapping[str, Metric]:
        loop = self._telemetry.loop
        if loop is None:  # the node is not running
            return {}
        with self._lock:
            if time.monotonic() - self._read_at > FRESH:
                if asyncio._get_running_loop() is loop:
                    self._read()
                else:
                    self._read_there(loop)
                self._read_at = time.monotonic()
            return self._last

    def _read_there(self, loop: Any) -> None:
        done = threading.Event()
        with suppress(RuntimeError):  # the loop has just been closed
            loop.call_soon_threadsafe(self._read)
            loop.call_soon_threadsafe(done.set)
            done.wait(LOOP_TIMEOUT_S)

    def _read(self) -> None:
        self._last = self._telemetry.metrics()
