"""Acceptor: the listener of a node, its accept loop, and the server side of the handshake.

Invariant: a connection reaches a handler only after a successful handshake, and an error on one
connection affects no other. The connection's purpose selects its handler.
"""

from __future__ import annotations

import logging
import random
import secrets
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Self, TypeAlias

import anyio
from anyio.abc import TaskGroup

from laminar.config import ShuffleConfig
from laminar.errors import (
    ClosedError,
    ProtocolError,
    StreamClosedError,
    StreamError,
    StreamUntrustedError,
)
from laminar.model import NodeId
from laminar.net.address import listen_addrs, reaches_beyond_loopback
from laminar.net.link_failure import LinkEnds, Symptom
from laminar.net.stream import ByteStream, Listener, Network, remote_host, stalled_at
from laminar.net.tasks import closed_on_error, leave
from laminar.net.tls import certified
from laminar.security.keyring import Keyring
from laminar.security.user_key import loopback_only
from laminar.support.reloading import ReloadStatistics
from laminar.wire.admission import Admission
from laminar.wire.close_frame import close_frame, send_close_frame
from laminar.wire.credentials import Credentials
from laminar.wire.frames import FrameDecoder
from laminar.wire.handshake import ServerHandshake
from laminar.wire.handshake_driver import receive_hello
from laminar.wire.messages import NONCE_BYTES, Hello, Purpose
from laminar.wire.probe import answer_probe

ACCEPT_PAUSE_S = 0.1
"""Pause after a failed accept: when descriptors are short, some must be closed first."""

_log = logging.getLogger(__name__)


@dataclass(eq=False)
class Accepted:
    """A connection that has passed the handshake. The handler that takes it must close it."""

    hello: Hello
    stream: ByteStream
    decoder: FrameDecoder
    prefaced: Callable[[bytes], bytes]
    """Prepends the preface to a frame, unless the preface has already been sent."""
    _admission: Admission | None

    def close(self) -> None:
        """Close the connection and release its admission slot. Idempotent."""
        self.stream.close()
        self.release_slot()

    def release_slot(self) -> None:
        """Stop counting towards ``connections_max``, for a handler that has a limit of its own."""
        if self._admission is not None:
            self._admission.left()
            self._admission = None


Handler: TypeAlias = Callable[[Accepted], None]
"""Takes a connection, and returns at once; it may raise :class:`~laminar.errors.ProtocolError` to
refuse it."""


