"""The options of a write and of a read."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Self

import pyarrow as pa

from laminar.arrow.buffer.blocks import stored
from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.arrow.buffer.segments import Numbers
from laminar.arrow.fixed_schema import check_schema_argument
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.partition.hash_names import HashName
from laminar.partition.hashing import VNODES_MAX
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.partitioned.collector import Placing
from laminar.shuffle.partitioned.routing import Key, Routing
from laminar.shuffle.retained.handle import (
    Partitions,
    ShuffleOutput,
    check_agreement,
    check_distinct,
    checked_partitions,
    listed_handles,
)
from laminar.shuffle.retained.read_plan import ALL_ROWS


class WriteHints(NamedTuple):
    """What a job knows about its own writes. Only their cost depends on it."""

    are_immutable: bool = False
    """Whether the batches never change, so that they can be kept without a copy."""
    neighbours: int = 1
    """How many consecutive partitions a reader takes at once."""


class WriteOptions(NamedTuple):
    """The options of :meth:`laminar.Node.write_shuffle`."""

    by: Key | None = None
    partitions: int | None = None
    partition: Placing | None = None
    boundaries: pa.RecordBatch | pa.Table | None = None
    nulls: Nulls = "at_end"
    hash: HashName = "laminar"
    schema: pa.Schema | None = None
    memory_limit: int | str | BufferPool = "1GiB"
    spill_dir: SpillFolders = None
    owner: str | None = None
    hints: WriteHints = WriteHints()

    def routing(self) -> Routing:
        """How these options place rows. Raises ``ConfigError``."""
        unplaced = self.by is None and self.partition is None
        return Routing(
            NodeId("holder"),  # the same for all, since the fingerprint names it
            ["holder"],
            by=self.by,
            partitions=self.partitions,
            hash=self.hash,
            boundaries=self.boundaries,
            nulls=self.nulls,
            broadcast=unplaced and self.partitions in (None, 1),
            gather=None,
        )


class ReadOptions(NamedTuple):
    """The arguments of :meth:`laminar.Node.read_shuffle`, checked."""

    outputs: list[ShuffleOutput]
    wanted: Numbers | None
    schema: pa.Schema
    rows: range = ALL_ROWS
    """The positions of the rows to deliver, among all rows of the read."""

    @classmethod
    def of(
        cls,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        schema: pa.Schema | None = None,
    ) -> Self:
        """Raises ``ConfigError``, ``PartitionerMismatchError`` and ``SchemaError``."""
        handles = listed_handles(outputs)
        check_schema_argument(schema)
        if schema is None and not handles:
            raise ConfigError("a read of no outputs has no schema: pass schema= to read_shuffle")
        may_differ = schema is not None or len({handle._layout for handle in handles}) > 1
        schema = handles[0].schema if schema is None else stored(schema)
        if may_differ:
            check_agreement(handles, schema)
        count = handles[0].partitions if handles else VNODES_MAX
        wanted = None if partitions is None else checked_partitions(partitions, count)
        check_distinct(handles, wanted)
        return cls(handles, wanted, schema)
