"""Combining batches changes no value of a dictionary of half floats, unlike pyarrow's own calls."""

from random import Random

import numpy as np
import pyarrow as pa
import pyarrow.dataset as ds
import pytest

import laminar
from laminar.arrow.unifying import combine_chunks, concat, unify_dictionaries
from tests.arrow.test_dictionaries import NESTINGS
from tests.strategies import array_of as any_array
from tests.strategies import batch_of

HALVES = pa.dictionary(pa.int16(), pa.float16())


def halves(*values):
    return pa.DictionaryArray.from_arrays(
        np.arange(len(values), dtype="i2"), np.array(values, "f2")
    )


def test_pyarrow_still_has_the_fault():
    assert pa.concat_arrays([halves(1.5), halves(2)]).to_pylist() == [15872, 16384]


@pytest.mark.slow
@pytest.mark.parametrize("nesting", NESTINGS, ids=lambda nesting: str(nesting(HALVES))[:16])
@pytest.mark.parametrize("seed", range(6))
def test_every_value_stays(nesting, seed, monkeypatch):
    def array_of(kind, length, rng, *, nullable=True):  # pyarrow unifies no dictionary with nulls
        return any_array(kind, length, rng, nullable=nullable and kind.num_fields > 0)

    monkeypatch.setattr("tests.strategies.array_of", array_of)
    rng, schema = Random(seed), pa.schema({"n": pa.int8(), "c": nesting(HALVES)})
    rows = pa.Table.from_batches([batch_of(schema, length, rng) for length in (7, 0, 30, 1)])
    for result in (concat(rows.to_batches()), combine_chunks(rows), unify_dictionaries(rows)):
        result.validate(full=True)
        assert result.schema == schema
        assert repr(result.to_pylist()) == repr(rows.to_pylist())  # a NaN equals no other


def identity(t):
    return t


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("output_format", ["arrow", "parquet"])
def test_every_value_stays_in_file_jobs(tmp_path, output_format):
    (source := tmp_path / "in").mkdir()
    expected = {}
    for number in range(4):
        values = [np.nan, -0.0, 0.0, number + 0.5]
        keys = range(4 * number, 4 * number + 4)
        expected |= dict(zip(keys, values, strict=True))
        rows = pa.table({"k": keys, "c": halves(*values)})
        with pa.ipc.new_file(source / f"{number}.arrow", rows.schema) as file:
            file.write(rows)
    options = {"output_format": output_format, "workers": 1}
    for name, order in [("plain", {}), ("sorted", {"sort_by": "k"})]:
        outs = [tmp_path / f"{job}-{name}" for job in ("shuffle", "map", "sql")]
        laminar.run_shuffle(source, by="k", partitions=2, out=outs[0], **options, **order)
        laminar.map_partitions(identity, {"t": source}, by="k", out=outs[1], **options, **order)
        laminar.sql("select * from t order by k", {"t": source}, out=outs[2], **options)
        for out in outs:
            rows = ds.dataset(out, format=output_format).to_table().to_pylist()
            assert repr(sorted((row["k"], row["c"]) for row in rows)) == repr([*expected.items()])
