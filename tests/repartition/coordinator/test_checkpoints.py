import math
import time
from itertools import pairwise

import pytest

from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.io.read.plan import Layout, Plan
from laminar.io.target import File
from laminar.repartition.coordinator.checkpoints import SHARE, ResumeCheckpoints, next_checkpoint_s
from laminar.repartition.manifest import Manifest
from laminar.repartition.scheduler import Received, Scheduler, TakeCheckpoint


def test_the_checkpoint_interval_grows_with_the_run_time():
    times, now_s = [], 120.0
    while now_s < 10 * 3600:
        times.append(now_s)
        now_s = next_checkpoint_s(now_s, 120.0)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps == sorted(gaps)
    assert gaps[0] == 120.0
    assert gaps[-1] <= times[-1] * SHARE
    assert len(times) < 100  # files per partition


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.parametrize(("every_s", "is_due"), [(1e-9, True), (math.inf, False)])
async def test_a_manifest_is_written_when_due_and_all_workers_have_checkpointed(
    tmp_path, every_s, is_due
):
    spec = JobSpec(inputs=("in",), by=("x",), out=tmp_path, workers=1, save_every_s=every_s)
    plan = Plan(Layout("", (), 1.0), (), 0, 0, 0, ())
    files = {"part-00000-1a.parquet": File("part-00000-1a.parquet", 0, 7, 100, "print")}
    scheduler = Scheduler(2, 1)
    scheduler.begin()
    manifests = []
    checkpoints = ResumeCheckpoints(PlanRequest(spec), time.perf_counter(), manifests.append)
    assert await checkpoints.next(plan, scheduler, files) == (
        [(0, TakeCheckpoint())] if is_due else []
    )
    assert await checkpoints.next(plan, scheduler, files) == []
    assert manifests == []
    scheduler.checkpoint_started(0, [(0, {0: 7})])
    scheduler.checkpoint_completed(0)
    assert await checkpoints.next(plan, scheduler, files) == []
    assert len(manifests) == is_due
    assert checkpoints.rows == (7 if is_due else 0)
    if is_due:
        assert Manifest.decode(manifests[0], tmp_path).received == (
            Received(bytearray(2), {0: {0: 7}}),
        )
