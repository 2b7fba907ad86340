"""The partitions of Iceberg files in a form that is comparable across partition specs.

A field is identified by its source column and transform. A time also has its value in each coarser
unit: an hour lies within one day, so the day's replacement can remove a file of that hour.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa
from pyiceberg.conversions import to_bytes
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.partitioning import PartitionSpec

from laminar.errors import OutputError
from laminar.io import hive
from laminar.io.commit.replacement import Partition
from laminar.io.output_options import ICEBERG
from laminar.io.write import iceberg_transforms
from laminar.io.write.iceberg_transforms import TIME_UNITS

_STORED_UNITS: Final = {"date": "D", "timestamp": "us", "timestamptz": "us"}

_TIME_FORMS: Final = {
    "hour": "YYYY-MM-DD-HH",
    "day": "YYYY-MM-DD",
    "month": "YYYY-MM",
    "year": "YYYY",
}
"""How Iceberg displays the value of each time transform."""


def folder_name(field: Any) -> str:
    """The id tells the spec of a file, even if the table's has evolved before the commit."""
    return f"{field.name}_{field.field_id}"


def named_folders(named: hive.Keys, fields: Sequence[Any], schema: Any) -> hive.Keys:
    """Convert a partition that the user names by its ``fields`` to the names of its folders.

    Raises :class:`~laminar.errors.OutputError`. Converted names are returned as they are.
    """
    by_name = {field.name: field for field in fields}
    folders = []
    for name, text in named:
        if name in by_name:
            folders.append((folder_name(by_name[name]), _folder_text(by_name[name], text, schema)))
        elif name in map(folder_name, fields):
            folders.append((name, text))
        else:
            raise OutputError(
                f"cannot replace a partition by {name!r}: the table's partition fields are "
                f"{', '.join(by_name) or 'none'}"
            )
    return tuple(folders)


def named_partition(folders: hive.Keys, spec: Any, schema: Any) -> Partition:
    """The partition for a result of :func:`named_folders`, which may cover a part of ``spec``."""
    texts = dict(folders)
    fields = [field for field in spec.fields if folder_name(field) in texts]
    if len(fields) != len(texts):
        raise OutputError("the table's partition spec changed during the run: run the job again")
    record = [
        iceberg_transforms.parse(texts[folder_name(field)], _value_type(field, schema))
        for field in fields
    ]
    return partition_reader(PartitionSpec(*fields), spec, schema)(record)


def _value_type(field: Any, schema: Any) -> Any:
    return schema_to_pyarrow(field.transform.result_type(schema.find_type(field.source_id)))


def _folder_text(field: Any, text: str | None, schema: Any) -> str | None:
    if text is None:
        return None
    transform, kind = str(field.transform), _value_type(field, schema)
    try:
        if transform in TIME_UNITS:
            return str(_time_ordinal(text, transform))
        value = hive.column(text, kind, 1)
        return str(iceberg_transforms.evaluate(f"{ICEBERG}identity", value)[0].as_py())
    except (ValueError, pa.ArrowException) as error:
        raise OutputError(
            f"cannot replace the partition {field.name}={text}: pass the value as "
            f"{_TIME_FORMS.get(transform, kind)}"
        ) from error


def _time_ordinal(text: str, transform: str) -> int:
    """The form must be exact: rounding a day to its month would replace the whole month."""
    if re.sub(r"[0-9]", "0", text) != re.sub(r"[A-Z]", "0", _TIME_FORMS[transform]):
        raise ValueError(text)
    iso_text = f"{text[:10]}T{text[11:]}" if transform == "hour" else text
    return int(np.datetime64(iso_text).view(np.int64))


def partition_reader(spec: Any, target: Any, schema: Any) -> Callable[[Any], Partition]:
    """Reads from a partition record of ``spec`` what it says about the fields of ``target``."""
    wanted = {key for key, _, _ in _fields(target, schema)}
    fields = [(key, at, convert) for key, at, convert in _fields(spec, schema) if key in wanted]

    def read(record: Any) -> Partition:
        values = []
        for key, position, convert in fields:
            value = record[position]
            values.append((key, None if value is None else convert(value)))
        return frozenset(values)

    return read


def _fields(spec: Any, schema: Any) -> Iterator[tuple[Hashable, int, Callable[[Any], Hashable]]]:
    """Each field that ``spec`` determines, with the position and conversion of its value."""
    stored = spec.partition_type(schema).fields
    for position, (field, typed) in enumerate(zip(spec.fields, stored, strict=True)):
        transform, kind = str(field.transform), typed.field_type
        unit = (
            _STORED_UNITS.get(str(kind)) if transform == "identity" else TIME_UNITS.get(transform)
        )
        if transform != "void" and transform not in TIME_UNITS:
            # The serialized form is equal for equal values, whichever Python type they have.
            yield (field.source_id, transform), position, partial(to_bytes, kind)
        if unit is not None:
            units = ["us", *TIME_UNITS.values()]
            for name, coarser in TIME_UNITS.items():
                if units.index(coarser) >= units.index(unit):
                    yield (field.source_id, name), position, partial(_rounded, unit, coarser)


def _rounded(unit: Any, coarser: str, value: Any) -> int:
    return int(np.datetime64(value, unit).astype(f"M8[{coarser}]").view(np.int64))
