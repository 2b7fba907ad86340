import datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from laminar.io.input_options import CsvOptions
from laminar.io.read.plan import Rules
from laminar.io.read.text.csv_columns import ColumnTypes
from laminar.io.read.text.csv_reader import column_types
from laminar.io.read.text.csv_types import ANY_NUMBER, LONG_NUMBER, settle

INTEGER, FLOAT, DATE, TIME = pa.int64(), pa.float64(), pa.date32(), pa.timestamp("ms")
TEXT = pa.string()


def fitting(text, rules=Rules.CURRENT):
    return column_types(CsvOptions(), rules).fitting("x", text)


def typed(text, kind, rules=Rules.CURRENT):
    return column_types(CsvOptions(), rules).typed("x", text, kind)


CHANGED_IN_0_8 = [
    (["+1"], INTEGER),
    ([" 1"], INTEGER),
    (["1 "], INTEGER),
    (["9", "NA", "\\N", "NULL"], INTEGER),
    (["nan"], ANY_NUMBER),
    (["inf"], ANY_NUMBER),
    (["0.10000000000000000001"], LONG_NUMBER),
    (["2024-2-9"], DATE),
    (["9 Feb 2024"], DATE),
    (["2024-02-29 10:00"], TIME),
    (["2024-02-29T10:00:00+01:00"], pa.timestamp("ms", "UTC")),
    (["2024-02-29 10:00:00.5"], TIME),
]


@pytest.mark.parametrize(("values", "kind"), CHANGED_IN_0_8)
def test_stored_jobs_keep_text_where_new_jobs_have_a_type(values, kind):
    assert fitting(pa.array(values))[0] == kind
    assert fitting(pa.array(values), Rules.RELEASE_0_4)[0] == TEXT


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        (["7", "-7", "0", None], INTEGER),
        (["9223372036854775807"], INTEGER),
        (["9223372036854775808"], TEXT),
        (["12345678901234567890"], TEXT),
        (["1", "00123"], TEXT),
        (["-0"], ANY_NUMBER),
        (["0x1F"], TEXT),
        (["1_000"], TEXT),
        (["1.5", "7.0", "-0.0", "0.30000000000000004", None], FLOAT),
        (["1.5", "7"], ANY_NUMBER),
        (["1E5"], TEXT),
        (["1e5"], ANY_NUMBER),
        (["0.1", "0.10"], ANY_NUMBER),
        (["0.04", "0.10", "-7.00"], pa.decimal128(18, 2)),
        (["true", "false"], pa.bool_()),
        (["True", None, "False"], pa.bool_()),
        (["True", "false"], pa.bool_()),
        (["TRUE"], pa.bool_()),
        (["t"], TEXT),
        (["2024-02-29"], DATE),
        (["2023-02-29"], TEXT),
        (["0000-01-01"], TEXT),
        (["0000-01-01 00:00:00"], TEXT),
        (["29.02.2024"], DATE),
        (["29.02.2023"], TEXT),
        (["29.02.2024", "2024-02-29"], DATE),
        (["02/29/2024"], TEXT),
        (["2024-02-29 10:00:00"], TIME),
        (["2024-02-29T10:00:00"], TIME),
        (["2024-02-29T10:00:00", "2024-02-29 10:00:00"], TIME),
        (["2024-02-29T10:00:00Z"], pa.timestamp("ms", "UTC")),
        (["2024-02-29 10:00:00.500", "2024-02-29 10:00:00.000"], TIME),
        (["2024-02-29 10:00:00.123456"], pa.timestamp("us")),
        (["NA", "a"], TEXT),
        (["+4930123456"], TEXT),
        (["Nan"], TEXT),
        (["2024-02-29 10:00:00", "2024-02-29 10:00:00Z"], TEXT),
    ],
)
def test_only_a_lossless_type_is_inferred(values, kind):
    for rules in (Rules.RELEASE_0_4, Rules.CURRENT):
        assert fitting(pa.array(values, TEXT), rules)[0] == kind


