"""Epoch table: the epoch in which this node is of each exchange, and those that are over.

Pure. Invariant: a node is in one epoch of an exchange at a time, and only ever enters later ones.
That is known of every exchange that is open, and of the ``CLOSED_MAX`` closed last.
"""

from __future__ import annotations

from laminar.errors import ConfigError
from laminar.wire.channel_name import split_epoch

CLOSED_MAX = 4096
"""How many exchanges that were closed are remembered."""


class EpochTable:
    """The exchanges of a receiver."""

    def __init__(self) -> None:
        self._open: dict[str, int] = {}
        self._closed: dict[str, tuple[int, str]] = {}
        """The last epoch of each closed exchange and its failure, if any; oldest first."""

    def enter(self, name: str, epoch: int) -> None:
        """The exchange is open here, in ``epoch``.

        Raises :class:`~laminar.errors.ConfigError` when it is open already, or that epoch is over.
        """
        if name in self._open:
            raise ConfigError(
                f"exchange {name!r} is already open on this node, in epoch {self._open[name]}: "
                "close it before the next epoch, or use another name"
            )
        over, _ = self._closed.get(name, (-1, ""))
        if epoch <= over:
            raise ConfigError(
                f"epoch {epoch} of exchange {name!r} is over: the next available epoch is "
                f"{over + 1}"
            )
        self._open[name] = epoch

    def leave(self, name: str, failure: str = "") -> None:
        """The exchange, which is open, is closed, and its epoch over."""
        self._closed.pop(name, None)
        self._closed[name] = self._open.pop(name), failure
        if len(self._closed) > CLOSED_MAX:
            del self._closed[next(iter(self._closed))]

    def current(self, name: str) -> int | None:
        """In which epoch the exchange is open; ``None`` when it is not."""
        return self._open.get(name)

    def over(self, channel: str) -> str:
        """Why nothing of ``channel`` is wanted any more; empty when that is not so."""
        name, epoch = split_epoch(channel)
        current = self._open.get(name)
        if current is None:
            last, failure = self._closed.get(name, (-1, ""))
            if failure and epoch == last:
                return failure
            return (
                f"epoch {last} of exchange {name!r} is over on that node" if epoch <= last else ""
            )
        return f"it is in epoch {current} of exchange {name!r}" if epoch < current else ""
