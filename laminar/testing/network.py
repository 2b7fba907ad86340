"""An in-memory network that implements the interfaces of :mod:`laminar.net.stream`.

::

    network = SimulatedNetwork(random.Random(1), Faults(reset=0.2, jitter_s=0.05))
    async with ShuffleReceiver.bind("b", network=network.host("b")) as receiver:
        async with ShuffleSender("a", network=network.host("a")) as sender: ...

All randomness comes from the given generator, and all time from the event loop's clock. The network
starts no task. It runs in real time on any event loop, and in virtual time, deterministically for
each seed, under :func:`~laminar.testing.simulation.simulate`.
"""

from __future__ import annotations

import errno
import random
from collections import Counter
from collections.abc import Callable
from math import inf

import anyio

from laminar.errors import StreamBrokenError
from laminar.net.address import parse_addr
from laminar.support.watching import Wakeup
from laminar.testing.connection import SimulatedListener, SimulatedStream
from laminar.testing.faults import NO_FAULTS, Fault, FaultCounts, Faults
from laminar.testing.pipe import Path, Pipe
from laminar.testing.trace import Trace, TraceValue

FIRST_PORT = 40000
"""The first ephemeral port."""

USER_KEY = b"the user of all simulated hosts"
"""Stands in for the key file of the user."""


