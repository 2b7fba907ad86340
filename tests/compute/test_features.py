"""Invariant: a stored Hugging Face feature has exactly the type of its column.

``datasets`` ignores any other. ``type_of`` derives a type from a feature as that library does.
"""

import json

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.batch.function_results import metadata
from laminar.batch.function_results.metadata import ResultMetadata
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.steps import Map
from laminar.io.dialects.hugging_face import features_of

pytestmark = pytest.mark.usefixtures("on_threads")

LABEL = {"names": ["cat", "dog"], "_type": "ClassLabel"}
IMAGE = {"_type": "Image"}


def value(dtype):
    return {"dtype": dtype, "_type": "Value"}


def items(feature, kind="List", **more):
    return {"feature": feature, "_type": kind, **more}


BOX = items(value("float32"), length=2)
PICTURE = {"bytes": b"x", "path": None}
COLUMNS = {
    "id": (value("int64"), [0, 1, 2, 3]),
    "text": (value("string"), [None, None, "a", "b"]),
    "label": (LABEL, [0, 1, 1, 0]),
    "image": (IMAGE, [PICTURE] * 4),
    "frames": (items(IMAGE), [[], [], [PICTURE], None]),
    "tags": (items(LABEL), [[], [], [0, 1], [1]]),
    "long": (items(LABEL, "LargeList"), [[1]] * 4),
    "objects": (
        {"box": items(BOX), "kind": items(LABEL), "note": value("string")},
        [{"box": [], "kind": [], "note": "none"}] * 2
        + [{"box": [[0.1, 2]], "kind": [1], "note": None}] * 2,
    ),
    "old_list": ([{"kind": LABEL, "area": value("int32")}], [[{"kind": 1, "area": 5}]] * 4),
    "old_sequence": (
        items({"kind": LABEL, "area": value("int32")}, "Sequence"),
        [{"kind": [1], "area": [5]}] * 4,
    ),
}

FUNCTIONS = {
    "polars": lambda rows: pl.DataFrame(pa.table(rows)),
    "pandas": lambda rows: pa.table(rows).to_pandas(),
    "pandas with Arrow types": lambda rows: pa.table(rows).to_pandas(types_mapper=pd.ArrowDtype),
    "dict of lists": lambda rows: pa.table(rows).to_pydict(),
    "list of dicts": lambda rows: pa.Table.from_pylist(pa.table(rows).to_pylist()),
}


def type_of(feature):
    if isinstance(feature, list):
        return pa.list_(type_of(feature[0]))
    match feature:
        case {"_type": "Value", "dtype": dtype}:
            return pa.type_for_alias(dtype)
        case {"_type": "ClassLabel"}:
            return pa.int64()
        case {"_type": "Image"}:
            return pa.struct({"bytes": pa.binary(), "path": pa.string()})
        case {"_type": "LargeList", "feature": item}:
            return pa.large_list(type_of(item))
        case {"_type": "Sequence", "feature": dict(item)} if "_type" not in item:
            return pa.struct({name: pa.list_(type_of(child)) for name, child in item.items()})
        case {"feature": item}:
            return pa.list_(type_of(item), feature.get("length", -1))
    return pa.struct({name: type_of(child) for name, child in feature.items()})


def dataset(columns=COLUMNS):
    features = {name: feature for name, (feature, _) in columns.items()}
    arrays = {name: pa.array(rows, type_of(feature)) for name, (feature, rows) in columns.items()}
    return pa.table(arrays, metadata={"huggingface": json.dumps({"info": {"features": features}})})


def check_features(schema):
    features = features_of(schema)
    assert {name: type_of(it) for name, it in features.items()} == {
        it.name: it.type for it in schema
    }
    for name, (feature, _) in COLUMNS.items():
        if "32" not in str(feature):  # only numbers and lengths follow the result
            assert features[name] == feature
        assert str(features[name]).count("ClassLabel") == str(feature).count("ClassLabel")


@pytest.mark.slow
@pytest.mark.parametrize("function", FUNCTIONS.values(), ids=FUNCTIONS)
@pytest.mark.parametrize("partitions", [1, 2])
def test_features_survive_the_types_of_other_libraries(function, partitions, tmp_path):
    out, rows = tmp_path / "out", dataset()
    options = {"out": out, "workers": 1, "partitions": partitions, "overwrite": True}
    for run in (
        lambda: laminar.map_batches(function, rows, batch_rows=2, **options),
        lambda: laminar.map_partitions(function, {"rows": rows}, by="id", **options),
    ):
        run()
        assert pq.read_table(out).sort_by("id").to_pylist() == rows.to_pylist()
        for file in out.glob("*.parquet"):
            check_features(pq.read_schema(file))


def applied(given, result, warnings):
    describer = ResultMetadata([given.schema], warnings.append, lambda: None)
    return pa.Table.from_batches(describer.applied(pa.table(result).to_batches()[0]))


