"""The meters of a worker, on a clock that the tests advance."""

from types import SimpleNamespace

import anyio
import anyio.lowlevel
import pyarrow as pa
import pytest

from laminar import flow
from laminar.flow.execution_plan import make_plan
from laminar.flow.operators.row_functions import Evaluation
from laminar.flow.runtime import step_meter
from laminar.flow.runtime.job_executor import Runtime
from laminar.flow.runtime.step_meter import StepMeter, Stopwatch


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, perf_counter=lambda: clock.now)
    monkeypatch.setattr(step_meter, "time", clock)
    return clock


def test_a_stopwatch_counts_overlaps_once_and_includes_the_current_block(clock):
    stopwatch = Stopwatch()
    with stopwatch:
        clock.now += 1
        with stopwatch:
            clock.now += 2
            assert stopwatch.seconds == 3
    clock.now += 4
    assert stopwatch.seconds == 3


@pytest.mark.every_loop
async def test_a_send_is_blocked_only_while_it_waits_and_can_be_cancelled(clock):
    meter, waiting = StepMeter(), anyio.Event()

    async def send():
        await anyio.lowlevel.checkpoint()
        clock.now += 1  # partitioning
        waiting.set()
        await anyio.sleep_forever()

    async def step():
        await meter.sending(send())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(step)
        await waiting.wait()
        clock.now += 5
        assert (meter.sample().busy_s, meter.sample().blocked_s) == (1, 5)
        tasks.cancel_scope.cancel()
    clock.now += 5
    assert (meter.sample().busy_s, meter.sample().blocked_s) == (1, 5)


async def test_the_error_of_a_send_reaches_the_step():
    async def send():
        await anyio.lowlevel.checkpoint()
        raise KeyError

    with pytest.raises(KeyError):
        await StepMeter().sending(send())


def test_a_timed_function_that_branches_share_is_still_called_once(clock):
    def enrich(batch):
        clock.now += 2
        return batch

    rows = flow.read(flow.files("in.parquet")).map(enrich)
    plan = make_plan(flow.combine(rows.write(flow.parquet("a")), rows.write(flow.parquet("b"))))
    meter, evaluation = StepMeter(), Evaluation(pa.record_batch({"k": [1]}))
    branches = meter.with_timed_functions(plan.sources[0].outputs)
    assert [len(evaluation.after(branch.operations)) for branch in branches] == [1, 1]
    assert meter.sample().functions_s == {"enrich": 2}


@pytest.mark.parametrize("is_watched", [False, True])
def test_functions_are_timed_only_for_a_dashboard(is_watched):
    plan = make_plan(flow.read(flow.files("in.parquet")).map(print).write(flow.parquet("out")))
    Runtime(plan, "worker-1", is_watched=is_watched)
    assert (plan.source_branches[0].functions == [print]) != is_watched
