"""The gossip entries of an online key rotation, as JSON."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

ORDER_KEY: Final = "gossip:keys:order"
REPORT_KEY: Final = "gossip:keys"


class Stage(IntEnum):
    """The steps of a rotation: accept the new key, encrypt with it, remove the others."""

    NONE = 0
    INSTALL = 1
    USE = 2
    REMOVE = 3


class Claim(NamedTuple):
    """Identifies a rotation. The highest one wins; the random ``tag`` breaks ties."""

    number: int
    tag: int


@dataclass(frozen=True, slots=True)
class KeyOrder:
    """A coordinator's request that all members advance to ``stage``."""

    claim: Claim
    stage: Stage
    identity: bytes
    key: bytes | None = field(repr=False)
    """``None`` if the members must have it already."""
    retired: bytes | None
    """The id of the key to remove; ``None`` removes all others."""
    skip_dead: bool


@dataclass(frozen=True, slots=True)
class KeyReport:
    """The ids of a node's keys, and the last rotation stage that it has saved."""

    claim: Claim
    stage: Stage
    primary: bytes
    ids: tuple[bytes, ...]
    trouble: str = ""
    """The error that prevents the next stage, if any."""

    def encode(self) -> str:
        """The value of the gossip entry."""
        return msgspec.json.encode(self).decode()


@dataclass(frozen=True, slots=True)
class KeyChange:
    """The result of a key rotation."""

    identity: bytes
    """The id of the key that was installed or is now in use."""
    members: tuple[str, ...]
    """The members that applied the change, including this node."""
    skipped: tuple[str, ...]
    """Dead members that were skipped. They need the new key file before they restart."""
