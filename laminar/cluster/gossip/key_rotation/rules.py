"""The rules of an online key rotation. Pure; see ``docs/design/gossip-security.md``.

Invariant: every member that a node knows has that node's primary key. A node applies a stage only
after all of them have reported the previous one, and only for the highest claim that it has seen.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from laminar.cluster.gossip.member import Member, MemberState
from laminar.cluster.kv import KvEvent
from laminar.compat.key_messages import ORDER_KEY, REPORT_KEY, Claim, KeyOrder, KeyReport, Stage
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.security.keyring import Keyring, key_id

ERROR_LENGTH_MAX: Final = 200
"""Keeps a report within one datagram."""


class KeyRotation:
    """One node's view of all orders and reports, and its own progress."""

    def __init__(self, node: NodeId, keyring: Keyring) -> None:
        self.orders: dict[NodeId, KeyOrder] = {}
        self.drops = 0
        """Entries that could not be decoded."""
        self._node = node
        self._keyring = keyring
        self._reports: dict[NodeId, KeyReport] = {}
        self._claim, self._stage, self._error = Claim(0, 0), Stage.NONE, ""

    @property
    def report(self) -> KeyReport:
        """This node's report."""
        ids = self._keyring.ids
        return KeyReport(self._claim, self._stage, ids[0], ids, self._error)

    @property
    def reports(self) -> dict[NodeId, KeyReport]:
        """The reports of all nodes."""
        return {self._node: self.report, **self._reports}

    @property
    def highest(self) -> Claim:
        """The claim of the latest known rotation."""
        ordered = [order.claim for order in self.orders.values()]
        return max(ordered + [report.claim for report in self.reports.values()])

    def on_event(self, event: KvEvent) -> None:
        """Record another node's order or report. An invalid one counts as absent."""
        if event.node == self._node:
            return
        try:
            if event.key == ORDER_KEY:
                self.orders.pop(event.node, None)
                if event.value is not None:
                    self.orders[event.node] = msgspec.json.decode(event.value, type=KeyOrder)
            elif event.key == REPORT_KEY:
                self._reports.pop(event.node, None)
                if event.value is not None:
                    self._reports[event.node] = msgspec.json.decode(event.value, type=KeyReport)
        except (msgspec.DecodeError, RecursionError):
            self.drops += 1

    def next_keys(self, members: Mapping[NodeId, Member], *, settled: bool) -> Keyring | None:
        """The keys after the next stage, if one is due. Save them, then call :meth:`applied`.

        A node that is not ``settled`` may not know all members, so it only installs keys. Raises
        :class:`~laminar.errors.ConfigError` if the order cannot be applied to this keyring.
        """
        highest = self.highest
        order = next(
            (candidate for candidate in self.orders.values() if candidate.claim == highest), None
        )
        if order is None:
            return None
        if order.claim != self._claim:
            self._claim, self._stage, self._error = order.claim, Stage.NONE, ""
        if self._stage >= order.stage:
            return None
        if self._stage and (not settled or self.lacking(order, self._stage, members)):
            return None
        return keys_after(self._keyring, order, Stage(self._stage + 1))

    def applied(self, saved: Keyring) -> None:
        """Complete the stage whose keys are now durable."""
        self._keyring.replace(saved.keys)
        self._stage, self._error = Stage(self._stage + 1), ""

    def failed(self, error: ConfigError) -> None:
        """Report why the next stage could not be applied."""
        self._error = ascii(str(error))[1:-1][:ERROR_LENGTH_MAX]

    def lacking(
        self, order: KeyOrder, stage: Stage, members: Mapping[NodeId, Member]
    ) -> dict[NodeId, str]:
        """The members that have not reported ``stage``, each with the reason."""
        exempt = {MemberState.LEFT, MemberState.DEAD} if order.skip_dead else {MemberState.LEFT}
        reports, lacking = self.reports, {}
        for node, member in members.items():
            if member.state in exempt:
                continue
            report = reports.get(node)
            if report is None:
                lacking[node] = "no key report (requires Laminar 0.2 or later)"
            elif report.claim != order.claim:
                lacking[node] = f"has not seen the change ({member.state.value})"
            elif report.stage < stage:
                lacking[node] = report.trouble or f"in progress ({member.state.value})"
        return lacking


def keys_after(keyring: Keyring, order: KeyOrder, stage: Stage) -> Keyring:
    """A copy of ``keyring`` with ``stage`` of ``order`` applied."""
    key = keyring.key(order.identity) or order.key
    if key is None or key_id(key) != order.identity:
        raise ConfigError(f"no key {order.identity.hex()} in the keyring; install it first")
    if stage is Stage.INSTALL:
        return Keyring(list(dict.fromkeys([*keyring.keys, key])))
    others = [other for other in keyring.keys if other != key]
    if stage is Stage.REMOVE:
        others = [other for other in others if order.retired not in (None, key_id(other))]
    return Keyring([key, *others])
