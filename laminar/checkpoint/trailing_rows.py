"""Trailing rows: those that an exchange delivers after the last barrier of a job.

Invariant: a node does not finish while a sink has trailing rows that it has not prepared.

No checkpoint covers trailing rows. A further checkpoint could not commit them exactly once: the
sender's saved state still has them, so the sender would send them again after a recovery.

Laminar does not see what an operator writes to a sink. A sink counts as the consumer of each
exchange whose barriers it prepares. A sink that skips the barriers without rows may have prepared
nothing. That sink counts as the consumer of every exchange.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection
from typing import Final

from laminar.errors import ConfigError
from laminar.wire.messages import Data, Watermark

_log = logging.getLogger(__name__)

REMEDY: Final = (
    "send final rows at the barrier whose is_last is true, and delete them from the state, before "
    "you save the state and forward that barrier"
)


class TrailingRows:
    """The trailing rows of one node in one epoch, by the channel of their exchange."""

    def __init__(self) -> None:
        self._unprepared: Counter[str] = Counter()
        self._with_watermark: set[str] = set()
        self.consumes_all_exchanges = True
        """Otherwise a sink may be unused because its rows go to other nodes."""
        self._sink_by_channel: dict[str, str] = {}
        self._used_sinks: set[str] = set()

    def delivered(self, message: object) -> None:
        """Record a message that has followed the last barrier of its exchange."""
        if isinstance(message, Data) and message.batch.num_rows:
            self._unprepared[message.channel] += message.batch.num_rows
        elif isinstance(message, Watermark):
            self._with_watermark.add(message.channel)

    def prepared(self, channel: str, sink: str) -> None:
        """Record that ``sink`` prepares all rows so far, with a barrier of ``channel``."""
        self._sink_by_channel[channel] = sink
        self._used_sinks.add(sink)
        self._unprepared.pop(channel, None)
        self._with_watermark.discard(channel)

    def check(self, sinks: Collection[str]) -> None:
        """Raise :class:`~laminar.errors.ConfigError` if one of ``sinks`` would lose rows."""
        unused_sink = min(set(sinks) - self._used_sinks, default=None)
        for channel, count in self._unprepared.items():
            rows = f"{count:,} rows that followed the last barrier of the exchange {channel!r}"
            if channel in self._sink_by_channel:
                sink = self._sink_by_channel[channel]
                raise ConfigError(
                    f"the sink {sink!r} would lose {rows}: {REMEDY}. If the saved state no longer "
                    "has these rows, also start over with a new store and output"
                )
            if unused_sink is not None and self.consumes_all_exchanges:
                raise ConfigError(
                    f"the sink {unused_sink!r} has prepared nothing, and would lose {rows}: "
                    f"{REMEDY}. If the rows are not for this sink, prepare it at every barrier"
                )
            if sinks:  # a sink with two inputs may get these rows
                _log.warning("no sink commits %s. If they are output, %s", rows, REMEDY)
        for channel in sorted(self._with_watermark & self._sink_by_channel.keys()):
            _log.warning(
                "a watermark followed the last barrier of the exchange %r, so the sink %r commits "
                "no window that it closes. If there are windows, close all of them at the barrier "
                "whose is_last is true",
                channel,
                self._sink_by_channel[channel],
            )
