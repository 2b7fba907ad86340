"""``KubernetesCalls``: the metadata store in one ConfigMap, the only source of truth.

A writer reads the object, applies its command to a local :class:`MetadataState`, and writes the
result back by compare-and-set. A transaction that was written but not acknowledged is found in its
session, so a retry does not apply it again.

Every node tracks lease expiry. A node revokes a lease only if the renewal counter still has the
value that it last saw, so a node with a stale view revokes no renewed lease.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from itertools import count
from typing import Final, Self

import anyio
import msgspec
from anyio.abc import TaskGroup

from laminar.config import KubernetesConfig, MetadataConfig
from laminar.consensus.record_format import RecordFormat
from laminar.errors import ConfigError, LaminarError, MetadataUnavailableError
from laminar.metadata.commands import Done, End, Refused, Result, Transaction, encode_command
from laminar.metadata.config_map import FULL_ADVICE, ConfigMap, Held
from laminar.metadata.lease_clock import TICK_S, LeaseClock
from laminar.metadata.messages import Answer, Follow, Get, Renew, Request, Scan
from laminar.metadata.state import SNAPSHOT_FORMAT, MetadataState
from laminar.metadata.state_reader import StateReader
from laminar.net.tasks import leave
from laminar.support.backoff import backoff_s

BYTES_MAX: Final = 900 * 1024
"""Maximum total size of keys and values; Kubernetes allows 1 MiB."""

FORMAT: Final = RecordFormat("ConfigMap layout", 1)

_SESSIONS_MAX: Final = 1024
_PAUSE_S: Final = 0.02, 1.0


_log = logging.getLogger(__name__)


class _Content(msgspec.Struct, array_like=True):
    """The content of the ConfigMap."""

    state: bytes = b""
    writes: int = 0
    """The number of writes so far."""
    signs: dict[int, int] = {}
    """The renewal counter of each lease."""


class KubernetesCalls:
    """See :class:`~laminar.metadata.client.Calls`. It runs on asyncio."""

    def __init__(
        self, config: KubernetesConfig, limits: MetadataConfig, rng: random.Random
    ) -> None:
        self._object, self._rng = ConfigMap(config), rng
        self._bytes_max = min(limits.bytes_max, BYTES_MAX)
        self._seen = _Content()
        """The newest content that this node knows."""
        self._id = ""
        """The object's ``uid``; it may be deleted and recreated."""
        self._state = MetadataState(limits.history_bytes_max, _SESSIONS_MAX)
        self._reader = StateReader(self._state)
        self.advice = "the Kubernetes API server is not responding"

    async def __aenter__(self) -> Self:
        self._clock = LeaseClock(anyio.current_time())
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._object)
            await self._read()  # fail at startup if permissions are missing
            self._stack = stack.pop_all()
        self.tasks: TaskGroup = await self._stack.enter_async_context(anyio.create_task_group())
        self.tasks.start_soon(self._follow)
        self.tasks.start_soon(self._end_leases)
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self.tasks.cancel_scope.cancel()
        await leave(self._stack, exc)

    async def call(self, request: Request) -> tuple[Answer, bool]:
        once = True
        for attempt in count():
            try:
                answer = await self._answer(request)
                if answer is not None:
                    return answer, once
                self.advice = "writes to its ConfigMap keep conflicting"
            except MetadataUnavailableError as error:
                once = False
                self.advice = str(error)
                _log.debug("retrying: %s", error)
            await anyio.sleep(backoff_s(attempt, *_PAUSE_S, self._rng))
        raise MetadataUnavailableError("unreachable")

    async def _answer(self, request: Request) -> Answer | None:
        """Make one attempt; return ``None`` on a write conflict."""
        if isinstance(request, Follow):
            return await self._reader.answer(request)
        held, content = await self._read()
        if isinstance(request, Get | Scan):
            return await self._reader.answer(request)
        state = _copy(content.state)
        if isinstance(request, Renew):
            if request.lease not in state.leases:
                return Refused("lease")
            signs = {**content.signs, request.lease: content.signs.get(request.lease, 0) + 1}
            content = msgspec.structs.replace(content, signs=signs)
            return Done() if await self._write(held, content, state) else None
        if isinstance(request, Transaction):
            request = msgspec.structs.replace(request, bytes_max=self._bytes_max)
        result: Result = state.apply(encode_command(request))
        if result == Refused("full") and self._bytes_max == BYTES_MAX:
            raise ConfigError(
                f"the metadata store is full ({self._object} holds {state.bytes:,} of "
                f"{BYTES_MAX:,} bytes): {FULL_ADVICE}"
            )
        if isinstance(result, Done) and not await self._write(held, content, state):
            return None
        return result

    # -- the object -------------------------------------------------------------------------------

    async def _read(self) -> tuple[Held, _Content]:
        held = await self._object.read()
        return held, self._take(held)

    async def _write(self, held: Held, content: _Content, state: MetadataState) -> bool:
        """Write ``state`` if the object is unchanged since ``held``; return whether it was."""
        signs = {lease: content.signs.get(lease, 0) for lease in state.leases}
        content = _Content(state.save(), content.writes + 1, signs)
        written = await self._object.replace(held, FORMAT.encode(content))
        if written is not None:
            self._take(written)
        return written is not None

    def _take(self, held: Held) -> _Content:
        """Decode ``held``, and update the local state unless that is newer."""
        content = _Content()
        if held.data:
            FORMAT.check(held.data, self._object)
            content = msgspec.msgpack.decode(held.data, type=_Content)
            SNAPSHOT_FORMAT.check(content.state, self._object)
        if held.id != self._id or content.writes > self._seen.writes:
            for lease, sign in content.signs.items():
                if sign != self._seen.signs.get(lease):
                    self._clock.renewed(lease)
            self._id, self._seen = held.id, content
            self._state.follow(content.state or _copy(b"").save())
            self._reader.changed()
        return content

    async def _follow(self) -> None:
        """Watch the ConfigMap for writes by other nodes."""
        for attempt in count():
            with _logged("cannot be watched"):
                first, _ = await self._read()
                async for held in self._object.watch(first.version):
                    self._take(held)
            await anyio.sleep(backoff_s(attempt % 8, *_PAUSE_S, self._rng))

    async def _end_leases(self) -> None:
        """Revoke expired leases. All nodes try, and one succeeds."""
        while True:
            await anyio.sleep(TICK_S)
            ended = self._clock.tick(self._state.leases, anyio.current_time())
            if ended:
                with _logged("cannot expire leases"):
                    seen = self._seen.signs
                    held, content = await self._read()
                    silent = [
                        lease for lease in ended if content.signs.get(lease) == seen.get(lease)
                    ]
                    state = _copy(content.state)
                    state.apply(encode_command(End(tuple(silent))))
                    await self._write(held, content, state)


def _copy(saved: bytes) -> MetadataState:
    """Load ``saved`` into a scratch state."""
    state = MetadataState(0, _SESSIONS_MAX)
    if saved:
        state.load(saved)
    return state


@contextmanager
def _logged(what: str) -> Iterator[None]:
    """Log and suppress an error; the caller retries."""
    try:
        yield
    except LaminarError as error:
        _log.warning("the metadata store in Kubernetes %s: %s", what, error)
