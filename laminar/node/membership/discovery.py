"""Discovery of a node: by gossip at the port of the data plane, or from a fixed list."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

from laminar.cluster.kv import SHUFFLE_ADDR_KEY, ClusterKv
from laminar.cluster.memory import InMemoryKv
from laminar.model import Incarnation, NodeId
from laminar.net.address import ip_of
from laminar.net.datagram import DatagramNetwork
from laminar.net.stream import Network
from laminar.node.config import NodeConfig
from laminar.node.shared_port import Listening, at_port_of, open_at_one_port
from laminar.security.keyring import Keyring

if TYPE_CHECKING:
    from laminar.cluster.gossip.agent import GossipAgent


async def fixed_kv(node: NodeId, peers: Mapping[str, str]) -> ClusterKv:
    """An in-memory KV with the static addresses of ``peers``."""
    kv = InMemoryKv(node)
    for peer, addr in peers.items():
        await kv.for_node(peer).write(SHUFFLE_ADDR_KEY, addr)
    return kv


async def join_gossip(
    config: NodeConfig,
    keyring: Keyring | None,
    incarnation: Incarnation,
    network: Network,
    datagram_network: DatagramNetwork | None,
    stack: AsyncExitStack,
    *,
    guest: bool = False,
) -> tuple[Network, GossipAgent]:
    """Bind one port for TCP and UDP, and join only once both are bound.

    Otherwise peers would see the node leave and rejoin until a free port is found. Both are entered
    into ``stack``; the returned network is already listening.
    """
    from laminar.cluster.gossip.agent import GossipAgent

    own = await stack.enter_async_context(AsyncExitStack())

    async def join(listen: str) -> tuple[Network, GossipAgent]:
        listener = await network.listen(listen)
        own.callback(listener.close)
        bound = listener.local_addr
        agent = GossipAgent(
            config.node,
            # A name may have several addresses, of which the listener has chosen one.
            bound if ip_of(bound) and not ip_of(listen) else at_port_of(listen, bound),
            seeds=config.seeds,
            advertise=config.advertise,
            cluster=config.shuffle.cluster,
            keyring=keyring,
            incarnation=incarnation,
            config=config.gossip,
            datagrams=config.datagrams,
            network=datagram_network,
            guest=guest,
            allow_unauthenticated=config.shuffle.allow_unauthenticated,
        )
        return Listening(network, listener), await own.enter_async_context(agent)

    return await open_at_one_port(config.listen, own, join)
