"""A batch job reads the files that a path names for the operating system."""

import os
from itertools import product

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.support.paths import absolute_path


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    """``link/../in`` is ``disk/in``, although it looks like ``in``."""
    monkeypatch.chdir(tmp_path)
    for folder in ("disk/app", "disk/in", "in"):
        os.makedirs(folder)
    os.symlink("disk/app", "link")
    for name, key in (("disk/in/a", 1), ("disk/in/b", 2), ("in/a", 100)):
        pq.write_table(pa.table({"k": [key]}), f"{name}.parquet")


def test_an_absolute_path_names_the_same_folder():
    steps = product(["link", "disk", "in", "..", ".", ""], repeat=4)
    for path in filter(os.path.exists, map("/".join, steps)):
        assert os.path.isabs(absolute_path(path))
        assert os.path.samefile(absolute_path(path), path), path


@pytest.mark.slow
@pytest.mark.parametrize("path", ["link/../in", "link/../in/*.parquet", ["link/../in/a.parquet"]])
def test_jobs_follow_a_link_before_they_go_up(path):
    expected = [1] if isinstance(path, list) else [1, 2]
    recursion = "with recursive r as (select k from t union all select k from r where false)"
    with laminar.Context({"t": path}, workers=1) as context:
        results = [
            context.sql("select k from t").read_all(),
            context.sql(f"{recursion} select k from r").read_all(),
            context.map_batches(lambda batch: batch, "t").read_all(),
        ]
    laminar.run_shuffle(path, by="k", out="link/../out")
    for rows in (*results, pq.read_table("disk/out")):
        assert sorted(rows["k"].to_pylist()) == expected
