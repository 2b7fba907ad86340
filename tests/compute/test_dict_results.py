"""Results that are dicts of columns, and functions that return no rows."""

from collections import UserDict

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.compute.results.returned import result_batches
from laminar.errors import FunctionError

pytestmark = pytest.mark.usefixtures("on_threads")

IDS = pa.table({"id": range(6)})
CUBE = np.arange(12, dtype=np.float32).reshape(2, 3, 2)


def converted(result):
    return pa.Table.from_batches(result_batches(None, result, lambda: "partition 3"))


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        (["a", None], pa.string()),
        (np.array(["a", "bc"]), pa.string()),
        (np.arange(4, dtype=np.int8)[::2], pa.int8()),
        (CUBE[0], pa.list_(pa.float32(), 2)),
        (CUBE[0].T, pa.list_(pa.float32(), 3)),
        (CUBE[0, :0], pa.list_(pa.float32(), 2)),
        (CUBE, pa.list_(pa.list_(pa.float32(), 2), 3)),
        (np.ma.masked_equal(CUBE[0], 1), pa.list_(pa.float32(), 2)),
        (np.array([b"a\0b", b"\0c"]), pa.binary()),
        (np.array([["a\0b"], ["c"]]), pa.list_(pa.string(), 1)),
        (np.ma.masked_equal(np.array(["a", "b"], object), "a"), pa.string()),
        (pd.Series([1, 2], index=[5, 3]), pa.int64()),
    ],
)
def test_each_item_of_a_column_is_a_row(values, kind):
    column = converted(UserDict(value=values))["value"]
    expected = values.tolist() if hasattr(values, "tolist") else values
    assert (column.type, column.to_pylist()) == (kind, expected)


@pytest.mark.parametrize("container", [list, iter, pd.Series])
def test_a_list_of_matrices_is_a_column_of_nested_lists(container):
    matrices = [CUBE[0], CUBE[0, :0], None, CUBE[1].T]
    column = converted({"boxes": container(matrices)})["boxes"]
    assert column.type == pa.list_(pa.list_(pa.float32()))
    assert column.to_pylist() == [None if it is None else it.tolist() for it in matrices]


@pytest.mark.parametrize("matrix", [np.ma.masked_equal(CUBE[0], 1), np.array([[b"a\0b"], [b"c"]])])
def test_a_list_of_a_matrix_has_its_values(matrix):
    assert converted({"rows": list(matrix)})["rows"].to_pylist() == matrix.tolist()


@pytest.mark.parametrize("unit", ["us", "ns"])
def test_times_survive_a_dict_of_python_values(unit):
    columns = {}
    for kind in pa.timestamp(unit), pa.timestamp(unit, "Asia/Tokyo"), pa.duration(unit):
        columns[f"{kind}"] = pa.array([None, 1001], kind)
        columns[f"list of {kind}"] = pa.array([None, [None, 1001]], pa.list_(kind))
        nested = pa.struct({"n": pa.int64(), "times": pa.list_(kind)})
        columns[f"struct of {kind}"] = pa.array([None, {"n": 1, "times": [1001]}], nested)
    assert converted(pa.table(columns).to_pydict()) == pa.table(columns)


MOMENT = pd.Timestamp(1001, unit="ns")


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (pd.Series(["a", np.nan], dtype=object), pa.array(["a", None])),
        ([MOMENT, pd.NaT], pa.array([1001, None], pa.timestamp("ns"))),
        (pl.Series([1001], dtype=pl.Datetime("ns")), pa.array([1001], pa.timestamp("ns"))),
        (pl.Series([0.5], dtype=pl.Float32), pa.array([0.5], pa.float32())),
        (pl.Series([1, None], dtype=pl.Object), pa.array([1, None])),
        (np.array([[MOMENT]], object), pa.array([[1001]], pa.list_(pa.timestamp("ns"), 1))),
        (
            [np.ma.array([1001, 0], "datetime64[ns]", mask=[False, True])],
            pa.array([[1001, None]], pa.list_(pa.timestamp("ns"))),
        ),
        ([[np.ma.masked_equal([1, 2], 2)]], pa.array([[[1, None]]])),
        ([{"a": [np.ma.masked_equal([1, 2], 2)]}], pa.array([{"a": [[1, None]]}])),
        ([(np.ma.masked_equal([1, 2], 2),)], pa.array([[[1, None]]])),
        ([np.array([np.ma.masked_equal([1, 2], 2), None], object)], pa.array([[[1, None], None]])),
    ],
)
def test_the_values_of_other_libraries_keep_their_types_and_nulls(values, expected):
    assert converted({"value": values})["value"].chunk(0) == expected


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 2])
@pytest.mark.parametrize(
    ("result", "remedy", "corrected"),
    [
        (
            lambda n: {"x": np.ones((1, 2, n + 1))},
            r"list\(matrix\)\)$",
            lambda n: {"x": list(np.ones((1, 2, n + 1)))},
        ),
        (
            lambda n: {"x": [n and 0.5]},
            r"in a dict.*pa.array\(values, type\)",
            lambda n: {"x": pa.array([n and 0.5], pa.float64())},
        ),
        (
            lambda n: dict.fromkeys("ab" if n else "ba", (1,)),
            r"\(the order of the columns[^;]*$",
            lambda n: dict.fromkeys("ab", (1,)),
        ),
    ],
)
def test_dicts_that_disagree_get_a_remedy_that_works(result, remedy, corrected, partitions):
    def run(function):
        options = {"batch_rows": 3, "partitions": partitions, "workers": 1}
        return laminar.map_batches(lambda t: function(t["id"][0].as_py()), IDS, **options)

    with pytest.raises(FunctionError, match=remedy):
        run(result)
    assert run(corrected).read_all().num_rows == 2


