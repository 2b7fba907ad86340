"""Key reload: a node's keyring follows its file, and the node publishes which keys it has."""

from __future__ import annotations

import logging
from typing import Final

import anyio

from laminar.cluster.kv import ClusterKv
from laminar.errors import LaminarError, NodeIdTakenError
from laminar.net.stream import Network
from laminar.node.config import NodeConfig
from laminar.security import keyring_file
from laminar.security.keyring import Keyring
from laminar.security.user_key import UserKeyring
from laminar.support.reloading import Reloadable, ReloadStatistics
from laminar.wire.credentials import keyring_of

KEYS_KEY: Final = "node:keys"
"""The KV key that holds a node's key ids, primary key first."""

POLL_INTERVAL_S: Final = 1.0

logger: Final = logging.getLogger(__name__)


class NodeKeys:
    """The keyring shared by gossip and data, so that a key is replaced for both at once."""

    def __init__(self, config: NodeConfig, network: Network | None = None) -> None:
        """Raises :class:`~laminar.errors.ConfigError` if the file is not a valid keyring."""
        self._file: Reloadable[Keyring] | None = None
        from_file = None
        if (path := config.keys_file) is not None:
            self._file = Reloadable([path], lambda: keyring_file.load(path))
            from_file = Keyring(self._file.value.keys)
        self.ring = keyring_of(config.shuffle, from_file, network)
        """``None`` with certificates alone, and with ``allow_unauthenticated``."""

    def statistics(self) -> ReloadStatistics | None:
        """The reload counters of the key file, if there is one."""
        return None if self._file is None else self._file.statistics()

    def refresh(self) -> None:
        """Reload the file if it has changed."""
        if self.ring is not None and self._file is not None and self._file.refresh():
            self.ring.replace(self._file.value.keys)
            logger.info("the keys have changed: %r", self.ring)

    async def follow(self, kv: ClusterKv) -> None:
        """Reload the file when it changes and publish the key ids in ``kv``, until cancelled."""
        if self.ring is None or isinstance(self.ring, UserKeyring):
            return
        published = last_error = ""
        while True:
            self.refresh()
            ids = " ".join(identity.hex() for identity in self.ring.ids)
            if ids != published:
                try:
                    await kv.write(KEYS_KEY, ids)
                    published = ids
                except NodeIdTakenError:
                    return  # the node itself reports this
                except LaminarError as error:  # retried at the next poll
                    if str(error) != last_error:
                        last_error = str(error)
                        logger.warning("cannot publish this node's key ids: %s", last_error)
            if self._file is None and published:
                return
            await anyio.sleep(POLL_INTERVAL_S)
