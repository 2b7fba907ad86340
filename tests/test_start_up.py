"""A job imports only what it uses, starts its workers early, and starts no more than it needs."""

import json
import os
import random
import subprocess
import sys
import typing

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

import laminar
from laminar import flow
from laminar.io.location import SMALL_INPUT_BYTES, are_small_files
from laminar.net.tcp import TcpStream

pytestmark = pytest.mark.slow

CORES = 12
DEFAULT_WORKERS = 3
"""Those of a query or a shuffle, with four threads each."""

CALLS = {
    "sql": "laminar.sql('select sum(k) from t', {'t': 'small.parquet'}).read_all()",
    "map_batches": "laminar.map_batches(lambda batch: batch, 'small.parquet').read_all()",
    "run_shuffle": "laminar.run_shuffle('small.parquet', by='k', out='out')",
    "flow": "flow.run(flow.read(flow.files('small.parquet')).write(flow.parquet('out')))",
}
TRACED = """
import json, sys
before_workers = []
def note_modules(event, _):
    if event == "subprocess.Popen" and not before_workers:
        before_workers.extend(sys.modules)
sys.addaudithook(note_modules)
import laminar
from laminar import flow
{call}
print(json.dumps([before_workers, list(sys.modules)]))
"""
IMPORTED_LATE = {
    "sql": ["pyarrow", "laminar.query.planning"],
    "map_batches": ["pyarrow", "laminar.batch.driver.pool"],
    "run_shuffle": ["asyncio", "laminar.repartition.coordinator.run"],
    "flow": ["laminar.io.read.readers", "laminar.node.node"],
}
NEVER_IMPORTED = {
    "sql": [
        "pandas",
        "laminar.compute.program",
        "laminar.batch.worker.attempt",
        "laminar.node.node",
    ],
    "map_batches": ["datafusion", "pandas", "laminar.query.planning", "laminar.node.node"],
    "run_shuffle": ["pyarrow", "numpy"],
    "flow": ["pandas", "laminar.consensus.replica", "laminar.flow.testing"],
}


@pytest.fixture(autouse=True)
def small_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pq.write_table(pa.table({"k": range(100)}), "small.parquet")


@pytest.fixture
def many_cores(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(CORES), raising=False)
    monkeypatch.setattr("laminar.hosting.cores.cpu_limit", lambda: CORES)
    monkeypatch.setattr("laminar.batch.request.sizing.memory_limit_bytes", lambda: 64 << 30)


class ReadableOnce(list):
    def __iter__(self):
        while self:
            yield self.pop(0)


def write_large_file(rows):
    keys = pc.cast(pc.floor(pc.multiply(pc.random(rows, initializer=7), 2.0**40)), pa.int64())
    pq.write_table(pa.table({"k": keys}), "large.parquet", row_group_size=100_000)
    return "large.parquet"


@pytest.mark.parametrize("job", CALLS)
def test_a_driver_starts_a_worker_before_its_slow_imports(job):
    program = [sys.executable, "-c", TRACED.format(call=CALLS[job])]
    output = subprocess.run(program, capture_output=True, text=True, check=True).stdout
    before_workers, at_the_end = map(set, json.loads(output))
    assert "laminar.hosting.local" in before_workers
    assert set(IMPORTED_LATE[job]) <= at_the_end - before_workers
    assert not at_the_end & set(NEVER_IMPORTED[job])


def test_a_batch_worker_imports_neither_gossip_nor_consensus():
    code = "import sys, laminar.batch.worker.process; print(*sys.modules)"
    run = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    unused = {"laminar.cluster.gossip.agent", "laminar.consensus.replica", "cryptography"}
    assert "laminar.node.node" in run.stdout.split()
    assert not unused & set(run.stdout.split())


def test_a_gossip_agent_does_not_import_arrow():
    code = "import sys; from laminar import GossipAgent; print('pyarrow' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"


@pytest.mark.parametrize("job", CALLS)
def test_no_interpreter_is_started_in_vain(job, monkeypatch):
    """The arguments with which it was preloaded must be those that the job asks for."""
    discarded = []
    monkeypatch.setattr("laminar.hosting.piped_process.PipedProcess.discard", discarded.append)
    exec(CALLS[job])
    assert discarded == []


@pytest.mark.parametrize(
    "run",
    [
        lambda data, **options: laminar.sql("select * from t", {"t": data}, **options),
        lambda data, **options: laminar.map_batches(lambda batch: batch, data, **options),
    ],
    ids=["sql", "map_batches"],
)
def test_the_early_check_uses_up_no_iterator(run):
    pq.write_table(pa.table({"k": [1, 1, 2], "v": [9, 5, 1], "unused": [0, 0, 0]}), "in.parquet")
    options = {"select": iter("kv"), "partition_by": iter("k"), "sort_by": iter("v")}
    run(ReadableOnce(["in.parquet"]), out="out", partitions=1, **options)
    assert pq.read_table("out/k=1").to_pydict() == {"v": [5, 9]}


@pytest.mark.parametrize("function", [laminar.sql, laminar.map_batches, flow.run])
def test_annotations_resolve_although_their_modules_load_late(function):
    results = typing.get_args(typing.get_type_hints(function)["return"])
    assert {pa.RecordBatchReader, flow.Progress} & set(results)


