import math
import time
from itertools import pairwise

import pytest

from laminar.io.read.plan import Layout, Plan
from laminar.io.target import File
from laminar.repartition.coordinator.checkpoints import SHARE, ResumeCheckpoints, next_checkpoint_s
from laminar.repartition.manifest import Manifest
from laminar.repartition.protocol import PlanRequest
from laminar.repartition.scheduler import Received, Scheduler, TakeCheckpoint
from laminar.repartition.spec import JobSpec


def test_files_get_larger_the_longer_a_run_takes():
    times, now_s = [], 120.0
    while now_s < 10 * 3600:
        times.append(now_s)
        now_s = next_checkpoint_s(now_s, 120.0)
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps == sorted(gaps)
    assert gaps[0] == 120.0
    assert gaps[-1] <= times[-1] * SHARE
    assert len(times) < 100  # files a partition


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.parametrize(("every_s", "saved"), [(1e-9, True), (math.inf, False)])
async def test_a_manifest_is_written_when_it_is_time_and_all_have_saved(tmp_path, every_s, saved):
    spec = JobSpec(inputs=("in",), by=("x",), out=tmp_path, workers=1, save_every_s=every_s)
    plan = Plan(Layout("", (), 1.0), (), 0, 0, 0, ())
    files = {"part-00000-1a.parquet": File("part-00000-1a.parquet", 0, 7, 100, "print")}
    scheduler = Scheduler(2, 1)
    scheduler.begin()
    manifests = []
    saves = ResumeCheckpoints(PlanRequest(spec), time.perf_counter(), manifests.append)
    assert await saves.next(plan, scheduler, files) == ([(0, TakeCheckpoint())] if saved else [])
    assert await saves.next(plan, scheduler, files) == []
    assert manifests == []
    scheduler.checkpoint_started(0, [(0, {0: 7})])
    scheduler.checkpoint_completed(0)
    assert await saves.next(plan, scheduler, files) == []
    assert len(manifests) == saved
    assert saves.rows == (7 if saved else 0)
    if saved:
        assert Manifest.decode(manifests[0], tmp_path).received == (
            Received(bytearray(2), {0: {0: 7}}),
        )
