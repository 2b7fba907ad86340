"""CSV dialects, explicit types, and the notes that name a ``--csv-*`` option."""

import bz2
import datetime
import decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import ColumnTypeError, ConfigError, InputError
from tests.io.test_input_options import csv, read, rows_of

SALES = """\
id;name;price;day;zip
1;Müller;1,50;2024-01-31;01067
2;NA;12,00;NA;10115
3;;1.000,00;2024-02-01;
"""


def test_a_european_spreadsheet_export_is_read(tmp_path):
    path = tmp_path / "sales.csv"
    path.write_text(SALES, encoding="cp1252", newline="\r\n")
    dialect = {"delimiter": ";", "decimal_comma": True, "nulls": ("NA",), "encoding": "cp1252"}
    table, _ = read(path, **csv(**dialect))
    assert rows_of(table) == [
        (1, "Müller", decimal.Decimal("1.50"), datetime.date(2024, 1, 31), "01067"),
        (2, None, decimal.Decimal("12.00"), None, "10115"),
        (3, "", decimal.Decimal("1000.00"), datetime.date(2024, 2, 1), ""),
    ]
    with pytest.raises(InputError, match=r"not UTF-8 text.*encoding=.cp1252"):
        read(path, **csv(delimiter=";"))


def test_compressed_tsv_without_a_header_is_read(tmp_path):
    text = "1\t\t7\n2\tb\t\n"
    (tmp_path / "x.tsv.bz2").write_bytes(bz2.compress(text.encode()))
    (tmp_path / "y.tsv.zst").write_bytes(pa.compress(text.encode(), "zstd", asbytes=True))
    table, _ = read(tmp_path, **csv(names=("id", "b", "c"), nulls=("",)))
    assert rows_of(table) == [(1, None, 7), (2, "b", None)] * 2
    (tmp_path / "empty.tsv").write_text("")
    assert len(read(tmp_path, **csv(names=("id", "b", "c")))[0]) == 4


def test_lines_above_the_header_are_skipped(tmp_path):
    (tmp_path / "x.csv").write_text("sep=,\nSales, of May\nid,name\n1,a\n")
    assert rows_of(read(tmp_path / "x.csv", **csv(skip_lines=2))[0]) == [(1, "a")]
    (tmp_path / "x.csv").write_text("sep=:\nSales of May\n\nid:name\n1:a\n")
    assert rows_of(read(tmp_path / "x.csv")[0]) == [(1, "a")]


def test_a_column_left_as_text_gets_a_note_with_the_conversion_option(tmp_path):
    (tmp_path / "a.csv").write_text(
        "id,price,tax,rate,size,zip,name,day\n"
        '1,"1.234,56","0,5",7,?,01067,a,14.01.2026\n2,"3,1",,1.5,3,10115,NA,15.01.2026\n'
    )
    _, plan = read(tmp_path)
    line = f"{tmp_path}/a.csv: line"
    assert plan.notes == (
        (
            "'price', 'tax' stayed text: convert with `CsvOptions.decimal_comma` "
            f"({line} 2 has '1.234,56')"
        ),
        (
            "'size' stayed text: convert with `CsvOptions.nulls` '?', or `CsvOptions.types` and "
            f"`bad_rows` ({line} 2 has '?')"
        ),
    )
    others = ("id", "price", "tax", "size", "zip", "name", "day")
    table, plan = read(tmp_path, select=others, **csv(decimal_comma=True, nulls=("?",)))
    assert " ".join(map(str, table.schema.types)) == (
        "int64 double double int64 string string date32[day]"
    )
    assert plan.notes == ()
    assert read(tmp_path, **csv(all_text=True))[1].notes == ()


def test_the_line_in_a_note_counts_blank_multiline_and_bad_rows(tmp_path):
    (tmp_path / "a.csv").write_bytes(b'id,t,n\n1,"a\nb",5\n\n2,short\n3,\xff,6\n4,c,\n5,d,?\n')
    _, plan = read(tmp_path / "a.csv", bad_rows=str(tmp_path / "bad.jsonl"))
    assert "a.csv: line 8 has '?'" in "".join(plan.notes)


