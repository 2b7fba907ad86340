"""Hugging Face's ``datasets`` opens what the jobs write, with its features."""

import pyarrow.compute as pc
import pytest

import laminar
from tests.partition.permutation_reference import reference_shards
from tests.test_examples import output_of

pytestmark = pytest.mark.interop


@pytest.fixture
def datasets(monkeypatch, tmp_path):
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    monkeypatch.setenv("HF_HOME", str(tmp_path / "home"))
    return pytest.importorskip("datasets")


def test_the_example_writes_shards_that_load_dataset_opens(datasets, tmp_path):
    assert output_of("training_set.py", tmp_path).splitlines() == [
        "570 documents without exact copies",
        "520 without near copies",
        "shards of [167, 167, 166]",
    ]
    loaded = datasets.load_dataset("parquet", data_dir=str(tmp_path / "shards"), split="train")
    assert [list(loaded["id"])] == reference_shards(range(500), 7, 1)


def test_features_survive_a_chain_of_jobs(datasets, tmp_path):
    features = datasets.Features(
        id=datasets.Value("int64"),
        label=datasets.ClassLabel(names=["cat", "dog"]),
        vector=datasets.List(datasets.Value("float32"), length=2),
        mask=datasets.Array2D((2, 2), "int32"),
    )
    rows = [
        {"id": n, "label": n % 2, "vector": [n, 0.5], "mask": [[n, 1], [2, 3]]} for n in range(9)
    ]
    datasets.Dataset.from_list(rows, features).to_parquet(tmp_path / "in.parquet")
    with laminar.Context({"rows": tmp_path / "in.parquet"}, workers=1) as context:
        context.sql("create table chosen as select distinct * from rows where id > 0")
        context.map_batches(lambda batch: batch.filter(pc.field("id") < 8), "chosen", into="kept")
        context.map_partitions(lambda kept: kept, ["kept"], by="id", out=tmp_path / "mapped")
    laminar.run_shuffle(tmp_path / "mapped", seed=1, partitions=2, out=tmp_path / "out")
    loaded = datasets.load_dataset("parquet", data_dir=str(tmp_path / "out"), split="train")
    assert loaded.features == features
    assert sorted(loaded, key=lambda row: row["id"]) == rows[1:8]