def test_a_large_result_is_converted_in_slices(monkeypatch):
    monkeypatch.setattr(metadata, "BATCH_BYTES_MAX", 1)
    result = applied(dataset(), pl.DataFrame(dataset()), [])
    assert result.equals(dataset())
    assert result["id"].num_chunks == 4


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("label", pa.array([0.0, 1.0])),
        ("tags", pa.array([["cat"]])),
        ("image", pa.array([{"bytes": b"x", "path": 1}])),
        ("image", pa.array([{"bytes": b"x"}])),
    ],
)
def test_a_replaced_column_keeps_its_own_type_and_has_no_feature(name, values):
    result = applied(dataset(), {name: values}, warnings := [])
    assert (result[name].chunk(0), features_of(result.schema), warnings) == (values, {}, [])


def test_labels_of_another_integer_type_get_a_warning():
    labels = pa.array([0, 1], pa.int32())
    result = applied(dataset(), {"label": labels}, warnings := [])
    assert (result["label"].chunk(0), features_of(result.schema)) == (labels, {})
    (warning,) = warnings
    assert "'label' loses its class names, because it was returned as int32" in warning


def test_labels_that_pandas_turns_into_floats_get_a_warning():
    rows = dataset({"label": (LABEL, [0, None])})
    applied(rows, pa.Table.from_pandas(rows.to_pandas()), warnings := [])
    (warning,) = warnings
    assert "'label' loses its class names" in warning


@pytest.mark.slow
@pytest.mark.parametrize("function", FUNCTIONS.values(), ids=FUNCTIONS)
@pytest.mark.parametrize("had_features", [False, True])
def test_an_append_keeps_the_types_of_the_existing_files(function, had_features, tmp_path):
    """Release 0.6 wrote the types that a result without features has."""
    rows, options = dataset(), {"out": tmp_path / "out", "workers": 1, "partitions": 1}
    earlier = rows if had_features else rows.replace_schema_metadata()
    laminar.map_batches(function, earlier, **options)
    laminar.map_batches(function, rows, append=True, **options)
    assert pq.read_table(tmp_path / "out").to_pylist() == rows.to_pylist() * 2


def streamed(rows, *functions):
    return Evaluation(rows.to_batches()[0]).after([Map(function) for function in functions])


@pytest.mark.parametrize("first", FUNCTIONS.values(), ids=FUNCTIONS)
@pytest.mark.parametrize("second", [lambda rows: rows, FUNCTIONS["polars"]], ids=["same", "polars"])
def test_features_survive_the_maps_of_a_stream(first, second, tmp_path):
    batch = streamed(dataset(), first, second)
    plain = streamed(dataset().replace_schema_metadata(), first, second)
    assert batch.schema.types == plain.schema.types  # as a union or stored state needs them
    sink = flow.parquet(tmp_path)
    transaction = sink.begin(1, "worker-000001")
    transaction.write(batch)
    sink.commit([transaction.prepare()])
    (file,) = tmp_path.glob("*.parquet")
    assert pq.read_table(file).to_pylist() == dataset().to_pylist()
    check_features(pq.read_schema(file))
    assert not any(key.startswith(b"laminar") for key in pq.read_schema(file).metadata)


def test_a_feature_that_one_map_of_a_stream_has_lost_does_not_return():
    def named(rows):
        return pl.DataFrame(rows).with_columns(label=pl.lit("cat"))

    def renumbered(rows):
        return pl.DataFrame(rows).with_columns(label=pl.col("id"))

    features = features_of(streamed(dataset(), named, renumbered).schema)
    assert features.keys() == COLUMNS.keys() - {"label"}


def test_the_map_of_a_stream_copies_the_arrays_of_a_dict():
    matrix = np.ones((1, 2))
    batch = streamed(dataset(), lambda _: {"vector": matrix})
    matrix[:] = 0
    assert batch.to_pydict() == {"vector": [[1, 1]]}
    with pytest.raises(ValueError, match=r"map\(\) returned, column 'a'"):
        streamed(dataset(), lambda _: {"a": "text"})


@pytest.mark.slow
@pytest.mark.parametrize("had_features", [False, True])
def test_a_stream_keeps_the_types_of_its_folder(had_features, tmp_path):
    """Release 0.6 wrote the types that a result without features has."""
    rows, out = dataset(), tmp_path / "out"
    (source := tmp_path / "in").mkdir()
    earlier = rows if had_features else rows.replace_schema_metadata()
    for name, table in [("a", earlier), ("b", rows)]:
        pq.write_table(table, source / f"{name}.parquet")
        stream = flow.read(flow.folder(source)).map(pl.DataFrame)
        flow.run(
            stream.write(flow.parquet(out)), workers=1, store=tmp_path / "state", available_now=True
        )
    first, second = map(pq.read_table, sorted(out.glob("*.parquet")))
    assert first == second
    assert (first["text"].type == pa.string()) == had_features