def test_csv_numbers_merge_with_float_columns_only_without_loss(tmp_path):
    pq.write_table(pa.table({"id": [1], "x": [0.5]}), tmp_path / "b.parquet")
    (tmp_path / "a.csv").write_text("id,x\n2,3\n3,1.50\n4,\n")
    table, _ = read(tmp_path)
    assert sorted(rows_of(table)) == [(1, 0.5), (2, 3.0), (3, 1.5), (4, None)]
    (tmp_path / "a.csv").write_text("id,x\n2,007\n")
    with pytest.raises(InputError, match=r"column 'x' is string in the first, double"):
        read(tmp_path)
    pq.write_table(pa.table({"id": [1], "x": [2**53 + 1]}), tmp_path / "a.parquet")
    (tmp_path / "a.csv").unlink()
    with pytest.raises(
        InputError, match=r"a\.parquet: column 'x': an integer does not fit double, the common"
    ):
        read(tmp_path)


def test_utf16_is_detected_by_its_byte_order_mark(tmp_path):
    (tmp_path / "x.tsv").write_text("id\tname\n1\tŁódź\n", encoding="utf-16")
    assert rows_of(read(tmp_path / "x.tsv")[0]) == [(1, "Łódź")]


def test_explicit_types_override_inference(tmp_path):
    path = tmp_path / "x.csv"
    path.write_text("id,code,ratio,at\n007,1,1.5,2024-01-01T10:00:00.5\n8,,,\n")
    types = {"id": "int", "ratio": "decimal(9,3)", "at": "timestamp", "code": "text"}
    table, _ = read(path, **csv(types=types))
    kinds = [pa.int32(), pa.string(), pa.decimal128(9, 3), pa.timestamp("us")]
    assert table.schema.types == kinds
    assert table["id"].to_pylist() == [7, 8]
    assert table["at"][0].as_py() == datetime.datetime(2024, 1, 1, 10, 0, 0, 500_000)  # noqa: DTZ001
    assert table["code"].to_pylist() == ["1", None]
    only, _ = read(path, **csv(all_text=True, types={"code": "int"}))
    assert only.schema.types == [pa.string(), pa.int32(), pa.string(), pa.string()]


@pytest.mark.parametrize(
    ("types", "error", "message"),
    [
        ({"id": "number"}, ConfigError, "'number' is not a type; choose from text"),
        ({"nope": "int"}, InputError, "no CSV file has a column 'nope', which --csv-types names"),
        ({"name": "int"}, InputError, r"x\.csv: .*cannot convert column 'name' to int32: .*'b'"),
    ],
)
def test_invalid_explicit_types_are_refused(tmp_path, types, error, message):
    (tmp_path / "x.csv").write_text("id,name\n1,b\n")
    with pytest.raises(error, match=message) as refused:
        read(tmp_path / "x.csv", **csv(types=types))
    assert not isinstance(refused.value, ColumnTypeError)  # which would cause a second read


def test_csv_files_with_missing_columns_are_merged_by_name(tmp_path):
    (tmp_path / "a.csv").write_text("id,x\n1,2.5\n")
    (tmp_path / "b.csv").write_text("name,id\nb,2\n")
    (tmp_path / "c.csv").write_text("x,id\n3,3\n")
    table, _ = read(tmp_path, union_by_name=True)
    assert rows_of(table) == [(1, 2.5, None), (2, None, "b"), (3, 3.0, None)]
    only, _ = read(tmp_path, select=("id",), where="id > 1")
    assert rows_of(only) == [(2,), (3,)]
    (tmp_path / "a.csv").write_text("x,id\n\n,1\n")  # an empty line is no row
    assert rows_of(read(tmp_path / "a.csv", select=("id",))[0]) == [(1,)]
