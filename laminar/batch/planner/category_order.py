"""Keeps the order of categorical columns, such as those of pandas.

An ordered column sorts by the position of each category, as in ``low < medium < high``.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa

from laminar.batch.planner.split_reader import SplitReader, evenly_spaced
from laminar.batch.request.spec import JobSpec
from laminar.batch.worker.result_categories import as_text
from laminar.errors import InputError
from laminar.io.dialects.categories import declared, is_unordered, plain_schema
from laminar.io.nested import walk
from laminar.io.read.plan import Plan
from laminar.io.schema import changed_fields, pack_schema, selected, unpack_schema

SAMPLED_SPLITS: Final = 4


def with_plain_values(spec: JobSpec, plan: Plan) -> Plan:
    """Decode the columns of a shuffle whose dictionaries are too large to repeat in each file."""
    schema = unpack_schema(plan.layout.schema)
    written = selected(schema, spec.reading.select)
    names = list({path[0] for path, field in walk(written) if is_unordered(field)})
    if not names or len(set(schema.names)) < len(schema):
        return plan
    unfiltered = replace(spec, reading=replace(spec.reading, where=None))
    with closing(SplitReader(unfiltered, plan.layout, names)) as reader:
        splits = evenly_spaced(plan.splits, SAMPLED_SPLITS)
        plain = plain_schema(schema, (batch for _, batch in reader.first_batches(splits)))
    notes = [
        f"column {name!r} has too many categories to repeat in each file: {change}"
        for name, change in changed_fields(schema, plain).items()
    ]
    if not notes:
        return plan
    layout = replace(plan.layout, schema=pack_schema(plain))
    return replace(plan, layout=layout, notes=(*plan.notes, *notes))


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
    for split, batch in reader.first_batches(split_by_file.values()):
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
