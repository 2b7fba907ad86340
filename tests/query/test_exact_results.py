"""Invariant: a percentile, search, sliding sum or local time is exact, or is refused."""

import itertools
import math
import random
from collections import Counter
from datetime import datetime, timedelta
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from datafusion import Accumulator, udaf, udf

import laminar
from laminar.errors import InputError, QueryError
from laminar.query.corrections.rules.equality.canonical import with_canonical_floats
from tests.query.workers import assert_same, duckdb_alone, rows_of, run

pytestmark = pytest.mark.slow


@pytest.fixture
def table(tmp_path):
    def write(**columns):
        pq.write_table(pa.table(columns), tmp_path / "0.parquet")
        return {"t": tmp_path}

    return write


def percentile(values, fraction):
    values = sorted(Fraction(value) for value in values if value is not None)
    if not values:
        return None
    position = Fraction(str(fraction)) * (len(values) - 1)
    low, high = values[math.floor(position)], values[math.ceil(position)]
    return pytest.approx(float(low + (high - low) * (position % 1)), rel=1e-13)


@pytest.mark.parametrize("kind", [int, float])
@pytest.mark.parametrize("fraction", [0, 0.5, 0.57, 0.95, 0.999999, 0.333333333, 2 / 3])
def test_a_percentile_has_the_precision_of_a_double(fraction, kind, table):
    rng = random.Random(str(fraction))
    groups = [
        [rng.choice([None, *[kind(rng.uniform(1e8, 1e9))] * 9]) for _ in range(size)]
        for size in range(1, 32)
    ]
    groups.append([None])
    keys = [key for key, group in enumerate(groups) for _ in group]
    inputs = table(id=range(len(keys)), k=keys, x=list(itertools.chain(*groups)))
    text = f"""select percentile_cont({fraction}) within group (order by x), quantile_cont(x, $1),
        quantile_cont(distinct x, $1), percentile_cont($1) within group (order by x desc), median(x)
        from t group by k order by k"""
    opposite = 1 - Fraction(str(fraction))
    assert rows_of(run(text, inputs, workers=2, params=[fraction]).table) == [
        (*[percentile(group, fraction)] * 3, percentile(group, opposite), percentile(group, 0.5))
        for group in groups
    ]
    call = f"percentile_cont(x, {fraction}) over (partition by k"
    text = f"select {call}), {call} order by id rows 3 preceding) from t order by id"
    assert rows_of(run(text, inputs, workers=2).table) == [
        (percentile(group, fraction), percentile(group[max(0, row - 3) : row + 1], fraction))
        for group in groups
        for row in range(len(group))
    ]


@pytest.mark.parametrize("fraction", [0.5, 0.1, 0.9, 0.1234567])
def test_a_percentile_of_extreme_values_is_right_or_refused(fraction, table):
    rng = random.Random(str(fraction))
    for _ in range(8):
        extremes = rng.choices([math.nan, math.inf, -math.inf, 1.7e308, -1.7e308], k=2)
        inputs = table(x=[*extremes, *range(rng.choice([0, 1, 9]))])
        text = f"select quantile_cont(x, {fraction}) from t"
        try:
            found = run(text, inputs, workers=1).table
        except QueryError as error:
            assert "filter out such values" in str(error)  # noqa: PT017
        else:
            assert_same(found, duckdb_alone(text, inputs), ordered=True)


@pytest.mark.parametrize(
    ("call", "remedy"),
    [
        ("sum(x) over (order by id range 1 preceding)", "filter out such values"),
        ("stddev(x) over (order by id rows 101 preceding)", "filter out such values"),
        ("quantile_cont(x, 1.0 / 3) over (order by id)", "round the fraction to six decimals"),
        ("var(distinct x) over (order by id rows 1 preceding)", "use GROUP BY"),
    ],
)
def test_a_frame_without_an_exact_method_is_refused(call, remedy, table):
    with pytest.raises(QueryError, match=remedy):
        run(f"select {call} from t", table(id=range(4), x=[1e30, 2, 1, 1]), workers=1)


