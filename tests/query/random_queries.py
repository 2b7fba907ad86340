"""Seeded queries over small tables with nulls, skew and no rows.

Every relation has the columns ``k`` and ``v`` (integers) and ``s`` (text). Windows and limits order
by all three, so that ties are between equal rows and the result is one multiset.
"""

import random

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

TABLES = {"uniform": 300, "skewed": 200, "sparse": 120, "small": 6, "void": 0, "presorted": 150}


def write_tables(folder):
    rng = np.random.default_rng(7)
    for name, rows in TABLES.items():
        keys = rng.zipf(1.6, rows) % 50 if name == "skewed" else rng.integers(0, 50, rows)
        words = rng.choice(["", "a", "b", "longer than twelve bytes", "é"], rows)
        table = pa.table(
            {
                "k": pa.array(keys, mask=rng.random(rows) < (0.6 if name == "sparse" else 0.03)),
                "v": pa.array(rng.integers(-20, 20, rows), mask=rng.random(rows) < 0.1),
                "s": pa.array(words, pa.string(), mask=rng.random(rows) < 0.1),
            }
        )
        order = [pq.SortingColumn(0)] if name == "presorted" else None
        (folder / name).mkdir()
        for part in range(3 if rows > 100 else 1):
            own = table.take(np.arange(part, rows, 3)) if rows > 100 else table
            own = own.sort_by("k") if order else own
            pq.write_table(own, folder / name / f"{part}.parquet", sorting_columns=order)
    return {name: folder / name for name in TABLES}


def query(seed):
    """The text, and whether its result is ordered."""
    rng = random.Random(seed)
    text = f"select k, v, s from ({_relation(rng, rng.choice([1, 2, 2, 3]))}) t"
    return (f"{text} order by {_order(rng)}", True) if rng.random() < 0.5 else (text, False)


def _relation(rng, depth):
    if depth == 0:
        name = rng.choices(list(TABLES), [4, 4, 3, 2, 1, 2])[0]
        return f"select k, v, s from {name}{f' where {_condition(rng)}' * (rng.random() < 0.5)}"
    make = rng.choice([_join, _join, _join, _subquery, _aggregate, _window, _window, _set, _limit])
    return make(
        rng, f"({_relation(rng, depth - 1)}) a", f"({_relation(rng, rng.randrange(depth))}) b"
    )


def _condition(rng):
    return rng.choice(["k < 9", "k = 1", "v > 12", "s = 'a'", "k is null", "v = k", "v > 99"])


def _order(rng):
    ways = ["asc nulls first", "asc nulls last", "desc nulls first", "desc nulls last"]
    return ", ".join(f"{column} {rng.choice(ways)}" for column in rng.sample("kvs", 3))


def _join(rng, a, b):
    kind = rng.choice(["inner", "inner", "left", "right", "full"])
    on = rng.choice(
        [
            "a.k = b.k",
            "a.k = b.k and a.v < b.v",
            "a.k = b.v and a.s = b.s",
            "a.k + 1 = b.k and a.v % 2 = b.v % 2",
            "a.k = b.k and a.k = b.v",
            "(a.k is not distinct from b.k) and a.v = b.v",
            "a.k < b.k - 45",
        ]
    )
    key = rng.choice(["a.k", "b.k", "coalesce(a.k, b.k)"])
    return f"select distinct {key} k, b.v, a.s from {a} {kind} join {b} on {on}"


def _subquery(rng, a, b):
    condition = rng.choice(
        [
            f"a.k in (select k from {b})",
            f"a.k not in (select k from {b})",
            f"exists (select 1 from {b} where a.k = b.k and a.v <> b.v)",
            f"not exists (select 1 from {b} where a.k = b.k)",
            f"a.v > 15 or exists (select 1 from {b} where a.k = b.k)",
            f"a.v > (select min(v) + 9 from {b})",
            f"a.v < (select max(b.v) from {b} where a.k = b.k)",
        ]
    )
    return f"select k, v, s from {a} where {condition}"


def _aggregate(rng, a, _):
    value = rng.choice(
        ["count(*)", "sum(v)", "count(distinct v)", "max(v)", "first_value(v order by v)"]
    )
    return rng.choice(
        [
            f"select k, {value} v, min(s) s from {a} group by k",
            f"select k % 3 k, {value} v, s from {a} group by k % 3, s",
            f"select k, {value} v, s from {a} group by rollup(k, s)",
            f"select max(k) k, {value} v, string_agg(s, '' order by s) s from {a}",
        ]
    )


def _window(rng, a, _):
    def function():
        keys = rng.choice(["partition by k", "partition by s, k", "partition by k % 4", ""])
        order = _order(rng)
        return rng.choice(
            [
                f"sum(v) over ({keys})",
                f"rank() over ({keys} order by {order})::bigint",
                f"lag(v, 2) over ({keys} order by {order})",
                f"nth_value(v, 2) over ({keys} order by {order})",
                f"count(*) over ({keys} order by v {rng.choice(['asc', 'desc'])})",
            ]
        )

    return f"select k, {function()} v, s from {a}"


def _set(rng, a, b):
    operation = rng.choice(["union all", "union all", "union", "intersect", "except"])
    return f"select k, v, s from {a} {operation} select k, v, s from {b}"


def _limit(rng, a, _):
    return f"select k, v, s from {a} order by {_order(rng)} limit 25 offset {rng.choice([0, 3])}"
