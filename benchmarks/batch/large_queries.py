"""Queries whose operators hold all of their input, with results that are known without an engine.

The tables ``a`` and ``b`` both have one row for each key ``k`` below a count ``n``, in different
orders, with a text ``s`` that is unique to the key. ``t`` is both together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

TEXT_BYTES = 244
ROW_BYTES = 8 + 4 + TEXT_BYTES
FILE_ROWS = 250_000


class Query(NamedTuple):
    """``expected`` gives, for ``n``, the only row; or for an ordered result, its row count."""

    text: str
    expected: Callable[[int], tuple[int, ...] | int]

    def is_answer(self, batches: Iterable[pa.RecordBatch], n: int) -> bool:
        """Whether this is the result. An ordered one is checked a batch at a time."""
        if isinstance(expected := self.expected(n), tuple):
            return [tuple(row.values()) for it in batches for row in it.to_pylist()] == [expected]
        rows = 0
        for batch in batches:
            keys = pa.array(np.arange(rows, rows := rows + len(batch)) // 2)
            if not (batch["k"].equals(keys) and batch["s"].equals(_text(keys))):
                return False
        return rows == expected


_JOINED = "select count(*), count(*) filter (where a.s = b.s) from a"
_CHECKED = "select count(*), sum(k) filter (where cast(rtrim(s) as bigint) = k) from"
_EXISTS = "exists (select 1 from b where b.s = a.s and b.k % 2 = 0)"

QUERIES = {
    "ORDER BY": Query("select * from t order by k", lambda n: 2 * n),
    "ORDER BY with LIMIT": Query("select * from t order by k limit 50000", lambda _: 50_000),
    "inner join": Query(f"{_JOINED} join b on a.k = b.k", lambda n: (n, n)),
    "left join": Query(f"{_JOINED} left join b on a.k = b.k * 2", lambda n: (n, 1)),
    "full join": Query(f"{_JOINED} full join b on a.k = b.k + 8", lambda n: (n + 8, 0)),
    "join that multiplies rows": Query(
        f"{_JOINED} join b on a.k / 8 = b.k / 8", lambda n: (8 * n, n)
    ),
    "three joins": Query(
        "select count(*), count(*) filter (where a.s = b.s and b.s = c.s and c.s = d.s) from a "
        "join b on a.k = b.k join a c on b.k = c.k join b d on c.k = d.k",
        lambda n: (n, n),
    ),
    "EXISTS": Query(f"{_CHECKED} a where {_EXISTS}", lambda n: (n // 2, n * (n - 2) // 4)),
    "NOT EXISTS": Query(f"{_CHECKED} a where not {_EXISTS}", lambda n: (n // 2, n * n // 4)),
    "NOT IN, 100 rows": Query(
        f"{_CHECKED} t where k not in (select k from b where k < 100)",
        lambda n: (2 * (n - 100), n * (n - 1) - 9900),
    ),
    "GROUP BY": Query(
        f"{_CHECKED} (select s, sum(k) / count(*) k from t group by s)",
        lambda n: (n, n * (n - 1) // 2),
    ),
    "DISTINCT": Query(f"{_CHECKED} (select distinct * from t)", lambda n: (n, n * (n - 1) // 2)),
    "UNION": Query(
        f"{_CHECKED} (select * from a union select * from b)", lambda n: (n, n * (n - 1) // 2)
    ),
    "count(distinct)": Query("select count(distinct s) from t", lambda n: (n,)),
    "count(*) and count(distinct)": Query(
        "select count(*), count(distinct s) from t", lambda n: (2 * n, n)
    ),
    "two distinct counts and a sum": Query(
        "select count(distinct k), count(distinct s), sum(k) from t", lambda n: (n, n, n * (n - 1))
    ),
    "window": Query(
        f"{_CHECKED} (select *, rank() over (partition by k / 2 order by k, s) r from t) "
        "where r = 3",
        lambda n: (n, n * n // 2),
    ),
}


def keys_for(size_bytes: int) -> int:
    """The ``n`` for which ``t`` has at least this size in memory; a multiple of 8."""
    return 8 * -(-size_bytes // (16 * ROW_BYTES))


def tables(folder: Path) -> dict[str, Path]:
    """The inputs by name."""
    return {"t": folder, "a": folder / "a", "b": folder / "b"}


def write_tables(folder: Path, n: int, file_rows: int = FILE_ROWS) -> None:
    """Write ``a`` and ``b`` as Parquet, with one row group in each file."""
    for seed, name in enumerate("ab"):
        (folder / name).mkdir(parents=True)
        order = np.random.default_rng(seed).permutation(n)
        for start in range(0, n, file_rows):
            keys = pa.array(order[start : start + file_rows])
            table = pa.table({"k": keys, "s": _text(keys)})
            pq.write_table(table, folder / name / f"{start}.parquet", row_group_size=file_rows)


def _text(keys: pa.Array[Any]) -> pa.Array[Any]:
    return pc.ascii_rpad(keys.cast(pa.string()), TEXT_BYTES)
