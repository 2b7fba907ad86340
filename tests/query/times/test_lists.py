"""Invariant: ``ANY`` and ``ALL`` of a list are the ``OR`` and ``AND`` of single comparisons."""

import operator
import random
from datetime import UTC, datetime, timedelta
from itertools import product
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.query.workers import run

ZONE = "Asia/Tokyo"
START = datetime.fromisoformat("2026-03-05T00:00")
OPEN_END = datetime.fromisoformat("9999-12-31")
OFFSET = timedelta(hours=9)
WALL_TIMES = [START - OFFSET, START, START + OFFSET, START + timedelta(microseconds=5), None]
ROWS = 40
OPERATORS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, ">=": operator.ge}


class Kind(NamedTuple):
    unit: str
    zone: str | None
    is_timestamptz: bool = False
    """Whether the values are text that is cast, so that DataFusion's type may lack the zone."""

    @property
    def type(self):
        return pa.string() if self.is_timestamptz else pa.timestamp(self.unit, self.zone)

    def pick(self, rng):
        wall = rng.choice(WALL_TIMES)
        if wall is not None and self.unit == "ms":
            wall = wall.replace(microsecond=0)
        return wall.replace(tzinfo=ZoneInfo(self.zone)) if wall and self.zone else wall

    def stored(self, value):
        return str(value) if value and self.is_timestamptz else value

    def read(self, text):
        return f"{text}::timestamptz" if self.is_timestamptz else text

    def literal(self, value, time_zone):
        text = f"'{value}'" if value else "null"
        if self.is_timestamptz:
            return f"{text}::timestamptz"
        if self.zone:
            zone = time_zone or self.zone  # as for a column
            return f"""arrow_cast({text}, 'Timestamp({self.unit}, "{zone}")')"""
        return f"{text}::timestamp" + ("(3)" if self.unit == "ms" else "")


KINDS = [
    Kind("us", None),
    Kind("ms", None),
    Kind("us", ZONE),
    Kind("ms", ZONE),
    Kind("us", "UTC"),
    Kind("ns", "UTC", is_timestamptz=True),
]


def expected(sign, quantifier, value, items, zone):
    def instant(moment):
        return moment if moment.tzinfo else moment.replace(tzinfo=zone)

    instants = [item and instant(item) for item in items]
    return in_three_values(sign, quantifier, value and instant(value), instants)


def wrong_results(value_kind, item_kind, time_zone, rng, folder):
    values = [value_kind.pick(rng) for _ in range(ROWS)]
    pairs = [[item_kind.pick(rng), item_kind.pick(rng)] for _ in range(ROWS)]
    stored_pairs = [list(map(item_kind.stored, pair)) for pair in pairs]
    columns = {
        "id": range(ROWS),
        "x": pa.array(map(value_kind.stored, values), value_kind.type),
        "items": pa.array(stored_pairs, pa.list_(item_kind.type)),
    }
    pq.write_table(pa.table(columns), folder / "0.parquet")

    constant = next(filter(None, values))
    fixed = next(pair for pair in pairs if pair[0])
    value_forms = {
        value_kind.read("x"): values,
        value_kind.literal(constant, time_zone): [constant] * ROWS,
    }
    list_forms = {
        f"[{item_kind.read('items[1]')}, {item_kind.read('items[2]')}]": pairs,
        f"[{', '.join(item_kind.literal(item, time_zone) for item in fixed)}]": [fixed] * ROWS,
    }
    if not item_kind.is_timestamptz:
        list_forms |= {"items": pairs, "$1": [fixed] * ROWS}
    zones = {value_kind.zone, item_kind.zone} - {None}
    zone = ZoneInfo(time_zone or ZONE) if zones and (time_zone or ZONE in zones) else UTC

    tests = {}
    for (value, lefts), (items, rights) in product(value_forms.items(), list_forms.items()):
        for sign, quantifier in [
            ("=", "any"),
            (rng.choice(list(OPERATORS)), rng.choice(["any", "all"])),
        ]:
            results = [
                expected(sign, quantifier, *row, zone) for row in zip(lefts, rights, strict=True)
            ]
            tests[f"{value} {sign} {quantifier}({items})"] = results
        matches = zip(lefts, tests[f"{value} = any({items})"], strict=True)
        tests[f"array_has({items}, {value})"] = [left and bool(found) for left, found in matches]

    items = ", ".join(f"{text} as c{number}" for number, text in enumerate(tests))
    options = {"workers": 1, "params": [fixed], "time_zone": time_zone}
    result = run(f"select {items} from t order by id", {"t": folder}, **options).table
    pairs = zip(tests, result.columns, strict=True)
    return [text for text, column in pairs if column.to_pylist() != tests[text]]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("time_zone", [None, ZONE])
@pytest.mark.parametrize("value_kind", KINDS, ids=str)
def test_a_list_compares_as_its_items(value_kind, time_zone, tmp_path):
    rng = random.Random(f"{value_kind} {time_zone}")
    for item_kind in KINDS:
        assert wrong_results(value_kind, item_kind, time_zone, rng, tmp_path) == [], item_kind


@pytest.mark.slow
@pytest.mark.parametrize("form", ["items", "$1", "[items[1], items[2]]", "[2, null]"])
def test_nulls_in_a_list_of_numbers(form, tmp_path):
    values = [1, 2, 3, None]
    pq.write_table(pa.table({"x": values, "items": [[2, None]] * 4}), tmp_path / "0.parquet")
    for quantifier in "any", "all":
        tests = ", ".join(f'x {sign} {quantifier}({form}) as "{sign}"' for sign in OPERATORS)
        text = f"select {tests} from t order by x"
        result = run(text, {"t": tmp_path}, workers=1, params=[[2, None]]).table
        decisive = quantifier == "any"
        for sign, compare in OPERATORS.items():
            outcomes = [decisive if x and compare(x, 2) == decisive else None for x in values]
            assert result[sign].to_pylist() == outcomes, (sign, quantifier)


