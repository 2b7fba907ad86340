"""Functions, their modules and distributed inputs on real Ray and Dask clusters."""

import importlib
import os
import shutil
import sys

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.request.distributed_input import staged_blocks
from laminar.compute.function import Query
from laminar.errors import ConfigError, InputError
from tests.compute.queries import ALL, KEYS, expected, found, write_inputs
from tests.hosting.clusters.test_clusters import laminar as run_command
from tests.hosting.running_clusters import missing
from tests.partition.permutation_reference import reference_shards

# Ray Data triggers its own deprecation warnings.
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning:ray.data.context")

ENGINE = """
import duckdb

def query(orders, items):
    from own_queries import SQL  # the driver never imports it

    orders, items = orders.read_all(), items.read_all()
    return duckdb.connect().sql(SQL).to_arrow_table()
"""

STREAM = """
import sys
from laminar import flow

sys.path.insert(0, "lib")
import own_steps
sys.path.remove("lib")  # workers share this disk, and must not find it there

job = flow.read(flow.files("items.parquet")).map(own_steps.notes).write(flow.parquet("out"))
"""


@pytest.fixture
def on(servers):
    return {"on": servers.on, "scheduler": servers.address}


@pytest.fixture(scope="module")
def distributed(servers):
    """Makes a lazy Dataset or DataFrame of Parquet files, which the driver cannot compute."""
    driver = os.getpid()

    def read(path):
        if os.getpid() == driver:
            raise RuntimeError("read on the driver")
        return pq.read_table(path)

    if servers.on == "dask":
        import dask.dataframe as dd
        import pandas as pd

        yield lambda paths: dd.from_map(
            lambda path: read(path).to_pandas(types_mapper=pd.ArrowDtype),
            list(map(str, paths)),
            meta=pq.read_schema(paths[0]).empty_table().to_pandas(types_mapper=pd.ArrowDtype),
        )
    else:
        import ray

        with ray.init(servers.address, log_to_driver=False):
            yield lambda paths: ray.data.from_items(list(map(str, paths))).map_batches(
                lambda batch: read(batch["item"][0]), batch_size=1
            )


@pytest.fixture
def inputs(tmp_path):
    return write_inputs(tmp_path, 20_000)


@pytest.fixture
def blocks(inputs, tmp_path):
    """The items in three files, of which the first is empty."""
    items = pq.read_table(inputs["items"])
    paths = [tmp_path / f"{number}.parquet" for number in range(3)]
    for path, part in zip(paths, (items[:0], items[:7_000], items[7_000:]), strict=True):
        pq.write_table(part, path)
    return paths


@pytest.fixture
def query(tmp_path, monkeypatch):
    """A function whose modules only the driver can import."""
    folder = tmp_path / "lib"
    folder.mkdir()
    (folder / "own_engine.py").write_text(ENGINE)
    (folder / "own_queries.py").write_text(f"SQL = {ALL!r}")
    monkeypatch.syspath_prepend(folder)
    yield importlib.import_module("own_engine").query
    del sys.modules["own_engine"]


@pytest.mark.sampled
def test_join_group_by_distinct_and_window_equal_duckdb(
    on, distributed, query, inputs, blocks, tmp_path
):
    summary = laminar.map_partitions(
        query,
        {**inputs, "items": distributed(blocks)},
        by=KEYS,
        out=tmp_path / "out",
        memory_limit_bytes=64 << 20,
        # Workers share this disk. The first report precedes their assignments.
        on_progress=lambda _: shutil.rmtree(tmp_path / "lib", ignore_errors=True),
        **on,
    )
    assert found(tmp_path / "out") == expected(inputs)
    assert summary.workers == 2
    assert not list(tmp_path.glob(".*"))


@pytest.mark.nightly
def test_spilled_queries_equal_duckdb(on, tmp_path):
    inputs, out = write_inputs(tmp_path, 200_000, note_bytes=512), tmp_path / "out"
    summary = laminar.map_partitions(
        Query(ALL), inputs, by=KEYS, out=out, workers=2, memory_limit_bytes=64 << 20, **on
    )
    assert found(out) == expected(inputs)
    assert summary.bytes_spilled > 0


