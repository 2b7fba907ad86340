"""The cluster's key-value store, as every node sees it.

Its guarantees are deliberately weak, so that gossip can implement them:

- A node writes and deletes keys in its *own slot* only; every node can read every slot.
- A node sees its own writes immediately and those of other nodes eventually, each slot's keys
  possibly out of order.
- There is no compare-and-swap; that requires a different interface.

``laminar.testing.kv.check_kv`` is this contract as a test suite.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol

from laminar.errors import ConfigError
from laminar.model import NodeId

SHUFFLE_ADDR_KEY = "shuffle:addr"
"""The key under which a receiver publishes the address it listens on, as ``host:port``."""

KEY_LENGTH_MAX = 256
"""Characters in a key."""

VALUE_BYTES_MAX = 64 * 1024
"""Bytes in a value, as UTF-8."""


@dataclass(frozen=True, slots=True)
class KvEvent:
    """The current value of a node's key; ``value`` is ``None`` after a deletion."""

    node: NodeId
    key: str
    value: str | None


class ClusterKv(Protocol):
    """One node's handle on the cluster's key-value store."""

    @property
    def local_node(self) -> NodeId:
        """The node whose keys :meth:`write` and :meth:`delete` change."""

    @property
    def value_bytes_max(self) -> int:
        """Maximum value size that :meth:`write` accepts for any key, in bytes of UTF-8.

        At most ``VALUE_BYTES_MAX``.
        """

    async def write(self, key: str, value: str) -> None:
        """Set this node's ``key``.

        Raises :class:`~laminar.errors.ConfigError` when the key or the value fails
        :func:`check_key` or :func:`check_value`, or is too large for this store; nothing is written
        then.
        """

    async def delete(self, key: str) -> None:
        """Delete this node's ``key``; does nothing if it is absent."""

    async def read_from(self, node: str, key: str) -> str | None:
        """Return the value of ``key`` on ``node``, or ``None`` if either is unknown."""

    async def scan(self, prefix: str = "") -> dict[NodeId, dict[str, str]]:
        """Return a copy of all keys that start with ``prefix``, by node.

        Nodes without such a key are left out.
        """

    def watch(self, prefix: str = "") -> AbstractAsyncContextManager[AsyncIterator[KvEvent]]:
        """Watch the keys that start with ``prefix``, on every node.

        The iterator yields the current entries, then changes and deletions, indefinitely. Updates
        are coalesced: a slow reader gets each key's latest state, so memory is bounded by the
        number of keys. Outside its ``async with`` block, it raises
        :class:`~laminar.errors.ClosedError`.
        """


def check_key(key: str) -> str:
    """Return ``key`` if it is a string of 1 to ``KEY_LENGTH_MAX`` characters.

    Raises :class:`~laminar.errors.ConfigError` otherwise.
    """
    if not isinstance(key, str):
        raise ConfigError(f"a KV key must be a string, not {type(key).__name__}: {key!r}")
    if not 1 <= len(key) <= KEY_LENGTH_MAX:
        raise ConfigError(
            f"a KV key must have 1 to {KEY_LENGTH_MAX} characters, got {len(key)}: {key[:32]!r}"
        )
    _utf8_length(key, f"the KV key {key!r}")
    return key


def check_value(key: str, value: str) -> str:
    """Return ``value`` if it is a string of at most ``VALUE_BYTES_MAX`` bytes of UTF-8.

    Raises :class:`~laminar.errors.ConfigError`, naming ``key``, otherwise.
    """
    if not isinstance(value, str):
        raise ConfigError(
            f"the value of KV key {key!r} must be a string, got {type(value).__name__}"
        )
    length = _utf8_length(value, f"the value of KV key {key!r}")
    if length > VALUE_BYTES_MAX:
        raise ConfigError(
            f"the value of KV key {key!r} has {length} bytes; the limit is {VALUE_BYTES_MAX}"
        )
    return value


def _utf8_length(text: str, what: str) -> int:
    try:
        return len(text.encode())
    except UnicodeEncodeError as error:
        raise ConfigError(f"{what} cannot be encoded as UTF-8: {error.reason}") from error
