"""Invariant: a job that writes back the partitions that it reads loses no row, or is refused."""

import random

import duckdb
import pyarrow as pa
import pytest

import laminar
from tests.iceberg_catalog import catalog
from tests.inputs import tables
from tests.io.read.generated import read_as_job

__all__ = ["catalog"]

pytestmark = pytest.mark.slow

SCHEMA = pa.schema(dict.fromkeys(["id", "p", "q", "v"], pa.int64()))
ROWS = [{"id": n, "p": n // 4, "q": n % 2, "v": -n} for n in range(12)]
FILTERS = ["p = 1", "p = 1 and q = 0", "id between 4 and 7", "id in (4, 6)", "id > 4", "v = -5"]


class Target:
    """A folder or table that has two files in each partition of ``p`` and ``q``."""

    def __init__(self, kind, request, tmp_path):
        halves = [[row for row in ROWS if row["id"] % 4 // 2 == half] for half in (0, 1)]
        if kind == "folder":
            self.name = str(tmp_path / "t")
            self.options = {"out": self.name, "partition_by": ["p", "q"]}
            for rows in map(pa.Table.from_pylist, halves):
                laminar.map_batches(lambda it: it, rows, append=True, workers=1, **self.options)
            return
        table = tables.create(kind, request, SCHEMA, by=["p", "q"])
        for rows in halves:
            table.append(rows)
        self.name = str(table.name)
        self.options = {"table": f"delta:{self.name}" if kind == "delta" else self.name}

    def compact(self, job, data, **options):
        options = {"replace_partitions": True, "workers": 1, **self.options, **options}
        if job == "sql":
            laminar.sql("select * from t", {"t": data}, **options)
        elif job == "function":
            laminar.map_batches(lambda it: it, data, **options)
        else:
            laminar.run_shuffle(data, by="id", partitions=1, **options)

    def rows(self):
        return sorted(read_as_job(self.name)[1], key=lambda row: row["id"])


def partitions_of(where):
    rows = pa.Table.from_pylist(ROWS)  # noqa: F841 - DuckDB reads it
    query = f"select count(*) filter ({where}), count(*) from rows group by p, q"
    return duckdb.sql(query).fetchall()


@pytest.mark.parametrize("kind", ["folder", "delta", "iceberg"])
def test_a_filter_is_refused_exactly_if_it_divides_a_partition(kind, request, tmp_path, catalog):
    target, rng = Target(kind, request, tmp_path), random.Random(kind)
    for where in FILTERS:
        job = rng.choice(
            ["sql", "function"] if kind == "folder" else ["sql", "function", "shuffle"]
        )
        if any(0 < kept < rows for kept, rows in partitions_of(where)):
            with pytest.raises(laminar.OutputError, match="does not read: select whole partitions"):
                target.compact(job, target.name, where=where)
        else:
            target.compact(job, target.name, where=where)
        assert target.rows() == ROWS, (job, where)
    with pytest.raises(laminar.OutputError, match="would delete 2 rows"):
        target.compact("sql", target.name, where="p = 1 and q = 0", replace_partitions={"p": 1})


@pytest.mark.parametrize("job", ["shuffle", "sql", "function"])
def test_a_part_of_the_files_or_columns_is_refused(job, request, tmp_path):
    target = Target("delta", request, tmp_path)
    file = min(tmp_path.rglob("p=1/q=0/*.parquet"))
    for data in (file, file.with_name(f"{file.name[:-12]}*")):
        with pytest.raises(laminar.OutputError, match="does not read: use the whole partition"):
            target.compact(job, data)
    with pytest.raises(laminar.OutputError, match="the values of column 'v'"):
        target.compact(job.replace("sql", "shuffle"), target.name, select=["id", "p", "q"])
    assert target.rows() == ROWS
    target.compact(job, file.parent)
    assert target.rows() == ROWS


def test_a_query_deletes_the_rows_that_it_does_not_return(request, tmp_path):
    target = Target("delta", request, tmp_path)
    query = "select * from t where p = 0 and id <> 0"
    laminar.sql(query, {"t": target.name}, replace_partitions=True, workers=1, **target.options)
    assert target.rows() == ROWS[1:]