def test_a_polars_enum_stays_one():
    levels = pl.Series(["high", "low"], dtype=pl.Enum(["low", "high"]))
    assert pl.DataFrame(converted({"level": levels}))["level"].dtype == levels.dtype


def test_columns_may_be_arrow_data():
    columns = {"a": pa.chunked_array([[1], [2]]), "b": pa.array([3, 4]), "c": pl.Series([5, None])}
    assert converted(columns).to_pydict() == {"a": [1, 2], "b": [3, 4], "c": [5, None]}


@pytest.mark.parametrize(
    ("result", "message"),
    [
        ({"a": "text"}, "column 'a'.*a single str"),
        ({"a": b"text"}, "column 'a'.*a single bytes"),
        ({"a": {"x": [1]}}, "column 'a'.*a single dict"),
        ({"a": {1, 2}}, "column 'a'.*a single set"),
        ({"a": np.float32(1)}, "column 'a'.*a single float32"),
        ({"a": 1}, "column 'a'.*give it a list"),
        ([{"a": 1}], "from_pylist.*yield"),
        ([IDS, UserDict(tokens=[1, 2], mask=[1, 1])], "from_pylist.*yield"),
        ({"a": None}, "column 'a'.*give it a list"),
        ({"a": [1, "x"]}, "column 'a'.*same type"),
        ({"a": np.ones((2, 0))}, "column 'a'.*empty vectors"),
        ({"a": [1], "b": [1, 2]}, "'a' has 1, 'b' has 2"),
        ({0: [1]}, "the key 0"),
    ],
)
def test_a_dict_that_is_no_table_is_refused(result, message):
    with pytest.raises(FunctionError, match=f"partition 3.*{message}"):
        converted(result)


@pytest.mark.slow
def test_a_model_may_reuse_the_matrix_that_it_returns(tmp_path):
    matrix = np.zeros((2, 2), np.float32)

    def embed(batch):
        matrix[:] = batch["id"].to_numpy()[:, None]
        return {"id": batch["id"], "vector": matrix}

    def embed_all(t):
        yield from map(embed, t.read_all().combine_chunks().to_batches(2))

    options = {"out": tmp_path / "out", "partitions": 1, "workers": 1, "overwrite": True}
    expected = [{"id": number, "vector": [number] * 2} for number in range(6)]
    laminar.map_batches(embed, IDS, batch_rows=2, **options)
    assert pq.read_table(tmp_path / "out").to_pylist() == expected
    laminar.map_partitions(embed_all, {"t": IDS}, by="id", **options)
    assert pq.read_table(tmp_path / "out").sort_by("id").to_pylist() == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rows", "function", "note"),
    [
        (IDS, lambda t: None, "returned no rows: check that it has a return statement"),
        (IDS, lambda t: {"id": []}, "returned no rows"),
        (IDS, lambda t: t if 0 in pa.table(t)["id"].to_pylist() else None, None),
        (IDS[:0], lambda t: t, None),
    ],
)
def test_a_function_that_never_returns_rows_gets_a_note(rows, function, note, tmp_path):
    pq.write_table(rows, source := tmp_path / "in.parquet")
    options = {"out": tmp_path / "out", "partitions": 2, "workers": 1, "overwrite": True}
    expected = (f"the function <lambda> {note}",) if note else ()
    assert laminar.map_batches(function, source, **options).notes == expected
    assert laminar.map_partitions(function, {"t": source}, by="id", **options).notes == expected
