"""Validation helpers and constants shared by all settings."""

from __future__ import annotations

from dataclasses import fields
from itertools import pairwise
from typing import TYPE_CHECKING, Literal

from laminar.errors import ConfigError
from laminar.support.paths import user_path

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB
CHANNELS_MAX = 1024
ABORTED_CHECKPOINTS_MAX = 1024
"""Maximum aborted checkpoints that an aligner tracks individually before it sees a newer one."""

CHECKPOINTS_AHEAD_MAX = 16
"""Maximum lead of an in-flight checkpoint id over the last recorded one.

A new coordinator skips this many ids, so that none is reused.
"""

WORKERS_MAX = 256
"""Maximum for a job's default worker count, and for the workers of a streaming job."""

KEYS_MAX = 8
KEY_BYTES_MIN = 16
KEY_BYTES_MAX = 64
KEY_BYTES_TYPICAL = 32
"""The size of generated keys."""

KEYRING_FILE_BYTES_MAX = 16 * KIB

ADMIN_ADDR = "127.0.0.1:7947"
"""The default address of a node's admin server."""

Compression = Literal["lz4", "zstd"]

WireCompression = Literal["auto", "lz4", "zstd"]

Validation = Literal["full", "layout"]

_LIMITS = ("_bytes", "_max", "_s", "_threshold")
"""Name suffixes of the numeric settings."""


def check_keys(keys: object) -> None:
    """Raise :class:`~laminar.errors.ConfigError` for invalid keys, without revealing them."""
    if not isinstance(keys, tuple) or not all(type(key) is bytes for key in keys):
        raise ConfigError("keys must be a tuple of bytes, even for one key: (key,)")
    if len(keys) > KEYS_MAX:
        raise ConfigError(f"at most {KEYS_MAX} keys are valid at once, got {len(keys)}")
    if len(set(keys)) < len(keys):
        raise ConfigError("keys contains the same key twice")
    for key in keys:
        if not KEY_BYTES_MIN <= len(key) <= KEY_BYTES_MAX:
            raise ConfigError(
                f"a key must have {KEY_BYTES_MIN} to {KEY_BYTES_MAX} random bytes, got "
                f"{len(key)}; create one with `laminar keys new` or secrets.token_bytes(32)"
            )


def check_positive(config: DataclassInstance) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless all limits are greater than 0."""
    for limit in fields(config):
        value = getattr(config, limit.name)
        if value is None and limit.default is None:
            continue
        if not limit.name.endswith(_LIMITS):
            continue
        if not value > 0:  # also rejects NaN
            raise ConfigError(f"{limit.name} must be greater than 0, got {value!r}")


def check_at_most(config: DataclassInstance, name: str, most: int, reason: str = "") -> None:
    """Raise :class:`~laminar.errors.ConfigError` if the setting ``name`` exceeds ``most``."""
    if (value := getattr(config, name)) > most:
        raise ConfigError(f"{name} must be at most {most} {reason}".rstrip() + f", got {value}")


def expand_paths(config: DataclassInstance, *names: str) -> None:
    """Make the settings ``names``, which are paths or None, absolute."""
    for name in names:
        if path := getattr(config, name):
            object.__setattr__(config, name, user_path(path, name))


def check_order(config: DataclassInstance, *names: str) -> None:
    """Raise :class:`~laminar.errors.ConfigError` unless the limits grow in this order."""
    for smaller, larger in pairwise(names):
        if getattr(config, smaller) > getattr(config, larger):
            raise ConfigError(
                f"{smaller} ({getattr(config, smaller)}) must not exceed "
                f"{larger} ({getattr(config, larger)})"
            )
