"""Invariant: a result has the types and metadata that one call for all rows would have given."""

import json
import random
from functools import partial

import deltalake
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.compute.function import Query
from laminar.compute.results import writing
from laminar.errors import FunctionError

pytestmark = pytest.mark.usefixtures("on_threads")

IDS = pa.table({"id": range(24)})
CALLED = []

VALUES = {
    "error": [None, "unreadable"],
    "tags": [None, [], [None], ["x", None]],
    "boxes": [
        [],
        [{"label": None, "at": []}],
        [{"label": "cat", "at": []}],
        [{"label": None, "at": [0.5]}],
    ],
    "source": [None, {"page": None}, {"page": 3}],
}

LABEL = {"names": ["cat", "dog"], "_type": "ClassLabel"}
IMAGE = {"_type": "Image"}


def looked_up(rows, batch):
    """Lets pyarrow infer the types from the few rows of each call."""
    ids = pa.table(batch)["id"].to_pylist()
    CALLED.extend(ids)
    return pa.Table.from_pylist([rows[number] for number in ids])


@pytest.mark.parametrize(
    "seed",
    [
        *range(2),
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 20)),
        *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(20, 200)),
    ],
)
def test_columns_without_values_take_the_types_of_the_other_results(seed, monkeypatch, tmp_path):
    rng, out = random.Random(seed), tmp_path / "out"
    rows = [{"id": number, "day": f"day {number % 2}"} for number in range(24)]
    for name, choices in VALUES.items():
        values = [choices[0]] * (24 - len(choices)) + choices
        for row, value in zip(rows, rng.sample(values, 24), strict=True):
            row[name] = value
    options = [
        {},
        {"out": out},
        {"out": out, "output_format": "arrow"},
        {"out": out, "partition_by": "day", "sort_by": "id", "file_bytes": 100},
        {"table": f"delta:{out}"},
    ][seed % 5] | {"partitions": rng.choice([1, 3, 8]), "workers": rng.randint(1, 2)}
    monkeypatch.setattr(writing, "HELD_SHARE", rng.choice([8, 1 << 60]))
    CALLED.clear()
    function = partial(looked_up, rows)
    if rng.random() < 0.6:
        result = laminar.map_batches(function, IDS, batch_rows=rng.randint(1, 3), **options)
    else:
        result = laminar.map_partitions(function, {"batch": IDS}, by="id", **options)
    if "table" in options:
        found = pa.table(pl.read_delta(str(out)))
        assert len(set(map(pq.read_schema, deltalake.DeltaTable(out).file_uris()))) == 1
    elif "output_format" in options:
        found = pa.concat_tables(pa.ipc.open_file(path).read_all() for path in out.iterdir())
    elif "out" in options:
        found = pq.read_table(out)
        assert len(set(map(pq.read_schema, out.rglob("*.parquet")))) == 1
    else:
        found = result.read_all()
        assert found.schema == pa.Table.from_pylist(rows).schema
    assert sorted(found.to_pylist(), key=lambda row: row["id"]) == rows
    assert sorted(CALLED) == list(range(24))


@pytest.mark.parametrize("partitions", [1, 4])
def test_only_a_type_without_values_gives_way(partitions):
    def annotate(other, batch):
        return pd.DataFrame({"note": ["late" if batch["id"][0].as_py() == 18 else other]})

    options = {"batch_rows": 6, "partitions": partitions, "workers": 1}
    result = laminar.map_batches(partial(annotate, float("nan")), IDS, **options).read_all()
    assert result["note"].to_pylist() == [None, None, None, "late"]
    with pytest.raises(FunctionError, match=r"different schemas.*'note' \(double\).*string"):
        laminar.map_batches(partial(annotate, 1.5), IDS, **options)


def test_the_untyped_results_of_an_earlier_run_are_converted(tmp_path):
    pq.write_table(IDS, tmp_path / "in.parquet")
    rows = [{"error": None}] * 23
    options = {"out": tmp_path / "out", "partitions": 4, "workers": 1, "resume": "monday"}
    with pytest.raises(FunctionError, match="IndexError"):
        laminar.map_batches(partial(looked_up, rows), tmp_path / "in.parquet", **options)
    rows.append({"error": "unreadable"})
    summary = laminar.map_batches(partial(looked_up, rows), tmp_path / "in.parquet", **options)
    assert summary.notes[0] == "resumed: 3 of 4 partitions were finished"
    assert pq.read_table(tmp_path / "out").to_pylist() == rows


def entry(**features):
    return {"huggingface": json.dumps({"info": {"features": features}})}


def features_in(path):
    metadata = pq.read_table(path).schema.metadata or {}
    return json.loads(metadata.get(b"huggingface", entry()["huggingface"]))["info"]["features"]


def pictures(label=LABEL):
    columns = {"image": [{"bytes": b"x", "path": "a.png"}] * 4, "label": [0, 1] * 2, "id": range(4)}
    return pa.table(columns, metadata=entry(image=IMAGE, label=label))


@pytest.mark.parametrize(
    ("function", "features"),
    [
        (lambda rows: rows, {"image": IMAGE, "label": LABEL}),
        (lambda rows: pl.DataFrame(rows)[:1], {"image": IMAGE, "label": LABEL}),
        (lambda rows: pa.table(rows).select(["label"]), {"label": LABEL}),
        (lambda rows: pa.table(rows).set_column(1, "label", [["cat"] * 4]), {"image": IMAGE}),
        (lambda rows: pa.table({"guess": [1]}, metadata=entry(guess=LABEL)), {"guess": LABEL}),
        (Query("select 1 - label as label, image as picture from rows"), {"picture": IMAGE}),
        (Query("select label from rows union all select id from rows"), {}),
    ],
)
def test_columns_that_pass_through_keep_their_features(function, features, tmp_path):
    options = {"workers": 1, "partitions": 1, "out": tmp_path / "out", "overwrite": True}
    laminar.map_partitions(function, {"rows": pictures()}, by="id", **options)
    assert features_in(tmp_path / "out") == features
    if not isinstance(function, Query):
        laminar.map_batches(function, pictures(), **options)
        assert features_in(tmp_path / "out") == features


def test_each_file_has_the_metadata_that_its_call_has_set(tmp_path):
    def tag(batch):
        return batch.replace_schema_metadata({"first": str(batch["id"][0])})

    laminar.map_batches(tag, IDS, partitions=2, workers=1, out=tmp_path / "out")
    found = [pq.read_schema(path).metadata for path in sorted((tmp_path / "out").iterdir())]
    assert found == [{b"first": b"0"}, {b"first": b"12"}]


def test_class_names_that_differ_between_files_are_dropped_with_a_note(tmp_path):
    pq.write_table(pictures(), tmp_path / "a.parquet")
    pq.write_table(pictures(LABEL | {"names": ["dog", "cat"]}), tmp_path / "b.parquet")
    files = list(tmp_path.iterdir())
    summary = laminar.map_batches(lambda batch: batch, files, workers=1, out=tmp_path / "out")
    assert features_in(tmp_path / "out") == {"image": IMAGE}
    assert "feature of column 'label'" in summary.notes[0]
