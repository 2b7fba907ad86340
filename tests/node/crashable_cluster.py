"""Nodes that join, leave and crash, under any discovery method."""

from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel

from laminar.cluster.memory import InMemoryKv
from laminar.errors import StreamBrokenError, StreamClosedError
from laminar.node.config import NodeConfig
from laminar.node.node import Node


class KillSwitch:
    """A stream and datagram network that passes nothing after ``kill``."""

    def __init__(self, streams, datagrams):
        self.killed = False
        self._streams, self._datagrams = streams, datagrams
        self._open = []

    def kill(self):
        """As when the process is killed: its kernel closes what it had open."""
        self.killed = True
        for each in self._open:
            each.close()

    async def connect(self, addr):
        return await self.use(self._streams.connect(addr))

    async def listen(self, addr):
        return _Listener(await self.use(self._streams.listen(addr)), self)

    async def bind(self, addr):
        return _Socket(await self.use(self._datagrams.bind(addr)), self)

    async def resolve(self, addr):
        return await self._datagrams.resolve(addr)

    async def use(self, opening):
        opened = await opening
        self._open.append(opened)
        if self.killed:
            opened.close()
            raise StreamBrokenError("the process was killed")
        return opened


class _Listener:
    """A listener whose streams are closed by the kill switch."""

    def __init__(self, inner, kill_switch):
        self.local_addr, self.close = inner.local_addr, inner.close
        self._inner, self._kill_switch = inner, kill_switch

    async def accept(self):
        return await self._kill_switch.use(self._inner.accept())


class _Socket:
    """A socket for datagrams whose owner does not notice the kill switch."""

    def __init__(self, inner, kill_switch):
        self.local_addr, self.close = inner.local_addr, inner.close
        self._inner, self._kill_switch = inner, kill_switch

    async def send_to(self, addr, datagram):
        if not self._kill_switch.killed:
            await self._inner.send_to(addr, datagram)

    async def receive(self):
        try:
            return await self._inner.receive()
        except StreamClosedError:
            if self._kill_switch.killed:
                await anyio.sleep_forever()
            raise


class CrashableKv(InMemoryKv):
    """The KV of an engine, in which a crashed node can delete nothing any more."""

    kill_switch = None

    async def delete(self, key):
        if not self.kill_switch.killed:
            await super().delete(key)


class Cluster:
    """Starts nodes ``a``, ``b`` and ``c``; ``discovery`` is how they find each other."""

    def __init__(self, discovery, addrs, networks, gossip, etcd=None):
        """``networks`` returns a node's stream network and datagram network."""
        self.gossip = gossip
        self._discovery, self._addrs, self._networks, self._etcd = discovery, addrs, networks, etcd
        self._kv = CrashableKv("nobody")

    @asynccontextmanager
    async def run_node(self, name, *, crashes=False):
        """One process; at the end of the block it leaves, or crashes."""
        kill_switch = KillSwitch(*self._networks(name))
        settings, kv = {}, None
        others = {node: addr for node, addr in self._addrs.items() if node != name}
        if self._discovery == "gossip":
            settings["seeds"] = tuple(others.values())
        elif self._discovery == "peers":
            settings["peers"] = others
        elif self._discovery == "etcd":
            settings["etcd"] = self._etcd
        else:
            kv = self._kv.for_node(name)
            kv.kill_switch = kill_switch
        config = NodeConfig(name, self._addrs[name], gossip=self.gossip, **settings)
        with anyio.CancelScope() as scope:
            async with Node(
                config, kv=kv, network=kill_switch, datagram_network=kill_switch
            ) as node:
                node.kill_switch = kill_switch
                yield node
                if crashes:
                    kill_switch.kill()
                    scope.cancel()
                    await anyio.lowlevel.checkpoint()
