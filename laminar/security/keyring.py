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
from laminar.support.deprecation import deprecated

KEY_ID_BYTES: Final = 8


def key_id(key: bytes) -> bytes:
    """The public id of a key, also sent on the wire; it does not reveal the key."""
    return hmac.digest(key, b"laminar key id", "sha256")[:KEY_ID_BYTES]


class _Primary(tuple[bytes, bytes]):
    """An id and its key. Release 5d7eed5 returned only the id, so this also stands in for it."""

    __slots__ = ()
    __hash__ = tuple.__hash__

    def __repr__(self) -> str:
        return f"({self[0]!r}, <key>)"

    def __eq__(self, other: object) -> bool:
        return as_key_id(self) == other if isinstance(other, bytes) else super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def hex(self) -> str:
        return as_key_id(self).hex()


def as_key_id(identity: bytes | _Primary) -> bytes:
    """Accept :attr:`Keyring.primary` in place of its id."""
    if not isinstance(identity, _Primary):
        return identity
    deprecated("Keyring.primary as a key id", "use Keyring.ids[0]")
    return identity[0]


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
        return _Primary(next(iter(self._keys.items())))

    def key(self, identity: bytes) -> bytes | None:
        """Return the key with this id, ``None`` when the ring does not have it."""
        return self._keys.get(as_key_id(identity))

    @property
    def primary_key(self) -> bytes:
        """Deprecated. The key that encrypts."""
        deprecated("Keyring.primary_key", "use Keyring.keys[0]")
        return self.keys[0]

    def install(self, key: bytes) -> bytes:
        """Deprecated. Accept ``key`` too, and return its id."""
        deprecated("Keyring.install", "use Keyring.replace")
        self.replace(self.keys if key in self.keys else (*self.keys, key))
        return key_id(key)

    def use(self, identity: bytes) -> None:
        """Deprecated. Make an installed key the primary."""
        deprecated("Keyring.use", "use Keyring.replace")
        identity = as_key_id(identity)
        others = self._without(identity)
        self.replace([self._keys[identity], *others])

    def remove(self, identity: bytes) -> None:
        """Deprecated. Remove an installed key other than the primary."""
        deprecated("Keyring.remove", "use Keyring.replace")
        if identity == self.ids[0]:
            raise ConfigError(f"key {identity.hex()} is in use; use another one before removing it")
        self.replace(self._without(as_key_id(identity)))

    def _without(self, identity: bytes) -> list[bytes]:
        if identity not in self._keys:
            raise ConfigError(f"no key {identity.hex()} in the keyring; install it first")
        return [key for other, key in self._keys.items() if other != identity]
