"""The schema metadata of a function's result. Pure.

A result keeps the entries that the function sets. As in ``datasets.Dataset.map``, a column with the
name and type of an input column keeps that column's Hugging Face feature; see :mod:`.features`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pyarrow as pa

from laminar.arrow.codec import copied
from laminar.arrow.row_sizes import bounded_slices
from laminar.batch.function_results.features import Described, fitted, have_same_values
from laminar.errors import FunctionError
from laminar.io.dialects import geo, hugging_face, pandas
from laminar.io.dialects.hugging_face import denies_features, features_of, with_features
from laminar.io.memory_budget import BATCH_BYTES_MAX
from laminar.io.nested import Field
from laminar.io.schema import conform


class ResultMetadata:
    """Decides the metadata of each result, given the schemas of the function's inputs."""

    def __init__(
        self,
        inputs: Iterable[pa.Schema],
        warn: Callable[[str], None],
        existing: Callable[[], pa.Schema | None],
    ) -> None:
        """``existing`` reads the schema of the files that the job appends to, if there are any."""
        self._warn = warn
        self._stored: dict[str, Field] = {}
        self._inherited: dict[str, list[Described]] = {}
        """By column name: its field and its feature, or None, in each input that has it."""
        inputs = list(inputs)
        if any(map(features_of, inputs)):
            self._stored = {field.name: field for field in existing() or ()}
            for schema in inputs:
                features = features_of(schema)
                for field in schema:
                    found = self._inherited.setdefault(field.name, [])
                    found.append(Described(field, features.get(field.name)))
        self._labels = {
            name
            for name, columns in self._inherited.items()
            for _, feature in columns
            if isinstance(feature, dict) and feature.get("_type") == "ClassLabel"
        }
        self._last: tuple[pa.Schema, pa.Schema] | None = None

    def applied(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        """``batch`` with the metadata that is written, and the types that its features require."""
        schema = batch.schema
        if not (self._inherited or schema.metadata):
            yield batch
            return
        if self._last is None or not schema.equals(self._last[0], check_metadata=True):
            self._last = (schema, self.described(schema))
        described = self._last[1]
        self.check_labels(batch, described)
        if not self._inherited:
            yield batch.replace_schema_metadata(described.metadata)
        elif described.types == schema.types:
            yield pa.RecordBatch.from_arrays(batch.columns, schema=described)
        elif batch.get_total_buffer_size() <= BATCH_BYTES_MAX or not batch.num_rows:
            yield conform(batch, described)
        else:  # 32-bit offsets may not reach the end of the batch
            for part in bounded_slices(batch, BATCH_BYTES_MAX):
                yield conform(copied(part), described)

    def described(self, schema: pa.Schema) -> pa.Schema:
        """The schema that :meth:`applied` gives to a batch of ``schema``."""
        # pandas adds this entry itself, and it describes the index of a single frame.
        entries: Any = dict(schema.metadata or {})
        entries.pop(pandas.KEY, None)
        stated = features_of(schema)
        columns = [Described(field, None) for field in schema]
        if not denies_features(schema):
            columns = [self._column(field, stated.get(field.name)) for field in schema]
        features = {field.name: feature for field, feature in columns if feature is not None}
        return with_features(pa.schema([field for field, _ in columns], entries), features)

    def _column(self, field: Field, stated: Any) -> Described:
        inherited = self._inherited.get(field.name, [])
        # pyarrow passes the input's metadata on, even for a column that was replaced.
        if stated is not None:
            inherited = [given for given in inherited if given.feature == stated]
            if not inherited:
                return Described(field, stated)
        columns = [fitted(given, field, self._stored.get(field.name)) for given in inherited]
        # The column may be from any input that has its type, even from one without a feature.
        features = [
            column.feature
            for given, column in zip(inherited, columns, strict=True)
            if column.feature is not None or have_same_values(given.field.type, field.type)
        ]
        if features and features[0] is not None and features.count(features[0]) == len(features):
            return next(column for column in columns if column.feature is not None)
        return Described(columns[0].field if columns else field, None)

    def check_labels(self, batch: pa.RecordBatch, described: pa.Schema) -> None:
        """Warn of labels of another numeric type. Those may be meant, so they are not converted."""
        for name in sorted(self._labels):
            if (index := batch.schema.get_field_index(name)) < 0:
                continue
            column = batch.column(index)
            kind = column.type
            if pa.types.is_floating(kind) and 0 < column.null_count < len(column):
                cause = (
                    "floats, which pandas makes of integers with nulls: convert the input with "
                    "types_mapper=pandas.ArrowDtype"
                )
            elif pa.types.is_integer(kind) and kind != pa.int64():
                cause = f"{kind}: return int64 to keep them"
            else:
                continue
            self._labels.discard(name)
            if name not in features_of(described):
                self._warn(
                    f"warning: column {name!r} loses its class names, because it was returned as "
                    + cause
                )


def for_one_file(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Check batches whose file gets the metadata of the first one with rows."""
    first: pa.Schema | None = None
    for batch in map(_without_geometry_summary, batches):
        if batch.num_rows:
            first = first or batch.schema
            if keys := _changed_keys(first, batch.schema):
                raise FunctionError(
                    f"the metadata {min(keys).decode(errors='replace')!r} differs between batches "
                    "of the result: set the same metadata on all batches, or return it as a column"
                )
        yield batch


def _without_geometry_summary(batch: pa.RecordBatch) -> pa.RecordBatch:
    entries: Any = batch.schema.metadata or {}
    if geo.KEY not in entries:
        return batch
    return batch.replace_schema_metadata(entries | {geo.KEY: geo.for_any_rows(entries[geo.KEY])})


def _changed_keys(first: pa.Schema, later: pa.Schema) -> set[bytes]:
    changed_entries = (later.metadata or {}).items() - (first.metadata or {}).items()
    keys = {key for key, _ in changed_entries}
    if hugging_face.KEY in keys:
        # A column without values has another type, and gets its feature with its final type.
        same_types = [field.name for field in later if field in first]
        ours, theirs = features_of(first), features_of(later)
        if all(ours.get(name) == theirs.get(name) for name in same_types):
            keys.remove(hugging_face.KEY)
    return keys
