"""Shard processes behind one address: routing, and hung or killed shards."""

import os
import signal
import sys
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial

import anyio
import psutil
import pyarrow as pa
import pytest

from laminar import Data, End, NodeConfig, ShuffleSender
from laminar.config import GossipConfig, ShardsConfig
from laminar.errors import ConfigError, WorkerError
from laminar.net.address import shard_addr
from laminar.sharding.run_shards import Supervisor
from tests.sharding import functions
from tests.test_examples import ENVIRONMENT
from tests.wiring import QUICK, eventually, free_addr, limited

SHARDS = 2


@pytest.fixture
def anyio_backend():
    """One is enough for what takes seconds."""
    return "asyncio", {"use_uvloop": True}


@asynccontextmanager
async def running(*supervisors):
    """Run the supervisors until the end of the block, unless they exit earlier."""
    scopes = [anyio.CancelScope() for _ in supervisors]
    async with anyio.create_task_group() as tasks:
        for supervisor, scope in zip(supervisors, scopes, strict=True):
            tasks.start_soon(supervisor.run, scope)
        yield
        for scope in scopes:
            scope.cancel()


def has_ended(process):
    """A zombie counts as ended."""
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def texts(folder):
    """What the shards have written, by their names."""
    return {path.name: path.read_text() for path in folder.iterdir() if path.suffix != ".new"}


@limited
@pytest.mark.slow
async def test_an_exchange_over_the_shards_of_two_nodes(tmp_path):
    at, total = free_addr(), 2 * SHARDS
    work = partial(functions.shuffle, str(tmp_path), total)
    gossip = GossipConfig(interval_s=0.2)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(Supervisor(NodeConfig("a", at, gossip=gossip), SHARDS, work).run)
        config = NodeConfig("b", seeds=(at,), gossip=gossip)
        tasks.start_soon(Supervisor(config, SHARDS, work).run)
    found = texts(tmp_path)
    assert set(found) == {"a", "a-1", "b", "b-1"}
    assert all(found.values())
    rows = map(int, " ".join(found.values()).split())
    assert sorted(rows) == list(range(total * functions.ROWS))


@limited
@pytest.mark.slow
async def test_an_early_peer_waits_and_reconnects_to_the_same_shard(tmp_path):
    """It connects before the shards start, and its connections are replaced repeatedly."""
    at, count = free_addr(), 12
    supervisor = Supervisor(NodeConfig("a", at), SHARDS, partial(functions.receive, str(tmp_path)))
    names = ["a", "a/1"]
    config = replace(QUICK, connection_bytes_max=50_000)
    async with running(supervisor), ShuffleSender("peer", config=config) as sender:
        for shard, name in enumerate(names):
            sender.register_peer(name, shard_addr(shard, at))
        for number in range(count):
            for shard, name in enumerate(names):
                batch = pa.record_batch({"x": [number * SHARDS + shard] * 4000})
                await sender.send_to(name, Data(batch))
            await sender.flush()
        for name in names:
            await sender.send_to(name, End())
        await sender.flush()
        assert all(link.connections > 3 for link in sender.statistics().peers.values())
        await eventually(lambda: len(texts(tmp_path)) == SHARDS)
    for shard, text in enumerate(texts(tmp_path)[name] for name in ("a", "a-1")):
        assert text.split() == [f"peer:{number * SHARDS + shard}" for number in range(count)]


@pytest.mark.slow
@limited
async def test_a_startup_timeout_stops_all_shards():
    settings = ShardsConfig(start_timeout_s=0.5, stop_timeout_s=2)
    supervisor = Supervisor(NodeConfig("a"), SHARDS, functions.fail, settings, functions.hang)
    with pytest.raises(WorkerError, match=r"not ready after 0.5 s: .*1"):
        await supervisor.run()
    assert not any(psutil.pid_exists(process.pid) for process in supervisor.processes)


@limited
async def test_a_shard_killed_during_startup_stops_all_shards():
    settings = ShardsConfig(stop_timeout_s=0.2)
    supervisor = Supervisor(NodeConfig("a"), SHARDS, functions.fail, settings, functions.hang)

    async def kill():
        await eventually(lambda: len(supervisor.processes) == SHARDS)
        os.kill(supervisor.processes[1].pid, signal.SIGKILL)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(kill)
        with pytest.raises(WorkerError, match="shard 1 was killed by SIGKILL"):
            await supervisor.run()


@limited
@pytest.mark.slow
async def test_all_shards_restart_when_one_is_killed(tmp_path):
    """Also when it leaves a child that holds its file descriptors."""
    work = partial(functions.idle, str(tmp_path))
    settings = ShardsConfig(restart=True, restart_backoff_max_s=0.1)
    killed, pids, forks = None, set(), set()
    async with running(Supervisor(NodeConfig("a"), SHARDS, work, settings)):
        while killed is None or len(pids) < 2 * SHARDS:
            await eventually(lambda: set(texts(tmp_path)) == {"a", "a-1"})
            for name, text in texts(tmp_path).items():
                pid, fork = map(int, text.split())
                pids.add(pid)
                forks.add(fork)
                (tmp_path / name).unlink()
            if killed is None:
                killed = pid
                os.kill(killed, signal.SIGKILL)
    for fork in forks:
        with suppress(ProcessLookupError):
            os.kill(fork, signal.SIGKILL)
    assert not any(map(psutil.pid_exists, pids))


@limited
async def test_a_failing_function_stops_all_shards_with_its_error():
    with pytest.raises(WorkerError, match=r"shard 1 .*RuntimeError: no luck"):
        await Supervisor(NodeConfig("a"), SHARDS, functions.fail).run()


@pytest.mark.parametrize(
    ("number", "code"),
    [(signal.SIGKILL, -9), pytest.param(signal.SIGTERM, 0, marks=pytest.mark.nightly)],
)
@limited
@pytest.mark.slow
async def test_no_shard_outlives_the_command(number, code, tmp_path):
    """Whether it is asked to leave or is killed."""
    (tmp_path / "engine.py").write_text(
        "import anyio\n"
        "async def main(node):\n"
        "    open(node.id.replace('/', '-'), 'w').close()\n"
        "    await anyio.sleep_forever()\n"
    )
    command = [sys.executable, "-m", "laminar.cli", "node", "--id", "a", "--admin", "none"]
    command += ["--shards", "2", "--call", "engine:main"]
    async with await anyio.open_process(
        command, cwd=tmp_path, env=ENVIRONMENT, stdin=None, stdout=None, stderr=None
    ) as process:
        await eventually(lambda: {"a", "a-1"} <= set(os.listdir(tmp_path)))
        descendants = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(number)
        await process.wait()
    assert process.returncode == code
    await eventually(lambda: all(map(has_ended, descendants)))


@pytest.mark.parametrize("shards", [0, 65537])
def test_a_shard_count_out_of_range_is_refused(shards):
    with pytest.raises(ConfigError, match="1 to 65536"):
        Supervisor(NodeConfig("a"), shards, functions.fail)


def test_a_function_that_no_process_can_import_is_refused():
    with pytest.raises(ConfigError, match="must be importable"):
        Supervisor(NodeConfig("a"), 2, lambda node: None)
