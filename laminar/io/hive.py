"""Hive-style partitioning: folders named ``day=3``, whose keys are columns.

As in ``pyarrow.dataset``, partition columns follow the files' columns, a column is an integer if
all its values are and text otherwise, names and values may be percent-encoded, and one reserved
name means null. Unlike there, values like ``2026-01-31`` are dates, as in Spark and DuckDB.
Spark, DuckDB and :func:`keys_of` can read the folders that ``--partition-by`` writes. Their files
record the types of the partition columns, which the names alone do not determine.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from datetime import date
from itertools import pairwise
from typing import Any, Final, TypeAlias
from urllib.parse import unquote

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from laminar.errors import InputError
from laminar.io.conversion.cast import cast
from laminar.io.dialects.categories import wide_index
from laminar.io.nested import decoded_array, decoded_type, storage
from laminar.io.read.plan import Rules
from laminar.io.schema import pack_schema, unpack_schema, without
from laminar.partition.gather import gather
from laminar.support.option_names import spell
from laminar.support.redaction import without_secrets

Keys: TypeAlias = tuple[tuple[str, str | None], ...]
"""Columns and values of one file's folders; None is null."""

NULL: Final = "__HIVE_DEFAULT_PARTITION__"

TYPES_KEY: Final = b"laminar:folder_types"
"""Schema metadata: the packed schema of the columns that a file's folders hold."""

YEARS: Final = range(-32_766, 32_767)
"""Outside these, in any time zone, Arrow formats a placeholder and its calendar wraps around."""
TABLE_YEARS: Final = range(YEARS.start, 10_000)
"""Delta readers cannot parse a partition value with a five-digit year."""

_ESCAPED = re.compile(r"^[._]|[\x00-\x1f\x7f\"#%'*/:=?\\{}\[\]^]")
"""The characters that Hive escapes, and a leading one that would hide a folder or mimic the null
name. Non-ASCII letters are kept: not every reader decodes their escapes as UTF-8."""

_FOLDER = re.compile(r"([^=]+)=(.*)", re.DOTALL)
_INTEGERS: Final = {
    Rules.RELEASE_0_1: re.compile(r"-?[0-9]{1,18}"),
    Rules.RELEASE_0_2: re.compile(r"0[0-9]?|-?[1-9][0-9]{0,17}"),
    Rules.RELEASE_0_3: re.compile(r"0[0-9]?|-?[1-9][0-9]{0,18}"),
}
"""Leading zeros are significant, except in two digits, as in ``month=01``."""


def keys_of(name: str) -> Keys:
    """The partition keys in a file's path or URI, as the user gave it."""
    # A secret key may contain an equals sign.
    path = unquote(without_secrets(name).partition("?")[0]) if "://" in name else name
    found: dict[str, str | None] = {}
    for folder in path.split("/")[:-1]:
        match = _FOLDER.fullmatch(folder)
        if match:
            found[unquote(match[1])] = None if match[2] == NULL else unquote(match[2])
    return tuple(found.items())


def outer_keys(name: str, *, is_file: bool) -> Keys:
    """The keys above the data set that an input belongs to: ``run`` in ``run=5/orders/day=1``."""
    name = without_secrets(name)
    parts = (name.partition("?")[0] if "://" in name else name).rstrip("/").split("/")
    parts = parts[:-1] if is_file else parts
    while parts and _FOLDER.fullmatch(unquote(parts[-1])):
        parts.pop()
    return keys_of("/".join(parts))


def columns_of(files: Sequence[tuple[str, Keys]], rules: Rules = Rules.CURRENT) -> pa.Schema:
    """Infer the partition columns from (file name, keys) pairs.

    Raises :class:`~laminar.errors.InputError` if two files have different partition columns.
    """
    first_name, first = files[0]
    wanted = [name for name, _ in first]
    for name, keys in files[1:]:
        if [key for key, _ in keys] != wanted:
            raise InputError(
                f"{first_name} and {name} have different partition columns: "
                f"{_format_keys(first)} in the first, {_format_keys(keys)} in the second"
            )
    fields = []
    for position, name in enumerate(wanted):
        values = [keys[position][1] for _, keys in files]
        fields.append(pa.field(name, _type_of(values, rules)))
    return pa.schema(fields)


def check_folders(schema: pa.Schema, names: Sequence[str]) -> None:
    """Raise :class:`~laminar.errors.InputError` for columns that cannot be partition columns."""
    for name in names:
        kind = decoded_type(schema.field(name).type)
        if pa.types.is_nested(kind) or pa.types.is_floating(kind) or not _has_text(kind):
            raise InputError(
                f"column {name!r} is {kind}: this type cannot be used for partition folders"
            )
    if len(names) == len(schema):
        raise InputError(
            f"{spell('--partition-by')} names all columns: at least one must stay in the files"
        )


def _has_text(kind: Any) -> bool:
    try:
        pa.nulls(0, kind).cast(pa.string())
    except (pa.ArrowNotImplementedError, pa.ArrowInvalid):
        return False
    return not pa.types.is_binary(kind)


