"""Invariant: the statistics of files and tables never change the rows that pass a filter.

Each cast and scalar function of the catalogue is computed on the rows in memory. Filters on its
values must then select the same rows from Parquet, Delta and Iceberg.
"""

import datetime
import operator
import random
from collections import defaultdict
from decimal import Decimal
from itertools import islice, product
from typing import NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake
from pyiceberg.catalog.sql import SqlCatalog

from laminar.errors import QueryError
from laminar.query import int256
from laminar.query.corrections.binding import macros
from laminar.query.engine_errors import engine_errors
from tests.query.generated.binder import engine_with
from tests.query.workers import rows_of, run

START = datetime.datetime.fromisoformat("2025-12-30T03:00")
MOMENTS = [START + datetime.timedelta(hours=hours) for hours in (0, 9, 25, 40, 44, 66, 90, 99, 900)]
# Each file has three rows, and the middle one is outside the bounds under many functions.
ROWS = pa.table(
    {
        "id": range(9),
        "i": [-3, 0, 2, 8, 9, 10, 11, None, 19],
        "n": pa.array([1, 2, 3, 4, 4, 4, 7, 9, 12], pa.int32()),
        "f": [-1.5, 0.0, 0.5, 2.0, float("nan"), 2.0, 3.25, 9.0, 200.5],
        "g": [-1.5, 0.0, 0.5, 2.0, 2.5, 3.0, 3.25, 9.0, 200.5],
        "m": pa.array(map(Decimal, "-1.5 0 .25 1 1.25 1.75 8 9 10".split()), pa.decimal128(9, 2)),  # noqa: SIM905
        "s": ["10", "100", "11", "2", "30", "4", "5", "6", "7"],
        "w": ["A", "Z", "a", "a_b", "b", "bb", "f", "true", "é"],
        "b": [False, None, True, True, True, True, False, False, True],
        "d": [moment.date() for moment in MOMENTS],
        "ts": MOMENTS,
        "tz": pa.array(MOMENTS, pa.timestamp("us", "UTC")),
    }
)
COLUMNS = ROWS.column_names[1:]
SQL_TYPES = "boolean,tinyint,bigint,real,double,decimal(9),varchar,bytea,date,time,timestamp(0)"
ARROW_TYPES = ("Boolean", "UInt8", "Date64", "Time32(s)", "Duration(s)", "Utf8", "LargeBinary")
ARGUMENTS = (
    *("{0}", "{0}, 2", "2, {0}", "{0}, '1'", "'year', {0}", "'hour', {0}", "{0}, '%H'", "{0}, {0}"),
    *("{0}, 1, 2", "{0}, '1', 'z'", "{0}, '0', 1", "2026, {0}, 1", "interval '1 day', {0}"),
    *("{0}, 'hex'", "{0}, 'md5'", "{0}, 'MO'", "'%s', {0}", "{0}, 256::int", "{0}, 2::int"),
    *("{0}, 0, 9, 3", "[{0}]", "[{0}], 2", "2, [{0}]", "[{0}], [2]", "[{0}], ','", "[[{0}]]"),
    *("[{0}], 2, 1", "[{0}], 2, 1, 1", "map(['a'], [{0}])", "map(['a'], [{0}]), 'a'"),
    *(
        "{0}, 'Boolean'",
        "{0}, true",
        "'2026-01-0' || abs({0}) % 1 + 1",
        "'http://a/' || {0}, 'PATH'",
    ),
    *("md5({0}), 'hex'", "md5({0})"),
)
OPERATORS = ("{}", "- {}", "not {}", "2 - {}", "{} % 3", "{} like 'a_%'", "{} not like '1%'")
WITHOUT_COLUMNS = {
    *("current_date", "current_time", "current_timestamp", "now", "today", "pi", "version"),
    *("random", "rand", "uuid", "input_file_name", "file_row_index"),
    *("arrow_field", "arrow_metadata", "arrow_typeof", "union_extract", "union_tag"),
    *(int256.TO_INT256, int256.TO_DOUBLE, int256.LOW_FIELD),  # internal to sliding sums
}
"""Functions whose results do not follow from the values of a column that Parquet can store."""
COMPARISONS = {"=": operator.eq, "<>": operator.ne, "<=": operator.le, ">=": operator.ge}
PER_QUERY = 40
ZONE = "Asia/Tokyo"


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    folder = tmp_path_factory.mktemp("statistics")
    (folder / "parquet").mkdir()
    with SqlCatalog("test", uri="sqlite:///:memory:", warehouse=folder.as_uri()) as catalog:
        catalog.create_namespace("lake")
        iceberg = catalog.create_table("lake.t", ROWS.schema)
        for start in (0, 3, 6):
            part = ROWS.slice(start, 3)
            pq.write_table(part, folder / "parquet" / f"{start}.parquet")
            write_deltalake(folder / "delta", part, mode="append")
            iceberg.append(part)
    with pa.ipc.new_file(folder / "rows.arrow", ROWS.schema) as writer:
        writer.write(ROWS)
    places = {name: folder / name for name in ("parquet", "delta", "rows.arrow")}
    return places | {"iceberg": iceberg.metadata_location}


