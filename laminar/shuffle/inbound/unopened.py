"""Unopened exchanges: when a receiver gives up the rows for an exchange that it has not opened.

Pure. Invariant: such rows block no later exchange indefinitely, and are dropped for no other
reason. A consumer that is merely late cannot be told from one that will never come, so whatever is
dropped is recorded, and the consumer gets an error. See ``docs/design/network-memory.md``.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final

from laminar.config import ShuffleConfig
from laminar.model import NodeId
from laminar.shuffle.inbound.channel import InboundChannel

STALE_TIMEOUTS: Final = 3
"""An exchange is stale after this many ``reconnect_timeout_s`` without a new row. An outage may
delay its consumer by one."""

SIGNIFICANT_SHARE: Final = 1 / 8
"""Stale exchanges that together hold at most this share of the pool are not what blocks another.
A check frees about as much, so that the next one can tell whether that was enough."""

HOARDING_SHARE: Final = 1 / 2
"""The share that finished exchanges may keep against one that began before they were stale."""

FILTER_BYTES: Final = 2 << 20
"""The size of :class:`DroppedInputs`. After 100,000 drops, it errs for 1 input in 200,000."""


@dataclass(slots=True)
class _Exchange:
    """The channels of one name that have frames queued."""

    seen_at: float
    idle_since: float
    received_bytes: int = 0


class UnopenedExchanges:
    """Selects the exchanges to drop. ``pool_bytes`` is the receiver's memory for grants."""

    def __init__(self, config: ShuffleConfig, pool_bytes: int) -> None:
        self.stale_s = STALE_TIMEOUTS * config.reconnect_timeout_s
        self._pool_bytes = pool_bytes
        self._crowded_channels = config.channels_max * 7 // 8
        self._exchanges: dict[str, _Exchange] = {}
        self._blocked_since: dict[str, float] = {}
        self._overtaken_by: dict[str, str] = {}
        """For a stale exchange, a blocked one that began after it became stale."""

    def check(
        self, queued: Collection[InboundChannel], blocked: Iterable[str], now: float
    ) -> list[str]:
        """Return the names of the exchanges to drop at ``now``. Call it periodically.

        ``queued`` are the unclaimed channels with frames. ``blocked`` names the channels that wait
        for memory, and whose consumer does not read them yet.
        """
        groups: dict[str, list[InboundChannel]] = defaultdict(list)
        for channel in queued:
            if channel.is_exchange:
                groups[channel.name].append(channel)
        self._observe(groups, now)
        self._blocked_since = {name: self._blocked_since.get(name, now) for name in blocked}
        began = {
            name: self._exchanges[name].seen_at if name in self._exchanges else since
            for name, since in self._blocked_since.items()
            if since < now
        }
        stale = {
            name: groups[name]
            for name, exchange in self._exchanges.items()
            if exchange.idle_since + self.stale_s <= now
        }
        # The senders of any other exchange are still waiting, perhaps with those that are blocked.
        finished = {
            name: channels
            for name, channels in stale.items()
            if all(channel.ended or channel.session.ended for channel in channels)
        }
        self._note_overtaken(began)
        dropped = set(self._near_channel_limit(finished, queued))
        overtaken = {name: groups[name] for name in self._overtaken_by if name not in dropped}
        dropped.update(self._largest(overtaken, SIGNIFICANT_SHARE))
        if began and not dropped:
            hoarding = {name: finished[name] for name in finished if name not in began}
            dropped.update(self._largest(hoarding, HOARDING_SHARE))
        return sorted(dropped)

    def _observe(self, groups: dict[str, list[InboundChannel]], now: float) -> None:
        known = self._exchanges
        self._exchanges = {name: known.get(name) or _Exchange(now, now) for name in groups}
        for name, exchange in self._exchanges.items():
            received_bytes = sum(channel.bytes for channel in groups[name])
            if received_bytes != exchange.received_bytes:
                exchange.received_bytes, exchange.idle_since = received_bytes, now

    def _note_overtaken(self, began: dict[str, float]) -> None:
        """An exchange stays overtaken if it gets new rows: it may have taken the freed memory."""
        self._overtaken_by = {
            name: later
            for name, later in self._overtaken_by.items()
            if name in self._exchanges and later in self._blocked_since
        }
        if began:
            latest = max(began, key=began.__getitem__)
            for name, exchange in self._exchanges.items():
                if exchange.idle_since + self.stale_s <= began[latest]:
                    self._overtaken_by[name] = latest

    def _largest(
        self, candidates: dict[str, list[InboundChannel]], kept_share: float
    ) -> Iterator[str]:
        """The ``candidates`` to drop in one check, while they hold more than ``kept_share``."""
        held = {name: sum(map(_held_bytes, channels)) for name, channels in candidates.items()}
        excess_bytes = sum(held.values()) - kept_share * self._pool_bytes
        wanted_bytes = min(excess_bytes, SIGNIFICANT_SHARE * self._pool_bytes)
        for name in sorted(held, key=held.__getitem__, reverse=True):
            if wanted_bytes <= 0:
                return
            wanted_bytes -= held[name]
            yield name

    def _near_channel_limit(
        self, finished: dict[str, list[InboundChannel]], queued: Collection[InboundChannel]
    ) -> Iterator[str]:
        """The ``finished`` exchanges of the senders that are about to run out of channels."""
        counts = Counter(channel.session for channel in queued if not channel.session.ended)
        for name, channels in finished.items():
            if any(counts[channel.session] > self._crowded_channels for channel in channels):
                yield name


def _held_bytes(channel: InboundChannel) -> int:
    """The memory that a channel withholds from others: its frames, and its unused grant."""
    return channel.window.held_bytes + max(0, channel.granted - channel.bytes)


class DroppedInputs:
    """A Bloom filter of the inputs whose rows were dropped: it has a fixed size, and omits none."""

    def __init__(self) -> None:
        self._bits = bytearray()

    def add(self, channel: str, peer: NodeId) -> None:
        """Record that the rows of ``peer`` on ``channel`` were dropped."""
        self._bits = self._bits or bytearray(FILTER_BYTES)
        for index, mask in _positions(channel, peer):
            self._bits[index] |= mask

    def may_contain(self, channel: str, peer: NodeId) -> bool:
        """Whether that input was added; very rarely also if it was not."""
        bits = self._bits
        return bool(bits) and all(bits[index] & mask for index, mask in _positions(channel, peer))


def _positions(channel: str, peer: NodeId) -> Iterator[tuple[int, int]]:
    digest = blake2b(f"{peer} {channel}".encode(), digest_size=16).digest()
    for start in range(0, len(digest), 4):
        bit = int.from_bytes(digest[start : start + 4], "little") % (8 * FILTER_BYTES)
        yield bit // 8, 1 << bit % 8
