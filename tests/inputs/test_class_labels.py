"""Invariant: within one result, a class number has one meaning."""

import json
import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.io.dialects import metadata
from tests.inputs.readers import Stream

SHAPES = [
    lambda label: label,
    lambda label: [label],
    lambda label: {"_type": "List", "feature": label},
    lambda label: {"box": {"_type": "Value", "dtype": "int64"}, "kind": label},
]


def labelled(names, shape=SHAPES[0]):
    features = {"label": shape({"_type": "ClassLabel", "names": names})}
    entry = json.dumps({"info": {"features": features}})
    return pa.table({"k": [1], "label": [0]}, metadata={"huggingface": entry})


@pytest.mark.parametrize("shape", SHAPES)
def test_files_are_refused_exactly_if_a_number_has_two_names(shape):
    rng = random.Random(0)
    for _ in range(40):
        lists = [rng.sample("abc", 3)[: rng.randint(1, 2)] for _ in range(rng.randint(2, 3))]
        files = [(str(n), labelled(names, shape).schema) for n, names in enumerate(lists)]
        meanings = {pair for names in lists for pair in enumerate(names)}
        if len(meanings) == max(map(len, lists)):
            metadata.merged(files[0][1], files)
        else:
            with pytest.raises(laminar.InputError, match="other class labels"):
                metadata.merged(files[0][1], files)


@pytest.mark.slow
def test_a_union_and_an_append_do_not_mix_labels(tmp_path):
    inputs = {"a": labelled(["cat", "dog"]), "b": labelled(["dog", "cat"])}
    with pytest.raises(laminar.LaminarError, match="other class labels"):
        laminar.sql("select * from a union all select * from b", inputs, workers=1)
    options = {"out": tmp_path / "out", "append": True, "workers": 1}
    laminar.run_shuffle(inputs["a"], by="k", **options)
    with pytest.raises(laminar.OutputError, match="other class labels"):
        laminar.run_shuffle(inputs["b"], by="k", **options)
    with pytest.raises(laminar.OutputError, match="other class labels"):
        laminar.map_batches(lambda batch: batch, inputs["b"], **options)
    assert pq.read_table(tmp_path / "out").num_rows == 1


@pytest.mark.slow
def test_the_results_of_a_function_do_not_mix_labels(tmp_path):
    def classify(batch):
        return labelled(["cat", "dog"] if batch["k"][0].as_py() else ["dog", "cat"])

    with pytest.raises(laminar.LaminarError, match="other class labels in partition 0"):
        laminar.map_batches(classify, pa.table({"k": [0, 1]}), partitions=2, workers=1)


def test_a_watched_folder_remembers_its_labels(tmp_path):
    (folder := tmp_path / "in").mkdir()
    stream = Stream(flow.folder(folder), tmp_path / "state")
    for name in "ab":
        pq.write_table(labelled(["cat", "dog"]), folder / f"{name}.parquet")
        assert stream.poll().num_rows == 1
    stream.restart()
    pq.write_table(labelled(["dog", "cat"]), folder / "c.parquet")
    with pytest.raises(laminar.InputError, match="other class labels in earlier files"):
        stream.poll()
