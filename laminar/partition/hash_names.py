"""The names of the hash functions. Imports neither Arrow nor numpy."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias, get_args

from laminar.errors import ConfigError

HashName: TypeAlias = Literal["laminar", "spark", "iceberg"]

HASH_NAMES: Final[tuple[HashName, ...]] = get_args(HashName)

PERMUTATION_VERSION: Final = 1
"""The version of the order that a seed gives; see :mod:`.permutation`."""


def check_hash(name: str, key: Sequence[str | int]) -> None:
    """Raise :class:`ConfigError` unless the hash exists and accepts this many key columns."""
    if name not in HASH_NAMES:
        raise ConfigError(f"the hash must be one of {', '.join(HASH_NAMES)}, got {name!r}")
    if name == "iceberg" and len(key) != 1:
        raise ConfigError(f"Iceberg buckets by exactly one column, got {', '.join(map(str, key))}")
