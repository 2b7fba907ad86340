"""Format variants give the canonical rows, or an error with the line, cause and option."""

import datetime
import json
import math
import re
from decimal import Decimal

import pyarrow as pa
import pytest

from laminar.errors import InputError
from tests.io.test_input_options import csv, read

CLEAN = "id,item,due,total,paid\n7,red pen,2031-04-09,5120.40,true\n8,ink,2031-10-28,3.25,false\n"
ROWS = [
    {
        "id": 7,
        "item": "red pen",
        "due": datetime.date(2031, 4, 9),
        "total": Decimal("5120.40"),
        "paid": True,
    },
    {
        "id": 8,
        "item": "ink",
        "due": datetime.date(2031, 10, 28),
        "total": Decimal("3.25"),
        "paid": False,
    },
]
OBJECTS = [{"id": 7, "tags": ["é", "]"]}, {"id": 8, "tags": []}]
LINES = "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in OBJECTS)


def dates(form):
    return re.sub(r"(\d{4})-(0?(\d+))-(0?(\d+))", form, CLEAN)


@pytest.fixture
def load(tmp_path):
    def load(extension, text, **options):
        path = tmp_path / f"x.{extension}"
        path.write_bytes(text.encode() if isinstance(text, str) else text)
        return read(path, **options)

    return load


@pytest.mark.parametrize(
    "text",
    [
        CLEAN.replace("true", "TRUE").replace("false", "False"),
        CLEAN.replace("5120.40", '"5,120.40"'),
        dates(r"\4/\2/\1"),
        dates(r"\3/\5/\1"),
        dates(r"\1/\2/\4"),
        CLEAN.replace(",", ", ").replace("ink", '"ink"'),
        CLEAN.replace(",", " ,", 4),
        CLEAN.replace("\n", "\n  \n"),
        CLEAN.replace("\n", "\r"),
        "\n" + CLEAN + "\x1a",
        CLEAN.rstrip(),
        "Invoices,,,,\n,,,,\n" + CLEAN,
        "Invoices,2031,,,\n" + CLEAN,
        CLEAN.replace("\n", ",,\n") + ",,,,,,\n",
    ],
)
def test_csv_variant_gives_the_canonical_rows(load, text):
    assert load("csv", text)[0].to_pylist() == ROWS


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(OBJECTS),
        json.dumps(OBJECTS, indent=1, ensure_ascii=False),
        "\n".join(json.dumps(row, indent=1) for row in OBJECTS),
        LINES.replace("\n", " \r\n\r\n"),
        LINES.replace("\n", ""),
        LINES.encode("utf-16"),
        LINES.encode("utf-8-sig"),
    ],
)
def test_json_variant_gives_the_canonical_rows(load, text):
    assert load("jsonl", text)[0].to_pylist() == OBJECTS


def test_exponents_are_floats_unless_they_may_be_identifiers(load):
    table, _ = load("csv", "id,x\n1E5,5.12040E+03\n2E7,1e-05\n3E1,0.5\n")
    assert table.to_pydict() == {"id": ["1E5", "2E7", "3E1"], "x": [5120.4, 1e-5, 0.5]}


@pytest.mark.parametrize(
    ("value", "hint", "options", "expected"),
    [
        ("04/09/2031", "`CsvOptions.date_order`", {"date_order": "mdy"}, datetime.date(2031, 4, 9)),
        ("04/09/2031", "`CsvOptions.date_order`", {"date_order": "dmy"}, datetime.date(2031, 9, 4)),
        (
            '"5,120"',
            "`CsvOptions.thousands` , or `CsvOptions.decimal_comma`",
            {"thousands": ","},
            5120,
        ),
        ("1/14/26", "`CsvOptions.date_order`", {"date_order": "mdy"}, datetime.date(2026, 1, 14)),
        ("5 120", "`CsvOptions.thousands` ' '", {"thousands": " "}, 5120),
        ("(5)", "`CsvOptions.types` 'id'=bigint", {"types": {"id": "bigint"}}, -5),
        (
            "9:05 PM",
            "`CsvOptions.types` 'id'=time",
            {"types": {"id": "time"}},
            datetime.time(21, 5),
        ),
    ],
)
def test_ambiguous_value_stays_text_and_the_noted_option_works(
    load, value, hint, options, expected
):
    table, plan = load("csv", f"id\n{value}\n")
    assert table["id"].type == pa.string()
    assert hint in plan.notes[0]
    assert load("csv", f"id\n{value}\n", **csv(**options))[0]["id"].to_pylist() == [expected]


def test_date_order_is_inferred_from_all_files(tmp_path):
    (tmp_path / "a.csv").write_text("id\n04/09/2031\n")
    (tmp_path / "b.csv").write_text("id\n28/10/2031\n")
    assert read(tmp_path)[0]["id"][0].as_py() == datetime.date(2031, 9, 4)
    (tmp_path / "c.csv").write_text("id\n10/28/2031\n")
    assert read(tmp_path)[0]["id"][0].as_py() == "04/09/2031"


