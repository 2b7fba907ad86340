"""Recognises the habits of Parquet writers that mislead a reader which skips rows."""

from __future__ import annotations

import re
from itertools import chain
from typing import Any, Final

from laminar.io.read.parquet.footer import all_chunks

_ORDERS_TEXT_BY_SIGNED_BYTES: Final = re.compile(
    r"parquet-mr version 1\.\d\b|parquet-cpp version 1\.[012]\b"
)
_WRITES_SHORT_DELTA_BLOCKS: Final = ("parquet-cpp", "parquet-mr", "parquet-rs")
_WRITES_TESTED_INDEXES: Final = ("parquet-cpp", "parquet-mr", "DuckDB", "Polars", "delta-rs")


def columns_with_wrong_bounds(metadata: Any) -> set[str]:
    """Return the columns whose minimum and maximum follow another order than their values."""
    writer = metadata.created_by or ""
    if writer.startswith("fastparquet"):  # it uses the order of a pandas column's categories
        # pyarrow hides some of those bounds, so a column counts even if it seems to have none.
        return {chunk.path_in_schema for chunk in all_chunks(metadata) if _has_dictionary(chunk)}
    if _ORDERS_TEXT_BY_SIGNED_BYTES.match(writer):
        columns = map(metadata.schema.column, range(metadata.num_columns))
        return {column.path for column in columns if column.physical_type.endswith("BYTE_ARRAY")}
    return set()


def has_trusted_indexes(metadata: Any) -> bool:
    """Whether the tests show that the page indexes and Bloom filters of the writer are right."""
    writer: str = metadata.created_by or ""
    return writer.startswith(_WRITES_TESTED_INDEXES)


def has_long_delta_blocks(metadata: Any) -> bool:
    """Whether a file may have delta blocks like DuckDB's, within which DataFusion cannot skip."""
    writer = metadata.created_by or ""
    if writer.startswith(_WRITES_SHORT_DELTA_BLOCKS):
        return False
    if writer.startswith("DuckDB") and metadata.format_version != "1.0":
        return True  # the answer is also used for similar files, which may have other encodings
    encodings = chain.from_iterable(chunk.encodings for chunk in all_chunks(metadata))
    return any(encoding.startswith("DELTA") for encoding in encodings)


def _has_dictionary(chunk: Any) -> bool:
    return any(encoding.endswith("DICTIONARY") for encoding in chunk.encodings)
