"""The partitioner protocol, and validation of nodes and key columns."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeAlias, cast

import pyarrow as pa

from laminar.errors import ConfigError, UnsupportedKeyError
from laminar.model import NodeId, node_id
from laminar.partition.placement import check_counts

Column: TypeAlias = str | int
"""A column's name, or its position from 0."""

Parts: TypeAlias = list[tuple[int, pa.RecordBatch]]
"""Index of a node, and its rows."""


class Partitioner(Protocol):
    """Decides which node each row goes to."""

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The nodes that rows are sent to."""

    def check(self, schema: pa.Schema) -> None:
        """Raise a :class:`~laminar.errors.LocalError` if batches of ``schema`` cannot be split."""

    def split(self, batch: pa.RecordBatch) -> Parts:
        """The non-empty parts of ``batch``, each with the index of its node, in order of node.

        Every part has the schema of ``batch``, rows with equal keys keep their order, and a part
        retains at most about the memory of ``batch``'s rows. Parts that are the same object are
        encoded once for all their nodes.
        """


def checked_nodes(nodes: Sequence[str]) -> tuple[NodeId, ...]:
    """``nodes`` as ids; raises :class:`ConfigError` if empty or if it has duplicates."""
    ids = tuple(map(node_id, nodes))
    check_counts(1, ids)
    return ids


def key_names(columns: Sequence[str]) -> tuple[str, ...]:
    """``columns`` as a key; raises :class:`ConfigError` if empty or if it has duplicates."""
    names = tuple(columns)
    if not names:
        raise ConfigError("a partitioner needs at least one key column")
    if len(set(names)) != len(names):
        raise ConfigError(f"key columns must be distinct, got {', '.join(names)}")
    return names


def key_columns(columns: Sequence[Column]) -> tuple[Column, ...]:
    """Like :func:`key_names`. A position may repeat, as when a join compares a column twice."""
    given = tuple(columns)
    if any(isinstance(column, int) for column in given):
        return given
    return key_names(cast("Sequence[str]", given))


def column_index(schema: pa.Schema, column: Column) -> int:
    """The index of ``column``; raises :class:`UnsupportedKeyError` if missing or ambiguous."""
    if isinstance(column, int):
        if not 0 <= column < len(schema):
            raise UnsupportedKeyError(
                f"column {column}: not found; the positions are 0 to {len(schema) - 1}"
            )
        return column
    indices = schema.get_all_field_indices(column)
    if len(indices) != 1:
        found = f"ambiguous, found {len(indices)} times" if indices else "not found"
        raise UnsupportedKeyError(
            f"column {column!r}: {found}; the columns are {', '.join(schema.names)}"
        )
    return indices[0]
