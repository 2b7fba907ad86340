"""Seeded tables with a key ``k`` of any type, a second key ``j`` and a unique ``v``."""

import datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

NAN, INFINITY = float("nan"), float("inf")
INTEGERS = list(range(-3, 9))
FLOATS = [0.0, -0.0, NAN, -NAN, INFINITY, -INFINITY, 1.0, -1.0, 2.0, 0.5, -2.25]
DECIMALS = list(map(Decimal, ["0", "1", "-1", "2", "1.5", "-2.25", "19.75", "3"]))
TEXTS = ["", "a", "A", "ab", "é", "z", "longer than twelve bytes", "x" * 1100, "x" * 1100 + "y"]
START = datetime.datetime.fromisoformat("1969-12-30")
MOMENTS = [START + datetime.timedelta(hours=it) for it in (0, 1, 24, 48, 49, 72, 960, 480_000)]

FAMILIES = {
    "integers": [(it, INTEGERS) for it in (pa.int64(), pa.int32(), pa.int8())],
    "floats": [(pa.float64(), FLOATS), (pa.float32(), FLOATS), (pa.int32(), INTEGERS)],
    "decimals": [
        (pa.decimal128(9, 2), DECIMALS),
        (pa.decimal128(30, 5), DECIMALS),
        (pa.int32(), INTEGERS),
    ],
    "texts": [
        (it, TEXTS)
        for it in (pa.string(), pa.large_string(), pa.dictionary(pa.int32(), pa.string()))
    ],
    "times": [
        (pa.timestamp("us"), MOMENTS),
        (pa.timestamp("ms"), MOMENTS),
        (pa.date32(), [it.date() for it in MOMENTS]),
    ],
    "booleans": [(pa.bool_(), [False, True])],
    "bytes": [(pa.binary(), [b"", b"\0", b"\0\0", b"\xff", b"\x7f", b"a" * 1100])],
}
"""Types whose values can be compared with each other."""


def seeds(quick, total):
    """The first few run in ``make test``."""
    return [n if n < quick else pytest.param(n, marks=pytest.mark.nightly) for n in range(total)]


def family(seed):
    return list(FAMILIES.values())[seed % len(FAMILIES)]


def keyed_table(rng, types, rows, *, hot=0.0):
    """It lacks some of the keys. The share ``hot`` of its rows has the first one, or null."""
    kind, values = rng.choice(types)
    hottest = rng.choice([values[0], values[0], None])
    present = [*rng.sample(values, len(values) * 2 // 3), *[None] * (rng.random() < 0.8)]
    keys = [hottest if rng.random() < hot else rng.choice(present) for _ in range(rows)]
    return pa.table(
        {
            "k": pa.array(keys, kind),
            "j": pa.array(rng.choices([0, 1, 2, None], k=rows), pa.int64()),
            "v": pa.array(rng.sample(range(rows), rows), pa.int64()),
        }
    )


def write(table, folder, files=3):
    folder.mkdir()
    for part in range(files):
        start, stop = (len(table) * n // files for n in (part, part + 1))
        pq.write_table(table[start:stop], folder / f"{part}.parquet")
    return folder


JOINS = {
    **{
        kind: f"select a.v, b.v w from {{a}} a {kind} join {{b}} b on {{on}}"
        for kind in ("inner", "left", "right", "full")
    },
    "semi": "select v from {a} a where exists (select 1 from {b} b where {on})",
    "anti": "select v from {a} a where not exists (select 1 from {b} b where {on})",
    "mark": "select v from {a} a where v < 3 or exists (select 1 from {b} b where {on})",
}


def condition(rng, left="a", right="b"):
    equal = rng.choice(["=", "=", "is not distinct from"])
    keys = rng.choice([["k"], ["k"], ["k", "j"], ["j", "k"]])
    others = [f"({left}.v + {right}.v) % 3 > 0"] * (rng.random() < 0.3)
    return " and ".join([*(f"({left}.{key} {equal} {right}.{key})" for key in keys), *others])
