"""Estimates which relations may be too large for one task.

The estimate ignores filters. It decides only between equivalent plans, of which the one for large
relations has a few more stages.
"""

from __future__ import annotations

import re
from typing import Final

from laminar.query.corrections.algebra import relations as rel
from laminar.query.corrections.algebra.catalog import Catalog
from laminar.query.corrections.algebra.expressions import Column, lineage_columns, quoted
from laminar.query.corrections.algebra.relations import Aggregate, Relation, Sort, Source
from laminar.query.inputs.tables import Table

_LIMITED_ROW_BYTES: Final = 1024
"""The assumed size of a row that passes a ``LIMIT``."""
_DIMENSION_SHARE: Final = 0.25
"""The assumed size of the groups by attributes of dimension tables, relative to those tables."""
_SERIES: Final = re.compile(r"\W*(range|generate_series)\b")


def scanned_table(rows: Relation, catalog: Catalog) -> Table | None:
    """Return the input table if ``rows`` is a scan of one."""
    if isinstance(rows, Source):
        for table in catalog.tables.values():
            if rows.text == quoted(table.private_name):
                return table
    return None


def is_large(rows: Relation, catalog: Catalog) -> bool:
    """Whether ``rows`` may exceed the usual input of a task."""
    sizes: dict[Relation, float] = {}
    sources: dict[Column, Source] = {}
    for relation in rel.walk(rows):
        size = sum(sizes[child] for child in relation.inputs)
        if isinstance(relation, Source):
            size = _source_bytes(relation, catalog)
            sources |= dict.fromkeys(relation.columns, relation)
        elif isinstance(relation, Aggregate):
            # Keys that come from small tables give few groups, however many rows are joined.
            columns = set[Column]().union(*map(lineage_columns, relation.keys))
            key_sources = {sources[column] for column in columns & sources.keys()}
            key_bytes = sum(sizes[source] for source in key_sources)
            size = key_bytes * _DIMENSION_SHARE if key_bytes < size / 2 else min(size, key_bytes)
        elif isinstance(relation, Sort) and relation.limit is not None:
            size = min(size, relation.limit * _LIMITED_ROW_BYTES)
        sizes[relation] = size
    return sizes[rows] > catalog.memory.task_bytes


def _source_bytes(source: Source, catalog: Catalog) -> float:
    if _SERIES.match(source.text):
        return 8 * max(map(int, re.findall(r"\d+", source.text)), default=0)
    table = scanned_table(source, catalog)
    if table is None or table.is_sample:
        return 0
    names = [column.name for column in source.columns] or table.schema.names[:1]
    return table.size_bytes * table.share_max(names)
