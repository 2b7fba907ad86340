"""The keyword arguments that the async, the blocking and the stored calls share.

:meth:`laminar.Node.shuffle` and :meth:`laminar.Node.write_shuffle` document them, and
:class:`~laminar.shuffle.retained.options.WriteOptions` has their defaults.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypedDict

import pyarrow as pa

from laminar.arrow.buffer.partition_buffer import BufferPool, SpillFolders
from laminar.config.arguments import F, checks_arguments, declare_keywords
from laminar.partition.hash_names import HashName
from laminar.partition.range_partitioner import Nulls
from laminar.shuffle.partitioned.bounded_input import Placing
from laminar.shuffle.partitioned.routing import Key
from laminar.shuffle.retained.options import WriteOptions
from laminar.storage.store_paths import StorePath

_DEFAULTS: Final = WriteOptions._field_defaults | {"broadcast": False}


class _MemoryKeywords(TypedDict, total=False):
    memory_limit: int | str | BufferPool
    spill_dir: SpillFolders
    compress_spills: bool


class PartitionKeywords(_MemoryKeywords, total=False):
    """How rows are partitioned and buffered."""

    by: Key | None
    partitions: int | None
    boundaries: pa.RecordBatch | pa.Table | None
    nulls: Nulls
    hash: HashName
    spread: bool
    schema: pa.Schema | None


class ShuffleKeywords(PartitionKeywords, total=False):
    """The options of a partitioned shuffle."""

    broadcast: bool
    gather: str | None


class RowKeywords(PartitionKeywords, total=False):
    """The options of ``write_shuffle`` without a node."""

    partition: Placing | None
    task: str | int | None


class OutputKeywords(_MemoryKeywords, total=False):
    """Where a node keeps a new output, and for how long."""

    owner: str | None
    store: StorePath | None


class WriteKeywords(RowKeywords, OutputKeywords, total=False):
    """The options of a node's ``write_shuffle``."""


def takes_keywords(group: type) -> Callable[[F], F]:
    """Return a decorator that shows ``group`` in place of ``**options``, and checks arguments."""

    def decorate(function: F) -> F:
        declare_keywords(function, [group], _DEFAULTS)
        return checks_arguments()(function)

    return decorate