def check_years(name: str, column: Any, years: range = YEARS) -> None:
    """Raise ``pyarrow.ArrowInvalid`` if a date or timestamp is outside ``years``."""
    kind = column.type
    if not (pa.types.is_date(kind) or pa.types.is_timestamp(kind)):
        return
    unit: Any = getattr(kind, "unit", "D" if pa.types.is_date32(kind) else "ms")
    if column.null_count == len(column):
        return
    extremes: Any = pc.min_max(column)
    for extreme in extremes.values():
        year = 1970 + int(np.datetime64(extreme.value, unit).astype("datetime64[Y]").view(np.int64))
        if year not in years:
            raise pa.ArrowInvalid(
                f"column {name!r} has an infinite value or a year outside {years[0]} to "
                f"{years[-1]}, which cannot be a partition value: filter out these rows"
            )


def folders(
    batch: pa.RecordBatch, names: Sequence[str], *, for_table: bool = False
) -> Iterator[tuple[str, int, int]]:
    """Runs of rows with equal values in the columns ``names``: ``(folder, start, stop)``.

    The folder ends with a slash, or is empty without ``names``. Raises ``pyarrow.ArrowInvalid``
    for a value that cannot be read back from a folder name.
    """
    changes = np.zeros(batch.num_rows, np.bool_)
    columns = [decoded_array(batch.column(name)) for name in names]
    for column in columns:
        indices = column.dictionary_encode(null_encoding="encode").indices
        places = np.frombuffer(indices.buffers()[1], np.int32, len(indices))
        changes[1:] |= places[1:] != places[:-1]
    starts = np.append(0, np.flatnonzero(changes))
    texts = []
    for name, column in zip(names, columns, strict=True):
        distinct = gather(column, starts)
        check_years(name, distinct, TABLE_YEARS if for_table else YEARS)
        texts.append(distinct.cast(pa.string()).to_pylist())
    cuts = pairwise([*starts.tolist(), batch.num_rows])
    for (start, stop), *values in zip(cuts, *texts, strict=True):
        yield "".join(map(_folder, names, values)), start, stop


def _folder(name: str, value: str | None) -> str:
    return f"{_escaped(name)}={NULL if value is None else _escaped(value)}/"


def _escaped(text: str) -> str:
    return _ESCAPED.sub(lambda match: f"%{ord(match[0]):02X}", text)


def column(value: str | None, kind: Any, rows: int) -> Any:
    """A column that holds the value of a folder in every row."""
    if value is None:
        return pa.nulls(rows, kind)
    plain = storage(kind)
    constant: Any = pa.scalar(value)
    if pa.types.is_duration(plain):  # Arrow formats durations and times, but does not parse them
        constant = constant.cast(pa.int64())
    elif pa.types.is_time(plain):
        constant = pa.scalar(f"1970-01-01 {value}").cast(pa.timestamp("ns"))
    return cast(pa.repeat(constant.cast(plain), rows), kind)


def spelling(kind: pa.DataType, value: str | None) -> str | None:
    """The folder value for rows of this type. Raises ``pyarrow.ArrowException`` if none fits."""
    text: str | None = decoded_array(column(value, kind, 1)).cast(pa.string())[0].as_py()
    return text


def is_spelled_as(kind: pa.DataType, value: str | None) -> bool:
    """Whether rows of this type would go to the folder with this value."""
    try:
        return spelling(kind, value) == value
    except pa.ArrowException:
        return False


def file_schema(schema: pa.Schema, names: Sequence[str]) -> pa.Schema:
    """The schema of the files below the folders ``names``, with a record of those columns."""
    if not names:
        return schema
    fields = []
    for name in names:
        kind: Any = schema.field(name).type
        if pa.types.is_dictionary(kind):  # one folder does not know the order of all categories
            kind = pa.dictionary(wide_index(kind), kind.value_type)
        fields.append((name, kind))
    record = pack_schema(pa.schema(fields)).encode()
    return without(schema, names).with_metadata({**(schema.metadata or {}), TYPES_KEY: record})


def recorded_types(schema: pa.Schema) -> dict[str, pa.DataType]:
    """The partition columns that :func:`file_schema` recorded."""
    record = (schema.metadata or {}).get(TYPES_KEY)
    return {field.name: field.type for field in unpack_schema(record.decode())} if record else {}


def _type_of(values: Sequence[str | None], rules: Rules) -> pa.DataType:
    known = {value for value in values if value is not None}
    if known and all(map(_is_day, known)):
        return pa.date32()
    if not known or not all(map(_INTEGERS[min(rules, Rules.RELEASE_0_3)].fullmatch, known)):
        return pa.string()
    numbers = set(map(int, known))
    if not rules.legacy and len(numbers) < len(known):  # 01 and 1
        return pa.string()
    bits = max(*numbers, ~min(numbers)).bit_length()
    if bits < 32:
        return pa.int32()
    return pa.int64() if bits < 64 else pa.string()


def _is_day(value: str) -> bool:
    try:
        return str(date.fromisoformat(value)) == value
    except ValueError:
        return False


def _format_keys(keys: Keys) -> str:
    return "/".join(f"{name}=…" for name, _ in keys) or "none"
