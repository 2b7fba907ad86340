"""Limits on the fields of JSON rows.

Every field at every depth becomes a column with a value for each row, so objects whose keys are
data, such as ids, take memory quadratic in the size of the file.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from laminar.errors import InputError
from laminar.io.nested import FieldPath, walk
from laminar.io.read.text.json_parser import VERBATIM, objects_in

FIELDS_MAX: Final = 100_000
SPARSE_FIELDS_MAX: Final = 3_000
"""How many more fields all rows together may have than the widest one."""

CELLS_MAX: Final = 4_000_000
"""Text is parsed in parts for which objects times fields is at most this."""


class TooManyFieldsError(Exception):
    """A limit is exceeded. The argument is the cause, with the remedy."""


def count(text: bytes, mark: str) -> int:
    """An upper bound on the number of objects for ``{``, and of fields for ``:``."""
    return int(np.count_nonzero(np.frombuffer(text, np.uint8) == ord(mark)))


def paths_of(schema: pa.Schema) -> set[FieldPath]:
    """All fields, at every depth."""
    return {path for path, _ in walk(schema)}


def count_fields(text: bytes) -> tuple[set[FieldPath], int]:
    """The fields of the objects in ``text``, and the most that one of them has."""
    paths: set[FieldPath] = set()

    def width(path: FieldPath, value: Any) -> int:
        paths.add(path)
        if isinstance(value, dict):
            return 1 + sum(width((*path, name), item) for name, item in value.items())
        items = value if isinstance(value, list) else ()
        return 1 + max((width((*path, "element"), item) for item in items), default=0)

    widest = max((width((), row) - 1 for row, _ in objects_in(text.decode(), VERBATIM)), default=0)
    return paths - {()}, widest


def check(paths: Collection[FieldPath], widest: int) -> None:
    """Raise :class:`TooManyFieldsError` if rows of up to ``widest`` fields have too many in all."""
    limit = min(FIELDS_MAX, widest + SPARSE_FIELDS_MAX)
    if len(paths) <= limit:
        return
    sizes = Counter(path[0] for path in paths)
    ((column, size),) = sizes.most_common(1)
    where, remedy = f"most in column {column!r}", "omit that column with --select"
    if size < len(sizes):
        where, remedy = "most at the top level", "name the columns to read with --select"
    raise TooManyFieldsError(
        f"the objects have more than {limit:,} distinct fields, {where}: if the keys are data, "
        f"write them as a list of key and value objects or as a string, or {remedy}"
    )


def check_files(files: Iterable[tuple[str, pa.Schema]]) -> None:
    """Apply the limits to all files together. Raises :class:`~laminar.errors.InputError`."""
    paths: set[FieldPath] = set()
    widest, previous = 0, None
    for name, schema in files:
        if schema != previous:
            own = paths_of(schema)
            paths, widest, previous = paths | own, max(widest, len(own)), schema
            try:
                check(paths, widest)
            except TooManyFieldsError as error:
                raise InputError(f"{name} and the files before it: {error}") from None
