"""``Admin``: a node's HTTP server for operators, and the base class shared with a run's server."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final, Self, TypeAlias, cast

import anyio
from aiohttp import web
from aiohttp.http import HttpProcessingError

from laminar.admin.access import Access
from laminar.admin.dashboard import Dashboard
from laminar.admin.link import link_to
from laminar.admin.middleware import guard
from laminar.admin.node_activity import node_activity
from laminar.admin.node_interface import ServedNode
from laminar.admin.overview import Recorder
from laminar.admin.routes import Routes
from laminar.admin.watch_stream import Watchers
from laminar.config import ADMIN_ADDR, AdminConfig
from laminar.config.arguments import checks_arguments
from laminar.errors import ClosedError, ConfigError
from laminar.net.address import format_addr, parse_addr, reaches_beyond_loopback
from laminar.net.tasks import closed_on_error
from laminar.net.tcp import listening_socket
from laminar.security.keyring import Keyring

_BUSY_BODY: Final = b'{"error":"too many connections"}\n'
_BUSY: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n"
    b"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%b"
) % (len(_BUSY_BODY), _BUSY_BODY)


Table: TypeAlias = Callable[[Watchers], Iterable[web.RouteDef]]
"""Builds the routes of a server, given its watchers."""


def _is_our_fault(record: logging.LogRecord) -> bool:
    """Drop the tracebacks of malformed requests, with which any client could flood the log."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError))


_log = logging.getLogger(__name__)
_log.addFilter(_is_our_fault)


class HttpServer:
    """An HTTP server that listens only on loopback unless its configuration allows more.

    It runs on asyncio, with or without uvloop.
    """

    def __init__(
        self,
        listen: str,
        table: Table,
        label: str,
        config: AdminConfig,
        keyring: Keyring | None = None,
    ) -> None:
        """Prepare to serve at ``listen`` (``host:port``; port 0 lets the system choose).

        ``label`` describes the exposed data in error messages. Tokens derive from ``keyring``, and
        from the user's key. Raises :class:`~laminar.errors.ConfigError` for an invalid address.
        """
        parse_addr(listen)
        self._access = Access(keyring, config.token_file)
        self._listen = listen
        self._table = table
        self._label = label
        self._config = config
        self._watchers = Watchers(config)
        self._runner: web.AppRunner | None = None
        self._server: asyncio.Server | None = None
        self._local_addr = ""

    async def __aenter__(self) -> Self:
        """Start serving.

        Raises :class:`~laminar.errors.StreamBrokenError` if the address cannot be bound, and
        :class:`~laminar.errors.ConfigError` for a non-loopback address without ``allow_remote``, or
        an event loop other than asyncio.
        """
        if self._runner is not None:
            raise ClosedError("an HTTP server can be entered only once")
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError as error:
            raise ConfigError("the admin server runs on asyncio only, not on trio") from error
        sock = await listening_socket(self._listen)
        with closed_on_error(sock):
            self._local_addr = format_addr(*sock.getsockname()[:2])
            local = not reaches_beyond_loopback(self._local_addr)
            if not local and not self._config.allow_remote:
                raise ConfigError(
                    f"{self._listen} would send {self._label} to other machines unencrypted: "
                    "listen at 127.0.0.1, or set AdminConfig.allow_remote=True"
                )
            self._runner = runner = self._make_runner(local)
            await runner.setup()
            self._server = await loop.create_server(self._accept, sock=sock)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._server is not None:
            self._server.close()
        self._watchers.close()
        if self._runner is not None:
            with anyio.CancelScope(shield=True):  # it takes close_timeout_s at most
                await self._runner.cleanup()

    @property
    def local_addr(self) -> str:
        """The listening address, ``host:port``."""
        if self._server is None:
            raise ClosedError("an HTTP server must be used inside its `async with` block")
        return self._local_addr

    @property
    def url(self) -> str:
        """The link to the dashboard. It contains a token for this server, so do not log it."""
        return link_to(self.local_addr, self._access.token)

    def _make_runner(self, local: bool) -> web.AppRunner:
        app = web.Application(
            client_max_size=self._config.request_bytes_max,
            middlewares=[guard(self._access, local=local)],
        )
        app.add_routes(self._table(self._watchers))
        return web.AppRunner(
            app,
            access_log=None,
            logger=_log,
            handler_cancellation=True,  # a watcher that goes away is noticed at once
            keepalive_timeout=self._config.idle_timeout_s,
            shutdown_timeout=self._config.close_timeout_s,
        )

    def _accept(self) -> asyncio.Protocol:
        """The protocol of a new connection."""
        server = self._runner.server if self._runner is not None else None
        if server is None or len(server.connections) >= self._config.connections_max:
            return _RejectedConnection()
        return server()


@checks_arguments()
class Admin(HttpServer):
    """The admin HTTP server of a node.

    ::

        async with Node(config) as node, Admin(node) as admin:
            print(admin.url)

    It listens only on loopback unless ``config`` allows more, and requires asyncio or uvloop.
    """

    def __init__(
        self, node: ServedNode, listen: str = ADMIN_ADDR, *, config: AdminConfig | None = None
    ) -> None:
        """Prepare to serve ``node`` at ``listen`` (``host:port``; port 0 is chosen).

        Raises :class:`~laminar.errors.ConfigError` for an invalid address.
        """
        recorder = Recorder()
        self.dashboard = Dashboard(lambda: recorder.add(node_activity(node.statistics())))

        def table(watchers: Watchers) -> list[web.RouteDef]:
            return Routes(node, watchers, self.dashboard).table()

        label = f"the full state of {node.id}"
        super().__init__(listen, table, label, config or AdminConfig(), node.keyring)


class _RejectedConnection(asyncio.Protocol):
    """Rejects a connection beyond ``connections_max`` with a 503 response."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = cast("asyncio.WriteTransport", transport)  # uvloop's has no such base
        stream.write(_BUSY)
        stream.close()
