"""Gossip message types, as plain values.

The annotations constrain untrusted input; :mod:`.codec` enforces them.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Final, NamedTuple, TypeAlias

from msgspec import Meta, Struct

from laminar.cluster.kv import KEY_LENGTH_MAX
from laminar.model import NODE_ID_LENGTH_MAX, Incarnation, NodeId

VERSION: Final = 3
NUMBER_MAX: Final = 2**63 - 1
"""Upper bound of incarnations, heartbeats and versions."""
TTL_MS_MAX: Final = 2**53
TAG_BYTES: Final = 8
"""Size of the tag in :class:`Heartbeats`."""

Name: TypeAlias = Annotated[NodeId, Meta(pattern=rf"^[!-~]{{1,{NODE_ID_LENGTH_MAX}}}\Z")]
Number: TypeAlias = Annotated[int, Meta(ge=0, le=NUMBER_MAX)]
IncarnationField: TypeAlias = Annotated[Incarnation, Meta(ge=0, le=NUMBER_MAX)]


class Kind(IntEnum):
    """Message kinds: the steps of an exchange, and the push. The last step gets no reply."""

    SYN = 1
    """Opens an exchange: the sender's heartbeats, and digests if the views may differ."""
    SYN_ACK = 2
    """Confirms equal views, or carries deltas, requests for deltas and some digests."""
    ACK = 3
    """Deltas that the peer lacks, and digests that request what the sender still lacks."""
    DELTA = 4
    """The remaining deltas that the peer lacks."""
    PUSH = 5
    """Unsolicited updates. Answered like a SYN if something is missing, otherwise not at all."""


class Digest(NamedTuple):
    """The version of one replica of a node's keys."""

    node: Name
    incarnation: IncarnationField
    heartbeat: Number
    max_version: Number
    """The replica has all changes up to this version."""
    gc_version: Number
    """Tombstones up to this version have been garbage-collected."""


class Item(NamedTuple):
    """One key of a node on the wire."""

    key: Annotated[str, Meta(min_length=1, max_length=KEY_LENGTH_MAX)]
    version: Number
    value: str | None
    """``None``: deleted."""
    ttl_ms: Annotated[int, Meta(ge=0, le=TTL_MS_MAX)] | None = None
    """Remaining time to live; ``None`` if the key does not expire."""

    @property
    def size_bytes(self) -> int:
        """Bytes of key and value, as UTF-8."""
        return len(self.key.encode()) + len((self.value or "").encode())


class Delta(NamedTuple):
    """Exactly the changes of a node with ``start < version <= end``."""

    node: Name
    incarnation: IncarnationField
    start: Number
    end: Number
    gc_version: Number
    """The ``gc_version`` of the source replica."""
    items: Sequence[Item]
    """In ascending order of versions."""

    @property
    def size_bytes(self) -> int:
        """Bytes of its keys and values, as UTF-8."""
        return sum(item.size_bytes for item in self.items)

    @property
    def item_bytes_max(self) -> int:
        """Bytes of the largest key and its value."""
        return max((item.size_bytes for item in self.items), default=0)

    def split(self, count: int) -> tuple[Delta, Delta]:
        """Split into the first ``count`` items and the rest."""
        end = self.items[count - 1].version if count else self.start
        return (
            self._replace(end=end, items=self.items[:count]),
            self._replace(start=end, items=self.items[count:]),
        )


class Forgotten(NamedTuple):
    """Notifies a node that it was declared dead and forgotten; it needs a newer incarnation."""

    node: Name
    incarnation: IncarnationField


class Heartbeats(NamedTuple):
    """The heartbeats of a view's nodes, half a byte each; see :mod:`.heartbeat_digest`."""

    start: Number
    """Index of the first node in the view's order."""
    low: bytes
    """The low four bits of each heartbeat, two per byte."""
    tag: Annotated[bytes, Meta(min_length=TAG_BYTES, max_length=TAG_BYTES)]
    """A hash of the view and of the full heartbeats."""


class Hint(NamedTuple):
    """Reports that a node did not answer the sender. Each receiver pings it and decides itself."""

    node: Name
    incarnation: IncarnationField
    heartbeat: Number
    """The highest heartbeat known to the sender."""


class Message(
    Struct,
    tag_field="v",
    tag=VERSION,
    rename={
        "kind": "k",
        "digests": "d",
        "deltas": "u",
        "forgotten": "g",
        "hints": "s",
        "heartbeats": "b",
    },
):
    """One datagram. Its first digest is the sender's own.

    That digest may be omitted if the message has the heartbeats of the whole view.
    """

    kind: Kind
    digests: list[Digest] = []
    deltas: list[Delta] = []
    forgotten: list[Forgotten] = []
    hints: list[Hint] = []
    heartbeats: Heartbeats | None = None

    @property
    def nodes(self) -> set[NodeId]:
        """The nodes that have a digest or a delta in the message."""
        return {digest.node for digest in self.digests} | {delta.node for delta in self.deltas}
