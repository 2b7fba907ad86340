"""The deprecated key rotation methods of :class:`~laminar.GossipAgent`."""

from __future__ import annotations

import secrets
from typing import Final

from laminar.cluster.gossip.key_rotation.driver import KeyDriver
from laminar.compat.key_messages import KeyChange, KeyReport, Stage
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.security.keyring import Keyring, as_key_id
from laminar.support.deprecation import deprecated

ADVICE: Final = "edit the key file with `laminar keys add`, `use` and `remove`; nodes reload it"
_REPORTS_ADVICE: Final = "scan the KV for `node:keys`"


class KeyMethods:
    """Changes the keys of all members through gossip."""

    key_driver: KeyDriver | None = None
    """Internal; exists while an agent with a keyring runs."""

    async def rotate_key(
        self,
        new_key: bytes | None = None,
        *,
        timeout_s: float | None = None,
        skip_dead: bool = False,
    ) -> KeyChange:
        """Deprecated. Make ``new_key``, by default a random one, the only key of all members.

        Each of the three steps may take ``timeout_s``. Dead members prevent the rotation unless
        ``skip_dead`` is set. The new key is encrypted with the old one in transit, so this does
        not fix a leak.

        Raises :class:`~laminar.errors.KeyRotationError` if a step times out, and
        :class:`~laminar.errors.ConfigError` if the key is invalid or a rotation is in progress.
        """
        driver = self._driver_for("rotate_key")
        key = secrets.token_bytes(KEY_BYTES_TYPICAL) if new_key is None else new_key
        (identity,) = Keyring([key]).ids
        return await driver.coordinate(Stage.REMOVE, identity, timeout_s, skip_dead, key=key)

    async def install_key(
        self, key: bytes, *, timeout_s: float | None = None, skip_dead: bool = False
    ) -> KeyChange:
        """Deprecated. Make all members accept ``key``; see :meth:`rotate_key`."""
        driver = self._driver_for("install_key")
        (identity,) = Keyring([key]).ids
        return await driver.coordinate(Stage.INSTALL, identity, timeout_s, skip_dead, key=key)

    async def use_key(
        self, identity: bytes, *, timeout_s: float | None = None, skip_dead: bool = False
    ) -> KeyChange:
        """Deprecated. Make all members encrypt with an installed key; see :meth:`rotate_key`."""
        driver = self._driver_for("use_key")
        return await driver.coordinate(Stage.USE, as_key_id(identity), timeout_s, skip_dead)

    async def remove_key(
        self, identity: bytes, *, timeout_s: float | None = None, skip_dead: bool = False
    ) -> KeyChange:
        """Deprecated. Make all members use this node's primary key and remove ``identity``."""
        driver = self._driver_for("remove_key")
        primary = driver.keyring.ids[0]
        if identity == primary:
            raise ConfigError(f"key {identity.hex()} is in use; use another one before removing it")
        return await driver.coordinate(
            Stage.REMOVE, primary, timeout_s, skip_dead, retired=as_key_id(identity)
        )

    def key_reports(self) -> dict[NodeId, KeyReport]:
        """Deprecated. The key ids that each node has reported."""
        deprecated("GossipAgent.key_reports", _REPORTS_ADVICE)
        return {} if self.key_driver is None else self.key_driver.rotation.reports

    def key_change_waits_for(self) -> dict[NodeId, str]:
        """Deprecated. The members that this node's rotation waits for, each with the reason."""
        deprecated("GossipAgent.key_change_waits_for", _REPORTS_ADVICE)
        return {} if self.key_driver is None else self.key_driver.waits_for()

    def _driver_for(self, method: str) -> KeyDriver:
        deprecated(f"GossipAgent.{method}", ADVICE)
        return require(self.key_driver)


def require(driver: KeyDriver | None) -> KeyDriver:
    """Raise :class:`~laminar.errors.ConfigError` if there is no driver."""
    if driver is None:
        raise ConfigError("there are no keys to change: start the nodes with a keyring")
    return driver
