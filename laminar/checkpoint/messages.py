"""Messages between the coordinator of a job and its nodes, and their codec.

Invariant: each message says all that its sender has to say, so the newest one is enough. Whatever
is lost, repeated or late does no harm: both sides send again until they hear what they wait for.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final, TypeAlias

import msgspec

from laminar.errors import ProtocolError
from laminar.model import CheckpointId, Epoch, NodeId
from laminar.state.snapshot import NodeSnapshot


class Failure(msgspec.Struct, frozen=True):
    """Why a node has left an epoch before its end."""

    reason: str
    fatal: bool
    """Whether trying again is of no use: the user's function or the store has failed."""
    damaged: bool = False
    """Whether the checkpoint that it was to go on from cannot be read."""


class Report(msgspec.Struct, frozen=True, tag="report", kw_only=True):
    """What a node has done. It goes to the coordinator, and in short to all others."""

    life: str = ""
    """One life of the job on this node."""
    number: int = 0
    """Grows with each change."""
    follows: NodeId | None = None
    """Who coordinates, as this node sees it; ``None`` when this node leaves the job."""
    newest: Epoch = Epoch(0)
    """The newest epoch that it has heard of,"""
    owner: NodeId | None = None
    """and who began it."""
    epoch: Epoch = Epoch(0)
    """The epoch that it is in, or was in last; 0 for none."""
    ready: bool = False
    """Whether it can take part in checkpoints."""
    sinks: tuple[str, ...] = ()
    """Those that commit with the checkpoints, sorted; the same on all nodes."""
    drained: bool = False
    """Whether its sources were read to their end."""
    saved: Mapping[CheckpointId, NodeSnapshot] = {}
    """Its part of checkpoints that it does not know to be decided."""
    done: bool = False
    """Whether it has taken part until the end."""
    failure: Failure | None = None
    joins: bool = False
    """Whether its own node list includes it, which is a request to take part."""


class Orders(msgspec.Struct, frozen=True, tag="orders", kw_only=True):
    """What the coordinator wants of the nodes of an epoch."""

    number: int = 0
    """Grows with each change."""
    epoch: Epoch
    nodes: tuple[NodeId, ...] = ()
    """Who takes part in it; others who hear this wait for the next one."""
    begun: tuple[CheckpointId, ...] = ()
    """Checkpoints that are under way, ascending."""
    last: bool = False
    """Whether the newest of them is the last one of the job."""
    overtakes: CheckpointId = CheckpointId(0)
    """The newest checkpoint whose barriers are to overtake the rows before them."""
    committed: CheckpointId = CheckpointId(0)
    """The newest checkpoint that is decided."""
    over: bool = False
    """Whether the job is over;"""
    failure: str = ""
    """and why, if not because it is finished."""


Message: TypeAlias = Report | Orders

_HEADER: Final = struct.Struct("!BHH")
"""Version, number of the part, number of parts."""
_VERSION: Final = 1
_PART_BYTES: Final = 128 * 1024
"""The bus has a limit for a message; a job with many splits has more to say."""


def encode(message: Message) -> list[bytes]:
    """JSON, in as many parts as it takes."""
    body = msgspec.json.encode(message)
    starts = range(0, len(body), _PART_BYTES)
    return [
        _HEADER.pack(_VERSION, number, len(starts)) + body[start : start + _PART_BYTES]
        for number, start in enumerate(starts)
    ]


class Decoder:
    """The inverse of :func:`encode` for the messages of all peers.

    Parts of one message come in order, or some are lost, and the message with them.
    """

    def __init__(self) -> None:
        self._parts: dict[NodeId, list[bytes]] = {}

    def decode(self, peer: NodeId, payload: bytes) -> Message | None:
        """The message that ``payload`` of ``peer`` completes, if it does.

        Raises :class:`~laminar.errors.ProtocolError`.
        """
        if len(payload) < _HEADER.size or payload[0] != _VERSION:
            raise ProtocolError(
                "version", f"{peer} uses an incompatible job protocol version", peer=peer
            )
        _, number, count = _HEADER.unpack_from(payload)
        parts = self._parts.pop(peer, []) if number else []
        parts.append(payload[_HEADER.size :])
        if len(parts) != number + 1:
            return None
        if len(parts) < count:
            self._parts[peer] = parts
            return None
        try:
            message: Message = msgspec.json.decode(b"".join(parts), type=Message)
        except msgspec.MsgspecError as error:
            detail = f"{peer} sent a malformed message: {error}"
            raise ProtocolError("job", detail, peer=peer) from error
        return message
