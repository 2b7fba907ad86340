"""Sort order of ordered categorical columns, such as those of pandas."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from laminar.batch.planner.split_reader import SplitReader
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.dialects.categories import declared
from laminar.io.read.plan import Plan
from laminar.io.schema import unpack_schema


def category_order(spec: JobSpec, plan: Plan) -> Mapping[str, tuple[str, ...]]:
    """The categories, in order, of each sort column that is an ordered categorical.

    The first batch of a file has all of that file's categories. Raises
    :class:`~laminar.errors.InputError` if they differ between files.
    """
    logical = unpack_schema(plan.layout.schema)
    found: dict[str, tuple[str, ...]] = {}
    enums: dict[str, tuple[str, ...]] = {}
    for key in spec.writing.order:
        kind: Any = logical.field(key.column).type
        if categories := declared(logical.field(key.column)):
            enums[key.column] = categories
        elif pa.types.is_dictionary(kind) and kind.ordered:
            found[key.column] = ()
    if not found:
        return enums
    reader = SplitReader(spec, plan.layout, list(found))
    for split in {split.source: split for split in plan.splits}.values():
        batch = next(reader.batches(split), None)
        if batch is None:
            continue
        for name, before in found.items():
            column: Any = batch.column(name)
            now = tuple(column.dictionary.cast(pa.string()).to_pylist())
            if before not in ((), now):
                raise InputError(
                    f"{split.source}: cannot sort by column {name!r}: its categories or their "
                    "order differ between files"
                )
            found[name] = now
    reader.close()
    return found | enums
