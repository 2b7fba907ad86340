"""The driver of an online key rotation: timers, the key file and the gossip entries."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Final

import anyio
import msgspec

from laminar.cluster.gossip.backup import SharedCore
from laminar.cluster.gossip.key_rotation.rules import KeyRotation, keys_after
from laminar.cluster.gossip.member import Member, MemberState
from laminar.compat.key_messages import ORDER_KEY, REPORT_KEY, Claim, KeyChange, KeyOrder, Stage
from laminar.config import GossipConfig
from laminar.errors import ClosedError, ConfigError, KeyRotationError, NodeIdTakenError
from laminar.model import NodeId
from laminar.security import keyring_file
from laminar.security.keyring import Keyring

SETTLE_INTERVALS: Final = 20
"""Gossip intervals after joining until a node is assumed to know all members."""

GRACE_INTERVALS: Final = 4
"""Gossip intervals for which datagrams with the old key may still be in flight."""

POLLS_PER_INTERVAL: Final = 4

_TIMED_OUT: Final = {
    Stage.INSTALL: "not all members installed key {}, so it is not in use",
    Stage.USE: "not all members use key {}, so no key was removed",
    Stage.REMOVE: "all members use key {}, but not all have removed the old keys",
}


class KeyDriver:
    """Applies the rotations of other nodes and coordinates those started on this one."""

    def __init__(
        self,
        core: SharedCore,
        keyring: Keyring,
        file: str | Path | None,
        config: GossipConfig,
        on_publish: Callable[[], None],
    ) -> None:
        with core as locked:
            self._node = locked.node
        self.keyring = keyring
        self.rotation = KeyRotation(self._node, keyring)
        self._core = core
        self._file = file
        self._config = config
        self._on_publish = on_publish
        self._settled_at = inf
        self._closed = False

    async def run(self) -> None:
        """Apply orders and publish this node's report, until cancelled."""
        interval_s = self._config.interval_s
        try:
            while True:
                if self._settled_at == inf and not self._joining:
                    self._settled_at = anyio.current_time() + SETTLE_INTERVALS * interval_s
                if self.rotation.orders:
                    await self._apply()
                self._publish(REPORT_KEY, self.rotation.report.encode())
                await anyio.sleep(interval_s / (POLLS_PER_INTERVAL if self.rotation.orders else 1))
        finally:
            self._closed = True

    async def coordinate(
        self,
        last: Stage,
        identity: bytes,
        timeout_s: float | None,
        skip_dead: bool,
        *,
        key: bytes | None = None,
        retired: bytes | None = None,
    ) -> KeyChange:
        """Take all members through the stages up to ``last``, each within ``timeout_s``."""
        claim = Claim(self.rotation.highest.number + 1, secrets.randbits(63))
        order = KeyOrder(claim, Stage.INSTALL, identity, key, retired, skip_dead)
        self._check_can_start(order)
        timeout_s = self._config.key_step_timeout_s if timeout_s is None else timeout_s
        try:
            for stage in map(Stage, range(Stage.INSTALL, last + 1)):
                if stage is Stage.REMOVE:
                    await anyio.sleep(GRACE_INTERVALS * self._config.interval_s)
                await self._complete(replace(order, stage=stage), timeout_s)
        finally:
            del self.rotation.orders[self._node]
            self._publish(ORDER_KEY, None)
        present = (node for node, member in self._members().items() if not member.state.gone)
        return KeyChange(identity, tuple(present), self._dead())

    def waits_for(self) -> dict[NodeId, str]:
        """The members that this node's rotation waits for, each with the reason."""
        order = self.rotation.orders.get(self._node)
        if order is None:
            return {}
        lacking = self.rotation.lacking(order, order.stage, self._members())
        if lacking or self._settled:
            return lacking
        return {self._node: "it has just joined and may not know all members yet"}

    async def _complete(self, order: KeyOrder, timeout_s: float) -> None:
        self.rotation.orders[self._node] = order
        self._publish(ORDER_KEY, msgspec.json.encode(order).decode())
        deadline = anyio.current_time() + timeout_s
        while lacking := self.waits_for():
            if anyio.current_time() >= deadline:
                what = _TIMED_OUT[order.stage].format(order.identity.hex())
                raise KeyRotationError(what, lacking)
            await anyio.sleep(self._config.interval_s / POLLS_PER_INTERVAL)
            self._check_running()
            if self.rotation.highest > order.claim:
                raise KeyRotationError("another node started a later key rotation", {})

    async def _apply(self) -> None:
        try:
            keys = self.rotation.next_keys(self._members(), settled=self._settled)
            if keys is None:
                return
            # The file changes first: neither a restart nor a reload may undo a reported stage.
            if self._file is not None:
                await anyio.to_thread.run_sync(keyring_file.save, self._file, keys)
            self.rotation.applied(keys)
        except ConfigError as error:
            self.rotation.failed(error)

    def _check_can_start(self, order: KeyOrder) -> None:
        self._check_running()
        keys_after(self.keyring, order, Stage.INSTALL)
        if self._node in self.rotation.orders:
            raise ConfigError(
                "a key rotation is already in progress on this node; wait until it has finished"
            )
        if self._joining:
            raise ConfigError(
                "this node has not discovered any peer yet: a new key would isolate it"
            )
        if not order.skip_dead and (dead := self._dead()):
            raise KeyRotationError(
                "nothing was changed: start the dead members, or skip them and copy the new key "
                "file to them",
                dict.fromkeys(dead, "it is dead"),
            )

    def _check_running(self) -> None:
        with self._core as core:
            if core.error is not None:
                raise NodeIdTakenError(str(core.error))
        if self._closed:
            raise ClosedError("cannot change keys: this GossipAgent is closed")

    @property
    def _settled(self) -> bool:
        return anyio.current_time() >= self._settled_at

    @property
    def _joining(self) -> bool:
        return self._members()[self._node].state is MemberState.JOINING

    def _members(self) -> dict[NodeId, Member]:
        with self._core as core:
            return core.members()

    def _dead(self) -> tuple[NodeId, ...]:
        return tuple(
            node for node, member in self._members().items() if member.state is MemberState.DEAD
        )

    def _publish(self, key: str, value: str | None) -> None:
        with self._core as core:
            # Small datagrams may have no room for it; a rotation then times out without harm.
            fits = value is None or len(key) + len(value) <= core.entry_bytes_max
            core.announce(key, value if fits else None, self._core.now())
        self._on_publish()