@pytest.fixture(scope="module")
def engine(stored, tmp_path_factory):
    return engine_with(tmp_path_factory.mktemp("engine"), {"t": stored["parquet"]}, ZONE)[0]


def valid_expressions(engine, forms, columns=COLUMNS):
    """The expressions that DataFusion computes for all rows; a nested result becomes text."""
    for form, column in product(forms, columns):
        text = form.format(column)
        try:
            with engine_errors(text):
                result = engine.query(f"select {text} from t").to_arrow_table()
                kind = result.schema.types[0]
                result.to_pylist()
        except QueryError:
            continue
        if pa.types.is_list(kind) and not pa.types.is_nested(kind.value_type):
            yield f"cast({text} as varchar)"
        else:
            yield f"({text} is null)" if pa.types.is_nested(kind) else f"({text})"


def casts(engine):
    forms = []
    for cast, target in product(("cast", "try_cast"), SQL_TYPES.split(",")):
        forms.append(f"{cast}({{}} as {target})")
    for cast, target in product(("arrow_cast", "arrow_try_cast"), ARROW_TYPES):
        forms.append(f"{cast}({{}}, '{target}')")
    return list(valid_expressions(engine, [*forms, *OPERATORS, "{} at time zone '-05:00'"]))


def arguments_for(function):
    """DataFusion alone would also take any text for a date pattern."""
    if function in ("to_char", "date_format"):
        return ("{0}, '%H'", "{0}, '%d'")
    return ("{0}",) if function.startswith(("to_date", "to_time", "to_unixtime")) else ARGUMENTS


def calls(engine, rng, count):
    """Return up to ``count`` valid calls of each scalar function."""
    all_calls = []
    for name, text in macros.SCALARS.items():
        if text.startswith("date_part"):
            all_calls.append(f"{name}(tz)")
    never_called = []
    for name in sorted(set(engine.context.udfs()) - WITHOUT_COLUMNS):
        forms = (f'"{name}"({arguments})' for arguments in arguments_for(name))
        columns = rng.sample(COLUMNS, len(COLUMNS))
        function_calls = list(islice(valid_expressions(engine, forms, columns), count))
        all_calls += function_calls
        if not function_calls:
            never_called.append(name)
    assert never_called == []
    return all_calls


def comparison_key(scalar):
    """NaN equals itself, and is the greatest value."""
    value = scalar.value if pa.types.is_temporal(scalar.type) else scalar.as_py()
    return (1, 0) if value != value else (0, value)


class Filter(NamedTuple):
    text: str
    """An expression and a comparison operator, which ``constant`` completes."""
    constant: pa.Scalar
    expected_ids: set[int]


def filters_on(expression, values, rng, count):
    """Yield up to ``count`` comparisons of ``expression`` with its value in a file's middle row."""
    keys = {row: comparison_key(value) for row, value in enumerate(values) if value.is_valid}
    middle_rows = [row for row in keys if row % 3 == 1]
    choices = list(product(COMPARISONS, middle_rows))
    shuffled = rng.sample(choices, len(choices))
    for sign, middle_row in choices[:1] + shuffled[: count - 1]:
        compare = COMPARISONS[sign]
        expected_ids = {row for row, key in keys.items() if compare(key, keys[middle_row])}
        yield Filter(f"{expression} {sign}", values[middle_row], expected_ids)


def differences(expressions, stored, rng, count):
    """Try ``count`` filters on each expression, and yield those that select the wrong rows."""
    filters = []
    for start in range(0, len(expressions), PER_QUERY):
        texts = expressions[start : start + PER_QUERY]
        items = ", ".join(f"{text} as c{number}" for number, text in enumerate(texts))
        query = f"select {items} from t order by id"
        computed = run(query, {"t": stored["rows.arrow"]}, workers=1, time_zone=ZONE).table
        for text, values in zip(texts, computed.columns, strict=True):
            filters += filters_on(text, values, rng, count)
    for start in range(0, len(filters), PER_QUERY):
        texts, params, expected = zip(*filters[start : start + PER_QUERY], strict=True)
        query = " union all ".join(
            f"select {index} as test, id from t where {text} ${index + 1}"
            for index, text in enumerate(texts)
        )
        for name in ("parquet", "delta", "iceberg"):
            result = run(query, {"t": stored[name]}, workers=1, params=params, time_zone=ZONE)
            selected_ids = defaultdict(set)
            for index, row_id in rows_of(result.table):
                selected_ids[index].add(row_id)
            for index, expected_ids in enumerate(expected):
                if selected_ids[index] != expected_ids:
                    yield f"{name}: {texts[index]} {params[index]}"


COVERAGES = [
    pytest.param(1, 4, marks=pytest.mark.slow),
    pytest.param(6, 1, marks=pytest.mark.nightly),
]
"""The filters on each expression, and the step from one tested expression to the next."""


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("depth", "step"), COVERAGES)
def test_filters_through_every_cast(depth, step, engine, stored):
    assert list(differences(casts(engine)[::step], stored, random.Random(1), depth)) == []


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("depth", "step"), COVERAGES)
def test_filters_through_every_function(depth, step, engine, stored):
    rng = random.Random(2)
    assert list(differences(calls(engine, rng, depth)[::step], stored, rng, depth)) == []
