"""Closes the connections of a receiver, so that their senders learn what was consumed."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import anyio

from laminar.model import NodeId
from laminar.shuffle.inbound.connection import InboundConnection
from laminar.shuffle.inbound.session import InboundSession
from laminar.wire.close_frame import LAST_FRAME_TIMEOUT_S


async def outlast_outage(
    sessions: Collection[InboundSession], connections: Mapping[NodeId, InboundConnection]
) -> None:
    """Wait while the network keeps a sender from learning that its end was consumed.

    It would report its rows as lost. A sender whose host responds is not awaited for long, however
    busy it is, and neither is one whose host has closed the connection. ``connections`` stays
    current.
    """
    async with anyio.create_task_group() as tasks:
        for session in sessions:
            if any(
                channel.ended and not channel.window.held for channel in session.channels.values()
            ):
                tasks.start_soon(_confirm_credit, session, connections)


async def _confirm_credit(
    session: InboundSession, connections: Mapping[NodeId, InboundConnection]
) -> None:
    settled = anyio.Event()
    session.on_settled = settled.set
    # The keepalive and the reconnect timeout end the session of a peer that does not return.
    while not session.ended:
        connection = connections.get(session.peer)
        if connection is None and not session.fell_silent:
            return
        session.request_receipt()
        asked_at = anyio.current_time()
        if connection is not None:
            connection.watchdog.alive_at(asked_at)  # what it has sent so far shows nothing
        with anyio.move_on_after(LAST_FRAME_TIMEOUT_S):
            await settled.wait()
            return
        if connection is not None and connection is connections.get(session.peer):
            watchdog = connection.watchdog
            if watchdog.alive_at(anyio.current_time()) > asked_at and not watchdog.stalled:
                return


async def close_connections(connections: dict[NodeId, InboundConnection]) -> None:
    """Send the final credit and CLOSE to every sender, on a best-effort basis."""
    with anyio.move_on_after(LAST_FRAME_TIMEOUT_S):
        closing = list(connections.values())
        connections.clear()  # their ends are no failures of the peers
        for connection in closing:
            connection.send_close()
        for connection in closing:
            await connection.closed.wait()
