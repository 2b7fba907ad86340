"""Finds the sort order of ordered categorical columns, such as those of pandas.

Such a column sorts by the position of each category, as in ``low < medium < high``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.result_categories import as_text
from laminar.errors import InputError
from laminar.io.dialects.categories import declared
from laminar.io.read.plan import Plan
from laminar.io.schema import unpack_schema


def category_order(spec: JobSpec, plan: Plan) -> Mapping[str, tuple[str, ...]]:
    """The categories, in order, of each sort column that is an ordered categorical.

    Raises :class:`~laminar.errors.InputError` if the categories differ between files.
    """
    schema = unpack_schema(plan.layout.schema)
    declared_categories: dict[str, tuple[str, ...]] = {}
    columns_to_read = []
    for name in spec.sort_columns:
        field = schema.field(name)
        if categories := declared(field):
            declared_categories[name] = categories
        elif pa.types.is_dictionary(field.type) and field.type.ordered:
            columns_to_read.append(name)
    if not columns_to_read:
        return declared_categories
    return _read_categories(spec, plan, columns_to_read) | declared_categories


def _read_categories(spec: JobSpec, plan: Plan, columns: list[str]) -> dict[str, tuple[str, ...]]:
    """Read the dictionaries of ``columns``. One batch of a file has all its categories."""
    categories: dict[str, tuple[str, ...]] = dict.fromkeys(columns, ())
    reader = SplitReader(spec, plan.layout, list(categories))
    split_by_file = {split.source: split for split in plan.splits}
    for split in split_by_file.values():
        batch = next(reader.batches(split), None)
        if batch is None:
            continue
        for name, earlier_categories in categories.items():
            column: Any = batch.column(name)
            file_categories = as_text(column.dictionary)
            if earlier_categories and earlier_categories != file_categories:
                raise InputError(
                    f"{split.source}: cannot sort by column {name!r}: its categories or their "
                    "order differ between files"
                )
            categories[name] = file_categories
    reader.close()
    return categories
