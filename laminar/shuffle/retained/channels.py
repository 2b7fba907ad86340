"""The two ends of an internal channel, whose frames have bytes instead of batches."""

from __future__ import annotations

from laminar.errors import ChannelClosedError
from laminar.model import NodeId
from laminar.shuffle.inbound.inbox import Inbox
from laminar.shuffle.inbound.items import Arrived
from laminar.shuffle.outbound.channel import OutboundChannel
from laminar.shuffle.outbound.connection import Link
from laminar.shuffle.outbound.session import State
from laminar.shuffle.sender import ShuffleSender
from laminar.wire.frames import VERSION_INTERNAL


def channel_to(sender: ShuffleSender, peer: NodeId, name: str) -> tuple[Link, OutboundChannel]:
    """Open the channel. The link waits for an address that this node has yet to learn."""
    link = sender._links.get(peer) or sender._start_link(peer)
    session = link.session
    if session.state is State.OPEN and session.scheduler.version < VERSION_INTERNAL:
        raise ChannelClosedError(f"peer {peer} runs a release without retained output", peer=peer)
    return link, session.channel(name)


def schedule(link: Link, channel: OutboundChannel) -> None:
    """Have the frames sent that were pushed to ``channel``."""
    link.session.scheduler.add(channel)
    link.wake_writer()


async def next_frame(inbox: Inbox) -> Arrived:
    """Wait for a frame of any peer. It is not consumed yet."""
    while True:
        if inbox.slice.over():
            await inbox.slice.renew()
        if inbox.needs_prefetch():
            await inbox.prefetch()
        item = inbox.fetch()
        if isinstance(item, Arrived):
            return item
        if item is None:  # a loss notice needs no action: the fetcher's probes find what is missing
            await inbox.wait()
