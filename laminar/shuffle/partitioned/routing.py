"""How a partitioned shuffle assigns rows to partitions, and partitions to nodes. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.errors import ConfigError
from laminar.model import NodeId
from laminar.partition.fingerprint import Fingerprint, fingerprint, key_classes
from laminar.partition.hash_names import HashName
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.partition.hashing import VNODES_MAX
from laminar.partition.numbered_partitioner import NumberedPartitioner, numbers_of
from laminar.partition.partitioner import Column, checked_nodes, column_index
from laminar.partition.range_partitioner import (
    Nulls,
    Order,
    RangePartitioner,
    null_orders,
    range_names,
)

Key: TypeAlias = Column | Sequence[Column] | Mapping[str, Order] | Mapping[int, Order]

DEFAULT_PARTITIONS: Final = 64


class RoutingOptions(NamedTuple):
    """The options of :meth:`laminar.Node.shuffle` that place rows."""

    by: Key | None
    partitions: int | None
    boundaries: pa.RecordBatch | pa.Table | None
    nulls: Nulls
    hash: HashName
    spread: bool
    broadcast: bool
    gather: str | None

    def check(self) -> None:
        """Raise ``ConfigError`` for options that do not go together."""
        modes = {
            "by": self.by is not None,
            "spread": self.spread,
            "broadcast": self.broadcast,
            "gather": self.gather is not None,
        }
        if len(given := [name for name, is_set in modes.items() if is_set]) > 1:
            raise ConfigError(f"{' and '.join(given)} are mutually exclusive")
        if self.boundaries is not None and self.by is None:
            raise ConfigError("boundaries requires by, the key that they divide")
        if self.hash != "laminar" and (self.by is None or self.boundaries is not None):
            raise ConfigError("hash applies only to a shuffle with by and without boundaries")


class Routing:
    """How ``node`` places rows in a shuffle among ``nodes``. Raises ``ConfigError``."""

    def __init__(self, node: NodeId, nodes: Sequence[str], options: RoutingOptions) -> None:
        by, partitions, boundaries, nulls, function, spread, broadcast, gather = options
        self.nodes = ids = sorted(checked_nodes(nodes))
        if node not in ids:
            raise ConfigError(f"nodes must include this node, {node}; got {', '.join(ids)}")
        if gather is not None and gather not in ids:
            raise ConfigError(f"gather must be one of the nodes, {', '.join(ids)}; got {gather!r}")
        options.check()
        fixed = 1 if broadcast else None if boundaries is None else len(boundaries) + 1
        self.count = count = _count(partitions, fixed, len(ids) if gather else DEFAULT_PARTITIONS)
        self.spreads = spread
        self.takes_numbers = by is None and not (broadcast or spread)
        self._default = 0 if broadcast else ids.index(node) if gather else None
        self._columns: list[Column] = [by] if isinstance(by, str | int) else list(by or ())
        self._ranges: RangePartitioner | None = None

        self.local = range(ids.index(node), count, len(ids))
        placement = np.arange(count) % len(ids)
        description = {"kind": "spread" if spread else "given partitions", "partitions": str(count)}
        if broadcast:
            self.local, description = range(1), {"kind": "broadcast"}
        elif gather is not None:
            self.local = range(count * (node == gather))
            placement[:], description["kind"] = ids.index(NodeId(gather)), f"gather={gather!r}"
        elif boundaries is not None:
            orders = list(by.values()) if isinstance(by, Mapping) else None
            self._ranges = _ranges(self._columns, orders, boundaries, nulls)
            description = {**fingerprint(self._ranges), "nodes": f"[{', '.join(ids)}]"}
        self.partitioner: HashPartitioner | NumberedPartitioner
        if by is not None and boundaries is None:
            self.partitioner = HashPartitioner(
                self._columns, ids, count, placement=placement, hash=function
            )
        else:
            self.partitioner = NumberedPartitioner(
                ids, None if broadcast else placement, description
            )

    def tagged(self, batch: pa.RecordBatch, numbers: npt.NDArray[Any] | None) -> pa.RecordBatch:
        """``batch`` with the caller's partition ``numbers``, unless its key places it."""
        if isinstance(self.partitioner, HashPartitioner) or self._ranges is not None:
            return batch
        if numbers is not None or not batch.num_rows:
            return self.partitioner.numbered(batch, 0 if numbers is None else numbers)
        if self._default is None or self._default >= self.count:
            raise ConfigError("these rows have no partition: pass partition= with them")
        return self.partitioner.numbered(batch, self._default)

    def outgoing(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """A :meth:`tagged` batch as the partitioner takes it."""
        if isinstance(self.partitioner, HashPartitioner) or self._ranges is None:
            return batch
        keys = [batch.column(index) for index in self.key_positions(batch.schema)]
        numbers = self._ranges.indices(pa.record_batch(keys, names=list(self._ranges.by)))
        return self.partitioner.numbered(batch, numbers)

    def incoming(self, batch: pa.RecordBatch) -> tuple[pa.RecordBatch, npt.NDArray[Any]]:
        """The rows of an :meth:`outgoing` batch, and the partition of each."""
        if isinstance(self.partitioner, HashPartitioner):
            return batch, self.partitioner.vnodes(batch)
        return batch.remove_column(batch.num_columns - 1), numbers_of(batch)

    def row_schema(self, schema: pa.Schema) -> pa.Schema:
        """The schema of the rows of an :meth:`outgoing` batch."""
        is_hashed = isinstance(self.partitioner, HashPartitioner)
        return schema if is_hashed else schema.remove(len(schema) - 1)

    def key_positions(self, schema: pa.Schema) -> list[int]:
        """The key columns of ``schema``. Raises ``UnsupportedKeyError``."""
        return [column_index(schema, column) for column in self._columns]

    def fingerprints(self, schema: pa.Schema) -> list[Fingerprint]:
        """What must be equal for partitions of two shuffles to hold the same keys."""
        function = getattr(self.partitioner, "hash", "laminar")
        kinds = [schema.field(index).type for index in self.key_positions(schema)]
        classes = [key_classes(number, kind, function) for number, kind in enumerate(kinds, 1)]
        # In a single partition, keys of any types meet.
        return [self._fingerprint, *(classes if self.count > 1 else ())]

    @cached_property
    def _fingerprint(self) -> Fingerprint:
        return fingerprint(self.partitioner)


def _count(given: int | None, fixed: int | None, default: int) -> int:
    count = given if given is not None else fixed or default
    if type(count) is not int or not 1 <= count <= VNODES_MAX:
        raise ConfigError(f"partitions must be 1 to {VNODES_MAX}, got {count!r}")
    if fixed not in (None, count):
        raise ConfigError(f"these options make {fixed} partitions, not {count}: omit partitions")
    return count


def _ranges(
    columns: Sequence[Column],
    orders: Sequence[Order] | None,
    boundaries: pa.RecordBatch | pa.Table,
    nulls: Nulls,
) -> RangePartitioner:
    """Keys are renamed by position, since the sides of a join may name them differently."""
    by_position = any(isinstance(column, int) for column in columns)
    if by_position and boundaries.num_columns != len(columns):
        raise ConfigError(
            f"with keys by position, boundaries must have just the {len(columns)} key columns"
        )
    indices = [
        number if by_position else column_index(boundaries.schema, column)
        for number, column in enumerate(columns)
    ]
    names = [f"#{number} of by" for number in range(1, len(columns) + 1)]
    keys = pa.table([boundaries.column(index) for index in indices], names=names)
    by = dict(zip(names, orders, strict=True)) if orders else names
    by_name = dict(zip(names, null_orders(nulls, columns), strict=True))
    return RangePartitioner(by, range_names(len(boundaries) + 1), keys, nulls=by_name)
