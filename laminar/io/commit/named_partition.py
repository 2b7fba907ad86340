"""The partition that a job names as the one that it replaces.

Invariant: the job writes no row outside that partition. The user's values are compared with folder
names in the type of their column, so ``month=03`` names the folder ``month=3`` of an integer.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import product
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from laminar.errors import OutputError
from laminar.io.commit.file_metadata import folder_schema
from laminar.io.hive import Keys, keys_of, spelling
from laminar.support.option_names import spell

SAMPLED_FOLDERS_MAX: Final = 32


def spelled(named: Keys, schema: pa.Schema) -> Keys:
    """``named`` as the folders of ``schema`` spell it. Raises ``OutputError`` for a bad value."""
    keys = []
    for name, text in named:
        if name not in schema.names:
            keys.append((name, text))
            continue
        kind = schema.field(name).type
        try:
            keys.append((name, spelling(kind, text)))
        except pa.ArrowException as error:
            raise OutputError(
                f"cannot replace the partition {name}={text}: column {name!r} is {kind}, so pass "
                "a value of that type"
            ) from error
    return tuple(keys)


def is_within(file_name: str, partition: Keys) -> bool:
    """Whether an output file is in a partition that :func:`spelled` has returned."""
    return set(partition) <= set(keys_of(file_name))


def check_one_spelling(
    out: Path, file_names: Iterable[str], replaced: Collection[tuple[str, str | None]]
) -> None:
    """Raise ``OutputError`` if files of another type have a ``replaced`` value under another name.

    For example, ``month=03`` of a text column would leave ``month=3`` of an integer in place.
    """
    examples = {key: name for name in file_names for key in keys_of(name)}
    step = len(examples) // SAMPLED_FOLDERS_MAX + 1
    fields: set[pa.Field[Any]] = set()
    for name in sorted(examples.values())[::step]:
        fields.update(folder_schema([out / name]))
    for field, (column, text) in product(fields, replaced):
        if field.name != column:
            continue
        try:
            respelled = spelling(field.type, text)
        except pa.ArrowException:  # no folder of that type has the value
            continue
        key = column, respelled
        if (
            key in examples
            and key not in replaced
            and field in folder_schema([out / examples[key]])
        ):
            raise OutputError(
                f"cannot replace the partition {column}={text}: {out} has it as "
                f"{column}={respelled}, of type {field.type}: cast the column to that type"
            )


def check_within(file_names: Iterable[str], partition: Keys) -> None:
    """Raise :class:`~laminar.errors.OutputError` if a file is outside ``partition``."""
    for file_name in file_names:
        if not is_within(file_name, partition):
            replaced = "/".join(f"{name}={text}" for name, text in partition)
            raise OutputError(
                f"the job replaces the partition {replaced}, but also has rows for "
                f"{file_name.rpartition('/')[0]}: filter them out, or replace all partitions that "
                f"get rows, with {spell('--replace-partitions')}"
            )
