"""Keepalive watchdog: the per-connection task that drives the keepalive rules."""

from __future__ import annotations

from collections.abc import Callable

import anyio

from laminar.config import ShuffleConfig
from laminar.errors import StreamBrokenError, StreamError
from laminar.net.link_failure import LinkEnds, Symptom
from laminar.net.stream import ByteStream, stalled_at
from laminar.support.time_slice import sleep_awake
from laminar.wire.keepalive import Keepalive, Verdict


class Watchdog:
    """Pings one connection when it is silent, and closes it when it is dead."""

    def __init__(self, stream: ByteStream, config: ShuffleConfig, ping: Callable[[], None]) -> None:
        self._stream = stream
        self._ping = ping
        now = anyio.current_time()
        self.keepalive = Keepalive(
            config.keepalive_interval_s, config.keepalive_timeout_s, now, config.busy_timeout_s
        )
        self._host_responded = False
        """Whether the peer host has sent anything since the last check."""
        self._host_responded_at = now

    def record_receive(self) -> None:
        self.keepalive.received = True

    def received_at(self, now: float) -> float:
        """When something last arrived; see :meth:`Keepalive.received_at`."""
        return self.keepalive.received_at(now)

    def alive_at(self, now: float) -> float:
        """When the peer last showed liveness, counting acknowledgements from its kernel.

        Those imply a live process, because the kernel closes the connections of a dead one.
        """
        responded = self._stream.host_heard()
        # If the OS cannot report this, it times out the connection itself.
        self._host_responded = self._host_responded or responded is not False
        if responded:
            self._host_responded_at = now
        return max(self._host_responded_at, self.received_at(now))

    async def keep(self) -> None:
        """Ping while the connection is idle; close the stream and return once it is dead."""
        while True:
            await anyio.sleep(self.keepalive.interval_s)
            now = anyio.current_time()
            self.alive_at(now)
            host_responded, self._host_responded = self._host_responded, False
            verdict = self.keepalive.check(
                now, host_responded=host_responded, stalled_at=stalled_at(self._stream)
            )
            if verdict is Verdict.PING:
                self._ping()
            elif verdict is Verdict.DEAD:
                self._stream.close()  # the reader then fails and ends the connection
                return

    def cause(self, error: StreamError) -> StreamError:
        """Why the connection ended: ``error``, unless the keepalive timed out and closed it."""
        return StreamBrokenError(self.keepalive.cause) if self.keepalive.dead else error

    def explain(self, error: StreamError, ends: LinkEnds) -> str:
        """Like :meth:`cause`, with the link and a remedy."""
        if self.keepalive.dead:
            return ends.describe(self.keepalive.symptom, self.keepalive.cause)
        return ends.explain(error)

    @property
    def stalled(self) -> bool:
        """Whether the network is dropping the data of this connection now."""
        return stalled_at(self._stream) is not None

    @property
    def stalled_s(self) -> float:
        """How long data had been stalled when the connection was closed for that; otherwise 0."""
        return self.keepalive.stalled_s if self.large_packets_dropped else 0.0

    async def close_if_stalled(self, after_s: float) -> None:
        """Close the stream if its data is stalled in ``after_s``, ahead of the usual timeout."""
        await sleep_awake(after_s)
        if self.stalled and not self.keepalive.dead:
            self.keepalive.time_out_stall()
            self._stream.close()

    @property
    def large_packets_dropped(self) -> bool:
        """Whether the keepalive has timed out on a stall, while the peer's host responded."""
        return self.keepalive.symptom is Symptom.LARGE_PACKETS
