"""Job log records and their codec.

Invariant: each record is self-contained. Recovery needs only the last record and, at most, the
checkpoint that it references.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, TypeAlias

import msgspec

from laminar.errors import ConfigError, CorruptObjectError
from laminar.model import CheckpointId, Epoch, NodeId
from laminar.partition.placement import PLACEMENT_VERSION, place
from laminar.state.snapshot import ChunkRef, Json, StateParts
from laminar.support.format_versions import check_header, check_version

FORMAT: Final = 1
_MAGIC: Final = b"laminar job log"


class Generation(msgspec.Struct, frozen=True, tag="generation", kw_only=True):
    """The start of an epoch. Its record number is the epoch number."""

    job: str
    coordinator: NodeId
    incarnation: str = msgspec.field(name="life")
    """The coordinator's incarnation, so that no two coordinators write identical records."""
    nodes: tuple[NodeId, ...]
    """The participants: they send barriers, acknowledge checkpoints and own the vnodes."""
    vnodes: int
    restores: int | None = None
    """The record number of the checkpoint to restore; ``None`` on the first start."""
    ids_after: CheckpointId = CheckpointId(0)
    """Checkpoint ids up to this one must not be used again."""
    oldest: int = 1
    """Records before this one are deleted, or will be."""
    placement_version: int = PLACEMENT_VERSION
    created_at: float = 0.0
    """Seconds since 1970."""
    reason: str = ""
    """Why the previous epoch ended."""

    def vnodes_of(self, node: NodeId) -> tuple[int, ...]:
        """The vnodes that ``node`` owns."""
        return vnodes_of(node, self.nodes, self.vnodes)


class Checkpoint(msgspec.Struct, frozen=True, tag="checkpoint", kw_only=True):
    """The commit record of a checkpoint, with all its metadata."""

    job: str
    id: CheckpointId
    epoch: Epoch
    coordinator: NodeId
    incarnation: str = msgspec.field(name="life")
    nodes: tuple[NodeId, ...]
    """The participants, which determine the vnodes that each chunk list covers."""
    vnodes: int
    positions: Mapping[str, Json]
    """The read position of each split."""
    state: Mapping[str, Mapping[NodeId, Sequence[ChunkRef]]]
    """The state chunks, by operator and node."""
    transactions: Mapping[str, Sequence[Json]]
    """The prepared transactions to commit, by sink."""
    transactional: bool
    """Whether any sink is transactional, which forbids rolling back past this checkpoint."""
    last: bool = False
    """Whether this is the final checkpoint: all sources are exhausted."""
    oldest: int = 1
    placement_version: int = PLACEMENT_VERSION
    created_at: float = 0.0
    duration_s: float = 0.0
    """Time from the trigger to this commit decision."""

    def parts_of(self, operator: str, vnodes: Sequence[int]) -> StateParts:
        """The chunks of ``operator`` that hold ``vnodes``, with the vnodes to restore from each."""
        wanted, parts = set(vnodes), []
        for node, chunks in self.state.get(operator, {}).items():
            held = wanted.intersection(vnodes_of(node, self.nodes, self.vnodes))
            if held and chunks:
                parts.append((tuple(chunks), tuple(sorted(held)), self.vnodes))
        return parts

    def chunks(self) -> Iterator[ChunkRef]:
        """All referenced chunks; a chunk that several nodes reference is repeated."""
        for by_node in self.state.values():
            for chunks in by_node.values():
                yield from chunks

    @property
    def bytes(self) -> int:
        """The total size of the referenced chunks."""
        return sum(chunk.bytes for chunk in set(self.chunks()))


class Finished(msgspec.Struct, frozen=True, tag="finished", kw_only=True):
    """The end of a bounded job: all output is committed."""

    job: str
    epoch: Epoch
    coordinator: NodeId
    incarnation: str = msgspec.field(name="life")
    restores: int | None = None
    """The record number of the final checkpoint."""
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
    """Encode a header line with the format version and checksum, followed by JSON."""
    body = msgspec.json.encode(record)
    return b"%s %d %08x\n%s\n" % (_MAGIC, FORMAT, zlib.crc32(body), body)


def decode_record(name: str, data: bytes, job: str) -> Record:
    """The inverse of :func:`encode_record`; ``name`` is the stored object's name.

    Raises :class:`~laminar.errors.CorruptObjectError` if the record is corrupt, and
    :class:`~laminar.errors.ConfigError` if it belongs to another format or job.
    """
    check_header("job log", name, data, FORMAT)
    head, _, rest = data.partition(b"\n")
    body, end = rest[:-1], rest[-1:]
    words = head[len(_MAGIC) :].split()
    if not head.startswith(_MAGIC) or len(words) != 2 or words[0] != b"%d" % FORMAT:
        raise CorruptObjectError(f"{name} is not a job log record, or is corrupt")
    if words[1] != b"%08x" % zlib.crc32(body) or end != b"\n":
        raise CorruptObjectError(f"{name} is truncated or corrupt: its checksum is wrong")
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
