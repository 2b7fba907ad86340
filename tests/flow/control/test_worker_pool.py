"""The workers of a job, without processes."""

from collections import defaultdict

import anyio
import pytest
from trio.testing import MockClock

from laminar.flow.control import worker_membership
from laminar.flow.control.worker_pool import JobWorkers
from laminar.hosting.links.network import WorkerNetwork


class Process:
    """A fake worker that reports once, if it is ready, and exits when ``end`` is set."""

    pid, name, why, machine = 1, "it", "", ""
    is_machine_lost = is_cut_off = False

    def __init__(self, ready, end):
        self.ready, self.end = ready, end

    async def write(self, data):
        pass

    async def follow(self, on_stdout, on_stderr):
        if self.ready:
            on_stdout(b'{"counts": {}, "watermark": null, "links": []}')
        await self.end.wait()
        return -9 if self.why else 0

    def kill(self, why=""):
        self.why = why
        self.end.set()

    def has_run(self):
        return False

    def exit_reason(self, code):
        return self.why

    async def aclose(self):
        pass


class Host:
    """Runs one worker; later ones never become ready."""

    workers = 1
    network = WorkerNetwork("")

    def __init__(self):
        self.started = defaultdict(anyio.Event)
        self.ends = defaultdict(anyio.Event)

    async def start(self, name, module, arguments):
        self.started[name].set()
        return Process(name == "worker-1", self.ends[name])


class Links:
    """Every worker is connected."""

    def is_connected(self, worker):
        return True

    async def wait_connected(self, worker):
        pass


async def test_the_end_of_a_job_does_not_wait_for_the_spare_worker(monkeypatch):
    monkeypatch.setattr(worker_membership, "SPARE_AFTER_S", 0.0)
    host = Host()
    pool = JobWorkers(host, assign=str, on_event=print)
    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(pool.run, Links())
            assert await pool.members() == ("worker-1",)
            await host.started["worker-2"].wait()
            host.ends["worker-1"].set()
            await pool.leave()
            tasks.cancel_scope.cancel()


@pytest.mark.parametrize("anyio_backend", [("trio", {"clock": MockClock(autojump_threshold=0)})])
async def test_an_unresponsive_worker_is_reported_and_then_replaced(anyio_backend, monkeypatch):
    async def run_inline(function, *arguments):  # the clock would jump ahead of a thread
        return function(*arguments)

    monkeypatch.setattr("anyio.to_thread.run_sync", run_inline)
    host, events = Host(), []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(JobWorkers(host, assign=str, on_event=events.append).run, Links())
        await host.started["worker-3"].wait()
        tasks.cancel_scope.cancel()
    assert events == [
        "it has been unresponsive for 10 s; kill it to have it replaced now",
        "has been unresponsive for 30 s: it is suspended or hung, or its machine is overloaded",
    ]
