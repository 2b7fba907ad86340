"""Validation of writes to a node's own slot."""

from __future__ import annotations

from laminar.cluster.gossip.slot import RESERVED_PREFIX, Slot
from laminar.cluster.kv import KEY_LENGTH_MAX, check_key, check_value
from laminar.config import GossipConfig
from laminar.errors import ConfigError


def check_writable(key: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if ``key`` is reserved for gossip."""
    if key.startswith(RESERVED_PREFIX):
        raise ConfigError(f"KV keys that begin with {RESERVED_PREFIX!r} are reserved: {key!r}")


def check_capacity(
    own: Slot, key: str, value: str, ttl_s: float | None, entry_bytes_max: int, config: GossipConfig
) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless this may be written into ``own``.

    It must be valid, fit a datagram (``entry_bytes_max`` for key and value), and fit the slot.
    """
    check_value(check_key(key), value)
    check_writable(key)
    if ttl_s is not None and not 0 < ttl_s < 2**32:
        raise ConfigError(f"the TTL must be greater than 0 s, got {ttl_s!r} for {key!r}")
    size = len(key.encode()) + len(value.encode())
    if size > entry_bytes_max or len(key.encode()) > KEY_LENGTH_MAX:
        raise ConfigError(
            f"the KV key {key[:64]!r} and its value have {size} bytes; a gossip entry must fit in "
            f"one datagram: at most {entry_bytes_max} bytes in total, and {KEY_LENGTH_MAX} for "
            "the key. Publish a reference to the value instead"
        )
    old = own.keys.entry(key)
    if old is None and len(own.keys) >= config.keys_max:
        raise ConfigError(
            f"cannot add the KV key {key!r}: this node has {len(own.keys)} of at most "
            f"{config.keys_max} keys (keys_max), including tombstones"
        )
    replaced = 0 if old is None else len(key.encode()) + len((old.value or "").encode())
    if own.keys.size_bytes - replaced + size > config.slot_bytes_max:
        raise ConfigError(
            f"cannot add the KV key {key!r}: this node's keys have {own.keys.size_bytes} of at "
            f"most {config.slot_bytes_max} bytes (slot_bytes_max)"
        )
