"""The worker's side of link supervision: finds the peers that its rows do not reach."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import anyio

from laminar.model import NodeId
from laminar.net.link_failure import Symptom
from laminar.shuffle.peer_events import PeerState

if TYPE_CHECKING:
    from laminar.shuffle.sender import ShuffleSender

CHECKS_PER_TIMEOUT: Final = 10


async def report_links(sender: ShuffleSender, report: Callable[[NodeId, str, bool], None]) -> None:
    """Call ``report`` with a peer and the reason, repeatedly while the link to it fails.

    Its last argument is true if the sender has then given up, and lost data.
    """
    _, large_packets = Symptom.LARGE_PACKETS.value
    reported: set[NodeId] = set()

    async def report_losses() -> None:
        async with sender.watch_peers() as events:
            async for event in events:
                if event.state is PeerState.LOST and event.peer in reported:
                    reported.remove(event.peer)
                    report(event.peer, event.reason, True)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(report_losses)
        failed_before: set[NodeId] = set()
        connections: dict[NodeId, int] = {}
        while True:
            await anyio.sleep(sender.config.reconnect_timeout_s / CHECKS_PER_TIMEOUT)
            failing, links = set(sender.dialled_in_vain()), sender.statistics().peers
            for peer, link in links.items():
                # A path that drops large packets accepts each new connection, and then stalls it.
                is_new = link.connections != connections.get(peer)
                if (is_new and large_packets in link.trouble) or (
                    peer in failing and peer in failed_before
                ):
                    reported.add(peer)
                    report(peer, link.trouble, False)
            failed_before = failing
            connections = {peer: link.connections for peer, link in links.items()}
