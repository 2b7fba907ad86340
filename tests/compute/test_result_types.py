"""Invariant: a result has the types and metadata that one call for all rows would have given."""

import json
import random
from functools import partial

import deltalake
import numpy as np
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


@pytest.mark.sampled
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


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 4])
def test_only_a_type_without_values_gives_way(partitions):
    def annotate(other, batch):
        return pd.DataFrame({"note": ["late" if batch["id"][0].as_py() == 18 else other]})

    options = {"batch_rows": 6, "partitions": partitions, "workers": 1}
    result = laminar.map_batches(partial(annotate, float("nan")), IDS, **options).read_all()
    assert result["note"].to_pylist() == [None, None, None, "late"]
    with pytest.raises(FunctionError, match=r"different schemas.*'note' \(double\).*string"):
        laminar.map_batches(partial(annotate, 1.5), IDS, **options)


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "features"),
    [
        (lambda rows: rows, {"image": IMAGE, "label": LABEL}),
        (lambda rows: pl.DataFrame(rows)[:1], {"image": IMAGE, "label": LABEL}),
        (lambda rows: pa.table(rows).select(["label"]), {"label": LABEL}),
        (lambda rows: pa.table(rows).set_column(1, "label", [["cat"] * 4]), {"image": IMAGE}),
        (lambda rows: pa.table({"guess": [1]}, metadata=entry(guess=LABEL)), {"guess": LABEL}),
        (lambda rows: pa.table(rows).replace_schema_metadata(entry()), {}),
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


def test_class_names_that_differ_between_files_are_refused(tmp_path):
    pq.write_table(pictures(), tmp_path / "a.parquet")
    pq.write_table(pictures(LABEL | {"names": ["dog", "cat"]}), tmp_path / "b.parquet")
    files = list(tmp_path.iterdir())
    with pytest.raises(laminar.InputError, match="'label' has other class labels in"):
        laminar.map_batches(lambda batch: batch, files, workers=1, out=tmp_path / "out")


def run_as(job, function, **options):
    """Calls ``function`` for each four of the ids, with all results in one partition."""
    options |= {"workers": 1, "partitions": 1}
    if job == "map_batches":
        return laminar.map_batches(function, IDS, batch_rows=4, **options)

    def generator(rows):
        yield from map(function, rows.read_all().sort_by("id").to_batches(4))

    return laminar.map_partitions(generator, {"rows": IDS}, by="id", **options)


both_jobs = pytest.mark.parametrize("job", ["map_batches", "map_partitions"])


@both_jobs
def test_a_function_may_reuse_its_output_buffer(job):
    buffer = np.zeros((4, 1))

    def predict(batch):
        buffer[:, 0] = batch["id"]
        batch = batch.append_column("code", pa.DictionaryArray.from_arrays(range(4), buffer[:, 0]))
        tensors = pa.FixedShapeTensorArray.from_numpy_ndarray(buffer)
        return batch.append_column("score", pa.array(buffer[:, 0])).append_column("vector", tensors)

    expected = [
        {"id": number, "code": number, "score": number, "vector": [number]} for number in range(24)
    ]
    assert run_as(job, predict).read_all().to_pylist() == expected


@both_jobs
def test_the_categories_of_all_batches_may_exceed_the_indices_of_one(job, tmp_path):
    def label(batch):
        first = 25 * batch["id"][0].as_py()
        return pd.DataFrame({"label": pd.Categorical(map(str, range(first, first + 100)))})

    run_as(job, label, out=tmp_path / "out")
    assert pq.read_table(tmp_path / "out")["label"].to_pylist() == list(map(str, range(600)))


@pytest.mark.slow
@both_jobs
def test_the_order_of_categories_is_not_taken_from_a_batch_of_nulls(job, tmp_path):
    def grade(last_order, batch):
        first = batch["id"][0].as_py()
        order = last_order if first == 20 else ["low", "high"]
        grades = pd.Categorical(["high", "low"], order, ordered=True)
        return pd.DataFrame({"grade": grades if first else [None]})

    run_as(job, partial(grade, ["low", "high"]), sort_by="grade", out=tmp_path / "out")
    found = pq.read_table(tmp_path / "out")["grade"].to_pylist()
    assert found == 5 * ["low"] + 5 * ["high"] + [None]
    with pytest.raises(FunctionError, match="give all batches the same categories"):
        run_as(job, partial(grade, ["high", "low"]), sort_by="grade", out=tmp_path / "other")


@pytest.mark.slow
@pytest.mark.parametrize("orders", [("zy", "yx"), ("yx", "zyx"), ("yx", "zy")])
def test_batches_may_have_parts_of_one_order(orders, tmp_path):
    def grade(batch):
        order = list(orders[batch["id"][0].as_py() > 0])
        return pd.DataFrame({"grade": pd.Categorical(order, order, ordered=True)})

    run_as("map_batches", grade, sort_by="grade", out=tmp_path / "out")
    grades = pd.read_parquet(tmp_path / "out")["grade"]
    assert list(grades.cat.categories) == ["z", "y", "x"]
    assert list(grades) == sorted(orders[0] + 5 * orders[1], reverse=True)


@pytest.mark.parametrize("kind", [pa.timestamp("ms", "Europe/Berlin"), pa.duration("ms")])
def test_sorted_categories_need_not_be_parsed_from_text(kind, tmp_path):
    values = pa.array([0, -3 * 10**12], kind)
    rows = pa.table({"grade": pa.DictionaryArray.from_arrays([1, 0], values, ordered=True)})
    options = {"sort_by": "grade", "out": tmp_path / "out", "output_format": "arrow"}
    run_as("map_batches", lambda _: rows, **options)
    (path,) = options["out"].iterdir()
    found = pa.ipc.open_file(path).read_all()["grade"].cast(kind).combine_chunks()
    assert found == values.take(6 * [0] + 6 * [1])


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize(
    "values",
    [
        pa.array([["x"]], pa.large_list(pa.string())),
        pa.array([[("x", 1)]], pa.map_(pa.string(), pa.int8())),
    ],
)
def test_empty_lists_take_another_layout(values, partitions):
    def tag(batch):
        return pa.table({"tags": values if batch["id"][0].as_py() == 8 else [[]]})

    result = laminar.map_batches(tag, IDS, batch_rows=8, partitions=partitions, workers=1)
    assert result.read_all()["tags"].to_pylist() == [[], *values.to_pylist(), []]


def test_a_null_struct_may_have_a_union():
    union = pa.UnionArray.from_sparse(pa.array([0, 0], pa.int8()), [pa.array([1, 2])])
    rows = pa.table({"s": pa.StructArray.from_arrays([union], ["u"], mask=pa.array([True, False]))})
    assert run_as("map_batches", lambda _: rows).read_all().to_pylist() == 6 * rows.to_pylist()


@both_jobs
def test_metadata_that_a_file_cannot_have_is_reported(job, tmp_path):
    def tag(batch):
        first = batch["id"][0].as_py()
        column = {"encoding": "WKB", "geometry_types": ["Polygon" if first else "Point"]}
        geo = json.dumps({"primary_column": "shape", "columns": {"shape": column}})
        return pa.table({"shape": [b""]}, metadata={"geo": geo, "raw": b"\xff"})

    notes = run_as(job, tag, out=tmp_path / "out").notes
    assert len(notes) == 1
    assert "'raw', which is not UTF-8" in " ".join(notes)
    with pytest.raises(laminar.FunctionError, match="'id' differs between batches"):
        run_as(job, lambda batch: batch.replace_schema_metadata({"id": str(batch["id"][0])}))
    assert len(pl.read_parquet(tmp_path / "out")) == 6
    geo = json.loads(pq.read_table(tmp_path / "out").schema.metadata[b"geo"])
    assert geo["columns"]["shape"]["geometry_types"] == []
