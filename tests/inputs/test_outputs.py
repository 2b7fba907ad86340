"""Other tools read every finished output by the name of its folder."""

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow

ROWS = pa.table({"id": range(6), "p": [0, 1] * 3})


def write_outputs(folder):
    """Yields the folder of each kind of output of ``ROWS``."""
    pq.write_table(ROWS, source := folder / "in.parquet")
    with laminar.Context({"t": source}, workers=1) as context:
        for name, by in (("flat", {}), ("nested", {"partition_by": "p"})):
            out = folder / name
            laminar.run_shuffle(source, by="id", out=out / "shuffle", workers=1, partitions=2, **by)
            context.sql("select * from t", out=out / "sql", **by)
            context.map_partitions(lambda t: t, by="id", out=out / "map", **by)
            job = flow.read(flow.files(source)).write(flow.parquet(out / "flow", **by))
            flow.run(job, workers=1, store=folder / f"state-{name}")
            yield from sorted(out.iterdir())


@pytest.mark.slow
def test_polars_duckdb_and_pandas_read_each_output(tmp_path):
    for out in write_outputs(tmp_path):
        for frame in (
            pl.read_parquet(out),
            duckdb.sql(f"from read_parquet('{out}')").pl(),
            pd.read_parquet(out),
        ):
            assert sorted(zip(frame["id"], frame["p"], strict=True)) == [
                (n, n % 2) for n in range(6)
            ], out


def test_rows_are_sorted_by_a_categorical_of_polars(tmp_path):
    frame = pl.DataFrame({"id": [1] * 3, "c": pl.Series(["b", "c", "a"], dtype=pl.Categorical)})
    frame.write_ipc(tmp_path / "in.arrow")
    options = {"by": "id", "sort_by": "c", "workers": 1, "partitions": 1}
    laminar.run_shuffle(tmp_path / "in.arrow", out=tmp_path / "out", **options)
    assert pq.read_table(tmp_path / "out")["c"].to_pylist() == ["a", "b", "c"]
