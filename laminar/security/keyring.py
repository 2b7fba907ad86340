"""Keyring: the keys that the nodes of a cluster share, several of them valid at once.

Invariant: the first key, the *primary*, encrypts; every key in the ring decrypts. So a key is
rotated without losing a datagram or a connection when all nodes have ``(old, new)``, then
``(new, old)``, then ``(new,)``.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from typing import Final

from laminar.config import check_keys
from laminar.errors import ConfigError

KEY_ID_BYTES: Final = 8


def key_id(key: bytes) -> bytes:
    """The public id of a key, also sent on the wire; it does not reveal the key."""
    return hmac.digest(key, b"laminar key id", "sha256")[:KEY_ID_BYTES]


class Keyring:
    """Shared keys, indexed by id. Its ``repr`` never includes a key.

    A gossip agent, a sender and a receiver can share one keyring. Changes apply to new datagrams
    and connections; existing connections stay open.
    """

    def __init__(self, keys: Sequence[bytes]) -> None:
        """Hold ``keys``; see :meth:`replace`."""
        self._keys: dict[bytes, bytes] = {}
        self.replace(keys)

    def __repr__(self) -> str:
        """The ids only."""
        return f"Keyring({[identity.hex() for identity in self._keys]})"

    def replace(self, keys: Sequence[bytes]) -> None:
        """Replace all keys; the first becomes the primary.

        Raises :class:`~laminar.errors.ConfigError`, and changes nothing, if ``keys`` is empty or
        has an invalid key.
        """
        if not keys:
            raise ConfigError("a keyring needs at least one key")
        check_keys(tuple(keys))
        self._keys = {key_id(key): key for key in keys}

    @property
    def ids(self) -> tuple[bytes, ...]:
        """The ids of all keys, the primary's first."""
        return tuple(self._keys)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys, primary first."""
        return tuple(self._keys.values())

    @property
    def primary(self) -> tuple[bytes, bytes]:
        """The id and value of the key that encrypts."""
        return next(iter(self._keys.items()))

    def key(self, identity: bytes) -> bytes | None:
        """Return the key with this id, ``None`` when the ring does not have it."""
        return self._keys.get(identity)
