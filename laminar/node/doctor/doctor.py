"""``Doctor``: probes a whole cluster, from a few addresses to every member that they report.

It does not join the cluster, so probing does not heal a partition.
"""

from __future__ import annotations

from typing import Final

import anyio
from anyio.abc import TaskGroup

from laminar.cluster.gossip.ping import ping
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.config import EtcdConfig
from laminar.errors import (
    ConfigError,
    KvRefusedError,
    KvUnavailableError,
    ProtocolError,
    StreamError,
    StreamUntrustedError,
)
from laminar.model import NodeId, node_id
from laminar.net.datagram import DatagramNetwork
from laminar.net.udp import UdpNetwork
from laminar.node.config import NodeConfig
from laminar.node.doctor.diagnosis import Answer, Findings, not_left
from laminar.node.doctor.status import decode
from laminar.node.keys import NodeKeys
from laminar.security.user_key import gossip_keyring
from laminar.support.extras import missing_extra
from laminar.wire.credentials import Credentials
from laminar.wire.probe import Prober

ADDRESSES_MAX: Final = 2048
"""Maximum addresses probed."""

PROBES_MAX: Final = 64
"""Maximum addresses probed concurrently."""


class Doctor:
    """Examines the cluster that ``config`` is for, introducing itself as ``config.node``."""

    def __init__(
        self,
        config: NodeConfig,
        *,
        timeout_s: float,
        datagram_network: DatagramNetwork | None = None,
    ) -> None:
        """``timeout_s`` is the timeout of each probe step, per address.

        Raises :class:`~laminar.errors.ConfigError` if a file named in ``config`` is invalid.
        """
        shuffle = config.shuffle
        self._config = config
        self._timeout_s = timeout_s
        self._datagrams = datagram_network or UdpNetwork()
        credentials = Credentials(shuffle, NodeKeys(config).ring)
        self._prober = Prober(node_id(config.node), shuffle.cluster, credentials, timeout_s)
        self._gossips = not (config.peers or config.etcd)
        allow = shuffle.allow_unauthenticated or not self._gossips
        self._keyring = gossip_keyring(credentials.keyring, None, allow_unauthenticated=allow)
        self._findings = Findings()
        self._turns = anyio.CapacityLimiter(PROBES_MAX)

    async def examine(self, local: str | None = None) -> Findings:
        """Probe the configured addresses, then every member that they report.

        ``local`` is the address of the node that the configuration belongs to. It may be the only
        survivor, or not be started yet, so its absence counts only without other addresses.
        """
        findings, config = self._findings, self._config
        findings.voters = config.voters
        findings.named = dict.fromkeys(config.seeds)
        findings.named |= {addr: NodeId(node) for node, addr in config.peers.items()}
        if config.etcd is not None:
            try:
                found = await published(config.etcd)
                findings.named |= {addr: node for node, addr in found.items()}
            except (KvUnavailableError, KvRefusedError, ProtocolError) as error:
                findings.etcd_error = str(error)
        async with anyio.create_task_group() as tasks:
            for addr in findings.named:
                self._visit(addr, tasks)
        if local is not None and local not in findings.answers:
            async with anyio.create_task_group() as tasks:
                self._visit(local, tasks)
            reasons = {answer.reason for answer in findings.answers.get(local, ())}
            if findings.named and reasons <= {"address", "unreachable"}:
                findings.answers.pop(local, None)
        return findings

    def _visit(self, addr: str, tasks: TaskGroup) -> None:
        answers = self._findings.answers
        if addr in answers:
            return
        if len(answers) < ADDRESSES_MAX:
            answers[addr] = []
            tasks.start_soon(self._examine, addr, tasks)
        else:
            self._findings.unprobed += 1

    async def _examine(self, addr: str, tasks: TaskGroup) -> None:
        """Probe every node that ``addr`` resolves to, then the members that they report."""
        found: list[Answer] = []
        async with self._turns:
            try:
                targets = await self._datagrams.resolve(addr)
            except (StreamError, ConfigError) as error:
                found = [Answer(reason="address", detail=str(error))]
            else:
                async with anyio.create_task_group() as probes:
                    for target in dict.fromkeys(targets):
                        probes.start_soon(self._probe, target, found)
        # One response per name is enough: it may have both IPv4 and IPv6 addresses.
        responses = [answer for answer in found if not answer.reason]
        self._findings.answers[addr] = responses or found[:1]
        for status in (answer.status for answer in found if answer.status is not None):
            for member in not_left(status.members):
                if member.addr is not None:
                    self._visit(member.addr, tasks)

    async def _probe(self, addr: str, found: list[Answer]) -> None:
        """Probe ``addr`` over TCP and, if that succeeds, over UDP."""
        answer = Answer()
        try:
            answer.node, text = await self._prober.probe(addr)
            answer.status = decode(text) if text else None
        except (ProtocolError, StreamUntrustedError) as error:
            answer.reason, answer.detail = error.reason, error.detail
        except StreamError as error:
            answer.reason, answer.detail = "unreachable", str(error)
        if answer.node is not None and self._gossips:
            answer.gossips = await self._gossips_at(addr, full_size=True)
            if not answer.gossips:
                answer.small_datagrams = await self._gossips_at(addr, full_size=False)
        found.append(answer)

    async def _gossips_at(self, addr: str, *, full_size: bool) -> bool:
        config, network = self._config, self._datagrams
        settings = (config.shuffle.cluster, self._keyring, config.datagrams, network)
        try:
            return await ping(addr, *settings, self._timeout_s, full_size=full_size) is not None
        except StreamError:  # this machine cannot send to that address
            return False


async def published(config: EtcdConfig) -> dict[NodeId, str]:
    """Return the raw ``shuffle:addr`` of every node under the prefix. Writes nothing.

    Raises :class:`~laminar.errors.KvUnavailableError`, :class:`~laminar.errors.KvRefusedError`
    and :class:`~laminar.errors.ProtocolError` as :class:`~laminar.cluster.etcd.EtcdKv` does, and
    :class:`~laminar.errors.ConfigError` if the ``etcd`` extra is not installed.
    """
    try:
        from laminar.cluster.etcd.client import EtcdClient
    except ImportError as error:
        raise missing_extra("etcd", "etcd", error) from error
    async with EtcdClient(config) as client:
        found = await client.read_node_keys()
    return {
        change.cell[0]: change.value
        for change in found.changes
        if change.cell[1] == SHUFFLE_ADDR_KEY and change.value is not None
    }
