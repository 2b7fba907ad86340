"""Messages between the coordinator of a job and its nodes, and their codec.

Invariant: each message carries its sender's full state, so only the newest one matters. Lost,
duplicated and delayed messages are harmless: both sides retransmit until they get a response.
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
    """Why a node aborted an epoch."""

    reason: str
    fatal: bool
    """Whether a retry is pointless, because the user's function or the store failed."""
    damaged: bool = False
    """Whether the checkpoint to restore is unreadable."""


class Report(msgspec.Struct, frozen=True, tag="report", kw_only=True):
    """A node's status. It is sent to the coordinator, and abridged to all other nodes."""

    incarnation: str = msgspec.field(default="", name="life")
    """The incarnation of the job on this node."""
    number: int = 0
    """A sequence number, incremented on each change."""
    follows: NodeId | None = None
    """The coordinator in this node's view; ``None`` when this node leaves the job."""
    newest: Epoch = Epoch(0)
    """The newest epoch known to this node."""
    owner: NodeId | None = None
    """The coordinator that started that epoch."""
    epoch: Epoch = Epoch(0)
    """The node's current or most recent epoch; 0 for none."""
    ready: bool = False
    """Whether the node can take part in checkpoints."""
    sinks: tuple[str, ...] = ()
    """The transactional sinks, sorted; the same on all nodes."""
    drained: bool = False
    """Whether the node's sources are exhausted."""
    saved: Mapping[CheckpointId, NodeSnapshot] = {}
    """The node's snapshots for the checkpoints that it does not know to be committed."""
    done: bool = False
    """Whether the node has completed its part of the job."""
    failure: Failure | None = None
    joins: bool = False
    """Whether the node is in its own node list, which is a request to take part."""
    full_after: CheckpointId | None = None
    """The node asks for the checkpoint after this one without delay; 0 for the epoch's first."""


class Orders(msgspec.Struct, frozen=True, tag="orders", kw_only=True):
    """The coordinator's instructions to the nodes of an epoch."""

    number: int = 0
    """A sequence number, incremented on each change."""
    epoch: Epoch
    nodes: tuple[NodeId, ...] = ()
    """The epoch's participants; other recipients wait for the next epoch."""
    begun: tuple[CheckpointId, ...] = ()
    """The pending checkpoints, ascending."""
    last: bool = False
    """Whether the newest pending checkpoint is the job's final one."""
    overtakes: CheckpointId = CheckpointId(0)
    """The newest unaligned checkpoint: its barriers overtake queued rows."""
    committed: CheckpointId = CheckpointId(0)
    """The newest committed checkpoint."""
    over: bool = False
    """Whether the job has ended."""
    failure: str = ""
    """Why the job failed; empty if it did not."""


Message: TypeAlias = Report | Orders

_HEADER: Final = struct.Struct("!BHH")
"""Version, fragment index, fragment count."""
_VERSION: Final = 1
_PART_BYTES: Final = 128 * 1024
"""Fragment size: a job with many splits can exceed the bus's message size limit."""


def encode(message: Message) -> list[bytes]:
    """Encode ``message`` as JSON, split into fragments."""
    body = msgspec.json.encode(message)
    starts = range(0, len(body), _PART_BYTES)
    return [
        _HEADER.pack(_VERSION, number, len(starts)) + body[start : start + _PART_BYTES]
        for number, start in enumerate(starts)
    ]


class Decoder:
    """Reassembles and decodes the output of :func:`encode`, for all peers.

    The fragments of a message arrive in order. If one is lost, the message is dropped.
    """

    def __init__(self) -> None:
        self._parts: dict[NodeId, list[bytes]] = {}

    def decode(self, peer: NodeId, payload: bytes) -> Message | None:
        """Add a fragment from ``peer``; return the message if it is now complete.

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