LISTS = [None, [], [1], [1, None], [None], [2, 1]]


@pytest.mark.parametrize("kind", [pa.int64(), pa.float32(), pa.string()], ids=str)
def test_a_search_for_a_list_does_not_depend_on_other_rows(kind, table):
    pairs = list(itertools.product(LISTS, LISTS))
    text = """select list_has_all(a, b), array_has_any(a, b), a @> b, a <@ b,
        array_has_all(a, []), array_has_any([], b) from t order by id"""
    for rows in (pairs, pairs[:1], pairs[:2], pairs[::6], pairs[:6]):
        a, b = (pa.array(lists, pa.list_(pa.int64())) for lists in zip(*rows, strict=True))
        inputs = table(id=range(len(rows)), a=a.cast(pa.list_(kind)), b=b.cast(pa.list_(kind)))
        assert_same(run(text, inputs, workers=1).table, duckdb_alone(text, inputs), ordered=True)


@pytest.mark.parametrize("seed", range(3))
def test_a_float32_is_found_by_its_shortest_text(seed, table):
    value = round(random.Random(seed).uniform(-9, 9), 3)
    singles = pa.array([value, np.nextafter(np.float32(value), np.float32(99))], pa.float32())
    inputs = table(id=[0, 1], x=singles, l=pa.ListArray.from_arrays([0, 1, 2], singles))
    forms = [
        *("x = V", "x <= V", "x in (V, 11)", "x between V and V", "nullif(x, V) is null"),
        *("x = any([V, 11])", "x <= all([V, 11])", "not x <> all([V])", "V = any(l)", "l = [V]"),
        *("array_has(l, V)", "array_has([V, null], x)", "array_has_any(l, [V])", "l @> [V]"),
        *("array_position(l, V) is not null", "empty(array_remove(l, V))"),
        *("not empty(array_intersect(l, [V]))", "array_replace(l, V, 11)[1] = 11"),
    ]
    items = [form.replace("V", spelling) for form in forms for spelling in (str(value), "$v")]
    items += ["x = any($l)", "array_has_all(l, $l)", "l = $l", "x = $d", "-x = -$v"]
    text = (
        f"select {', '.join(f'{item} as c{n}' for n, item in enumerate(items))} from t order by id"
    )
    found = run(
        text, inputs, workers=1, params={"v": value, "l": [value], "d": Decimal(str(value))}
    ).table
    assert dict(zip(items, found.to_pydict().values(), strict=True)) == {
        item: [True, False] for item in items
    }


def test_a_float32_is_found_after_a_literal_has_widened_it(table):
    inputs = table(id=[0, 1, 2], x=pa.array([0.1, 0.2, None], pa.float32()), d=[0.1] * 3)
    expected = {
        "coalesce(x, 0.0) = 0.1": [True, False, False],
        "coalesce(x, 0.1) in (0.1, 0.3)": [True, False, True],
        "filled <= 0.1": [True, False, True],
        "greatest(x, 0.0) = 0.2": [False, True, False],
        "case when id > 1 then 0.2 when id > 0 then null else x end = 0.1": [True, None, False],
        "nullif(x, 0.0) = 0.1": [True, False, None],
        "x = '0.1'": [True, False, None],
        "x in ('0.2', '7')": [False, True, None],
        "x = 0.1::decimal(2, 1)": [True, False, None],
        "coalesce(x, d) = 0.1": [False, False, True],
        "x::double = 0.1": [False, False, None],
    }
    items = ", ".join(f"{item} as c{n}" for n, item in enumerate(expected))
    text = f"select {items} from (select *, coalesce(x, -1.5) as filled from t) order by id"
    found = run(text, inputs, workers=1).table.to_pydict().values()
    assert dict(zip(expected, found, strict=True)) == expected


