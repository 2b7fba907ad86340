"""Sends and receives frames on the internal channels, which carry bytes instead of batches.

The fetcher sends its requests on one such channel, and the server its responses on another.
"""

from __future__ import annotations

from laminar.model import NodeId
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.items import Arrived
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.connection import Link
from laminar.shuffle.sender import ShuffleSender


def channel_to(sender: ShuffleSender, peer: NodeId, name: str) -> tuple[Link, OutboundChannel]:
    """Open the channel ``name`` to ``peer``. If the peer's address is unknown, the link waits."""
    link = sender._links.get(peer) or sender._start_link(peer)
    return link, link.session.channel(name)


def schedule(link: Link, channel: OutboundChannel) -> None:
    """Wake the link's writer to send the frames that were pushed to ``channel``."""
    link.session.scheduler.add(channel)
    link.wake_writer()


async def next_frame(inbox: Inbox) -> Arrived:
    """Wait for a frame from any peer. The caller consumes the frame with ``take_bytes``."""
    while True:
        if inbox.slice.over():
            await inbox.slice.renew()
        if inbox.needs_prefetch():
            await inbox.prefetch()
        item = inbox.fetch()
        if isinstance(item, Arrived):
            return item
        # A loss notice is skipped, because the fetcher's probes find the missing requests.
        if item is None:
            await inbox.wait()
