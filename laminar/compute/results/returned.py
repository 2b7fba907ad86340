"""What a function may return, as record batches."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

import pyarrow as pa

from laminar.arrow.codec import empty_batch
from laminar.arrow.pandas_index import with_named_index
from laminar.arrow.polars_objects import check_no_objects
from laminar.arrow.readers import RepeatableReader
from laminar.batch.function_results.columns import is_dict, table_of
from laminar.compute.function import user_code
from laminar.errors import FunctionError
from laminar.support.libraries import library_of

RESULT_BATCH_ROWS: Final = 16_384
"""DuckDB's default batches are so large that each is allocated from fresh pages."""

Subject: TypeAlias = Callable[[], str]
"""Describes the input of a call for an error, as in "partition 3"."""


def call_function(function: object, call: Callable[[], object], subject: Subject) -> object:
    """What ``call`` gets from ``function``. Raises ``FunctionError``."""
    with user_code(lambda: f"the function failed on {subject()}", function):
        return call()


def has_parts(result: object) -> bool:
    """Whether a result is a list or an iterator of data, whose schemas may differ."""
    return isinstance(result, Iterator | list) and not hasattr(result, "__arrow_c_stream__")


def result_batches(function: object, result: Any, subject: Subject) -> Iterator[pa.RecordBatch]:
    """Yield the rows of a result. Without rows, an empty batch has its schema."""
    if isinstance(result, pa.RecordBatch):
        yield result
        return
    if isinstance(result, list) and any(map(is_dict, result)):
        # Rows whose values are all lists would pass for columns.
        raise FunctionError(
            f"the function returned a list of dicts for {subject()}: if each dict is a row, return "
            "pa.Table.from_pylist(rows); if each is a dict of columns, yield them one by one"
        )
    with user_code(lambda: f"the function failed on {subject()}", function):
        empty: list[pa.RecordBatch] = []
        parts = result if has_parts(result) else [result]
        for part in parts:
            if part is not None:
                reader = _as_reader(part, subject)
                empty = [empty_batch(reader.schema)]
                yield from filter(len, reader)
        yield from empty


def _as_reader(data: Any, subject: Subject) -> pa.RecordBatchReader:
    if isinstance(data, pa.RecordBatchReader) and not isinstance(data, RepeatableReader):
        return data
    library = library_of(type(data))
    if library == "duckdb" and hasattr(data, "to_arrow_reader"):
        return _as_reader(data.to_arrow_reader(RESULT_BATCH_ROWS), subject)
    if library == "polars" and hasattr(data, "collect"):
        data = data.collect()
    check_no_objects(data)
    if type(data).__name__ == "Series" and not _holds_rows(data):
        data = data.to_frame()
    data = with_named_index(data)
    if library == "pandas" and type(data).__name__ == "DataFrame":
        # By default, whether row numbers become a column depends on which rows a filter kept.
        data = pa.Table.from_pandas(data, preserve_index=False)
    if is_dict(data):
        try:
            return table_of(data).to_reader()
        except ValueError as error:
            raise FunctionError(f"in the dict that was returned for {subject()}, {error}") from None
    if hasattr(data, "__arrow_c_stream__"):
        return pa.RecordBatchReader.from_stream(data)
    if hasattr(data, "__arrow_c_array__"):
        return pa.table(data).to_reader()
    raise FunctionError(
        f"the function returned {type(data).__name__} for {subject()}: return Arrow data "
        "(a table, reader, data frame or DuckDB relation), a dict of columns, or None"
    )


def _holds_rows(series: Any) -> bool:
    """Whether a pandas or polars Series has structs, whose fields are the result's columns."""
    if not hasattr(series, "__arrow_c_stream__"):  # before pandas 3
        return False
    return pa.types.is_struct(pa.chunked_array(series).type)