@pytest.mark.parametrize("key", ["m", "struct(m)", "m >= [[0.0]]"])
def test_lists_of_lists_are_sorted_by_value(key, table):
    text = f"select id from t order by {key}, id"
    inputs = table(id=[0, 1, 2, 3], m=[[[-math.nan], None], [[-0.0, None]], [[-1.0]], [[-2.0]]])
    expected = [2, 3, 0, 1] if ">=" in key else [3, 2, 1, 0]
    assert run(text, inputs, workers=1).table["id"].to_pylist() == expected


NESTINGS = {
    "list": (pa.list_, lambda value: [value]),
    "fixed": (lambda kind: pa.list_(kind, 2), lambda value: [value, value]),
    "struct": (lambda kind: pa.struct({"a": kind, "b": pa.string()}), lambda v: {"a": v, "b": "x"}),
    "map": (lambda kind: pa.map_(pa.string(), kind), lambda value: [("k", value)]),
}


@pytest.mark.sampled
@pytest.mark.parametrize("nestings", [*itertools.product(NESTINGS, repeat=2)], ids="-".join)
def test_nested_floats_are_equal_by_value(nestings, table):
    rng = random.Random(str(nestings))
    floats = rng.choices([0.0, -0.0, math.nan, -math.nan, 1.5, None], k=40)
    kind, values = rng.choice([pa.float32(), pa.float64()]), floats
    for nested_type, nested_value in map(NESTINGS.get, nestings):
        kind, values = nested_type(kind), list(map(nested_value, values))
    counts = Counter(None if v is None else str(abs(v)) for v in floats).values()
    text = """select (select count(distinct v) from t),
        (select count(*) from t a join t b using (v)),
        (select array_length(array_agg(distinct v)) from t),
        (select max(n) from (select v, count(*) n from t group by v))"""
    found = rows_of(run(text, table(v=pa.array(values, kind)), workers=2).table)
    assert found == [(len(counts), sum(n * n for n in counts), len(counts), max(counts))]


@pytest.mark.parametrize(
    ("item", "least"), [("x", 0.0), ("[x]", (0.0,)), ("struct(x)", (0.0,)), ("[[x]]", ((0.0,),))]
)
@pytest.mark.parametrize("grouping", ["", "group by k"])
def test_the_least_and_the_distinct_items_are_found_by_value(item, least, grouping, table):
    inputs = table(k=[1] * 5, x=[1.5, -math.nan, math.nan, -0.0, 0.0])
    text = f"""select min(v), array_sort(array_agg(v))[1],
        array_length(array_distinct(array_agg(v))) from (select k, {item} v from t) {grouping}"""
    assert rows_of(run(text, inputs, workers=2).table) == [(least, least, 3)]


def test_structs_of_floats_and_scanned_text_are_compared(table):
    inputs = table(x=[1.5, -math.nan, 0.5], s=["a", "b", "c"])
    text = """select max(v)['c1'], array_sort(array_agg(v))[1]['c1'], count(distinct v)
        from (select struct(x, s) v from t)"""
    assert rows_of(run(text, inputs, workers=2).table) == [("b", "c", 3)]


def test_a_negative_nan_is_the_greatest_item_of_a_list(table):
    text = "select array_min(v), isnan(array_max(v)) from t"
    assert rows_of(run(text, table(v=[[1.5, -math.nan]]), workers=1).table) == [(1.5, True)]


@pytest.mark.parametrize("layout", ["sparse", "dense"])
def test_floats_in_unions_become_canonical(layout):
    floats, codes = pa.array([9.0, -0.0, -math.nan, None]), pa.array([0] * 4, pa.int8())
    values = {
        "sparse": pa.UnionArray.from_sparse(codes, [floats]),
        "dense": pa.UnionArray.from_dense(codes, pa.array(range(4), pa.int32()), [floats]),
    }[layout]
    zero, nan, null = with_canonical_floats(values[1:]).to_pylist()
    assert (str(zero), str(nan), math.copysign(1, nan), null) == ("0.0", "nan", 1, None)


