"""The arguments of a write, which the async and the blocking API share."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from types import NoneType
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.model import NodeId
from laminar.partition.hash_names import HashName
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.partitioned.bounded_input import Placing
from laminar.shuffle.partitioned.routing import Key, Routing, RoutingOptions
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
        is_plain = self.boundaries is None and type(self.partitions) in (int, NoneType)
        is_plain = (is_plain and type(self.nulls) is str) and all(
            type(it) is str for it in (by if type(by) is tuple else [by or ""])
        )
        options = self.routing_options(broadcast=broadcast, gather=None)._replace(by=by)
        return (_cached_routing if is_plain else _routing)(options)

    def routing_options(self, *, broadcast: bool, gather: str | None) -> RoutingOptions:
        """The options that place rows, with the two that only a partitioned shuffle has."""
        own = self.by, self.partitions, self.boundaries, self.nulls, self.hash, self.spread
        return RoutingOptions(*own, broadcast, gather)


def _routing(options: RoutingOptions) -> Routing:
    # The fingerprint includes the node's name, so every writer uses the same placeholder.
    return Routing(NodeId("holder"), ["holder"], options)


_cached_routing: Final[Callable[[RoutingOptions], Routing]] = lru_cache(16)(_routing)
