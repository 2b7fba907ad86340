"""``MetadataServer``: serves metadata requests on the Raft leader."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import anyio
import msgspec

from laminar.bus.bus import Bus
from laminar.config import MetadataConfig
from laminar.consensus.replicated_log import ReplicatedLog
from laminar.errors import (
    Backpressure,
    ConfigError,
    LaminarError,
    NotLeaderError,
    PeerUnreachableError,
    ProtocolError,
)
from laminar.metadata.commands import Done, End, Refused, Result, Transaction, encode_command
from laminar.metadata.lease_clock import TICK_S, LeaseClock
from laminar.metadata.messages import (
    Answer,
    Follow,
    Get,
    GetStatus,
    LeaderRequest,
    NotLeading,
    Renew,
    Scan,
    SetVoter,
    decode_request,
    encode,
)
from laminar.metadata.state import MetadataState
from laminar.metadata.state_reader import FOLLOW_S, StateReader
from laminar.model import NodeId

REQUESTS: Final = "metadata"
ANSWERS: Final = "metadata.answers"
"""Topics of the bus."""

_log = logging.getLogger(__name__)


class MetadataServer:
    """The state machine of the replicated log, which also serves client requests."""

    def __init__(self, config: MetadataConfig) -> None:
        self.state = MetadataState(config.history_bytes_max)
        self._config = config
        self._reader = StateReader(self.state)
        self._clock: LeaseClock | None = None
        """``None`` unless this node is the leader."""
        self._answering = 0

    # -- as a state machine ---------------------------------------------------------------------

    def apply(self, command: bytes) -> Result:
        result = self.state.apply(command)
        self._reader.changed()
        return result

    def save(self) -> bytes:
        return self.state.save()

    def load(self, state: bytes) -> None:
        self.state.load(state)
        self._reader.changed()

    async def wait_applied(self, revision: int) -> None:
        """Wait until the local state has reached ``revision``."""
        while self.state.revision < revision:
            await self._reader.answer(Follow("", self.state.revision))

    # -- answering --------------------------------------------------------------------------------

    async def run(self, log: ReplicatedLog, bus: Bus) -> None:
        """Serve requests from ``bus`` until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._end_leases, log)
            async for peer, payload in bus.subscribe(REQUESTS):
                if self._answering < self._config.requests_max:  # otherwise the client retries
                    self._answering += 1
                    tasks.start_soon(self._serve, log, bus, peer, payload)

    async def _serve(self, log: ReplicatedLog, bus: Bus, peer: NodeId, payload: bytes) -> None:
        try:
            number, request = decode_request(peer, payload)
            with anyio.move_on_after(self._config.request_timeout_s + FOLLOW_S):
                try:
                    answer = await self._answer(log, request, bus.is_connected)
                except NotLeaderError as error:
                    answer = NotLeading(None if error.leader is None else NodeId(error.leader))
                except ConfigError as error:  # an invalid voter, or a client with other limits
                    answer = Refused(str(error))
                except Backpressure:
                    return  # the client retries
                with suppress(Backpressure, PeerUnreachableError):
                    bus.try_send(peer, ANSWERS, encode(number, answer))
        except ProtocolError as error:
            _log.warning("rejected a metadata request: %s", error)
        except LaminarError as error:  # the node itself reports a fatal error
            _log.warning("cannot answer a metadata request: %s", error)
        finally:
            self._answering -= 1

    async def _answer(
        self, log: ReplicatedLog, request: LeaderRequest, is_connected: Callable[[NodeId], bool]
    ) -> Answer:
        if isinstance(request, GetStatus):
            await log.read()
            return log.statistics(is_connected)
        if isinstance(request, SetVoter):
            await log.set_voter(request.node, votes=request.votes, is_connected=is_connected)
            return Done()
        if isinstance(request, Get | Scan | Follow | Renew):
            await log.read()
            if isinstance(request, Renew):
                return self._renew(request.lease)
            return await self._reader.answer(request)
        if isinstance(request, Transaction):
            request = msgspec.structs.replace(request, bytes_max=self._config.bytes_max)
        result: Result = await log.propose(encode_command(request))  # type: ignore[assignment]
        return result

    def _renew(self, lease: int) -> Answer:
        if self._clock is None:
            return NotLeading(None)
        if self._clock.has_expired(lease):
            return Refused("lease")
        self._clock.renewed(lease)
        return Done() if lease in self.state.leases else Refused("lease")

    async def _end_leases(self, log: ReplicatedLog) -> None:
        """Revoke expired leases whenever this node is the leader.

        A revocation is appended in the term in which the expiry was measured, or not at all.
        """
        while True:
            with suppress(NotLeaderError):
                async with log.lead("leases of the metadata store"):
                    self._clock = LeaseClock(anyio.current_time())
                    while True:
                        await anyio.sleep(TICK_S)
                        ended = self._clock.tick(self.state.leases, anyio.current_time())
                        if ended:
                            with suppress(Backpressure):  # retried at the next tick
                                await log.propose(encode_command(End(ended)))
            self._clock = None
