"""The schema metadata of a function's result. Pure.

A result keeps the entries that the function sets. As in ``datasets.Dataset.map``, a column with the
name and type of an input column keeps that column's Hugging Face feature.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pyarrow as pa

from laminar.io.dialects import pandas
from laminar.io.dialects.hugging_face import features_of, with_features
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
        for field in schema:
            if (feature := self._feature_of(field, stated.get(field.name))) is not None:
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


def _shape(kind: Any) -> object:
    """A type without the differences in layout that a trip through polars or pandas makes."""
    kind = storage(kind)
    if is_text(kind):
        return "text"
    if is_bytes(kind):
        return "bytes"
    return {name: _shape(child.type) for name, child in children(kind).items()} or str(kind)
