"""Carries Hugging Face features through the maps of a stream, to its Parquet files. Pure.

Invariant: a column keeps the type that the function gave it, because unions and stored state depend
on that. A batch only names the types that its features need, and the sink converts to them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

import pyarrow as pa

from laminar.batch.function_results.metadata import ResultMetadata
from laminar.io.dialects import hugging_face, pandas
from laminar.io.dialects.hugging_face import features_of, with_features
from laminar.io.schema import pack_schema, unpack_schema

TYPES_KEY: Final = b"laminar:feature_types"
"""In the metadata of a batch: the packed schema that its features describe."""

DESCRIPTIONS_MAX: Final = 32


def with_input_features(
    result: pa.RecordBatch, given: pa.Schema, warn: Callable[[str], None]
) -> pa.RecordBatch:
    """The ``result`` of a function whose input had the schema ``given``."""
    entries = given.metadata
    if not entries or hugging_face.KEY not in entries:
        return result
    describer, described, metadata = _description(_packed(given), _packed(result.schema), warn)
    describer.check_labels(result, described)
    if index := (result.schema.metadata or {}).get(pandas.KEY):
        metadata = {**(metadata or {}), pandas.KEY: index}
    return result.replace_schema_metadata(metadata)


def _packed(schema: pa.Schema) -> str:
    """Without the entry of pandas, which differs with each number of rows."""
    return pack_schema(_without_entry(schema, pandas.KEY))


@lru_cache(maxsize=DESCRIPTIONS_MAX)
def _description(
    packed_input: str, packed_result: str, warn: Callable[[str], None]
) -> tuple[ResultMetadata, pa.Schema, Any]:
    """Parsing the features would cost more than most functions do."""
    given = unpack_schema(packed_input)
    own = _without_entry(unpack_schema(packed_result), TYPES_KEY)
    if packed_types := (given.metadata or {}).get(TYPES_KEY):
        given = unpack_schema(packed_types.decode())
    describer = ResultMetadata([given], warn, lambda: None)
    described = describer.described(own)
    features = features_of(described)
    metadata: Any = with_features(own, features).metadata
    if features and not described.equals(own.with_metadata(described.metadata or {}), True):
        metadata = {**metadata, TYPES_KEY: pack_schema(described)}
    return describer, described, metadata


def with_feature_types(schema: pa.Schema, existing: pa.Schema | None) -> pa.Schema:
    """The schema of a file for such results. Columns of ``existing`` files keep their types."""
    packed = (schema.metadata or {}).get(TYPES_KEY)
    if packed is None:
        return schema
    own, given = _without_entry(schema, TYPES_KEY), unpack_schema(packed.decode())
    described = ResultMetadata([given], lambda _: None, lambda: existing).described(own)
    entries: Any = own.metadata
    return with_features(pa.schema(described).with_metadata(entries), features_of(described))


def _without_entry(schema: pa.Schema, key: bytes) -> pa.Schema:
    entries: Any = dict(schema.metadata or {})
    entries.pop(key, None)
    return schema.with_metadata(entries)
