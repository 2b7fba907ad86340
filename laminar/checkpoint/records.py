"""Records of a job's log, and their codec.

Invariant: a record is complete by itself. Where to go on is found from the last one and, at most,
the checkpoint that it names.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, TypeAlias

import msgspec

from laminar.errors import ConfigError, CorruptObjectError
from laminar.formats import check_header, check_version
from laminar.model import CheckpointId, Epoch, NodeId
from laminar.partition.placement import PLACEMENT_VERSION, place
from laminar.state.snapshot import ChunkRef, Json, StateParts

FORMAT: Final = 1
_MAGIC: Final = b"laminar job log"


class Generation(msgspec.Struct, frozen=True, tag="generation", kw_only=True):
    """The beginning of an epoch; its number in the log is the epoch."""

    job: str
    coordinator: NodeId
    life: str
    """Which life of the coordinator, so that no two write the same record."""
    nodes: tuple[NodeId, ...]
    """Who takes part: sends barriers, is waited for, and owns the vnodes."""
    vnodes: int
    restores: int | None = None
    """The record with the checkpoint to go on from; ``None`` at the very beginning."""
    ids_after: CheckpointId = CheckpointId(0)
    """No checkpoint up to this one is to be begun any more."""
    oldest: int = 1
    """Records before this one are deleted, or will be."""
    placement_version: int = PLACEMENT_VERSION
    created_at: float = 0.0
    """Seconds since 1970."""
    reason: str = ""
    """Why the epoch before it ended."""

    def vnodes_of(self, node: NodeId) -> tuple[int, ...]:
        """The vnodes that ``node`` owns."""
        return vnodes_of(node, self.nodes, self.vnodes)


class Checkpoint(msgspec.Struct, frozen=True, tag="checkpoint", kw_only=True):
    """The decision for a checkpoint, and all that it consists of."""

    job: str
    id: CheckpointId
    epoch: Epoch
    coordinator: NodeId
    life: str
    nodes: tuple[NodeId, ...]
    """Who took part, which also says whose vnodes each list of chunks holds."""
    vnodes: int
    positions: Mapping[str, Json]
    """How far each split was read."""
    state: Mapping[str, Mapping[NodeId, Sequence[ChunkRef]]]
    """By operator and node."""
    transactions: Mapping[str, Sequence[Json]]
    """By sink: to be committed now."""
    transactional: bool
    """Whether any sink commits with the checkpoints: then nobody goes back behind this one."""
    last: bool = False
    """Whether nothing follows: all sources were read to their end."""
    oldest: int = 1
    placement_version: int = PLACEMENT_VERSION
    created_at: float = 0.0
    duration_s: float = 0.0
    """From the announcement to this decision."""

    def parts_of(self, operator: str, vnodes: Sequence[int]) -> StateParts:
        """The chunks of ``operator`` that hold ``vnodes``, and for which of them they count."""
        wanted, parts = set(vnodes), []
        for node, chunks in self.state.get(operator, {}).items():
            held = wanted.intersection(vnodes_of(node, self.nodes, self.vnodes))
            if held and chunks:
                parts.append((tuple(chunks), tuple(sorted(held)), self.vnodes))
        return parts

    def chunks(self) -> Iterator[ChunkRef]:
        """All that it refers to; one that several nodes refer to comes several times."""
        for by_node in self.state.values():
            for chunks in by_node.values():
                yield from chunks

    @property
    def bytes(self) -> int:
        """The size of all that it refers to."""
        return sum(chunk.bytes for chunk in set(self.chunks()))


class Finished(msgspec.Struct, frozen=True, tag="finished", kw_only=True):
    """The end of a bounded job: all is committed."""

    job: str
    epoch: Epoch
    coordinator: NodeId
    life: str
    restores: int | None = None
    """The number of the record with its last checkpoint."""
    ids_after: CheckpointId = CheckpointId(0)
    oldest: int = 1
    created_at: float = 0.0


Record: TypeAlias = Generation | Checkpoint | Finished


def vnodes_of(node: NodeId, nodes: Sequence[NodeId], vnodes: int) -> tuple[int, ...]:
    """The vnodes of ``node`` when ``nodes`` share ``vnodes``."""
    if node not in nodes:
        return ()
    owners = place(vnodes, nodes)
    return tuple((owners == nodes.index(node)).nonzero()[0].tolist())


def encode_record(record: Record) -> bytes:
    """One line with format and checksum, then JSON."""
    body = msgspec.json.encode(record)
    return b"%s %d %08x\n%s\n" % (_MAGIC, FORMAT, zlib.crc32(body), body)


def decode_record(name: str, data: bytes, job: str) -> Record:
    """The inverse of :func:`encode_record`; ``name`` is that of the stored object.

    Raises :class:`~laminar.errors.CorruptObjectError` when the record is not what was written, and
    :class:`~laminar.errors.ConfigError` when it is of another format or job.
    """
    check_header("job log", name, data, FORMAT)
    head, _, rest = data.partition(b"\n")
    body, end = rest[:-1], rest[-1:]
    words = head[len(_MAGIC) :].split()
    if not head.startswith(_MAGIC) or len(words) != 2 or words[0] != b"%d" % FORMAT:
        raise CorruptObjectError(f"{name} is not a job log record, or was altered")
    if words[1] != b"%08x" % zlib.crc32(body) or end != b"\n":
        raise CorruptObjectError(f"{name} is truncated or was altered: its checksum is wrong")
    try:
        record: Record = msgspec.json.decode(body, type=Record)
    except msgspec.MsgspecError as error:
        raise CorruptObjectError(f"{name} cannot be read: {error}") from error
    if record.job != job:
        raise ConfigError(f"{name} belongs to the job {record.job!r}, not to {job!r}")
    if not isinstance(record, Finished):
        check_version("vnode placement", name, record.placement_version, PLACEMENT_VERSION)
    if isinstance(record, Checkpoint):  # refuse before a coordinator appends to the log
        for chunk in record.chunks():
            chunk.check_version()
    return record