numbers = st.from_regex(
    r"[-+]?0{0,2}[0-9]{0,20}(\.[0-9]{0,18})?([eE][-+]?[0-9]{1,3})?", fullmatch=True
)
dates = st.from_regex(
    r"([0-3][0-9]\.[01][0-9]\.[0-9]{4}"
    r"|[0-9]{4}-[01][0-9]-[0-3][0-9]([ T][0-2][0-9](:[0-5][0-9]){1,2}(\.[0-9]{1,6})?Z?)?)",
    fullmatch=True,
)
words = st.sampled_from(
    ["true", "True", "1", "0", "nan", "NaN", "inf", "NULL", "NA", "-", ".", " "]
)
texts = (numbers | dates | words | st.floats().map(repr) | st.integers().map(str)).filter(len)


def test_a_refused_value_is_shown_as_it_is_in_the_file():
    columns = ColumnTypes(CsvOptions(types={"x": "decimal(12,2)"}, decimal_comma=True))
    with pytest.raises(pa.ArrowInvalid, match=r"cannot convert column 'x' to .*'2\.26,21'"):
        columns.typed("x", pa.array(["2.26,21"]), pa.decimal128(12, 2))


def test_timestamps_widen_to_finer_units_and_explicit_types_accept_any_format():
    text = pa.array(["2026-01-14 10:00:00.123"])
    assert typed(text, pa.timestamp("us")).cast(pa.string()).to_pylist() == [f"{text[0]}000"]
    columns = ColumnTypes(CsvOptions(types={"x": "date"}))
    assert str(columns.typed("x", pa.array(["14.01.2026"]), pa.date32())[0]) == "2026-01-14"


def test_dots_are_thousands_separators_with_a_decimal_comma():
    columns = ColumnTypes(CsvOptions(decimal_comma=True))

    def kind(*values):
        return columns.fitting("x", pa.array(values))[0]

    assert kind("1.234,56", "12,50", "-1.000.000,00") == pa.decimal128(18, 2)
    assert columns.typed("x", pa.array(["1.234,56"]), pa.float64()).to_pylist() == [1234.56]
    assert kind("1.234") == INTEGER
    assert kind("1.23,5") == kind("0.123") == kind("1.234.5") == TEXT


def test_any_number_accepts_only_lossless_floats():
    for values in (["7", "1.50", None], ["12.50"], ["100.0"], ["-0.5"]):
        found = typed(pa.array(values, TEXT), ANY_NUMBER).to_pylist()
        assert found == [value and float(value) for value in values]
    for value in ("007", "9007199254740993", "0.10000000000000000001", "1E5", "x", "1,5"):
        assert typed(pa.array(["1", value]), ANY_NUMBER) is None


def test_files_get_a_common_type_that_fits_all():
    a = fitting(pa.array(["1.25"]))
    b = fitting(pa.array(["1.50"]))
    c = fitting(pa.array(["2"]))
    assert settle([("x", a), ("x", None), ("y", c), ("z", None)]) == {
        "x": FLOAT,
        "y": INTEGER,
        "z": TEXT,
    }
    assert settle([("x", None), ("x", a), ("x", b)]) == {"x": pa.decimal128(18, 2)}
    assert settle([("x", a), ("x", c), ("x", b)]) == {"x": ANY_NUMBER}


def printed(value):
    """The value's texts in Python, SQL and German formats."""
    if isinstance(value, datetime.datetime):
        precisions = ("seconds", "milliseconds", "microseconds")
        texts = [value.replace(tzinfo=None).isoformat(sep, p) for sep in " T" for p in precisions]
        return {f"{text}Z" for text in texts} if value.tzinfo else set(texts)
    if isinstance(value, datetime.date):
        return {str(value), f"{value:%d.%m.}{value.year:04}"}
    return {str(value), str(value).lower()} if isinstance(value, bool) else {str(value)}


@pytest.mark.slow
@given(st.lists(texts | st.none(), min_size=1, max_size=5))
@example(["1e15", "0.00001"])
def test_typed_values_round_trip_to_their_text(values):
    column = pa.array(values, TEXT)
    for kind in fitting(column, rules=Rules.RELEASE_0_1) or ():  # later rules normalize
        kept = typed(column, kind, Rules.RELEASE_0_4).to_pylist()
        if kind == TEXT:
            assert kept == [value or "" for value in values]
        elif kind == ANY_NUMBER:
            pairs = [(number, value) for number, value in zip(kept, values, strict=True) if value]
            assert all(Decimal(repr(number)) == Decimal(value) for number, value in pairs)
        else:
            for one, value in zip(kept, values, strict=True):
                assert (one is None and value is None) or value in printed(one)
