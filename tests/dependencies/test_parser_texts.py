"""The readers choose a slower path by what pyarrow and DuckDB print."""

import io

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import ConfigError
from laminar.io.dialects import thrift
from laminar.io.dialects.logical_types import annotated, name_of
from laminar.io.nested import leaves
from laminar.io.read.text import json_parser
from laminar.io.read.where import row_filter


def test_a_conflict_of_json_types_is_not_parsed_again_in_python(monkeypatch):
    monkeypatch.setattr(json_parser, "parse_with_python", lambda *_: pytest.fail("parsed twice"))
    with pytest.raises(pa.ArrowInvalid):
        json_parser.parse(b'{"a": 1}\n{"a": "text"}\n', None, "infer")


@pytest.mark.parametrize(
    ("value", "logical_type"),
    [
        ("INTERVAL 1 MONTH", "INTERVAL"),
        ("'01:00:00+00'::TIMETZ", "TIME WITH TIME ZONE"),
        ("1::VARIANT", "VARIANT"),
        ("'POINT (1 2)'::GEOMETRY", "GEOMETRY"),
    ],
)
def test_each_logical_type_is_noticed_in_the_printed_schema(tmp_path, value, logical_type):
    path = tmp_path / "rows.parquet"
    with duckdb.connect() as connection:
        connection.execute(f"COPY (SELECT {value} AS x) TO '{path}' (GEOPARQUET_VERSION 'NONE')")
    schema = annotated(pq.read_schema(path), pq.read_metadata(path))
    assert logical_type in map(name_of, leaves(schema))


@pytest.mark.parametrize(("logical_type", "converted_type"), [("ENUM", 4), ("BSON", 20)])
def test_an_annotation_of_bytes_is_noticed_in_the_printed_schema(logical_type, converted_type):
    """Neither pyarrow nor DuckDB writes these types, so the test adds them to a footer."""
    converted_type_field, int32 = 6, 5
    pq.write_metadata(pa.schema({"x": pa.binary()}), sink := io.BytesIO())
    before, (root, column), after = thrift.split_footer(sink.getvalue()[4:-8])
    column[converted_type_field] = int32, bytes([converted_type << 1])
    footer = before + thrift.encode([root, column]) + after
    file = pq.ParquetFile(
        io.BytesIO(b"PAR1" + footer + len(footer).to_bytes(4, "little") + b"PAR1")
    )
    assert name_of(annotated(file.schema_arrow, file.metadata).field("x")) == logical_type


def test_a_condition_too_deep_for_duckdb_is_not_passed_to_polars(monkeypatch):
    monkeypatch.setattr(row_filter, "polars_columns", lambda _: pytest.fail("parsed twice"))
    with pytest.raises(ConfigError, match="depth"):
        row_filter.columns_in("i" + " + 1" * 2000 + " > 0")
