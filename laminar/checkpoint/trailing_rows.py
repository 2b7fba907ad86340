"""Trailing rows: those that an exchange delivers after the last barrier of a job.

Invariant: a node that has received trailing rows does not finish.

No checkpoint covers trailing rows, so neither a sink nor saved state has them. A further checkpoint
could not commit them exactly once: the sender's saved state still has them, so the sender would
send them again after a recovery.

Laminar does not see what an operator writes to a sink. A sink counts as the consumer of each
exchange whose barriers it prepares.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from laminar.errors import ConfigError
from laminar.wire.messages import Data, Watermark

REMEDY: Final = (
    "send final rows at the barrier whose is_last is true, and delete them from the state, before "
    "you save the state and forward that barrier"
)


class TrailingRows:
    """The trailing rows of one node in one epoch, by the channel of their exchange."""

    def __init__(self) -> None:
        self._rows: Counter[str] = Counter()
        self._with_watermark: set[str] = set()
        self._sink_by_channel: dict[str, str] = {}

    def delivered(self, message: object) -> None:
        """Record a message that has followed the last barrier of its exchange."""
        if isinstance(message, Data) and message.batch.num_rows:
            self._rows[message.channel] += message.batch.num_rows
        elif isinstance(message, Watermark):
            self._with_watermark.add(message.channel)

    def prepared(self, channel: str, sink: str) -> None:
        """Record that ``sink`` prepares a barrier of ``channel``."""
        self._sink_by_channel[channel] = sink

    def check(self) -> None:
        """Raise :class:`~laminar.errors.ConfigError` if the job would lose rows or windows."""
        for channel, count in self._rows.items():
            raise ConfigError(
                f"the job would lose {count:,} rows that followed the last barrier of the exchange "
                f"{channel!r}: {REMEDY}. If the saved state no longer has these rows, also start "
                "over with a new store and output"
            )
        for channel in sorted(self._with_watermark & self._sink_by_channel.keys()):
            raise ConfigError(
                f"a watermark followed the last barrier of the exchange {channel!r}, so the sink "
                f"{self._sink_by_channel[channel]!r} would lose the windows that it closes: send "
                "the watermark 2**63 - 1 before you forward the barrier whose is_last is true"
            )
