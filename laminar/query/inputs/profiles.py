"""Estimates the row count of a table, and the size and the values of its columns.

The statistics come from a few row groups of a few files, so the cost does not grow with the table.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any, Final, TypeVar

import pyarrow as pa

from laminar.io.read.file_facts import fixed_bytes
from laminar.io.read.where.bounds import Known, bounds_of, ranges_of_groups
from laminar.query.distribution.estimation.model import ColumnEstimate, Estimate
from laminar.query.inputs.tables import Table
from laminar.query.memory import WIDE_ROW_BYTES, Memory
from laminar.query.plan.literals import has_literals, values_of

T = TypeVar("T")

SAMPLE_COUNT: Final = 3
"""The files of a table, and the row groups of such a file, whose statistics are read."""

SMALL_DICTIONARY_VALUES: Final = 20
"""The assumed number of distinct values of a text column with a small dictionary."""


def estimate_table(table: Table, columns: Collection[str]) -> Estimate:
    """Estimate a table, which may be pruned. Only ``columns`` need to have statistics."""
    whole = table.unpruned or table
    known = whole.column_estimates
    if missing := [name for name in whole.schema.names if name in columns and name not in known]:
        known.update(_estimate_columns(whole, missing))
    estimates = [known.get(name, ColumnEstimate()) for name in whole.schema.names]
    pruned_share = max(1.0, table.row_count) / max(1.0, whole.row_count)
    return Estimate(table.row_count, estimates, whole.row_count, pruned_share)


def has_sampled_types(table: Table, columns: Collection[str]) -> bool:
    """Whether an unread row could change the type of one of ``columns``, or add a column.

    Only reading the other rows confirms such a type, so no optimization may skip them.
    """
    csv = table.spec.reading.csv
    undeclared = set() if csv.all_text else set(columns).difference(csv.types)
    for file in table.files:
        facts = table.facts[file.source]
        if file.format == "json" or not facts.sampled_units.isdisjoint(columns):
            return True
        if facts.is_sample and undeclared.difference(dict(file.constants)):
            return True
    return False


def widest_row_bytes(table: Table) -> float:
    """The mean size of a row, in the part of the table where that is largest."""
    piece = table.widest_piece
    return max(table.plan.layout.row_bytes, piece.row_bytes if piece else 0)


def widest_values(table: Table) -> dict[str, float]:
    """Estimate the bytes per value of each column, in the row group with the widest rows."""
    row_groups = []
    if table.widest_piece and widest_row_bytes(table) >= WIDE_ROW_BYTES:
        _, _, source, index = table.widest_piece
        row_groups.append(table.metadata(source).row_group(index))
    return _value_bytes(table, row_groups, widest_row_bytes(table))


def row_groups_fit(table: Table, columns: Sequence[str], memory: Memory) -> bool:
    """Whether DataFusion can scan ``columns`` of a plain table within its memory."""
    if table.row_group_bytes * table.share_max(columns) > memory.row_group_bytes:
        return False
    if table.widest_piece is None or widest_row_bytes(table) < WIDE_ROW_BYTES:
        return True
    # Wide values may all be in one batch of their row group. Laminar's reader would divide that.
    sizes = widest_values(table)
    row_bytes = sum(sizes[name] for name in columns)
    decoded_bytes = row_bytes * table.widest_piece.rows
    return row_bytes < WIDE_ROW_BYTES or decoded_bytes <= 2 * memory.row_group_bytes


def _estimate_columns(table: Table, names: Sequence[str]) -> dict[str, ColumnEstimate]:
    row_groups: list[Any] = []
    parts: list[Known] = []
    for file in _sample(table.files):
        if file.format == "parquet":
            metadata = table.metadata(file.source)
            sampled = list(map(metadata.row_group, _sample(range(metadata.num_row_groups))))
            row_groups += sampled
            parts += [(ranges, ()) for ranges in ranges_of_groups(sampled, names)]
    value_bytes = _value_bytes(table, row_groups, table.plan.layout.row_bytes)

    estimates = {}
    for name in names:
        field = table.schema.field(name)
        domain = table.row_count
        folders = {pair for file in table.files for pair in file.constants if pair[0] == name}
        bounds = _bounds(field, [({}, (folder,)) for folder in folders] or parts)
        if folders:
            domain = len(folders)
        elif bounds is not None:
            domain = min(domain, bounds[1] - bounds[0] + 1)
        elif table.files and name in table.facts[table.files[0].source].low_cardinality:
            # Every column of a small table has a small dictionary.
            domain = SMALL_DICTIONARY_VALUES if domain > 10_000 else domain
        is_counted = 2 * domain <= table.row_count
        span = 0 if bounds is None else bounds[1] - bounds[0] + 1
        is_dense = math.isclose(span, table.row_count, rel_tol=0.01)
        estimates[name] = ColumnEstimate(
            value_bytes[name], max(1.0, domain), is_counted, bounds, table.row_count, is_dense
        )
    return estimates


def _bounds(field: pa.Field[Any], parts: Sequence[Known]) -> tuple[int, int] | None:
    """The range of a column that Arrow stores as integers."""
    if pa.types.is_decimal(field.type):
        return None  # amounts of money are far from evenly distributed
    if not parts or not has_literals(field.type) or fixed_bytes(field.type) is None:
        return None
    bounds = bounds_of(field, parts)
    values = values_of(bounds.low) + values_of(bounds.high)
    integers = [value for value in values if isinstance(value, int)]
    return (min(integers), max(integers)) if integers else None


def _value_bytes(table: Table, row_groups: Sequence[Any], row_bytes: float) -> dict[str, float]:
    """Divide the size of a row among the columns, by their types or else by their stored sizes."""
    stored_bytes: Counter[str] = Counter()
    for group in row_groups[:1]:
        for chunk in map(group.column, range(group.num_columns)):
            name = chunk.path_in_schema.partition(".")[0]
            stored_bytes[name] += chunk.total_uncompressed_size + 8 * chunk.num_values
    sizes = {field.name: float(fixed_bytes(field.type) or 0) for field in table.schema}
    weights = {name: max(1, stored_bytes[name]) for name, size in sizes.items() if not size}
    variable_bytes = max(len(weights), row_bytes - sum(sizes.values()))
    total_weight = sum(weights.values())
    for name, weight in weights.items():
        sizes[name] = variable_bytes * weight / total_weight
    return sizes


def _sample(items: Sequence[T]) -> Sequence[T]:
    """Choose evenly spaced items. The first and the last have the bounds of a sorted column."""
    if len(items) <= SAMPLE_COUNT:
        return items
    return [items[step * (len(items) - 1) // (SAMPLE_COUNT - 1)] for step in range(SAMPLE_COUNT)]
