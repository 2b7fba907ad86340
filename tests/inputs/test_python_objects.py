"""Invariant: the memory address of a Python object never passes for its value."""

import uuid

import polars as pl
import pyarrow as pa
import pytest

import laminar
from laminar import flow

KEY = uuid.UUID(int=7)
KEYS = pa.table({"k": [1]})


def flat():
    return pl.DataFrame({"k": [1], "id": [KEY]})


def nested():
    return flat().with_columns(pl.col("id").reshape((1, 1)))


def run_stream(stream):
    flow.run(stream.write(flow.parquet("out")), workers=1)


ENTRIES = {
    "shuffle": lambda make: laminar.run_shuffle(make(), by="k", out="out", workers=1),
    "query": lambda make: laminar.sql("select * from t", {"t": make()}, workers=1),
    "result": lambda make: laminar.map_batches(lambda _: make(), KEYS, out="out", workers=1),
    "lazy": lambda make: laminar.map_batches(lambda _: make().lazy(), KEYS, out="out", workers=1),
    "series": lambda make: laminar.map_batches(lambda _: make()["id"], KEYS, out="out", workers=1),
    "fabric": lambda make: laminar.write_shuffle("s", make(), store="s", by="k", partitions=2),
    "source": lambda make: run_stream(flow.read(flow.batches(lambda start: [make()][start:]))),
    "map": lambda make: run_stream(
        flow.read(flow.batches(lambda start: [KEYS][start:])).map(lambda _: make())
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("make", [flat, nested])
@pytest.mark.parametrize("entry", ENTRIES)
def test_a_polars_column_of_objects_is_refused(entry, make, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(laminar.LaminarError, match="'id' has the polars type Object"):
        ENTRIES[entry](make)