@pytest.mark.parametrize("cast", ["arrow_cast", "arrow_try_cast"])
@pytest.mark.parametrize(
    ("value", "kind"),
    [
        ("k", "Dictionary(Int32, Int64)"),
        ("[k]", "List(Dictionary(Int32, Float64))"),
        ("'a'", "Dictionary(Int32, Utf8)"),
        ("k", 'RunEndEncoded("run_ends": non-null Int32, "values": Float64)'),
    ],
)
def test_a_cast_to_an_encoded_type_is_refused(cast, value, kind, table):
    with pytest.raises(QueryError, match=f"{cast} returns .*: use "):
        run(f"select {cast}({value}, '{kind}') from t", table(k=[2**62]), workers=1)


def test_a_function_that_returns_a_dictionary_is_refused():
    kind = pa.dictionary(pa.int32(), pa.int64())
    encode = udf(pa.Array.dictionary_encode, [pa.int64()], kind, "immutable", "encoded")
    with pytest.raises(QueryError, match=r"the function encoded returns dictionary.*: use int64"):
        laminar.sql("select encoded(k) * 4 from t", {"t": pa.table({"k": [2**62]})}, udfs=[encode])


def test_run_end_encoded_inputs_are_decoded():
    runs = pa.RunEndEncodedArray.from_arrays([2, 3, 4, 5], [0.0, -0.0, None, 1.5])[1:]
    rows = pa.table({"v": runs, "s": pa.StructArray.from_arrays([runs], ["a"])})
    text = "select count(*), count(v), count(distinct v), count(distinct s), sum(s.a) from t"
    assert rows_of(laminar.sql(text, {"t": rows}).read_all()) == [(4, 3, 2, 3, 1.5)]


def test_an_aggregate_with_a_dictionary_as_its_state_is_refused():
    state = pa.dictionary(pa.int32(), pa.string())
    longest = udaf(Longest, [pa.string()], pa.string(), [state], "immutable", "longest")
    with pytest.raises(QueryError, match=r"state\(\) of the function longest .*: use string"):
        laminar.sql("select longest('a')", udfs=[longest])


class Longest(Accumulator):
    update = merge = state = evaluate = None


def test_encodings_within_other_types_are_decoded():
    codes = pa.array([2**62]).dictionary_encode()
    structs = pa.StructArray.from_arrays([codes], ["a"])
    columns = {
        "extension": pa.opaque(codes.type, "codes", "tests").wrap_array(codes),
        "runs": pa.RunEndEncodedArray.from_arrays([1], codes),
        "views": pa.RunEndEncodedArray.from_arrays([1], pa.array(["a"], pa.string_view())),
        "structs": pa.DictionaryArray.from_arrays([0], structs),
    }
    result = laminar.sql("select * from t", {"t": pa.table(columns)}).read_all()
    assert result.schema.types == [pa.int64(), pa.int64(), pa.string(), pa.struct({"a": "int64"})]
    assert rows_of(result) == [(2**62, 2**62, "a", (2**62,))]


def test_a_union_with_an_encoded_member_is_refused():
    codes = pa.array([2**62]).dictionary_encode()
    union = pa.UnionArray.from_sparse(pa.array([0], pa.int8()), [codes], ["a"])
    with pytest.raises(InputError, match="column 'v' has a union with encoded members"):
        laminar.sql("select union_extract(v, 'a') * 4 from t", {"t": pa.table({"v": union})})


def test_the_tags_of_a_union_are_plain_text():
    union = pa.UnionArray.from_sparse(
        pa.array([1, 0], pa.int8()), [pa.array([1, 2])] * 2, ["a", "b"]
    )
    text = "select union_tag(v), count(*) from t group by 1 order by 1"
    result = laminar.sql(text, {"t": pa.table({"v": union})}).read_all()
    assert (result.schema.types[0], rows_of(result)) == (pa.string(), [("a", 1), ("b", 1)])


