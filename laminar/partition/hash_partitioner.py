"""Splits record batches by the hash of their key columns.

A row's key hashes to a vnode (:mod:`~laminar.partition.hashing`), a vnode belongs to a node
(:mod:`~laminar.partition.placement`).
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from typing import Any, Final

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from laminar.config.arguments import checks_arguments
from laminar.errors import ConfigError, UnsupportedKeyError
from laminar.partition.batch_split import split_by_rank
from laminar.partition.buckets import (
    check_iceberg_key,
    check_spark_key,
    iceberg_buckets,
    spark_buckets,
)
from laminar.partition.hash_names import HashName, check_hash
from laminar.partition.hashing import VNodes, check_key_type, hash_columns, vnodes_of
from laminar.partition.partitioner import Column, Parts, checked_nodes, column_index, key_columns
from laminar.partition.placement import Placement, check_counts, place

DEFAULT_VNODES: Final = 256

_KEY_CHECKS: Final = {
    "laminar": check_key_type,
    "spark": check_spark_key,
    "iceberg": check_iceberg_key,
}


@checks_arguments()
class HashPartitioner:
    """Sends rows with equal keys to the same node.

    ``columns`` are the key, by name or position; their order matters. ``nodes`` are the
    destinations. Every node of an exchange is given the same columns, vnodes, and set of nodes.
    ``placement`` assigns each vnode an index in ``nodes``; without it they are placed by rendezvous
    hashing.

    With ``hash="spark"`` or ``hash="iceberg"``, a row's vnode is its bucket in a table of that
    engine with ``vnodes`` buckets. Iceberg takes one key column; a null key goes to vnode 0. With
    ``keep_order``, the rows for a node keep their order instead of being grouped by vnode. That is
    faster, and the default in an exchange, but not for :meth:`split`.

    Raises :class:`ConfigError` for invalid or conflicting arguments.
    """

    def __init__(
        self,
        columns: Sequence[Column],
        nodes: Sequence[str],
        vnodes: int = DEFAULT_VNODES,
        *,
        placement: Sequence[int] | npt.NDArray[np.integer[Any]] | None = None,
        hash: HashName = "laminar",  # noqa: A002 - named after --hash
        keep_order: bool | None = None,
    ) -> None:
        self.columns = key_columns(columns)
        check_hash(hash, self.columns)
        self.hash = hash
        self.nodes = checked_nodes(nodes)
        check_counts(vnodes, self.nodes)
        self.vnode_count = vnodes
        self.placement = (
            place(vnodes, self.nodes)
            if placement is None
            else _checked_placement(placement, vnodes, len(self.nodes))
        )
        self._keep_order = keep_order
        if keep_order:
            self._rank_by_node_alone()
        else:
            self._ranks, self._node_starts = ranks_by_node(self.placement, len(self.nodes))

    def _rank_by_node_alone(self) -> None:
        self._ranks = self.placement.astype(np.min_scalar_type(len(self.nodes)))
        self._node_starts = np.arange(len(self.nodes) + 1)

    def _for_exchange(self) -> HashPartitioner:
        """Grouping by vnode reads a batch once for each vnode, which doubles the cost."""
        if self._keep_order is not None:
            return self
        ordered = copy(self)
        ordered._rank_by_node_alone()
        return ordered

    def check(self, schema: pa.Schema) -> None:
        """Raise :class:`UnsupportedKeyError` unless batches of ``schema`` can be split."""
        for column in self.columns:
            field = schema.field(column_index(schema, column))
            _KEY_CHECKS[self.hash](field.type, field.name)

    def vnodes(self, batch: pa.RecordBatch) -> VNodes:
        """The vnode of each row: ``uint32[batch.num_rows]``.

        Raises :class:`UnsupportedKeyError` when a key column is missing, ambiguous or of a
        type outside the hash contract.
        """
        keys = [batch.column(column_index(batch.schema, column)) for column in self.columns]
        try:
            if self.hash == "spark":
                return spark_buckets(keys, self.vnode_count)
            if self.hash == "iceberg":
                return iceberg_buckets(keys[0], self.vnode_count)
            hashes = hash_columns(keys)
        except UnsupportedKeyError:
            self.check(batch.schema)  # the same error, with the name of the column
            raise
        return vnodes_of(hashes, self.vnode_count)

    def split(self, batch: pa.RecordBatch) -> Parts:
        """The rows of ``batch`` for each node that gets any: ``[(index in nodes, part), …]``.

        In order of node. Without ``keep_order``, the rows of a part are in order of vnode;
        rows of one vnode keep their order. Every part has the schema of
        ``batch``, and retains at most about the memory of ``batch``'s rows.

        Raises :class:`UnsupportedKeyError` like :meth:`vnodes`.
        """
        if batch.num_rows == 0:
            self.check(batch.schema)
            return []
        ranks = self._ranks.take(self.vnodes(batch))
        return split_by_rank(batch, ranks, self._node_starts)


def ranks_by_node(
    placement: Placement, nodes: int
) -> tuple[npt.NDArray[Any], npt.NDArray[np.intp]]:
    """The rank of each vnode in the order (node, vnode), and the first rank of each node."""
    by_node = np.argsort(placement, kind="stable")
    # The narrowest type is fastest: numpy uses a radix sort for up to 16 bits.
    ranks = np.empty(len(placement), np.min_scalar_type(len(placement) - 1))
    ranks[by_node] = np.arange(len(placement))
    return ranks, np.searchsorted(placement[by_node], np.arange(nodes + 1))


def _checked_placement(
    placement: Sequence[int] | npt.NDArray[np.integer[Any]], vnodes: int, nodes: int
) -> Placement:
    array = np.asarray(placement)
    if array.ndim != 1 or not np.issubdtype(array.dtype, np.integer) or len(array) != vnodes:
        raise ConfigError(f"placement must be {vnodes} integers, one node index per vnode")
    if array.min() < 0 or array.max() >= nodes:
        raise ConfigError(
            f"placement holds node indices 0 to {nodes - 1}, got {array.min()} to {array.max()}"
        )
    return array.astype(np.intp)