def test_annotations_of_a_stream_resolve_without_arrow():
    assert "buffers" in typing.get_type_hints(TcpStream.send_vectored)


@pytest.mark.parametrize("setting", ["enable", "disable"])
def test_late_imports_leave_garbage_collection_as_it_was(setting):
    code = f"import gc, laminar; gc.{setting}(); {CALLS['sql']}; print(gc.isenabled())"
    printed = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert printed == f"{setting == 'enable'}\n"


def test_a_submodule_of_a_lazy_package_is_an_attribute():
    code = "from laminar import flow; print(flow.testing.JobTester is flow.JobTester)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "True\n"
    assert not hasattr(flow, "no_such_name")
    assert not hasattr(flow, "no.such.name")


@pytest.mark.usefixtures("many_cores")
def test_a_query_starts_one_worker_unless_it_has_work_for_more():
    def workers(query, source="small.parquet", **options):
        return laminar.sql(query, {"t": source}, out="out", overwrite=True, **options).workers

    grouped = "select k % 7 g, count(*) n from t join t u using (k) group by 1 order by 1"
    assert workers(grouped) == 1
    assert pq.read_table("out")["n"].to_pylist() == [15, 15, 14, 14, 14, 14, 14]
    assert workers(grouped, workers=2) == 2
    assert workers("select sum(k) from t", write_large_file(3_000_000)) == DEFAULT_WORKERS
    same = datafusion.udf(lambda k: k, [pa.int64()], pa.int64(), "immutable", "same")
    assert workers("select same(k) from t", udfs=[same]) == DEFAULT_WORKERS


@pytest.mark.usefixtures("many_cores")
def test_a_shuffle_of_a_small_input_starts_one_worker():
    def workers(data, **options):
        return laminar.run_shuffle(data, by="k", out="out", overwrite=True, **options).workers

    assert workers("small.parquet") == workers(pq.read_table("small.parquet")) == 1
    assert sorted(pq.read_table("out")["k"].to_pylist()) == list(range(100))
    assert workers("small.parquet", workers=2) == 2
    assert workers("small.parquet", partitions=65) == DEFAULT_WORKERS
    assert workers(write_large_file(300_000)) == DEFAULT_WORKERS


def test_a_stream_of_small_files_starts_one_worker_unless_it_calls_a_function(monkeypatch):
    monkeypatch.setattr("laminar.flow.control.job_submission.default_workers", lambda: 2)
    names = iter(range(100))

    def workers(stream, sink=None, **options):
        name = next(names)
        job = stream.write(sink or flow.parquet(f"out{name}"))
        return flow.run(job, store=f"state{name}", on_event=print, **options).workers

    rows = flow.read(flow.files("small.parquet"))
    assert workers(rows.filter(pc.field("k") > 5).key_by("k").at_end().aggregate(n="count")) == 1
    assert pq.read_table("out0").num_rows == 94
    assert workers(rows, workers=3) == 3
    assert workers(rows.map(lambda batch: batch)) == 2
    assert workers(rows, flow.for_each_batch(lambda *_: None)) == 2
    assert workers(flow.read(flow.files(write_large_file(300_000)))) == 2


def test_small_files_that_overlap_in_time_keep_their_workers(monkeypatch):
    monkeypatch.setattr("laminar.flow.control.job_submission.default_workers", lambda: 2)
    hours = pa.array(range(0, 24 * 3600, 3600), pa.timestamp("s"))
    for shop in "ab":
        pq.write_table(pa.table({"shop": [shop] * 24, "at": hours}), f"{shop}.parquet")
    sales = flow.read(flow.files("a.parquet", "b.parquet")).event_time("at").key_by("shop")
    done = flow.run(sales.window(3600).aggregate(n="count").write(flow.parquet("out")))
    assert (done.rows_late, pq.read_table("out")["n"].to_pylist()) == (0, [1] * 48)


@pytest.mark.parametrize("seed", range(20))
def test_files_are_small_only_if_all_of_them_fit_the_limit(tmp_path, seed):
    rng, folders, total_bytes = random.Random(seed), [tmp_path / "in"], 0
    folders[0].mkdir()
    for number in range(rng.randrange(1, 20)):
        path = rng.choice(folders) / f"{number}.csv"
        if rng.random() < 0.3:
            path.mkdir()
            folders.append(path)
        else:
            total_bytes += path.write_bytes(bytes(rng.randrange(SMALL_INPUT_BYTES // 4)))
    overhead_bytes = 21 * 8192
    if total_bytes > SMALL_INPUT_BYTES or total_bytes + overhead_bytes < SMALL_INPUT_BYTES:
        assert are_small_files(["in"]) == (total_bytes < SMALL_INPUT_BYTES)


def test_what_cannot_be_measured_quickly_is_not_small():
    os.mkdir("many")
    for number in range(300):
        open(f"many/{number}.csv", "w").close()
    os.mkdir("loop")
    os.symlink(".", "loop/again")
    open("v1.metadata.json", "w").close()
    for name in (
        "many",
        "loop",
        "v1.metadata.json",
        "*.parquet",
        "s3://bucket/small.parquet",
        "missing",
    ):
        assert not are_small_files(["small.parquet", name])
