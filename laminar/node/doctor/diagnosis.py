"""Diagnoses a cluster from health probe results, and suggests fixes. Pure.

A cluster is healthy only if every node that is expected, configured or known to another node
responds, all of them see the same nodes alive, and the voters have a quorum.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from itertools import chain
from typing import Final

from laminar.cluster.gossip.member import Member, MemberState
from laminar.consensus.membership import CLUSTER_VERSION
from laminar.consensus.statistics import NO_QUORUM_ADVICE, UPGRADE_ADVICE, ConsensusStatistics
from laminar.errors import NAMED_MAX
from laminar.model import NodeId
from laminar.net.link_failure import Symptom
from laminar.node.doctor.status import Status
from laminar.wire.frames import TOO_OLD_ADVICE

ABSENT: Final = (
    "unreachable nodes are listed above; a node that is not listed has not joined: start it with a "
    "member as its --seed"
)
UNEXPECTED_REMEDY: Final = "add them to --expect, or stop them"

NATIVE_WAIT_S_MIN: Final = 0.1
"""Python code releases the GIL every 5 ms, so a longer wait takes twenty busy threads."""


@dataclass(slots=True)
class Answer:
    """The result of probing one numeric address."""

    node: NodeId | None = None
    """The node that responded over TCP."""
    status: Status | None = None
    reason: str = ""
    """Why the TCP probe failed, as a short stable code."""
    detail: str = ""
    """The same as a human-readable message."""
    gossips: bool = True
    """Whether the UDP probe succeeded; true if it does not apply."""
    small_datagrams: bool = False
    """Whether a small UDP probe succeeded after the full-size one failed."""


@dataclass(slots=True)
class Findings:
    """The results of all probes."""

    named: dict[str, NodeId | None] = field(default_factory=dict)
    """The initial addresses, each with the node expected there, if known."""
    answers: dict[str, list[Answer]] = field(default_factory=dict)
    """Results by address, for the initial addresses and all reported members.

    A DNS name may resolve to several nodes.
    """
    unprobed: int = 0
    """The number of addresses skipped because of the limit."""
    etcd_error: str = ""
    """The error from listing the nodes in etcd, if any."""
    voters: tuple[str, ...] = ()
    """The voters in the doctor's own configuration."""

    @property
    def nodes(self) -> set[NodeId]:
        """The nodes that responded."""
        return {answer.node for answer in self.all_answers if answer.node is not None}

    @property
    def statuses(self) -> dict[NodeId, Status]:
        """The status reported by each node that responded."""
        return {
            answer.node: answer.status
            for answer in self.all_answers
            if answer.node is not None and answer.status is not None
        }

    @property
    def all_answers(self) -> Iterator[Answer]:
        """All probe results; a node may appear more than once."""
        return chain.from_iterable(self.answers.values())


