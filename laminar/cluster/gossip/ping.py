"""UDP ping: checks whether a node gossips at an address, without joining the cluster.

It starts an exchange like a node with an empty view, but sends no digest, so the target does not
add the caller as a member.
"""

from __future__ import annotations

import ipaddress
import secrets
from contextlib import closing, suppress
from typing import Final

import anyio

from laminar.cluster.gossip.codec import MessageWriter
from laminar.cluster.gossip.message_builder import SYN_BYTES_MIN
from laminar.cluster.gossip.messages import TAG_BYTES, Digest, Heartbeats, Kind
from laminar.config import DatagramConfig
from laminar.errors import ProtocolError
from laminar.model import Incarnation, NodeId
from laminar.net.address import parse_addr
from laminar.net.datagram import DatagramNetwork
from laminar.security.datagram_seal import SALT_BYTES, DatagramSealer
from laminar.security.keyring import Keyring

REPEAT_S: Final = 0.3
"""Retransmission interval."""


async def ping(
    addr: str,
    cluster: str,
    keyring: Keyring | None,
    config: DatagramConfig,
    network: DatagramNetwork,
    timeout_s: float,
    *,
    full_size: bool = True,
) -> NodeId | None:
    """Return the node that gossips at the numeric address ``addr``, or ``None`` on timeout.

    The request is as large as a datagram may be, or small without ``full_size``.
    Raises :class:`~laminar.errors.StreamBrokenError` when the system refuses to send.
    """
    name = NodeId(f"ping-{secrets.token_hex(8)}")  # unique, or a node would drop it as an echo
    sealer = DatagramSealer(cluster, name, secrets.token_bytes(SALT_BYTES), keyring, config)
    own = Digest(name, Incarnation(0), 0, 0, 0)
    writer = MessageWriter(Kind.SYN, own, sealer.payload_bytes_max)
    writer.add(Heartbeats(0, b"", bytes(TAG_BYTES)))
    writer.leaves_out_own = True
    # The reply is limited to the request's size.
    writer.pad(sealer.payload_bytes_max if full_size else SYN_BYTES_MIN)
    question = writer.finish()
    version = ipaddress.ip_address(parse_addr(addr)[0]).version
    sock = await network.bind("0.0.0.0:0" if version == 4 else "[::]:0")
    with closing(sock), anyio.move_on_after(timeout_s):
        while True:
            await sock.send_to(addr, sealer.seal(question))
            with anyio.move_on_after(REPEAT_S):
                while True:
                    source, datagram = await sock.receive()
                    with suppress(ProtocolError):  # skip invalid datagrams; a reply may follow
                        return sealer.open(datagram, source, anyio.current_time()).sender
    return None
