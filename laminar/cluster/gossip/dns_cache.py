"""DNS cache: the numeric addresses of members and seeds that are known by name.

It never blocks. A lookup returns the cached addresses and, if they are stale, queues the name for
the driver to resolve. A failed resolution keeps the cached addresses, so a DNS outage does not
partition existing members. DNS may also be out of date, so the source address of a member's
datagrams counts as one of its addresses.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from laminar.net.address import ip_version


@dataclass(slots=True)
class _Entry:
    found: tuple[str, ...] = ()
    """Result of the last successful lookup."""
    source: str | None = None
    """Source address of the member's latest datagram."""
    due: float = -inf
    """When the name is to be looked up again."""
    turn: int = 0

    @property
    def addrs(self) -> tuple[str, ...]:
        if self.source is None or self.source in self.found:
            return self.found
        return (*self.found, self.source)


class DnsCache:
    """Caches at most ``names_max`` names, with FIFO eviction."""

    def __init__(self, lifetime_s: float, names_max: int) -> None:
        """Results are cached for ``lifetime_s`` before the name is resolved again."""
        self.unresolved: list[str] = []
        """Names to be looked up now; each is in here once until :meth:`answer` is called."""
        self._lifetime_s = lifetime_s
        self._names_max = names_max
        self._entries: dict[str, _Entry] = {}

    def known(self, addr: str) -> tuple[str, ...]:
        """The cached numeric addresses of ``addr`` (``host:port``); triggers no lookup."""
        if ip_version(addr) is not None:
            return (addr,)
        entry = self._entries.get(addr)
        return () if entry is None else entry.addrs

    def look_up(self, addr: str, now: float) -> tuple[str, ...]:
        """Like :meth:`known`, but also queues a lookup if the entry is stale."""
        if ip_version(addr) is not None:
            return (addr,)
        entry = self._entries.get(addr)
        if entry is None:
            if len(self._entries) >= self._names_max:
                del self._entries[next(iter(self._entries))]
            entry = self._entries[addr] = _Entry()
        if now >= entry.due:
            entry.due = inf
            self.unresolved.append(addr)
        return entry.addrs

    def next_address(self, addr: str, now: float) -> str | None:
        """The address for one datagram. They take turns, because one may be unreachable or stale.

        Only sending advances the turn: with other calls in between, it could always skip one.
        """
        addrs = self.look_up(addr, now)
        if len(addrs) < 2:
            return next(iter(addrs), None)
        entry = self._entries[addr]
        entry.turn += 1
        return addrs[entry.turn % len(addrs)]

    def is_source(self, name: str, addr: str) -> bool:
        """Whether the member at ``name`` last sent from ``addr``; true for a numeric ``name``."""
        entry = self._entries.get(name)
        return entry is None or entry.source == addr

    def answer(self, name: str, addrs: tuple[str, ...], now: float) -> None:
        """Record the result of a lookup; ``addrs`` is empty if it failed."""
        entry = self._entries.get(name)
        if entry is not None:
            entry.found = addrs or entry.found
            entry.due = now + self._lifetime_s

    def record_source(self, name: str, source: str) -> None:
        """Record ``source`` as the latest source address of the member at ``name``."""
        entry = self._entries.get(name)
        if entry is not None:
            entry.source = source
