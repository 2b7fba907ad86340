"""Invariant: a function that works in a script works on a worker process, in any kind of job."""

import asyncio
import gc
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
import weakref

import datafusion
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import laminar
from laminar.batch.worker.calls import Call, format_user_stack
from laminar.errors import FunctionError

ROWS = pa.table({"id": [1, 2]})

CACHING_SCRIPT = """
import functools
import datafusion, laminar, pyarrow as pa, pyarrow.parquet as pq
from datafusion.user_defined import WindowEvaluator
from laminar import flow

@functools.cache
def rate():
    return 7

class Rated(datafusion.Accumulator, WindowEvaluator):
    update = merge = lambda self, values: None
    state = lambda self: [self.evaluate()]
    evaluate = lambda self: pa.scalar(rate())
    evaluate_all = lambda self, values, rows: pa.array([rate()] * rows)

pq.write_table(pa.table({"id": [1]}), "in.parquet")
whole = pa.int64()
udfs = [
    datafusion.udaf(Rated, whole, whole, [whole], "stable", "total"),
    datafusion.udwf(Rated, whole, whole, "stable", "running"),
]
query = "select total(id) as n from t union all select running(id) over () from t"
rows = laminar.sql(query, {"t": "in.parquet"}, udfs=udfs, workers=1).read_all()
assert rows["n"].to_pylist() == [7, 7]

rates = flow.read(flow.files("in.parquet")).map(lambda batch: pa.table({"n": [rate()]}))
flow.run(rates.write(flow.parquet("out")), workers=1, store="state")
assert pq.read_table("out")["n"].to_pylist() == [7]
"""

POOL_SCRIPT = """
import dataclasses, functools, multiprocessing, pickle
import datafusion, laminar, pyarrow as pa, pyarrow.parquet as pq
from laminar import flow

@dataclasses.dataclass
class Point:
    x: int

def prepare(offset):  # the worker's own __main__ has this name and the next
    global OFFSET
    OFFSET = offset

def load(point):
    return Point(point.x + OFFSET)

@functools.cache
def double(x):
    return 2 * x

def values(ids, method="fork"):
    with multiprocessing.get_context(method).Pool(1, prepare, [10]) as pool:
        points = pool.map(load, [Point(x) for x in ids.to_pylist()])
        assert all(type(point) is Point for point in points)
        return pa.array(pool.map(double, [point.x for point in points]))

def mapped(batch):
    return {"n": values(batch["id"])}

def spawning(batch):
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        try:
            pool.map(repr, [Point(1)])
        except pickle.PicklingError:  # instead of a pool that hangs
            return mapped(batch)

pq.write_table(pa.table({"id": [1]}), "in.parquet")
udfs = [datafusion.udf(values, [pa.int64()], pa.int64(), "stable", name) for name in "fg"]
with laminar.Context({"t": "in.parquet"}, workers=1) as context:
    for function in (mapped, spawning):
        assert context.map_batches(function, "t").read_all().to_pylist() == [{"n": 22}]
    rows = context.sql("select f(g(f(id))) as n from t", udfs=udfs).read_all()
    assert rows.to_pylist() == [{"n": 148}]

stream = flow.read(flow.files("in.parquet")).map(mapped)
flow.run(stream.write(flow.parquet("out")), workers=1, store="state")
assert pq.read_table("out").to_pylist() == [{"n": 22}]
"""

TERMINATED_SCRIPT = """
import ctypes, os, signal, threading
from laminar.batch.worker.signals import Termination

termination, libc = Termination(), ctypes.CDLL(None)
done, report_done = os.pipe()

def wait():
    termination.wait()
    os.write(report_done, b"x")

threading.Thread(target=wait).start()
# The main thread stays in one native call, which no handler can interrupt, until wait() returns.
os.set_inheritable(done, True)
assert libc.system(b"kill -TERM %d; head -c 1 /dev/fd/%d" % (os.getpid(), done)) == 0
"""


@pytest.fixture(scope="module", params=[1, 2], ids=["one thread", "two threads"])
def context(request):
    with laminar.Context({"t": ROWS}, workers=1, threads=request.param) as context:
        yield context


def run(context, kind, function):
    """The values that ``function`` returns on a worker, one for each row."""

    def values(*_):
        return pa.array([function(), function()])

    if kind == "udf":
        udf = datafusion.udf(values, [pa.int64()], pa.int64(), "volatile", "probe")
        result = context.sql("select probe(id) as value from t", udfs=[udf])
    elif kind == "batches":
        result = context.map_batches(lambda _: {"value": values()}, "t", partitions=1)
    else:
        result = context.map_partitions(lambda t: {"value": values()}, by="id", partitions=1)
    return result.read_all()["value"].to_pylist()


def test_sampling_the_stack_does_not_keep_the_variables_of_a_call():
    started, sampled, arrays = threading.Event(), threading.Event(), []

    def infer():
        activations = np.ones(1)
        arrays.append(weakref.ref(activations))
        started.set()
        sampled.wait()

    thread = threading.Thread(target=infer)
    gc.disable()
    try:
        thread.start()
        started.wait()
        stack = format_user_stack(Call(0, thread.ident, 0.0))
        sampled.set()
        thread.join()
        assert "in infer" in stack
        assert arrays[0]() is None
    finally:
        sampled.set()
        gc.enable()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["partitions", "batches", "udf"])