def test_encoded_parameters_are_decoded(table):
    codes = pa.array([-math.nan]).dictionary_encode()
    runs = pa.RunEndEncodedArray.from_arrays([1], codes.dictionary)
    params = [codes[0], runs[0], pa.ListArray.from_arrays([0, 1], codes)[0]]
    text = "select $1 > 1.0, $2 > 1.0, $3[1] > 1.0 from t"
    assert rows_of(run(text, table(k=[1]), workers=1, params=params).table) == [(True,) * 3]


def test_a_map_finds_its_float_keys_by_value(table):
    maps = pa.array([[(-0.0, 1)], [(0.0, 2)], [(1.0, 3)]], pa.map_(pa.float64(), pa.int64()))
    text = "select sum(m[0.0]), sum(map_extract(m, 0.0)[1]) from t"
    assert rows_of(run(text, table(m=maps), workers=1).table) == [(3, 3)]


def test_a_number_beyond_float32_is_not_rounded_to_zero_or_infinity(table):
    inputs = table(x=pa.array([0, math.inf], pa.float32()))
    text = "select count(*) from t where x in ($1, $2, 1.0e300)"
    assert rows_of(run(text, inputs, workers=1, params=[1e-60, 1e60]).table) == [(0,)]


@pytest.mark.parametrize("zone", [None, "Asia/Tokyo"])
def test_a_text_with_an_offset_keeps_its_local_time(zone, table):
    rng = random.Random(1)
    start = datetime.fromisoformat("2025-12-31")
    times = [start + timedelta(minutes=rng.randrange(3000)) for _ in range(200)]
    offsets = ["", "Z", "-05:00", "+14:00", "-1130", "+09", " +02:00", " America/New_York", " CET"]
    patterns = ["%Y-%m-%dT%H:%M:%S", "%Y-%m-%d %H:%M:%S.000", "%Y-%m-%d %H:%M"]
    texts = [time.strftime(rng.choice(patterns)) + rng.choice(offsets) for time in times]
    inputs = table(s=texts, ts=times, d=[time.date() for time in times])
    conditions = [
        *("s::date = d", "try_cast(s as date) = d", "date(s) = d", "to_date(s) = d", "s = d"),
        *("s::timestamp = ts", "try_cast(s as timestamp(6)) = ts", "ts in (s)", "s >= ts"),
        *("hour(s) = hour(ts)", "extract(day from s) = day(d)", "date_trunc('day', s)::date = d"),
        "last_day(s) = last_day(d)",
        "date '2026-01-01T23:30:00-05:00' = '2026-01-01' and day($1) = 1",
    ]
    text = f"select {', '.join(f'bool_and({condition})' for condition in conditions)} from t"
    outcome = run(text, inputs, workers=1, time_zone=zone, params=["2026-01-01 23:30-05"])
    assert dict(zip(conditions, *rows_of(outcome.table), strict=True)) == dict.fromkeys(
        conditions, True
    )


def test_an_instant_keeps_the_offset_of_a_text(table):
    inputs = table(s=["2026-01-01T23:30:00-05:00"])
    text = """select s::timestamptz = s, s = timestamptz '2026-01-02 04:30:00Z',
        day(s::timestamptz) = 2, day(([s]::timestamptz[])[1]) = 2 from t"""
    assert rows_of(run(text, inputs, workers=1).table) == [(True,) * 4]


@pytest.mark.parametrize("call", ["[s]::date[]", "to_date(s, '%+')", "to_timestamp(s)"])
def test_an_offset_that_would_move_a_local_time_is_refused(call, table):
    with pytest.raises(QueryError, match="an offset"):
        run(f"select {call} from t", table(s=["2026-01-01T23:30:00-05:00"]), workers=1)