class SimulatedNetwork:
    """Simulated hosts and the paths between them, with fault injection.

    :attr:`faults` may be replaced at any time, and applies to new connections.
    """

    def __init__(
        self, rng: random.Random, faults: Faults = NO_FAULTS, *, trace: Trace | None = None
    ) -> None:
        self.rng = rng
        self.faults = faults
        self.fired: FaultCounts = Counter()
        """How often each fault took effect."""
        self._trace = trace
        self._watchers: list[Callable[[], None]] = []
        self._hosts: dict[str, SimulatedHost] = {}
        self._paths: dict[tuple[str, str], Path] = {}
        self._listeners: dict[str, SimulatedListener] = {}
        self._streams: dict[SimulatedStream, None] = {}  # in order, unlike a set
        self._healed = Wakeup()
        self._connections = 0
        self._port = FIRST_PORT

    def host(self, name: str) -> SimulatedHost:
        """Return the host with this name, creating it if needed. The name is its address."""
        if name not in self._hosts:
            parse_addr(f"{name}:0")
            self._hosts[name] = SimulatedHost(self, name)
        return self._hosts[name]

    # -- fault injection -----------------------------------------------------------------

    def cut(self, source: str, target: str, *, one_way: bool = False) -> None:
        """Block traffic from ``source`` to ``target``, by default both ways, until :meth:`heal`.

        Connections stay open and resume afterwards, as with TCP retransmission.
        """
        self.trace("cut", source, target, one_way)
        path = self.path(source, target)
        path.cut, path.bit = ("one_way_partition" if one_way else "partition"), False
        if not one_way:
            back = self.path(target, source)
            back.cut, back.bit = "partition", False

    def drop_large(self, source: str, target: str, bytes_max: int) -> None:
        """Drop larger segments from ``source`` to ``target``, as a path with a small MTU does.

        A connection delivers nothing after such a segment. :meth:`heal` repairs new connections.
        """
        self.trace("drop_large", source, target, bytes_max)
        self.path(source, target).bytes_max = bytes_max

    def refuse(self, source: str, target: str) -> None:
        """Refuse all connections from ``source`` to ``target`` until :meth:`heal`."""
        self.trace("refuse", source, target)
        self.path(source, target).refuses = True

    def heal(self, source: str, target: str) -> None:
        """Repair the path in both directions."""
        self.trace("heal", source, target)
        for path in (self.path(source, target), self.path(target, source)):
            path.cut, path.refuses, path.bytes_max = None, False, inf
        self.wake_all()

    def reset_connections(self, source: str, target: str) -> None:
        """Reset every connection between two hosts."""
        for stream in list(self._streams):
            if stream.host.name == source and stream.peer.host.name == target:
                self.note("reset")
                stream.reset()

    def calm(self) -> None:
        """Stop injecting faults: heal all paths, resume all hosts and accept connections.

        Lost data is not recovered: a half-open connection keeps dropping bytes.
        """
        self.faults = NO_FAULTS
        for source, target in list(self._paths):
            self.heal(source, target)
        for host in self._hosts.values():
            host.resume()
        for stream in list(self._streams):
            stream.reset_after = inf
            stream.outgoing.calm()

    # -- for hosts and streams -----------------------------------------------------------

    def note(self, fault: Fault) -> None:
        """Count one occurrence of ``fault``."""
        self.fired[fault] += 1

    def trace(self, *what: TraceValue) -> None:
        """Record an event, and call the watchers."""
        if self._trace is not None:
            self._trace.record(*what)
        for watcher in self._watchers:
            watcher()

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call ``watcher`` on every network event, for example to check invariants."""
        self._watchers.append(watcher)

    def path(self, source: str, target: str) -> Path:
        """Return the path from ``source`` to ``target``."""
        key = (source, target)
        if key not in self._paths:
            self._paths[key] = Path()
        return self._paths[key]

    async def dial(self, near: SimulatedHost, addr: str) -> SimulatedStream:
        """Connect ``near`` to the listener at ``addr``."""
        target, port = parse_addr(addr)
        self.trace("dial", near.name, addr)
        await self._travel(near, target)
        faults = self.faults
        chance = self.rng.random()
        if chance < faults.unanswered:
            self.note("unanswered")
            self.trace("unanswered", near.name, addr)
            await anyio.sleep_forever()
        listener = self._listeners.get(f"{target}:{port}")
        refused = chance < faults.unanswered + faults.refused
        if listener is None or refused or self.path(near.name, target).refuses:
            if listener is not None:
                self.note("refused")
            self.trace("refused", near.name, addr)
            cause = OSError(errno.ECONNREFUSED, "Connection refused")
            raise StreamBrokenError(f"cannot connect to {addr}: connection refused") from cause
        return self._join(near, self.host(target), listener)

    async def _travel(self, near: SimulatedHost, target: str) -> None:
        """Simulate one round trip, once both directions are open."""
        ways = self.path(near.name, target), self.path(target, near.name)
        while True:
            await anyio.sleep(2 * self.faults.delay_s + self.rng.random() * self.faults.jitter_s)
            # Check both directions, so that both are counted.
            held_up = [way.holds_up(self.note) for way in ways]
            if not any(held_up) and not near.standing_still(busy=True):
                return
            await self._healed.wait()

    def _join(
        self, near: SimulatedHost, far: SimulatedHost, listener: SimulatedListener
    ) -> SimulatedStream:
        self._connections += 1
        number = self._connections
        there = Pipe(self.path(near.name, far.name), self.faults, self.rng, self.note)
        back = Pipe(self.path(far.name, near.name), self.faults, self.rng, self.note)
        dialled = SimulatedStream(f"{number}{near.name}", near, there, back)
        accepted = SimulatedStream(f"{number}{far.name}", far, back, there)
        dialled.peer, accepted.peer = accepted, dialled
        self._choose_faults(dialled)
        self._streams[dialled] = self._streams[accepted] = None
        self.trace("connect", number, near.name, far.name)
        listener.offer(accepted)
        return dialled

    def _choose_faults(self, stream: SimulatedStream) -> None:
        faults, rng = self.faults, self.rng
        pipes = (stream.outgoing, stream.incoming)
        if rng.random() < faults.reset:
            after = rng.randint(1, max(1, faults.reset_bytes_max))
            stream.reset_after = stream.peer.reset_after = after
        elif rng.random() < faults.half_open:
            rng.choice(pipes).dead_after = rng.randint(1, max(1, faults.half_open_bytes_max))
        if rng.random() < faults.byte_by_byte:
            for pipe in pipes:
                pipe.single = faults.byte_by_byte_bytes
        if rng.random() < faults.slow_reader:
            rng.choice(pipes).bytes_per_s = faults.slow_bytes_per_s

    def bind(self, host: SimulatedHost, port: int) -> SimulatedListener:
        """Listen at a port of ``host``."""
        if port == 0:
            port, self._port = self._port, self._port + 1
        addr = f"{host.name}:{port}"
        if addr in self._listeners:
            raise StreamBrokenError(f"cannot listen at {addr}: address already in use")
        listener = self._listeners[addr] = SimulatedListener(host, addr)
        return listener

    def unbind(self, addr: str) -> None:
        """Unregister the closed listener at ``addr``."""
        self._listeners.pop(addr, None)

    def forget(self, stream: SimulatedStream) -> None:
        """Unregister a closed end of a connection."""
        self._streams.pop(stream, None)

    def streams_of(self, host: SimulatedHost) -> list[SimulatedStream]:
        """The open ends of connections on ``host``."""
        return [stream for stream in self._streams if stream.host is host]

    def listeners_of(self, host: SimulatedHost) -> list[SimulatedListener]:
        """The open listeners of ``host``."""
        prefix = f"{host.name}:"
        return [found for addr, found in self._listeners.items() if addr.startswith(prefix)]

    def wake_all(self) -> None:
        """Wake all blocked calls so that they recheck their condition."""
        self._healed.notify()
        for stream in list(self._streams):
            stream.wake()
        for listener in self._listeners.values():
            listener.wake()


class SimulatedHost:
    """A :class:`~laminar.net.stream.Network` as seen from one host.

    Created by :meth:`SimulatedNetwork.host`.
    """

    user_key = USER_KEY

    def __init__(self, network: SimulatedNetwork, name: str) -> None:
        self.network = network
        self.name = name
        self.paused = False
        """Whether this host is paused."""
        self._pause_bit = False

    # -- Network interface ---------------------------------------------------------------

    async def connect(self, addr: str) -> SimulatedStream:
        """Connect to ``addr``, which is ``host:port`` with the name of a simulated host.

        Raises :class:`~laminar.errors.StreamBrokenError` when it is refused.
        """
        return await self.network.dial(self, addr)

    async def listen(self, addr: str) -> SimulatedListener:
        """Listen at the port of ``addr`` under this host's name, ignoring the host in ``addr``.

        Raises :class:`~laminar.errors.StreamBrokenError` if the port is in use.
        """
        return self.network.bind(self, parse_addr(addr)[1])

    # -- fault injection -----------------------------------------------------------------

    def pause(self) -> None:
        """Block all calls on this host until :meth:`resume`. Its clock keeps running."""
        self.network.trace("pause", self.name)
        self.paused, self._pause_bit = True, False

    def resume(self) -> None:
        """End a pause."""
        if self.paused:
            self.network.trace("resume", self.name)
            self.paused = False
            self.network.wake_all()

    def crash(self) -> None:
        """Close everything this host has open, as its kernel does when a process is killed."""
        self.network.trace("crash", self.name)
        for listener in self.network.listeners_of(self):
            listener.close()
        for stream in self.network.streams_of(self):
            self.network.note("crash")
            stream.reset()
            stream.close()

    def standing_still(self, *, busy: bool) -> bool:
        """Whether the host is paused. If it is also ``busy``, the pause is counted as a fault."""
        if self.paused and busy and not self._pause_bit:
            self._pause_bit = True
            self.network.note("pause")
        return self.paused
