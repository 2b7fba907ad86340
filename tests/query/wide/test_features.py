"""A result column keeps its Hugging Face feature exactly if its values are an input's."""

import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from tests.query.wide.values import ARRAY_2D, KINDS
from tests.query.workers import run

PETS = {"names": ["cat", "dog"], "_type": "ClassLabel"}
MOODS = {"names": ["sad", "glad"], "_type": "ClassLabel"}
GRID = {"shape": [2, 2], "dtype": "float32", "_type": "Array2D"}

CASES = {
    "select label as pet, 1 - label as label from t order by id": {"pet": PETS},
    "select t.label a, u.label b from t left join u using (id)": {"a": PETS, "b": MOODS},
    "select label, grid from t union all select id, grid from u": {"grid": GRID},
    "select * from t where id > 9": {"label": PETS, "grid": GRID},
    "select id as label from t": {},
    "select distinct (label) as label from t limit 1": {"label": PETS},
    "select distinct on (label) grid from t": {"grid": GRID},
    "select label, sum(label) total from t group by rollup (label)": {"label": PETS},
    "create view v as select label l from t; select l from v union select l from v": {"l": PETS},
    "select label from t union all select 1": {},
    "select label from t except select id + 1 from t": {"label": PETS},
    "select label from t full join u using (label)": {},
    "select label from t right join u using (label)": {"label": MOODS},
    "select grid from (select * from t where id > 0) where cardinality(grid) > 1": {"grid": GRID},
    (
        "with recursive r as (select label from t union all "
        "select label + 1 from r where label < 2) select * from r"
    ): {},
    "select 1 - label as label from t": {},
}


def table_with(label):
    entry = json.dumps({"info": {"features": {"label": label, "grid": GRID}}})
    table = pa.table({"id": [0, 1], "label": [1, 0]}, metadata={"huggingface": entry, "own": "x"})
    grids = KINDS["array2d"][:2]
    return table.append_column(pa.field("grid", grids.type, metadata=ARRAY_2D), grids)


def features_in(schema):
    if not schema.metadata:
        return {}
    assert list(schema.metadata) == [b"huggingface"]
    features = json.loads(schema.metadata[b"huggingface"])["info"]["features"]
    if "grid" in features:
        assert b"ARROW:extension:name" in schema.field("grid").metadata
    return features


@pytest.mark.parametrize(
    "text",
    [*list(CASES)[:4], *(pytest.param(text, marks=pytest.mark.slow) for text in list(CASES)[4:])],
)
def test_only_unchanged_columns_keep_their_features(text, tmp_path):
    inputs = {name: tmp_path / f"{name}.parquet" for name in "tu"}
    pq.write_table(table_with(PETS), inputs["t"])
    pq.write_table(table_with(MOODS), inputs["u"])
    assert features_in(run(text, inputs, workers=1).table.schema) == CASES[text]


@pytest.mark.slow
def test_features_pass_from_memory_through_a_table_into_files(tmp_path):
    with laminar.Context(inputs={"t": table_with(PETS)}, workers=1) as context:
        context.sql("create table kept as select label as pet, grid, id as label from t")
        context.sql("select * from kept", out=tmp_path / "out")
    [path] = (tmp_path / "out").glob("*.parquet")
    assert features_in(pq.read_schema(path)) == {"pet": PETS, "grid": GRID}
