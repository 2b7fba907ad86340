"""The arguments of a write and of a read, which the async and the blocking API share."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Self

import pyarrow as pa

from laminar.arrow.buffer.decoding import stored
from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.arrow.buffer.segments import Numbers
from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.partition.hash_names import HashName
from laminar.partition.hashing import VNODES_MAX
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.partitioned.bounded_input import Placing
from laminar.shuffle.partitioned.routing import Key, Routing
from laminar.shuffle.retained.handle import (
    ALL_ROWS,
    Partitions,
    ShuffleOutput,
    as_handle_list,
    check_compatible,
    check_no_duplicate_rows,
    check_readable,
    validate_partitions,
)
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.shuffle.stored.client import StoreFolder, with_credentials
from laminar.storage.store_paths import StorePath


class WriteOptions(NamedTuple):
    """The options of :meth:`laminar.Node.write_shuffle`, which documents them."""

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
    store: StorePath | StoreFolder | None = None
    hints: WriteHints = WriteHints()

    def routing(self) -> Routing:
        """Build the routing that assigns rows to partitions. Raises ``ConfigError``."""
        is_unpartitioned = self.by is None and self.partition is None
        broadcast = is_unpartitioned and self.partitions in (None, 1)
        # The fingerprint includes the node's name, so every writer uses the same placeholder.
        return self.routing_over(NodeId("holder"), ["holder"], broadcast=broadcast, gather=None)

    def routing_over(
        self, node: NodeId, nodes: Sequence[str], *, broadcast: bool, gather: str | None
    ) -> Routing:
        """Build the routing of ``node`` in a shuffle among ``nodes``. Raises ``ConfigError``."""
        return Routing(
            node,
            nodes,
            by=self.by,
            partitions=self.partitions,
            hash=self.hash,
            boundaries=self.boundaries,
            nulls=self.nulls,
            broadcast=broadcast,
            gather=gather,
        )


class ReadOptions(NamedTuple):
    """The validated arguments of :meth:`laminar.Node.read_shuffle`."""

    outputs: list[ShuffleOutput]
    wanted: Numbers | None
    """The partitions to read; ``None`` for all that each handle describes."""
    schema: pa.Schema
    rows: range = ALL_ROWS
    """The positions of the rows to deliver, among all rows of the read."""

    @classmethod
    def of(
        cls,
        outputs: ShuffleOutput | Iterable[ShuffleOutput],
        partitions: Partitions | None = None,
        schema: pa.Schema | None = None,
        store: StorePath | None = None,
    ) -> Self:
        """Validate the user's arguments.

        Raises ``ConfigError``, ``PartitionerMismatchError`` and ``SchemaError``.
        """
        handles = with_credentials(as_handle_list(outputs), store)
        if schema is not None:
            schema = stored(schema)
            check_compatible(handles, schema)
        elif handles:
            schema = handles[0].schema
            layouts = {handle._layout for handle in handles}
            if len(layouts) > 1:
                check_compatible(handles, schema)
        else:
            raise ConfigError("a read of no outputs has no schema: pass schema= to read_shuffle")

        wanted = None
        if partitions is not None:
            partition_count = handles[0].partitions if handles else VNODES_MAX
            wanted = validate_partitions(partitions, partition_count)
        check_readable(handles, wanted)
        check_no_duplicate_rows(handles, wanted)
        return cls(handles, wanted, schema)
