"""Reverse probes for ``laminar doctor --listen``: a guest asks the members to connect to it."""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Collection
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Final

import anyio

from laminar.cluster.gossip.agent import GossipAgent
from laminar.cluster.gossip.ping import ping
from laminar.errors import LaminarError
from laminar.model import Incarnation, NodeId, node_id
from laminar.net.stream import Network
from laminar.net.tcp import TcpNetwork
from laminar.net.udp import UdpNetwork
from laminar.node.config import NodeConfig
from laminar.node.keys import NodeKeys
from laminar.node.membership.discovery import join_gossip
from laminar.security.keyring import Keyring
from laminar.wire.acceptor import Acceptor
from laminar.wire.credentials import Credentials
from laminar.wire.probe import Prober

REQUEST_KEY: Final = "doctor:callback"
RESULT_PREFIX: Final = "doctor:result:"
REACHED: Final = "ok"
RESULT_TTL_S: Final = 30.0
RESULT_LENGTH_MAX: Final = 200
STEP_TIMEOUT_S: Final = 3.0

logger: Final = logging.getLogger(__name__)


async def request_callbacks(
    config: NodeConfig, nodes: Collection[NodeId], timeout_s: float
) -> dict[NodeId, str]:
    """Listen at ``config.listen``; returns :data:`REACHED` or an error for each of ``nodes``."""
    ring, guest = NodeKeys(config).ring, f"doctor-{secrets.token_hex(8)}"
    results: dict[NodeId, str] = {}
    network: Network = TcpNetwork()
    async with AsyncExitStack() as stack:
        if nodes:
            # A new id, because config.node may be that of a running node.
            own, incarnation = replace(config, node=guest), Incarnation(time.time_ns())
            network, agent = await join_gossip(
                own, ring, incarnation, network, None, stack, guest=True
            )
        acceptor = Acceptor(
            node_id(config.node),
            config.listen,
            config=config.shuffle,
            keyring=ring,
            network=network,
        )
        (await stack.enter_async_context(acceptor)).start()
        if nodes:
            await agent.kv.write(REQUEST_KEY, "1")
            with anyio.move_on_after(timeout_s + 2 * STEP_TIMEOUT_S):
                async with agent.kv.watch(RESULT_PREFIX + guest) as events:
                    while results.keys() != set(nodes):
                        event = await anext(events)
                        if event.value and event.node in nodes:
                            results[event.node] = event.value
    return {node: results.get(node, "UDP: no result was received") for node in nodes}


async def serve_callbacks(agent: GossipAgent, config: NodeConfig, ring: Keyring | None) -> None:
    """Probe each member that asks, one at a time and only at its own gossip address."""
    try:
        async with agent.kv.watch(REQUEST_KEY) as events:
            async for event in events:
                member = agent.members().get(event.node)
                if event.key == REQUEST_KEY and event.value and member and member.addr:
                    result = await _probe(member.node, member.addr, config, ring, agent.keyring)
                    await _publish(agent, member.node, result)
    except LaminarError as error:  # the node has stopped, and raises that itself
        logger.debug("reverse probes ended: %s", error)


async def _publish(agent: GossipAgent, guest: NodeId, result: str) -> None:
    try:
        await agent.kv.write(RESULT_PREFIX + guest, result[:RESULT_LENGTH_MAX], ttl_s=RESULT_TTL_S)
    except LaminarError as error:
        logger.warning("cannot publish the probe result for %s: %s", guest, error)


async def _probe(
    guest: NodeId, addr: str, config: NodeConfig, ring: Keyring | None, gossip_ring: Keyring | None
) -> str:
    shuffle, udp, step = config.shuffle, UdpNetwork(), "TCP"
    try:
        credentials = Credentials(shuffle, ring)
        await Prober(node_id(config.node), shuffle.cluster, credentials, STEP_TIMEOUT_S).probe(addr)
        step = "UDP"
        for target in await udp.resolve(addr):
            found = await ping(
                target, shuffle.cluster, gossip_ring, config.datagrams, udp, STEP_TIMEOUT_S
            )
            if found is not None:
                return REACHED if found == guest else f"UDP: {addr} is the address of {found}"
    except LaminarError as error:
        return f"{step}: {error}"
    return f"UDP: no response from {addr}"
