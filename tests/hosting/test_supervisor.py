"""The supervisor in virtual time, with scripted processes."""

import anyio
import pytest
from trio.testing import MockClock

from laminar.errors import WorkerError
from laminar.hosting.host import WorkerProcess
from laminar.hosting.links.network import WorkerNetwork
from laminar.hosting.supervisor import (
    LATE_WORKERS_WAIT_S,
    STARTUP_ATTEMPTS_MAX,
    Exited,
    Message,
    Timeouts,
    Unresponsive,
    WaitExpired,
    supervise,
)

TIMEOUTS = Timeouts(check_interval_s=100, warning_s=200, kill_s=400, startup_s=600)


@pytest.fixture
def anyio_backend():
    return "trio", {"clock": MockClock(autojump_threshold=0)}


class Process(WorkerProcess):
    """Its name is its script: ``ready`` sends one line; ``crash`` and ``reclaimed`` exit."""

    def __init__(self, name):
        super().__init__(name)
        self.pid, self.closed, self._exit = 1, False, anyio.Event()

    async def write(self, data): ...

    async def close_input(self):
        self._exit.set()

    async def follow(self, on_message, on_log=None):
        if "ready" in self.name:
            on_message(b"hello")
        self.is_machine_lost = "reclaimed" in self.name
        if "crash" in self.name or self.is_machine_lost:
            return 1
        await self.wait()
        return -9 if self._why else 0

    async def wait(self):
        await self._exit.wait()

    def kill(self, why=""):
        self._why = self._why or why
        self._exit.set()

    async def aclose(self):
        self.closed = True


class Host:
    network = WorkerNetwork("")

    async def start(self, name, module, arguments):
        return Process(name)


async def test_a_silent_worker_is_reported_and_then_killed():
    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        started = anyio.current_time()
        worker = await supervisor.spawn("ready")
        events = [(await supervisor.next_event(), anyio.current_time() - started) for _ in range(5)]
    assert events[:4] == [
        (Message(worker, b"hello"), 0),
        (WaitExpired(worker), LATE_WORKERS_WAIT_S),
        (Unresponsive(worker, 200), 200),
        (Unresponsive(worker, 300), 300),
    ]
    assert events[4][0].reason.startswith("ready has been unresponsive for 400 s")


async def test_a_starting_worker_has_the_startup_timeout_unless_timeouts_are_suspended():
    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        supervisor.watching = False
        await supervisor.spawn("slow")
        await anyio.sleep(5_050)
        supervisor.watching, started = True, anyio.current_time()
        assert isinstance(await supervisor.next_event(), Exited)
        assert anyio.current_time() - started == 550


@pytest.mark.parametrize("workers", [1, 8])
async def test_workers_that_cannot_start_fail_the_job_after_a_few_attempts(workers):
    spawned = []

    async def replace_each(supervisor):
        for _ in range(workers):
            spawned.append(await supervisor.spawn("crash"))
        while await supervisor.next_event():
            spawned.append(await supervisor.spawn("crash"))

    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        started = anyio.current_time()
        with pytest.raises(WorkerError, match="exited during startup: crash exited with code 1"):
            await replace_each(supervisor)
    assert {worker.attempt for worker in spawned} == set(range(STARTUP_ATTEMPTS_MAX))
    assert anyio.current_time() > started


async def test_a_successful_start_resets_the_attempts():
    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        for name in ["crash", "crash", "ready, crash"] * 2:
            worker = await supervisor.spawn(name)
            while not isinstance(await supervisor.next_event(), Exited):
                pass
            assert worker.process.closed


async def test_a_machine_that_is_lost_at_the_start_is_no_failure_while_others_work():
    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        await supervisor.spawn("ready")
        for _ in range(STARTUP_ATTEMPTS_MAX):
            worker = await supervisor.spawn("reclaimed")
            while not isinstance(await supervisor.next_event(), Exited):
                pass
    assert worker.attempt == 0


async def test_leaving_the_block_releases_every_process():
    async with supervise(Host(), "module", TIMEOUTS) as supervisor:
        workers = [await supervisor.spawn(name) for name in ("ready", "slow")]
    assert [worker.process.closed for worker in workers] == [True, True]
