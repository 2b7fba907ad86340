import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.batch.planner.planning import make_plan
from laminar.batch.request.spec import JobSpec
from laminar.errors import InputError
from laminar.io.naming import part_name
from laminar.io.output_options import OutputOptions
from laminar.io.schema import unpack_schema
from tests.io.test_input_options import read


def make(root, *folders):
    for number, folder in enumerate(folders):
        (root / folder).mkdir(parents=True)
        pq.write_table(pa.table({"id": [number]}), root / folder / "x.parquet")


@pytest.mark.parametrize(
    ("texts", "values"),
    [(["01234", "1234"], ["01234", "1234"]), (["01", "1"], ["01", "1"]), (["09", "10"], [9, 10])],
)
def test_distinct_folders_have_distinct_values(tmp_path, texts, values):
    make(tmp_path, *(f"k={text}" for text in texts))
    assert read(tmp_path)[0]["k"].to_pylist() == values


def test_folder_types_override_inference_and_are_checked(tmp_path):
    make(tmp_path, "a=007/b=300")
    table, _ = read(tmp_path, folder_types={"a": "bigint", "b": "text"}, where="a = 7")
    assert table.to_pylist() == [{"id": 0, "a": 7, "b": "300"}]
    with pytest.raises(InputError, match="'300' is not int8: change `folder_types` b=tinyint"):
        read(tmp_path, folder_types={"b": "tinyint"})
    with pytest.raises(InputError, match="no partition folder defines it"):
        read(tmp_path, folder_types={"id": "int"})


def test_folder_above_the_data_set_is_a_column_only_if_needed(tmp_path):
    make(tmp_path, "run=5/t/day=1", "run=6/t/day=1")
    for inside in ("", "/day=1", "/*/*.parquet", "/day=1/x.parquet"):
        for scheme in ("", "file://"):
            table, plan = read(f"{scheme}{tmp_path}/run=5/t{inside}")
            assert table.column_names == ["id", "day"]
            assert any("run=… is above the data set" in note for note in plan.notes)
    assert read(tmp_path / "run=5/t", by="run")[0]["run"].to_pylist() == [5]
    assert read(tmp_path / "run=5/t", tmp_path / "run=6/t")[0]["run"].to_pylist() == [5, 6]


def test_repeated_csv_names_are_numbered_as_in_duckdb(tmp_path):
    (tmp_path / "x.csv").write_text("id,name,name,n,name\n1,Ada,Lyon,2,x\n")
    table, plan = read(tmp_path)
    assert table.to_pylist() == duckdb.sql(f"from '{tmp_path}/x.csv'").to_arrow_table().to_pylist()
    assert "'name' to 'name_1', 'name' to 'name_2'" in plan.notes[0]
    (tmp_path / "x.csv").write_text("id,id,id_1\n1,2,3\n")
    assert read(tmp_path)[0].to_pylist() == [{"id": 1, "id_2": 2, "id_1": 3}]


def appended(source, out, existing):
    """The plan that appends to an output with this one file."""
    out.mkdir()
    pq.write_table(existing, out / part_name(0, "0", "parquet"))
    options = {"partitions": 1, "workers": 1, "writing": OutputOptions(append=True)}
    plan = make_plan(JobSpec(inputs=(str(source),), by=("id",), out=out, **options))
    assert unpack_schema(plan.layout.schema) == existing.schema
    return plan


@pytest.mark.parametrize("kind", [pa.decimal128(38, 18), pa.float64()])
@pytest.mark.parametrize("number", ["1.5", "99999999999999.99"])
def test_appended_json_numbers_take_the_type_of_the_output(tmp_path, kind, number):
    (tmp_path / "x.jsonl").write_text(f'{{"id": 1, "v": {number}}}\n{{"id": 1, "v": 0.5}}\n')
    appended(tmp_path / "x.jsonl", tmp_path / "out", pa.table({"id": [1], "v": pa.nulls(1, kind)}))


def test_an_append_does_not_lose_leading_zeros_to_fit_the_output(tmp_path):
    (tmp_path / "x.csv").write_text("id,v\n1,007\n")
    with pytest.raises(InputError, match="'007' does not fit"):
        appended(tmp_path / "x.csv", tmp_path / "out", pa.table({"id": [1], "v": [7]}))