def test_run_shuffle_reads_distributed_data(on, distributed, inputs, blocks, tmp_path):
    out, staging = tmp_path / "out", tmp_path / "day=1" / "[a]"  # neither a column nor a glob
    options = {"where": "price > 0", "workers": 1, "memory_limit_bytes": 64 << 20}
    laminar.run_shuffle(distributed(blocks), by="note", out=out, staging=staging, **options, **on)
    assert found(out) == expected(inputs, "from items where price > 0")
    assert not list(staging.iterdir())


def test_a_failed_task_is_reported_and_leaves_nothing(on, distributed, blocks, tmp_path):
    before = set(tmp_path.iterdir())
    data = distributed([blocks[1], tmp_path / "absent.parquet"])
    with pytest.raises(InputError, match=r"(?s)cannot compute input 'rows'.*absent\.parquet"):
        laminar.map_partitions(
            lambda rows: rows, {"rows": data}, by="note", out=tmp_path / "o", **on
        )
    assert set(tmp_path.iterdir()) == before


@pytest.mark.parametrize("servers", [pytest.param("dask", marks=missing("dask"))], indirect=True)
def test_a_persisted_frame_uses_the_current_client_and_keeps_its_index(servers, inputs, tmp_path):
    import dask.dataframe as dd
    from distributed import Client

    with Client(servers.address):
        frame = dd.read_parquet(inputs["items"], columns=["price", "note"], split_row_groups=True)
        frame = frame.set_index("note").persist()
        laminar.run_shuffle(frame, by="note", out=tmp_path / "out", on="dask", workers=1)
    assert found(tmp_path / "out") == expected(inputs, "select price, note from items")


@missing("dask")
def test_a_dask_partition_of_nulls_takes_the_type_of_the_others():
    import dask.dataframe as dd
    import pandas as pd

    frame = dd.from_map(lambda k: pd.DataFrame({"k": [k], "v": None if k else 1.5}), range(2))
    result = laminar.map_partitions(lambda rows: rows, {"rows": frame}, by="k", workers=1)
    assert result.read_all().sort_by("k") == pa.table({"k": [0, 1], "v": [1.5, None]})


@missing("dask")
def test_refused_dask_inputs_leave_nothing_and_log_nothing(tmp_path, monkeypatch, caplog):
    import dask.dataframe as dd

    monkeypatch.setenv("TMPDIR", str(tmp_path))
    frame = dd.from_dict({"k": ["a"]}, npartitions=1)
    with pytest.raises(ConfigError, match="a Dask Series is not an input"):
        laminar.map_partitions(lambda rows: rows, {"rows": frame["k"]}, by="k")
    with pytest.raises(InputError, match="no column 'j'"):
        laminar.map_partitions(lambda rows: rows, {"rows": frame}, by="j", workers=1)
    assert (os.listdir(tmp_path), caplog.messages) == ([], [])


@pytest.mark.sampled
def test_own_modules_reach_streaming_workers(servers, inputs, tmp_path):
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib/own_steps.py").write_text("def notes(batch): return batch.select(['note'])")
    (tmp_path / "job.py").write_text(STREAM)
    where = (f"--on={servers.on}", f"--scheduler={servers.address}")
    run_command(tmp_path, "run", "job.py", "--workers=1", *where)
    assert found(tmp_path / "out") == expected(inputs, "select note from items")


def test_empty_data_keeps_its_schema(on, distributed, blocks, tmp_path):
    with staged_blocks(distributed(blocks[:1]), "rows", out="o", staging=tmp_path, **on) as files:
        (table,) = (pa.ipc.open_stream(file).read_all() for file in files)
    assert table.to_pydict() == {"order_id": [], "price": [], "note": []}


def test_a_random_shuffle_numbers_distributed_blocks_in_their_order(distributed, on, tmp_path):
    paths = [tmp_path / f"{number}.parquet" for number in range(6)]
    for number, path in enumerate(paths):
        pq.write_table(pa.table({"id": range(10 * number, 10 * number + 10)}), path)
    laminar.run_shuffle(distributed(paths), seed=7, partitions=2, out=tmp_path / "out", **on)
    assert [pq.read_table(tmp_path / "out")["id"].to_pylist()] == reference_shards(range(60), 7, 1)