ITEMS = [
    pa.array([{"a": 1}, {"a": 2}, None]),
    pa.array([[1], [2], None]),
    pa.array([b"a", b"b", None], pa.binary(1)),
    pa.array(["a", "b", None], pa.large_string()),
    pa.array([True, False, None]),
    pa.array([1, 2, None]).cast(pa.decimal128(30, 2)),
    pa.array([1, 2, None], pa.uint64()),
    pa.array([1, 2, None], pa.float32()),
]


@pytest.mark.slow
@pytest.mark.parametrize("items", ITEMS, ids=lambda items: str(items.type))
def test_nulls_in_lists_of_any_type(items, tmp_path):
    pairs = pa.FixedSizeListArray.from_arrays(items.take([0, 2, 1, 2, 1, 1]), 2)
    kinds = {"a": pairs.type, "b": pa.list_(items.type), "c": pa.large_list(items.type)}
    lists = {name: pa.array(pairs.to_pylist(), kind) for name, kind in kinds.items()}
    rows = pa.table({"id": range(3), "x": items.take([0, 0, 0]), **lists})
    pq.write_table(rows, tmp_path / "0.parquet")
    text = "select x = any(a), x = any(b), x = any(c) from t order by id"
    for column in run(text, {"t": tmp_path}, workers=1).table.columns:
        assert column.to_pylist() == [True, None, False]


def in_three_values(sign, quantifier, value, items):
    outcomes = {None if None in (value, item) else OPERATORS[sign](value, item) for item in items}
    decisive = quantifier == "any"
    return decisive if decisive in outcomes else None if None in outcomes else not decisive


@pytest.mark.slow
@pytest.mark.parametrize("items", [[], [None], [-0.0], [0.0, None], [-0.0, 1.0, 3.0, 4.0]], ids=str)
def test_zeros_and_empty_lists_in_values_and_in_conditions(items, tmp_path):
    values, stored = [0.0, -0.0, 1.0, 2.0, None], pa.array([items] * 5, pa.list_(pa.float64()))
    rows = pa.table({"id": range(5), "x": values, "items": stored})
    pq.write_table(rows, tmp_path / "0.parquet")
    literal = f"{items}::double[]".replace("None", "null")
    forms = ["items", "$1", literal, *[str(items).replace("None", "null")] * bool(items)]
    tests = {}
    for form, sign, quantifier in product(forms, OPERATORS, ["any", "all"]):
        results = [in_three_values(sign, quantifier, value, items) for value in values]
        tests[test := f"x {sign} {quantifier}({form})"] = results
        if sign == "=":
            tests[f"case when not {test} then 1 else 0 end"] = [int(it is False) for it in results]
            tests[f"case when {test} then 1 else 0 end"] = [int(it is True) for it in results]
    selected = ", ".join(f"{text} as c{number}" for number, text in enumerate(tests))
    options = {"workers": 1, "params": [stored[0]]}
    table = run(f"select {selected} from t order by id", {"t": tmp_path}, **options).table
    assert dict(zip(tests, (it.to_pylist() for it in table.columns), strict=True)) == tests


@pytest.mark.slow
def test_a_search_in_a_null_list_is_null(tmp_path):
    rows = pa.table({"x": [1, None], "items": pa.nulls(2, pa.list_(pa.int64()))})
    pq.write_table(rows, tmp_path / "0.parquet")
    searches = ["array_has({}, x)", "x = any({})", "x < any({})", "x <> all({})"]
    forms = ["items", "null::bigint[]", "$1::bigint[]"]
    tests = [search.format(form) for search, form in product(searches, forms)]
    selected = ", ".join(f"{text} as c{number}" for number, text in enumerate(tests))
    table = run(f"select {selected} from t", {"t": tmp_path}, workers=1, params=[None]).table
    assert [column.null_count for column in table.columns] == [2] * len(tests)


@pytest.mark.slow
def test_a_search_among_numbers_of_several_types(tmp_path):
    pq.write_table(pa.table({"x": pa.array([0.5], pa.float32()), "n": [0]}), tmp_path / "0.parquet")
    text = "select 0.1 = any([x, 0.1]), x = any([0.5, 7.0]), n = any([-0.0, 7.0]) from t"
    table = run(text, {"t": tmp_path}, workers=1).table
    assert [column[0].as_py() for column in table.columns] == [True] * 3


@pytest.mark.slow
@pytest.mark.parametrize("unit", ["ms", "us", "ns"])
@pytest.mark.parametrize(("zone", "time_zone"), [(ZONE, None), ("UTC", ZONE)])
@pytest.mark.parametrize("items", [f"[timestamp '{OPEN_END}', timestamp '{START}']", "$1"])
def test_a_list_with_an_open_end_meets_a_zone(items, unit, zone, time_zone, tmp_path):
    values = [(START + hours * OFFSET).replace(tzinfo=ZoneInfo(ZONE)) for hours in (-1, 0, 1)]
    rows = pa.table({"x": pa.array(values, pa.timestamp(unit, zone))})
    pq.write_table(rows, tmp_path / "0.parquet")
    text = f"select x < all({items}), x = any({items}), array_has({items}, x) from t order by x"
    options = {"workers": 1, "time_zone": time_zone, "params": [[OPEN_END, START]]}
    table = run(text, {"t": tmp_path}, **options).table
    found = [column.to_pylist() for column in table.columns]
    assert found == [[True, False, False], [False, True, False], [False, True, False]]
