"""The schema metadata of a function's result. Pure.

A result keeps the entries that the function sets. As in ``datasets.Dataset.map``, a column with the
name and type of an input column keeps that column's Hugging Face feature.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pyarrow as pa

from laminar.io.dialects import geo, hugging_face, pandas
from laminar.io.dialects.hugging_face import denies_features, features_of, with_features
from laminar.io.nested import children, is_bytes, is_text, storage


class ResultMetadata:
    """Decides the metadata of each result, given the schemas of the function's inputs."""

    def __init__(self, inputs: Iterable[pa.Schema]) -> None:
        self._inherited: dict[str, list[tuple[object, Any]]] = {}
        """By column name: its shape and its feature, or None, in each input that has it."""
        inputs = list(inputs)
        if any(map(features_of, inputs)):
            for schema in inputs:
                features = features_of(schema)
                for field in schema:
                    found = self._inherited.setdefault(field.name, [])
                    found.append((_shape(field.type), features.get(field.name)))
        self._last: tuple[pa.Schema, pa.Schema] | None = None

    def applied(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """``batch`` with the metadata that is written."""
        schema = batch.schema
        if not (self._inherited or schema.metadata):
            return batch
        if self._last is None or not schema.equals(self._last[0], check_metadata=True):
            self._last = (schema, self._described(schema))
        return batch.replace_schema_metadata(self._last[1].metadata)

    def _described(self, schema: pa.Schema) -> pa.Schema:
        # pandas adds this entry itself, and it describes the index of a single frame.
        entries: Any = dict(schema.metadata or {})
        entries.pop(pandas.KEY, None)
        stated = features_of(schema)
        features = {}
        if not denies_features(schema):
            for field in schema:
                feature = self._feature_of(field, stated.get(field.name))
                if feature is not None:
                    features[field.name] = feature
        return with_features(schema.with_metadata(entries), features)

    def _feature_of(self, field: pa.Field[Any], stated: Any) -> Any:
        inherited = self._inherited.get(field.name, [])
        fitting = [feature for shape, feature in inherited if shape == _shape(field.type)]
        if stated is not None:
            # pyarrow passes the input's metadata on, even for a column that was replaced.
            is_passed_on = any(feature == stated for _, feature in inherited)
            return None if is_passed_on and stated not in fitting else stated
        if fitting and all(feature == fitting[0] for feature in fitting):
            return fitting[0]
        return None


def for_one_file(
    batches: Iterable[pa.RecordBatch], warn: Callable[[str], None]
) -> Iterator[pa.RecordBatch]:
    """Check batches whose file gets the metadata of the first one with rows."""
    first: pa.Schema | None = None
    reported: set[bytes] = set()
    for batch in map(_without_geometry_summary, batches):
        if batch.num_rows:
            first = first or batch.schema
            for key in _changed_keys(first, batch.schema) - reported:
                reported.add(key)
                warn(
                    f"warning: the metadata {key.decode(errors='replace')!r} differs between "
                    "batches of the result, and a file has only that of its first batch: set the "
                    "same metadata on all batches, or return it as a column"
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


def _shape(kind: Any) -> object:
    """A type without the differences in layout that a trip through polars or pandas makes."""
    kind = storage(kind)
    if is_text(kind):
        return "text"
    if is_bytes(kind):
        return "bytes"
    return {name: _shape(child.type) for name, child in children(kind).items()} or str(kind)
