"""Link monitor: finds out which path fails when a node cannot reach its seeds or members.

Invariant: a healthy node sends no probes. UDP is blamed only if the same process answers over TCP
between two failed pings, so a busy or dead peer is not reported as a firewall.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from laminar.bus.bus import Bus
from laminar.cluster.gossip.member import Member, MemberState
from laminar.errors import ConfigError, LaminarError, StreamError
from laminar.model import NodeId
from laminar.net.address import ip_version, is_unspecified
from laminar.net.interfaces import resolves_to_loopback, source_host
from laminar.net.link_failure import LinkEnds, Symptom
from laminar.net.udp import UdpNetwork
from laminar.node.config import NodeConfig
from laminar.node.event_logger import log
from laminar.node.events import REPEAT_S, Event
from laminar.security.keyring import Keyring
from laminar.wire.credentials import Credentials
from laminar.wire.probe import Prober

if TYPE_CHECKING:
    from laminar.cluster.gossip.agent import GossipAgent

CHECKS_PER_TIMEOUT: Final = 6
"""Checks per ``reconnect_timeout_s``. Each step of a probe takes at most half an interval."""

JOIN_ROUNDS: Final = 10
"""Gossip rounds within which a node joins a seed that responds, even if that has just started."""

PROBES_MAX: Final = 8
"""Maximum addresses probed per check."""


class LinkMonitor:
    """Watches the links of one node. Without ``agent``, only those of the bus."""

    def __init__(
        self, config: NodeConfig, keyring: Keyring | None, bus: Bus, agent: GossipAgent | None
    ) -> None:
        self._config = config
        self._keyring = keyring
        self._bus = bus
        self._agent = agent
        self._interval_s = config.shuffle.reconnect_timeout_s / CHECKS_PER_TIMEOUT
        self._misconfigured = ""
        self._failed: dict[str, str] = {}
        """The failure at each probed address."""
        self._probed_at: dict[str, float] = {}
        self._logged_at: dict[str, float] = {}
        self._unanswered = 0

    def failures(self) -> tuple[str, ...]:
        """Describe the links that fail now."""
        bus = self._bus.failures()
        if self._agent is not None:  # a dead member is reported as such
            members = self._agent.members().values()
            alive = {member.node for member in members if member.state is MemberState.ALIVE}
            bus = {peer: why for peer, why in bus.items() if peer in alive}
        return (*self._failed.values(), *bus.values())

    def problems(self) -> tuple[str, ...]:
        """The :meth:`failures`, after a wrong address that may explain them."""
        return tuple(filter(None, (self._misconfigured, *self.failures())))

    async def run(self, local_addr: str) -> None:
        """Check the node's own address, then its links until cancelled."""
        own = self._config.advertise or local_addr
        self._misconfigured = await self._check_address(local_addr, own)
        if self._misconfigured:
            log(Event("link_failed", self._misconfigured, addr=own))
        while True:
            await anyio.sleep(self._interval_s)
            if self._agent is not None:
                await self._check_gossip(self._agent, own)
            now = anyio.current_time()
            self._logged_at = {
                key: at for key, at in self._logged_at.items() if now < at + REPEAT_S
            }
            for failure in self.failures():
                if failure not in self._logged_at:
                    self._logged_at[failure] = now
                    log(Event("link_failed", failure))

    async def _check_address(self, bound: str, own: str) -> str:
        """Describe why the configured peers cannot reach this node; empty if they may."""
        config = self._config
        if is_unspecified(bound) and (ip_version(bound), ip_version(own)) == (4, 6):
            return f"{config.node} advertises {own} but listens only on IPv4: listen on [::]"
        for setting, addr in (("listen", bound), ("advertise", own)):
            if not await _is_loopback(addr, default=False):
                continue
            for peer in (*config.seeds, *config.peers.values()):
                if not await _is_loopback(peer, default=True):
                    given = config.listen if setting == "listen" else own
                    return (
                        f"{config.node} is unreachable from other hosts, such as {peer}: "
                        f"`{setting}` is {given}, a loopback address ({bound}). Set it to an IP "
                        "address of this host, or correct the name in /etc/hosts"
                    )
        return ""

    async def _check_gossip(self, agent: GossipAgent, own: str) -> None:
        members, now = agent.members(), anyio.current_time()
        joining = members[NodeId(self._config.node)].state is MemberState.JOINING
        before, self._unanswered = self._unanswered, agent.statistics().unanswered
        targets = self._targets(members, joining=joining, unanswered=self._unanswered > before)
        self._failed = {addr: why for addr, why in self._failed.items() if addr in targets}
        self._probed_at = {addr: self._probed_at.get(addr, -inf) for addr in targets if addr != own}
        stale = now - self._config.shuffle.reconnect_timeout_s / 2
        due = [addr for addr, at in self._probed_at.items() if at <= stale]
        due.sort(key=self._probed_at.__getitem__)

        async def check(addr: str) -> None:
            self._probed_at[addr] = now
            if failure := await self._probe(addr, own, joining=joining):
                self._failed[addr] = failure
            else:
                self._failed.pop(addr, None)

        async with anyio.create_task_group() as tasks:
            for addr in due[:PROBES_MAX]:
                tasks.start_soon(check, addr)
        if joining and agent.members()[NodeId(self._config.node)].state is not MemberState.JOINING:
            self._failed.clear()
            self._probed_at.clear()

    def _targets(
        self, members: Mapping[NodeId, Member], *, joining: bool, unanswered: bool
    ) -> list[str]:
        """The addresses that may have a failed link, those of unresponsive members first."""
        if joining:
            return list(self._config.seeds)
        states = [MemberState.SUSPECT, MemberState.DEAD]
        if unanswered or self._failed:  # traffic over TCP keeps a member alive without gossip
            states.append(MemberState.ALIVE)
        return [
            member.addr
            for state in states
            for member in members.values()
            if member.state is state and member.addr
        ]

    async def _probe(self, addr: str, own: str, *, joining: bool) -> str:
        """Describe the failure of the link to ``addr``; empty if there is none to report."""
        node = self._config.node
        peer = await self._ping(addr)
        if peer is not None:
            if joining and peer != node:  # a ping is answered at another port than gossip
                await anyio.sleep(JOIN_ROUNDS * self._config.gossip.interval_s)
                return LinkEnds(peer, node, own, "UDP").describe(Symptom.NO_ANSWER)
            return ""
        try:
            peer = await self._connect(addr)
        except LaminarError as error:
            ends = LinkEnds(node, "a seed", addr, "TCP", source_host(addr))
            return ends.explain(error) if joining else ""
        if await self._ping(addr) is not None:
            return ""
        ends = LinkEnds(node, peer, addr, "UDP", source_host(addr))
        if await self._ping(addr, full_size=False) is not None:
            return ends.describe(Symptom.LARGE_DATAGRAMS)
        return ends.describe(Symptom.NO_ANSWER, "no answer, although TCP works")

    async def _connect(self, addr: str) -> NodeId:
        shuffle = self._config.shuffle
        credentials = Credentials(shuffle, self._keyring)
        prober = Prober(
            NodeId(self._config.node), shuffle.cluster, credentials, self._interval_s / 2
        )
        return (await prober.probe(addr))[0]

    async def _ping(self, addr: str, *, full_size: bool = True) -> NodeId | None:
        """The first node to answer at any address of ``addr``."""
        from laminar.cluster.gossip.ping import ping

        config, udp = self._config, UdpNetwork()
        keyring = None if self._agent is None else self._agent.keyring
        settings = config.shuffle.cluster, keyring, config.datagrams, udp
        found: list[NodeId] = []

        async def probe_target(target: str) -> None:
            with suppress(StreamError):  # a local firewall refuses the send: no answer
                if peer := await ping(target, *settings, self._interval_s / 2, full_size=full_size):
                    found.append(peer)

        try:
            targets = await udp.resolve(addr)
        except (StreamError, ConfigError):  # the TCP probe reports it
            return None
        async with anyio.create_task_group() as tasks:
            for target in targets[:PROBES_MAX]:
                tasks.start_soon(probe_target, target)
        return min(found, default=None)


async def _is_loopback(addr: str, *, default: bool) -> bool:
    try:
        return await resolves_to_loopback(addr)
    except StreamError:  # gossip retries the name, and reports it
        return default