class Acceptor:
    """Listens at one address within its block, and accepts connections after :meth:`start`.

    Set :attr:`handlers` before starting. Entering raises :class:`~laminar.errors.StreamBrokenError`
    if the address cannot be bound, and :class:`~laminar.errors.ConfigError` if other machines could
    connect, and there is only the user's key.
    """

    def __init__(
        self,
        local: NodeId,
        addr: str,
        *,
        config: ShuffleConfig,
        keyring: Keyring | None = None,
        network: Network | None = None,
        rng: random.Random | None = None,
    ) -> None:
        listen_addrs(addr)
        self.handlers: dict[Purpose, Handler] = {}
        self.status: Callable[[], bytes] = bytes
        """Returns the status that is sent to a probe along with this node's id."""
        self.drops: Counter[str] = Counter()
        """Connections that were refused, by reason."""
        self.accept_failures = 0
        self._stall_logged = False
        self._local = local
        self._addr = addr
        self._config = config
        self._credentials = Credentials(config, keyring, network)
        self._rng = rng or secrets.SystemRandom()
        self._listener: Listener | None = None
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        listener = await self._credentials.network.listen(self._addr)
        with closed_on_error(listener):
            if self._credentials.is_local and reaches_beyond_loopback(listener.local_addr):
                remedy = "set ShuffleConfig.keys or tls"
                raise loopback_only(self._addr, self._local, remedy)
            tasks = await self._stack.enter_async_context(anyio.create_task_group())
        self._listener = listener
        self._tasks = tasks
        return self

    async def __aexit__(self, _: object, exc: BaseException | None, __: object) -> None:
        self.stop()
        self._tasks.cancel_scope.cancel()
        await leave(self._stack, exc)

    def start(self) -> None:
        """Start accepting connections, including those already in the listen backlog."""
        if self._listener is not None:
            self._tasks.start_soon(self._accept_loop, self._listener, self._tasks)

    def stop(self) -> None:
        """Stop accepting connections. Established ones stay open."""
        if self._listener is not None:
            self._listener.close()

    @property
    def local_addr(self) -> str:
        """The address it listens at, ``host:port``."""
        if self._listener is None:
            raise ClosedError(
                "not listening yet: the address is available inside the async with block"
            )
        return self._listener.local_addr

    @property
    def certificates(self) -> ReloadStatistics | None:
        """Reload counters of this node's certificate files; ``None`` without any."""
        return self._credentials.statistics()

    async def _accept_loop(self, listener: Listener, tasks: TaskGroup) -> None:
        admission = Admission(self._config, anyio.current_time())
        while True:
            try:
                stream = await listener.accept()
            except StreamClosedError:
                return
            except StreamError:
                self.accept_failures += 1
                await anyio.sleep(ACCEPT_PAUSE_S)
                continue
            spare = self._config.handshakes_max if Purpose.FETCH in self.handlers else 0
            refusal = admission.refusal(anyio.current_time(), spare)
            if refusal is not None:
                self.drops[refusal] += 1
                stream.close()
                continue
            tasks.start_soon(self._introduce, stream, admission)

    async def _introduce(self, stream: ByteStream, admission: Admission) -> None:
        """Run the handshake, and close the connection unless a handler takes it."""
        taken = False
        try:
            taken = await self._greet(stream, admission)
        finally:
            admission.handshake_ended()
            if not taken:
                stream.close()
                admission.left()

    async def _greet(self, stream: ByteStream, admission: Admission) -> bool:
        """Run the handshake and return whether a handler took the connection; count rejections."""
        nonce = self._rng.randbytes(NONCE_BYTES)
        greeting = ServerHandshake(self._local, self._config, self._credentials.keys, nonce)
        try:
            with anyio.fail_after(self._config.handshake_timeout_s):
                greeting.certified = await certified(stream)
                hello, decoder = await receive_hello(stream, greeting)
                if hello.purpose is Purpose.PROBE:
                    answer = answer_probe(self._local, self.status())
                    await stream.send_vectored([greeting.prefaced(answer)])
                    return False
            if admission.is_exceeded and hello.purpose is not Purpose.FETCH:
                self.drops["connections"] += 1
                return False  # without a reason, so that the peer tries again
            handler = self.handlers.get(hello.purpose)
            if handler is None:
                raise ProtocolError("purpose", f"{self._local} has no {hello.purpose.name.lower()}")
            handler(Accepted(hello, stream, decoder, greeting.prefaced, admission))
            return True
        except ProtocolError as error:
            self.drops[error.reason] += 1
            if error.reason == "release" and self.drops[error.reason] == 1:
                _log.warning("refused a connection from %s: %s", remote_host(stream), error.detail)
            await send_close_frame(stream, greeting.prefaced(close_frame(str(error))))
        except StreamUntrustedError as error:
            self.drops[error.reason] += 1
        except TimeoutError:
            self.drops["timeout"] += 1
            self._warn_if_stalled(stream)
        except StreamError:
            self.drops["handshake"] += 1
        except Exception:  # noqa: BLE001 - logged
            # A bug, or a problem with certificates or keys, must not stop the accept loop.
            self.drops["internal"] += 1
            _log.exception("a connection failed unexpectedly in its handshake")
        return False

    def _warn_if_stalled(self, stream: ByteStream) -> None:
        """Log a dropped handshake response, once. The peer cannot tell it from a busy process."""
        if stalled_at(stream) is not None and not self._stall_logged:
            self._stall_logged = True
            ends = LinkEnds("a peer", self._local, self.local_addr, "TCP", remote_host(stream))
            detail = "the handshake response does not arrive"
            _log.warning("%s", ends.describe(Symptom.LARGE_PACKETS, detail))