class Level(Enum):
    """The severity of a verdict."""

    OK = "ok"
    NOTE = "note"
    """Possibly intentional."""
    WRONG = "wrong"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one check."""

    level: Level
    about: str
    """``node <id>``, ``seed <addr>``, ``views``, ``expected``, …"""
    text: str
    advice: str = ""
    """The suggested fix."""
    what: str = ""
    """The step of a probe: ``name``, ``TCP`` or ``UDP``."""


ADVICE: Final = {
    "address": "correct the name, or this machine's DNS or /etc/hosts",
    "unreachable": (
        "start the node; if it is running, open its TCP port and set --advertise to a reachable "
        "address"
    ),
    "cluster": "use the same --cluster on both sides",
    "key": (
        "use the same --keys file on both sides (`laminar keys show FILE` lists the key ids), or "
        "without keys the same user and --allow-unauthenticated"
    ),
    "certificate": (
        "each certificate must be signed by a CA that the other side trusts, and name its node "
        "(set --id to match the doctor's certificate)"
    ),
    "tls": "use the same --keys, --no-encryption and TLS settings on both sides",
    "magic": "another service is listening at this address: check host and port",
    "version": "run Laminar versions with compatible protocols",
    "release": TOO_OLD_ADVICE,
    "timeout": "another service is listening at this address, or the process is unresponsive",
    "hangup": "the node rejects connections: check its limits and its log",
}


def diagnose(findings: Findings, expected: int | Collection[str] | None) -> list[Verdict]:
    """Return all verdicts, in display order.

    ``expected`` is the ids of the expected nodes, or their number.
    """
    verdicts: list[Verdict] = []
    if findings.etcd_error:
        advice = (
            "start etcd, correct etcd.endpoints, or check the network between it and this machine"
        )
        verdicts.append(Verdict(Level.WRONG, "etcd", findings.etcd_error, advice))
    expected_at, present = _expected_by_address(findings), findings.nodes
    found = {
        verdict
        for addr, answers in findings.answers.items()
        for answer in answers
        for verdict in _answered(addr, answer, expected_at.get(addr, set()) - present)
    }
    verdicts += sorted(found, key=lambda verdict: (verdict.about, verdict.text))
    verdicts += _views(findings.statuses)
    verdicts += _quorum(findings)
    for node, status in findings.statuses.items():
        verdicts += [Verdict(Level.NOTE, f"node {node}", text) for text in status.refused]
        verdicts += [Verdict(Level.WRONG, f"node {node}", text) for text in status.failed_links]
        if status.gil_wait_s > 0:
            verdicts.append(_gil_wait(node, status.gil_wait_s))
    verdicts.append(_presence(findings, expected))
    return verdicts


def _gil_wait(node: NodeId, wait_s: float) -> Verdict:
    text = f"transfers have waited up to {wait_s * 1000:,.0f} ms for the GIL in the last minute"
    advice = (
        "another thread has held it; Laminar limits the cost unless shorten_switch_interval is "
        "off or the program sets its own switch interval"
    )
    if wait_s > NATIVE_WAIT_S_MIN:
        advice = "a call probably holds the GIL in C code: run it in another process"
    return Verdict(Level.NOTE, f"node {node}", text, advice)


def _expected_by_address(findings: Findings) -> dict[str, set[NodeId]]:
    """The nodes expected at each address, according to the configuration or any node."""
    expected_at = {addr: {node} for addr, node in findings.named.items() if node is not None}
    for status in findings.statuses.values():
        for member in not_left(status.members):
            if member.addr is not None:
                expected_at.setdefault(member.addr, set()).add(member.node)
    return expected_at


def not_left(members: Iterable[Member]) -> Iterator[Member]:
    """The members that have not left gracefully."""
    return (member for member in members if member.state is not MemberState.LEFT)


def _answered(addr: str, answer: Answer, missing: Collection[NodeId]) -> Iterator[Verdict]:
    """Verdicts on ``addr``, and on the ``missing`` nodes expected there that responded nowhere."""
    about = f"node {names(missing)}" if missing else f"seed {addr}"
    if answer.reason:
        advice = ADVICE.get(answer.reason, "check the log of the node at this address")
        where = "" if addr in answer.detail else f"{addr}: "
        what = "name" if answer.reason == "address" else "TCP"
        yield Verdict(Level.WRONG, about, where + answer.detail, advice, what)
        return
    if missing:
        advice = "check that its process is running and advertises its own address"
        yield Verdict(
            Level.WRONG, about, f"{addr}: the node at this address is {answer.node}", advice
        )
    about = f"node {answer.node}"
    if answer.status is None:
        text = f"{addr}: responds, but does not report its membership view"
        advice = "the node is still starting, or this is a standalone ShuffleReceiver"
        yield Verdict(Level.WRONG, about, text, advice)
    elif answer.small_datagrams:
        text, advice = Symptom.LARGE_DATAGRAMS.value
        yield Verdict(Level.WRONG, about, f"{addr}: over UDP, {text}", advice, "UDP")
    elif not answer.gossips:
        advice = "open its port for UDP in both directions; gossip requires it"
        yield Verdict(
            Level.WRONG, about, f"{addr}: responds over TCP, but not over UDP", advice, "UDP"
        )
    else:
        yield Verdict(Level.OK, about, f"{addr}: responds")


def _views(statuses: Mapping[NodeId, Status]) -> Iterator[Verdict]:
    """One verdict for each distinct membership view."""
    viewers: dict[frozenset[tuple[NodeId, MemberState]], list[NodeId]] = {}
    for node, status in statuses.items():
        view = frozenset((member.node, member.state) for member in not_left(status.members))
        viewers.setdefault(view, []).append(node)
    for view, nodes in sorted(viewers.items(), key=lambda item: min(item[1])):
        states: dict[str, list[str]] = {}
        for node, state in sorted(view, key=lambda item: item[0]):
            since = _dead_since(node, (statuses[viewer] for viewer in nodes))
            states.setdefault(state.value, []).append(node + since)
        text = "; ".join(f"{names(seen)} {state}" for state, seen in sorted(states.items()))
        text = f"{names(nodes)} {'sees' if len(nodes) == 1 else 'see'} {text}"
        if len(viewers) == 1 and states.keys() == {MemberState.ALIVE.value}:
            yield Verdict(Level.OK, "views", text)
            return
        advice = "check that their processes are running"
        if len(viewers) > 1:
            advice = "check the network between them, and give each node seeds on both sides"
        yield Verdict(Level.WRONG, "views", text, advice)


def _quorum(findings: Findings) -> Iterator[Verdict]:
    """Whether the voters form one cluster that has a leader."""
    statuses = findings.statuses
    replicas = {
        node: status.consensus for node, status in sorted(statuses.items()) if status.consensus
    }
    voters = set(findings.voters).union(*(status.voters for status in statuses.values()))
    if not replicas:
        if voters & findings.nodes:
            text = "unknown, because the voters do not report it"
            yield Verdict(Level.NOTE, "quorum", text, "run `laminar status`, or upgrade them")
        elif voters:
            text = f"no quorum: none of the voters {names(voters)} responds"
            yield Verdict(Level.WRONG, "quorum", text, NO_QUORUM_ADVICE)
        return
    clusters: dict[str, list[NodeId]] = {}
    for node, replica in replicas.items():
        if replica.cluster:
            clusters.setdefault(replica.cluster, []).append(node)
    if len(clusters) > 1:
        text = "; ".join(f"{names(nodes)} in {cluster}" for cluster, nodes in clusters.items())
        advice = (
            "keep the cluster that the last recovery created: stop the other nodes, move their "
            "replica folders aside, and start them again"
        )
        yield Verdict(Level.WRONG, "quorum", f"replicas of different clusters: {text}", advice)
    else:
        yield from _leadership(replicas, findings.nodes)


def _leadership(
    replicas: Mapping[NodeId, ConsensusStatistics], present: set[NodeId]
) -> Iterator[Verdict]:
    best = max(
        replicas.values(), key=lambda replica: (bool(replica.leader), replica.term, replica.leads)
    )
    if best.leader is None:
        views = "; ".join(
            f"{node}: {replica.role}, term {replica.term}, {replica.last_index} log entries"
            for node, replica in replicas.items()
        )
        text = f"no quorum among the voters {names(best.voters)} ({views})"
        yield Verdict(Level.WRONG, "quorum", text, NO_QUORUM_ADVICE)
        return
    text = f"{best.leader} is the leader of the voters {names(best.voters)} in term {best.term}"
    yield Verdict(Level.OK, "quorum", text)
    isolated = {node for node, replica in replicas.items() if replica.has_quorum is False}
    if missing := isolated | ({*best.voters, *best.learners} - present):
        advice = "start or reconnect them, or remove them with `laminar voters remove`"
        yield Verdict(Level.WRONG, "voters", f"not following the leader: {names(missing)}", advice)
    if best.cluster_version < CLUSTER_VERSION:
        yield Verdict(Level.NOTE, "voters", "the upgrade is incomplete", UPGRADE_ADVICE)


def _dead_since(node: NodeId, statuses: Iterable[Status]) -> str:
    members = (member for status in statuses for member in status.members if member.node == node)
    times = [member.gone_at for member in members if member.gone_at is not None]
    return f" (since {datetime.fromtimestamp(min(times), UTC):%Y-%m-%dT%H:%M:%SZ})" if times else ""


def _presence(findings: Findings, expected: int | Collection[str] | None) -> Verdict:
    """Whether the nodes that responded are the expected ones."""
    found = findings.nodes
    advice = "see the errors above"
    text = f"{len(found)} answered" + (f": {names(found)}" if found else "")
    if findings.unprobed:
        text += f"; {findings.unprobed} more addresses were not probed"
    elif expected is None and found:
        text += ". The expected membership is unknown"
        return Verdict(Level.NOTE, "members", text, "pass node ids or a count with --expect")
    elif isinstance(expected, int) and len(found) != expected:
        text += f"; expected: {expected}"
        advice = ABSENT if len(found) < expected else UNEXPECTED_REMEDY
    elif isinstance(expected, Collection) and found != expected:
        missing, unexpected = set(expected) - found, found - set(expected)
        text += f"; missing: {names(missing)}" if missing else ""
        text += f"; not expected: {names(unexpected)}" if unexpected else ""
        advice = ABSENT if missing else UNEXPECTED_REMEDY
    elif found:
        return Verdict(Level.OK, "members", f"{text}, as expected")
    return Verdict(Level.WRONG, "members", text, advice)


def names(nodes: Collection[str | None]) -> str:
    """Format ``nodes`` as a sorted list, truncated to ``NAMED_MAX`` names."""
    listed = sorted(map(str, nodes))
    more = f" and {len(listed) - NAMED_MAX} more" if len(listed) > NAMED_MAX else ""
    return ", ".join(listed[:NAMED_MAX]) + more
