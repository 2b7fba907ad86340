"""Trailing rows: those that an exchange delivers after the last barrier of a job. Pure.

Invariant: a node does not finish while a sink has trailing rows that it has not prepared.

No checkpoint covers trailing rows. A further checkpoint could not commit them exactly once: the
sender's saved state still has them, so the sender would send them again after a recovery.

Laminar does not see what an operator writes to a sink. A sink counts as the consumer of each
exchange whose barriers it prepares.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from laminar.errors import ConfigError

REMEDY: Final = (
    "send final rows at the barrier whose is_last is true, and delete them from the state, before "
    "you save the state and forward that barrier"
)


class TrailingRows:
    """The trailing rows of one node in one epoch, by the channel of their exchange."""

    def __init__(self) -> None:
        self.unprepared: Counter[str] = Counter()
        self._sinks: dict[str, str] = {}

    def prepared(self, channel: str, sink: str) -> None:
        """Record that ``sink`` prepares all rows so far, with a barrier of ``channel``."""
        self._sinks[channel] = sink
        self.unprepared.pop(channel, None)

    def check(self) -> None:
        """Raise :class:`~laminar.errors.ConfigError` if a sink would lose rows."""
        for channel, rows in self.unprepared.items():
            if channel in self._sinks:
                raise ConfigError(
                    f"the sink {self._sinks[channel]!r} would lose {rows:,} rows that followed the "
                    f"last barrier of the exchange {channel!r}: {REMEDY}"
                )
