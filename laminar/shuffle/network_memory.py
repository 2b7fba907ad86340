"""How a node divides its network memory; see ``docs/design/network-memory.md``. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from laminar.config import ShuffleConfig
from laminar.config.shuffle import NETWORK_MEMORY_BYTES

UNLIMITED: Final = 1 << 60


class NetworkMemory(NamedTuple):
    """The shares of the budget, in bytes. Those of channels are unlimited without a budget."""

    send_bytes: int
    receive_bytes: int
    exclusive_bytes: int
    """What every channel may have, in each direction, whatever the others hold."""
    parent_bytes: int
    """The part of ``send_bytes`` for the batches of which queued frames are slices."""
    prefetch_bytes: int
    """Retained output that is fetched ahead of its readers."""
    serve_bytes: int
    """The frames of retained output that wait for their connections."""

    @classmethod
    def of(cls, config: ShuffleConfig) -> NetworkMemory:
        total = config.network_budget_bytes or NETWORK_MEMORY_BYTES
        direction = total * 5 // 12 if config.network_budget_bytes else UNLIMITED
        exclusive = max(1, direction // 5120)
        return cls(direction, direction, exclusive, total // 16, total // 6, total // 6)
