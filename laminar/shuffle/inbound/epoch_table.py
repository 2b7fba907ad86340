"""Epoch table: the current and last closed epoch of each exchange on this node.

Pure. Invariant: a node is in one epoch of an exchange at a time, and only ever enters later ones.
This is tracked for all open exchanges and the ``CLOSED_MAX`` most recently closed ones.
"""

from __future__ import annotations

from laminar.errors import ConfigError
from laminar.wire.channel_name import split_epoch

CLOSED_MAX = 4096
"""Maximum number of closed exchanges to remember."""


class EpochTable:
    """The exchanges of a receiver."""

    def __init__(self) -> None:
        self._open: dict[str, int] = {}
        self._closed: dict[str, tuple[int, str]] = {}
        """The last epoch of each closed exchange and its failure, if any; oldest first."""

    def enter(self, name: str, epoch: int) -> None:
        """Open the exchange in ``epoch``.

        Raises :class:`~laminar.errors.ConfigError` if it is already open or that epoch is closed.
        """
        if name in self._open:
            raise ConfigError(
                f"exchange {name!r} is already open on this node, in epoch {self._open[name]}: "
                "close it before the next epoch, or use another name"
            )
        last_closed, _ = self._closed.get(name, (-1, ""))
        if epoch <= last_closed:
            raise ConfigError(
                f"epoch {epoch} of exchange {name!r} has ended: the next available epoch is "
                f"{last_closed + 1}"
            )
        self._open[name] = epoch

    def leave(self, name: str, failure: str = "") -> None:
        """Close the current epoch of the exchange, which must be open."""
        self._closed.pop(name, None)
        self._closed[name] = self._open.pop(name), failure
        if len(self._closed) > CLOSED_MAX:
            del self._closed[next(iter(self._closed))]

    def current(self, name: str) -> int | None:
        """The open epoch of the exchange, or ``None`` if it is not open."""
        return self._open.get(name)

    def stale_reason(self, channel: str) -> str:
        """The reason to reject ``channel`` as stale; empty if its epoch is still valid."""
        name, epoch = split_epoch(channel)
        current = self._open.get(name)
        if current is None:
            last, failure = self._closed.get(name, (-1, ""))
            if failure and epoch == last:
                return failure
            return (
                f"epoch {last} of exchange {name!r} has ended on that node" if epoch <= last else ""
            )
        return f"it is in epoch {current} of exchange {name!r}" if epoch < current else ""
