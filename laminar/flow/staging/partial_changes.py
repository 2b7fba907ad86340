"""Combines changes that do not all have the same columns into one change for each key. Pure.

Invariant: a column gets its value from the last change of the key that has this column. If there is
none, the stored value stays.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from laminar.arrow.unifying import concat
from laminar.flow.operators.grouping import group, where, with_column
from laminar.flow.staging.changes import ChangeColumns
from laminar.io.schema import arranged, conform


def combined(
    batches: list[pa.RecordBatch], changes: ChangeColumns
) -> tuple[pa.RecordBatch, dict[str, str]]:
    """The last change of each key, and an added column for each one that some ``batches`` lack.

    Each batch has a key at most once. The added column has the version of the change that gave
    the value, or true without versions, and is null if no change gave one. The list is emptied, so
    that its rows are not in memory twice.
    """
    if len(batches) <= 1:
        return batches.pop() if batches else pa.record_batch({}), {}
    schema = pa.unify_schemas([rows.schema for rows in batches])
    whole = concat([conform(arranged(rows, schema), schema) for rows in batches])
    sizes, columns = list(map(len, batches)), [set(rows.schema.names) for rows in batches]
    batches.clear()
    latest, markers = changes.latest(whole), {}
    for name in schema.names:
        has_column = [name in names for names in columns]
        if all(has_column):
            continue
        gives_value = np.repeat(has_column, sizes) & ~changes.deletions(whole)
        sources = where(whole, gives_value)
        sources = changes.latest(sources) if len(sources) else sources
        positions = _positions(latest, sources, changes.key)
        marks = sources[changes.version] if changes.version else pa.repeat(True, len(sources))
        markers[name] = f"laminar_{secrets.token_hex(8)}"
        latest = with_column(latest, name, sources[name].take(positions))
        latest = latest.append_column(markers[name], marks.take(positions))
    return latest, markers


def _positions(rows: pa.RecordBatch, others: pa.RecordBatch, key: Sequence[str]) -> pa.Int64Array:
    """For each row, the position of its key among ``others``, or null."""
    ids = group(concat([rows.select(list(key)), others.select(list(key))]), key).ids
    by_id = np.full(len(ids), -1)
    by_id[ids[len(rows) :]] = np.arange(len(others))
    found = by_id[ids[: len(rows)]]
    return pa.array(found, pa.int64(), mask=found < 0)
