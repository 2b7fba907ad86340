"""Invariant: join order, join strategy and runtime filters never change the result."""

import random

import pyarrow.parquet as pq
import pytest

from tests.query.generated.comparison import oracle_with
from tests.query.keyed_tables import family, keyed_table, seeds
from tests.query.mechanisms import with_random_choices, with_scan_filters, without_optimizations
from tests.query.workers import assert_same, run

SIZES = {"a": [0, 2, 4, 4, 6, 6], "b": [24], "c": [8, 30], "d": [3, 12]}

# Each relation has the columns k, j and v. The divisions fail only on rows that should not exist.
UNARY = [
    "select * from {0} t where v % 3 > 0",
    "select * from {0} t where j = 1 or v < 3",
    "select k, j + 1 j, v from {0} t",
    "select k, j::int j, v from {0} t",
    "select k, coalesce(j, 1) j, v from {0} t",
    "select distinct k, j, 1 v from {0} t",
    "select k, j, sum(v)::bigint v from {0} t group by k, j",
    "select k, min(j) j, count(*) v from {0} t group by k",
    "select k, j, count(*) v from {0} t group by rollup (k, j)",
    "select k, j, rank() over (partition by k order by v) v from {0} t",
    "select k, j, count(*) over (partition by j) v from {0} t",
    "select k, j, unnest([v, v + 1]) v from {0} t",
    "select * from {0} t order by v, j, k limit 9",
    "select * from {0} t where k <= (select max(k) from a)",
    "select * from {0} t where j = (select min(j) from d) or v > (select avg(v) from c)",
    "select k, j, (v + 1) % j v from (select * from {0} t where j <> 0) t",
]
BINARY = [
    "select * from {0} x union all select * from {1} y",
    "select * from {0} x where k in (select k from {1} y)",
    "select * from {0} x where j not in (select j from {1} y where v < 2)",
    "select * from {0} x where exists (select 1 from {1} y where {on})",
    "select * from {0} x where not exists (select 1 from {1} y where {on})",
    "select * from {0} x where v < 2 or exists (select 1 from {1} y where {on})",
    (
        "with s as (select k, j, max(v) v from {0} t group by k, j) "
        "select x.* from s x join {1} y on {on} union all select * from s"
    ),
    *(
        f"select {side}.k, {other}.j, coalesce(x.v, 0) + coalesce(y.v, 1) v "
        f"from {{0}} x {kind} join {{1}} y on {{on}}"
        for kind in ("inner", "left", "right", "full")
        for side, other in ("xx", "yx", "xy")
    ),
]
CONDITIONS = [
    *["{0}.k = {1}.k"] * 5,
    *["{0}.v = {1}.v"] * 3,
    "{0}.j = {1}.v",
    "{0}.v + 1 = {1}.v",
    "{0}.k = {1}.k and {0}.j = {1}.j",
    "{0}.j = {1}.j and {0}.v = {1}.j",
    "{0}.k = {1}.k and {0}.v < {1}.v",
    "{0}.j = {1}.j and ({0}.v + 1) % ({1}.v + 1) = 0",
    "({0}.k is not distinct from {1}.k)",
    "{0}.v between {1}.v and {1}.v + 1",
    "{0}.k > {1}.k and {0}.v < {1}.v",
]


def relation(rng, depth):
    shape = rng.choice(["table", "unary", "unary", "binary", "inner"]) if depth else "table"
    if shape == "table":
        return rng.choice("abbccd")
    if shape == "unary":
        return f"({rng.choice(UNARY).format(relation(rng, depth - 1))})"
    return f"({(binary if shape == 'binary' else inner_joins)(rng, depth - 1)})"