def test_sigterm_ends_a_forked_child_at_any_moment(context, kind):
    def terminate_child():
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(30,))
        child.start()
        child.terminate()  # probably before the child has run any Python code
        child.join()
        return child.exitcode

    worker = run(context, kind, os.getpid)
    assert run(context, kind, terminate_child) == [-signal.SIGTERM] * 2
    assert run(context, kind, os.getpid) == worker


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["partitions", "batches"])
def test_an_alarm_interrupts_the_function_of_a_map(context, kind):
    def give_up(number, _):
        raise TimeoutError(number)

    def limited():
        signal.signal(signal.SIGALRM, give_up)
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.001)
            time.sleep(30)
        except TimeoutError as error:
            return error.args[0]

    assert run(context, kind, limited) == [signal.SIGALRM] * 2


@pytest.mark.slow
def test_the_alarm_of_a_failed_call_does_not_outlive_its_task(context):
    def failing():
        signal.alarm(600)
        raise ValueError

    with pytest.raises(FunctionError):
        run(context, "batches", failing)
    assert run(context, "batches", lambda: signal.alarm(0)) == [0, 0]


@pytest.mark.slow
@pytest.mark.fresh_processes
def test_the_stack_of_a_call_begins_with_the_function():
    def hanging(batch):
        time.sleep(600)

    with pytest.raises(FunctionError, match=r"timed out.*\n[^\n]*in \S*hanging\n"):
        laminar.map_batches(hanging, ROWS, workers=1, partitions=1, task_timeout_s=0.3)


@pytest.mark.slow
def test_sigterm_is_noticed_while_the_main_thread_runs_native_code():
    subprocess.run([sys.executable, "-c", TERMINATED_SCRIPT], check=True, timeout=120)


@pytest.mark.slow
def test_streams_aggregates_and_windows_can_call_a_cached_function_of_the_script(tmp_path):
    (tmp_path / "job.py").write_text(CACHING_SCRIPT)
    subprocess.run([sys.executable, "job.py"], cwd=tmp_path, check=True, timeout=120)


@pytest.mark.slow
def test_a_forked_pool_can_call_the_functions_and_classes_of_the_script(tmp_path):
    (tmp_path / "job.py").write_text(POOL_SCRIPT)
    subprocess.run([sys.executable, "job.py"], cwd=tmp_path, check=True, timeout=120)


@pytest.mark.slow
def test_multiprocessing_is_unmodified_in_a_worker_that_has_not_forked():
    def inspect(_):
        from multiprocessing.reduction import ForkingPickler

        return {"modified": ["reducer_override" in vars(ForkingPickler)]}

    result = laminar.map_batches(inspect, ROWS, workers=1, partitions=1)
    assert result.read_all().to_pydict() == {"modified": [False]}


@pytest.mark.slow
def test_a_pool_that_is_older_than_a_function_refuses_it(context):
    def start_pool():
        if "pool" not in vars(multiprocessing.util):
            multiprocessing.util.pool = multiprocessing.get_context("fork").Pool(1)

    def later():
        return 1

    def use_pool():
        with vars(multiprocessing.util).pop("pool") as pool:
            return pool.apply(later)

    run(context, "batches", start_pool)
    with pytest.raises(FunctionError, match="started before the worker received later"):
        run(context, "batches", use_pool)


@pytest.mark.slow
def test_the_alarm_of_a_failed_call_is_cancelled_before_its_retry(context, tmp_path):
    def flaky(batch):
        if (tmp_path / "failed").exists():
            return {"seconds": [signal.alarm(0)]}
        (tmp_path / "failed").touch()
        signal.alarm(600)
        raise ConnectionError

    result = context.map_batches(flaky, "t", partitions=1, retries=1)
    assert result.read_all().to_pydict() == {"seconds": [0]}


@pytest.mark.slow
@pytest.mark.parametrize("handler", ["exit", "SIG_DFL", "SIG_IGN", "event loop"])
def test_sigterm_drains_a_worker_whatever_handler_the_function_has_set(handler, tmp_path):
    async def serve():
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit, 143)
        signal.raise_signal(signal.SIGTERM)
        await asyncio.Event().wait()

    def preempted(batch):
        if not (tmp_path / "signalled").exists():
            (tmp_path / "signalled").touch()
            if handler == "event loop":
                asyncio.run(serve())
            signal.signal(signal.SIGTERM, getattr(signal, handler, sys.exit))
            signal.raise_signal(signal.SIGTERM)
        return batch

    with laminar.Context({"t": ROWS}, workers=1) as context:
        first = run(context, "batches", os.getpid)
        summary = context.map_batches(preempted, "t", out=tmp_path / "out", partitions=1)
        assert pq.read_table(tmp_path / "out") == ROWS
        assert summary.retries == (handler == "event loop")
        # The signal's report may follow the result, but the worker then gets no further work.
        assert any(run(context, "batches", os.getpid) != first for _ in range(100))


@pytest.mark.slow
def test_a_function_that_always_fails_after_its_own_sigterm_fails_the_job():
    def fatal(_):
        signal.raise_signal(signal.SIGTERM)
        raise ValueError("the licence has expired")

    with pytest.raises(laminar.LaminarError, match="the licence has expired"):
        laminar.map_batches(fatal, ROWS, partitions=1, workers=1)


@pytest.mark.slow
def test_a_fork_gets_the_sigterm_handler_of_the_function(context):
    def exit_code():
        previous = signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
        fork = multiprocessing.get_context("fork")
        child = fork.Process(target=signal.raise_signal, args=[signal.SIGTERM])
        child.start()
        signal.signal(signal.SIGTERM, previous)
        child.join()
        return child.exitcode

    assert run(context, "batches", exit_code) == [7, 7]
