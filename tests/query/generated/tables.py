"""Tables with a column of each type, with nulls, skew, few rows and none."""

import datetime
import random
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq

from tests.query.mechanisms import write_partitioned

ROWS = {"wide": 36, "skewed": 24, "sparse": 18, "small": 4, "void": 0}
COLUMNS = {
    "k": "int",
    "v": "int",
    "m": "decimal",
    "f": "float",
    "s": "text",
    "b": "bool",
    "d": "date",
    "ts": "timestamp",
    "tz": "zoned",
    "l": "list",
    "r": "struct",
}

NAN, INFINITY = float("nan"), float("inf")
START = datetime.datetime.fromisoformat("2024-03-30")
MOMENTS = [START + datetime.timedelta(hours=it) for it in (0, 5.5, 23, 30, 48, 72, 800, 9600, -90)]
STRUCT = pa.struct([("x", pa.int64()), ("y", pa.string())])
VALUES = {
    "k": (pa.int64(), range(7)),
    "v": (pa.int32(), range(-6, 7)),
    "m": (pa.decimal128(9, 2), list(map(Decimal, ["0", "1.25", "-2.5", "1.75", "3", "19.99"]))),
    # Sums of these are exact in any order.
    "f": (
        pa.float64(),
        [0.0, -0.0, 0.5, 1.0, 1.0, -2.25, 3.0, 8.0, NAN, -NAN, INFINITY, -INFINITY],
    ),
    "s": (pa.string(), ["", "a", "A", "ab", "a_b", "longer than twelve bytes", "é", "3"]),
    "b": (pa.bool_(), [True, False]),
    "d": (pa.date32(), [moment.date() for moment in MOMENTS]),
    "ts": (pa.timestamp("us"), MOMENTS),
    "tz": (pa.timestamp("us", "UTC"), MOMENTS),
    "l": (pa.list_(pa.int64()), [[], [1], [1, 2], [2, 1], [3, 3, 0]]),
    "r": (
        STRUCT,
        [{"x": 1, "y": "a"}, {"x": 1, "y": "b"}, {"x": None, "y": "a"}, {"x": 2, "y": None}],
    ),
}

INTEGER_COLUMNS = "abcd"
INTEGER_TABLES = ("dense", "holes", "stepped", "lookup")


def _integer_tables(rng):
    """The files of each. The optimizer reads their statistics, and that a column is required."""

    def file(*columns, nullable=True):
        fields = (pa.field(name, pa.int64(), nullable) for name in INTEGER_COLUMNS)
        return pa.table(list(map(list, columns)), pa.schema(fields))

    def drawn(*more):
        return (rng.choices([*range(size), *more], k=6) for size in (4, 3, 6, 2))

    steps = [[part // 2, part, part, part + 1] for part in range(3)]
    return {
        "dense": [file(*drawn(), nullable=False) for _ in range(3)],
        "holes": [file(*drawn(None)) for _ in range(3)],
        "stepped": [file([n] * 4, it, [1] * 4, [n or None] * 4) for n, it in enumerate(steps)],
        "lookup": [file(range(5), [2, 1, 1, 0, None], [1, 1, 2, 3, 3], [0, 1, 0, 1, 1])],
    }


def _coded_table(rng):
    """The files. Invalid rows are alone in one, and too few in the others for a short circuit."""

    def row(number, is_valid):
        if not is_valid:
            return {"id": number, "code": "n/a", "qty": 0, "n": 2**63 - 1, "valid": False}
        values = {"code": rng.choice("1235"), "qty": rng.randint(1, 4), "n": rng.randrange(9)}
        return {"id": number, **values, "valid": True}

    rows = [row(number, number % 4 != 2 and number < 16) for number in range(18)]
    return [pa.Table.from_pylist(rows[start : start + 8]) for start in (0, 8, 16)]


def write_tables(folder):
    """The paths by name."""
    rng = random.Random(7)
    for name, rows in ROWS.items():
        columns = {}
        for column, (kind, values) in VALUES.items():
            weights = [1 / (n + 1) ** (2 * (name == "skewed")) for n in range(len(values))]
            nulls = 0.5 if name == "sparse" else 0.1 * (name != "small")
            chosen = rng.choices(values, weights, k=rows)
            columns[column] = pa.array(
                [None if rng.random() < nulls else it for it in chosen], kind
            )
        table, parts = pa.table(columns), 3 if rows > 10 else 1
        (folder / name).mkdir()
        for part in range(parts):
            own = table.slice(part * rows // parts, rows // parts)
            pq.write_table(own, folder / name / f"{part}.parquet", row_group_size=4)
    for name, files in {**_integer_tables(rng), "coded": _coded_table(rng)}.items():
        (folder / name).mkdir()
        for part, table in enumerate(files):
            pq.write_table(table, folder / name / f"{part}.parquet", row_group_size=4)
    for name in [*ROWS, *INTEGER_TABLES, "coded"]:
        table, count = pq.read_table(folder / name), 2 if name in ("sparse", "stepped") else 3
        write_partitioned(table, partitioned(folder / name), table.column_names[:1], count)
    return {name: folder / name for name in [*ROWS, *INTEGER_TABLES, "coded"]}


def partitioned(path):
    """The same rows as in the table at ``path``, partitioned by their first column."""
    return path.with_suffix(".partitioned")
