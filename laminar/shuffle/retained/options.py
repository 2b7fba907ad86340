"""The arguments of a write, which the async and the blocking API share."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from types import NoneType
from typing import Any, Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.model import NodeId
from laminar.partition.hash_names import HashName
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.partitioned.bounded_input import Placing
from laminar.shuffle.partitioned.routing import Key, Routing
from laminar.shuffle.retained.write_hints import WriteHints
from laminar.shuffle.stored.client import StoreFolder
from laminar.storage.store_paths import StorePath


class WriteOptions(NamedTuple):
    """The options of :meth:`laminar.Node.write_shuffle`, which documents them."""

    by: Key | None = None
    partitions: int | None = None
    partition: Placing | None = None
    boundaries: pa.RecordBatch | pa.Table | None = None
    nulls: Nulls = "at_end"
    hash: HashName = "laminar"
    spread: bool = False
    schema: pa.Schema | None = None
    memory_limit: int | str | BufferPool = "1GiB"
    spill_dir: SpillFolders = None
    compress_spills: bool = False
    task: str | int | None = None
    owner: str | None = None
    store: StorePath | StoreFolder | None = None
    hints: WriteHints = WriteHints()

    def routing(self) -> Routing:
        """Build the routing that assigns rows to partitions. Raises ``ConfigError``."""
        is_unpartitioned = self.by is None and self.partition is None and not self.spread
        broadcast = is_unpartitioned and self.partitions in (None, 1)
        by = tuple(self.by) if type(self.by) is list else self.by
        key = WriteOptions(
            by, self.partitions, None, self.boundaries, self.nulls, self.hash, self.spread
        )
        is_plain = self.boundaries is None and type(self.partitions) in (int, NoneType)
        is_plain = (is_plain and type(self.nulls) is str) and all(
            type(it) is str for it in (by if type(by) is tuple else [by or ""])
        )
        routing: Routing = (_cached_routing if is_plain else _routing)(key, broadcast)
        return routing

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
            spread=self.spread,
            broadcast=broadcast,
            gather=gather,
        )


def _routing(options: WriteOptions, broadcast: bool) -> Routing:
    # The fingerprint includes the node's name, so every writer uses the same placeholder.
    return options.routing_over(NodeId("holder"), ["holder"], broadcast=broadcast, gather=None)


_cached_routing: Final[Any] = lru_cache(16)(_routing)