def binary(rng, depth):
    on = rng.choice(CONDITIONS).format(*rng.sample("xy", 2))
    return rng.choice(BINARY).format(relation(rng, depth), relation(rng, depth // 2), on=on)


def inner_joins(rng, depth):
    names = ["t0"]
    text = f"{relation(rng, depth)} t0"
    for number in range(1, rng.randint(3, 4)):
        partners = rng.sample(names, 2 if number > 1 and rng.random() < 0.2 else 1)
        names.append(f"t{number}")
        on = " and ".join(rng.choice(CONDITIONS).format(names[-1], name) for name in partners)
        text += f" join {relation(rng, depth // 2)} {names[-1]} on {on}"
    return "select {}.k, {}.j, {}.v from ".format(*rng.choices(names, k=3)) + text


def write_clustered(rng, table, folder, file_counts=(1, 3, 3)):
    """Sorted by one column in tiny row groups, so that statistics exclude some of them."""
    values = table[rng.choice("kkjv")].to_pylist()
    order = sorted(range(len(table)), key=lambda row: (values[row] is None, values[row]))
    table = table.take(order) if order else table
    folder.mkdir()
    files = rng.choice(file_counts)
    for part in range(files):
        rows = table[len(table) * part // files : len(table) * (part + 1) // files]
        options = {"row_group_size": rng.choice([1, 3]), "write_page_index": rng.random() < 0.5}
        pq.write_table(rows, folder / f"{part}.parquet", **options)
    return folder


def expected_rows(text, inputs):
    with oracle_with(inputs) as connection:
        return connection.sql(text).to_arrow_table()


@pytest.mark.parametrize("seed", seeds(4, 2000))
def test_joins_equal_duckdb_whatever_the_planner_chooses(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    inputs = {}
    file_counts = rng.choice([(1,), (1, 3), (1, 3, 3)])  # one file gives one partition
    for name, sizes in SIZES.items():
        table = keyed_table(rng, family(seed), rng.choice(sizes))
        inputs[name] = write_clustered(rng, table, tmp_path / name, file_counts)
    text = rng.choice([binary, inner_joins])(rng, rng.randint(1, 2))
    if rng.random() < 0.3:
        text = rng.choice(UNARY).format(f"({text})")
    if seed % 10 == 0:
        without_optimizations(monkeypatch)
    elif seed % 10 > 1:
        with_random_choices(monkeypatch, rng)
    assert_same(run(text, inputs, workers=2).table, expected_rows(text, inputs), ordered=False)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4, 500))
def test_a_bounded_top_k_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    table = keyed_table(rng, family(seed), 60, hot=rng.choice([0, 0, 0.5]))
    inputs = {"t": write_clustered(rng, table, tmp_path / "t")}
    where = rng.choice(["true", "true", "j = 1", "v > 50", "k is not null", "v % 2 = 0 and j < 2"])
    key = rng.choice(["k", "k", "k", "v", "j", "-v", "v::text", "coalesce(j, v)"])
    order = f"{key} {rng.choice(['asc', 'desc'])} nulls {rng.choice(['first', 'last'])}, v"
    limit = f"{rng.choice([1, 3, 20])} offset {rng.choice([0, 0, 4])}"
    text = f"select * from t where {where} order by {order} limit {limit}"
    with_scan_filters(monkeypatch)
    assert_same(run(text, inputs, workers=2).table, expected_rows(text, inputs), ordered=True)


@pytest.mark.parametrize("seed", seeds(2, 500))
def test_a_bounded_extreme_equals_duckdb(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    table = keyed_table(rng, family(seed), 60, hot=rng.choice([0, 0, 0.5]))
    inputs = {"t": write_clustered(rng, table, tmp_path / "t")}
    conditions = ["j = 1", "j < 2", "v > 20", "v <= 50", "k is not null", "v % 2 = 0", "j < v"]
    where = " and ".join(rng.sample(conditions, rng.randint(1, 4)))
    value = rng.choice(["k", "k", "v", "v", "j", "-v", "v::text", "distinct v"])
    tail = rng.choice(["", "", "", " filter (where v % 7 = 3)", ", count(*)", ", min(v + j)"])
    grouping = rng.choice(["", "", "", "", "group by j", "group by rollup (j)"])
    text = f"select {rng.choice(['min', 'max'])}({value}){tail} from t where {where} {grouping}"
    with_scan_filters(monkeypatch)
    assert_same(run(text, inputs, workers=2).table, expected_rows(text, inputs), ordered=False)
