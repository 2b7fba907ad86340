"""The faults of a simulated network, their probabilities and their counters."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, fields
from typing import Final, Literal, TypeAlias

from laminar.errors import ConfigError

Fault: TypeAlias = Literal[
    "delay",
    "full_buffer",
    "byte_by_byte",
    "slow_reader",
    "refused",
    "unanswered",
    "reset",
    "one_sided_reset",
    "half_open",
    "partition",
    "one_way_partition",
    "pause",
    "crash",
]

FAULTS: Final[dict[Fault, str]] = {
    "delay": "a receive waited for bytes in flight",
    "full_buffer": "a send blocked because the connection's buffer was full",
    "byte_by_byte": "one byte was delivered although more were available",
    "slow_reader": "bytes were in flight on a throttled connection",
    "refused": "a connection attempt was refused",
    "unanswered": "a connection attempt got no response",
    "reset": "a connection was reset during a send",
    "one_sided_reset": "only one end saw a reset; the other received what was sent",
    "half_open": "bytes were dropped on a connection that appeared healthy",
    "partition": "bytes or a connection attempt waited for a partition to heal",
    "one_way_partition": "the same, with only one direction blocked",
    "pause": "a paused host had pending work",
    "crash": "a host crashed with open connections",
}
"""Each fault, and the condition under which it is counted."""


CHANCES: Final = (
    "yields",
    "refused",
    "unanswered",
    "reset",
    "one_sided",
    "half_open",
    "byte_by_byte",
    "slow_reader",
)


@dataclass(frozen=True, slots=True)
class Faults:
    """Fault settings. Probabilities (0 to 1) apply to each connection attempt or connection.

    Raises :class:`~laminar.errors.ConfigError` when a value is out of range.
    """

    delay_s: float = 0.001
    """One-way latency."""
    jitter_s: float = 0.0
    """Maximum additional latency. Bytes are never reordered within a connection."""
    buffer_bytes: int = 64 * 1024
    """Bytes in flight or unread, per direction of a connection, before sends block."""
    segment_bytes: int = 16 * 1024
    """Maximum segment size: a larger send arrives in pieces."""
    yields: float = 0.5
    """Probability that a call that need not block yields to other tasks first."""

    refused: float = 0.0
    """Probability that a connection attempt is refused."""
    unanswered: float = 0.0
    """Probability that a connection attempt gets no response."""
    reset: float = 0.0
    """Probability that a connection is reset, at both ends, within ``reset_bytes_max`` bytes."""
    reset_bytes_max: int = 4096
    """Maximum bytes before such a reset, counting both directions."""
    one_sided: float = 0.0
    """Probability that only one end sees such a reset; the other receives what was sent."""
    half_open: float = 0.0
    """Probability that one direction of a connection starts to drop all data silently."""
    half_open_bytes_max: int = 4096
    """Maximum bytes in that direction before it starts to drop data."""
    byte_by_byte: float = 0.0
    """Probability that the start of a connection is delivered one byte at a time."""
    byte_by_byte_bytes: int = 96
    """Number of bytes delivered one at a time, in each direction."""
    slow_reader: float = 0.0
    """Probability that one direction of a connection is throttled to ``slow_bytes_per_s``."""
    slow_bytes_per_s: float = 4096.0

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if value < 0:
                raise ConfigError(f"{field.name} must not be negative, got {value!r}")
        for name in CHANCES:
            if getattr(self, name) > 1:
                raise ConfigError(
                    f"{name} must be a probability from 0 to 1, got {getattr(self, name)!r}"
                )
        for name in ("buffer_bytes", "segment_bytes", "slow_bytes_per_s"):
            if not getattr(self, name) > 0:
                raise ConfigError(f"{name} must be greater than 0, got {getattr(self, name)!r}")


NO_FAULTS: Final = Faults()
"""A network without faults."""

FaultCounts: TypeAlias = Counter[Fault]
"""How often each fault took effect, as opposed to how often it was scheduled."""