def test_escape_and_quote_options_apply(load):
    assert load("csv", 'id\n"a\\"b\\\\"\n', **csv(escape="\\"))[0]["id"][0].as_py() == 'a"b\\'
    assert load("csv", 'id\n"a\nb\n', **csv(quote=""))[0]["id"].to_pylist() == ['"a', "b"]


def test_json_nan_infinity_empty_objects_and_null_lists_are_read(load):
    table, plan = load("jsonl", '{"id": 1, "x": NaN, "y": -Infinity, "e": {}, "n": [null, null]}\n')
    (row,) = table.to_pylist()
    assert math.isnan(row.pop("x"))
    assert row == {"id": 1, "y": -math.inf, "e": None, "n": [None, None]}
    assert "column 'e': objects that are empty in all rows become null" in plan.notes


def test_unselected_json_column_may_mix_types(load):
    text = '{"id": 1, "x": [1], "p": 1}\n{"id": 2, "x": [], "p": "a"}\n'
    table, _ = load("jsonl", text, select=("id", "x"))
    assert table.to_pydict() == {"id": [1, 2], "x": [[1], []]}


@pytest.mark.parametrize(
    ("extension", "text", "message"),
    [
        (
            "csv",
            "id\nOslo, Norway\nBern, Switzerland\n",
            "line 1: .*title.*`CsvOptions.skip_lines` 1",
        ),
        (
            "csv",
            "id;city, country\nx;Oslo, Norway\n",
            "line 1: .*',' or ';'.*`CsvOptions.delimiter`",
        ),
        ("csv", CLEAN.partition("\n")[2], "line 1: .*not a header.*`CsvOptions.names`"),
        ("csv", 'id,t\n1,"a\n2,b\n3,c"\n', "line 2: .*look like rows.*`CsvOptions.quote`"),
        (
            "csv",
            'id,t\n1,"a\nb"\n2,"c\n3,d\n',
            "line 4: a quoted field is not closed.*`CsvOptions.quote`",
        ),
        ("csv", 'id,t\n1,"a\n2,"b"\n3,c\n', "line 2: a quoted field is not closed"),
        ("csv", 'id,t\n1,"a\\"b"\n', "line 2: .*`CsvOptions.escape`"),
        ("csv", "id,t\r\n\r\n1\r\n", "line 3: expected 2 columns, found 1.*`bad_rows`"),
        ("jsonl", LINES + '{"id": 1,}', "line 3: .*trailing comma"),
        ("jsonl", LINES.replace("\n", ",\n"), "line 1: .*trailing comma"),
        ("jsonl", "# export\n" + LINES, "line 1: .*comments.*`bad_rows`"),
        ("jsonl", "null\n" + LINES, "line 1: expected a JSON object"),
        ("jsonl", '[\n{"id": 1},\n{"id":\n?}\n]', "line 4: invalid JSON"),
        ("jsonl", '[{"id": 1},', "line 1: the array is not closed"),
    ],
)
def test_refusal_names_line_and_cause(load, extension, text, message):
    with pytest.raises(InputError, match=message):
        load(extension, text)


@pytest.mark.parametrize("form", ["%s", "[%s]"])
def test_nesting_above_the_limit_is_refused(load, form):
    def nested(depth):
        return form % f'{{"id": "{"[" * 99}", "x": {"[" * (depth - 1)}1{"]" * (depth - 1)}}}'

    assert len(load("jsonl", nested(48))[0]) == 1
    for depth in (49, 200_000):
        with pytest.raises(InputError, match=r"line 1: .*more than 48 levels"):
            load("jsonl", nested(depth))


def test_value_that_prevents_a_numeric_type_is_noted(load):
    assert "line 4 has 'Total'" in load("csv", CLEAN + "Total,,,5123.65,\n")[1].notes[0]


def test_infinities_are_floats(load):
    table, _ = load("csv", "id\n1.5\ninf\n-Infinity\n")
    assert table["id"].to_pylist() == [1.5, math.inf, -math.inf]


@pytest.mark.parametrize(
    ("extension", "text", "rows"), [("csv", CLEAN, ROWS), ("jsonl", LINES, OBJECTS)]
)
def test_empty_files_beside_others_are_skipped_with_a_note(tmp_path, extension, text, rows):
    for number, content in enumerate(["", text, "\n"]):
        (tmp_path / f"part-{number}.{extension}").write_text(content)
    table, plan = read(tmp_path)
    assert table.to_pylist() == rows
    assert re.match(r"empty files skipped: 2 .*part-0", plan.notes[0])


@pytest.mark.parametrize(("nulls", "marker"), [((), "NA"), (("NA",), None)])
def test_strict_nulls_distinguish_null_from_an_empty_string(load, nulls, marker):
    text = 'id,s\n1,""\n"",\n,"NA"\n4,NA\n'
    table, _ = load("csv", text, **csv(strict_nulls=True, nulls=nulls))
    assert table.to_pydict() == {"id": [1, None, None, 4], "s": ["", None, "NA", marker]}
