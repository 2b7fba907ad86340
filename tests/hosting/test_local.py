"""The environment of a child, its output, and its exit."""

import os
import signal
import sys
from functools import cache

import anyio
import pyarrow as pa
import pytest

from laminar.hosting import local

pytestmark = pytest.mark.every_loop

WITH_CHILD = """
import os, time
if not os.fork():
    while True:
        os.write(1, b"x" * {size})
        time.sleep({pause_s})
"""


@pytest.mark.slow
async def test_output_that_waits_for_a_slow_link_is_forwarded_after_the_exit():
    received = bytearray()
    program = "import sys; sys.stdout.write('x' * 50_000); sys.exit(3)"
    async with await anyio.open_process([sys.executable, "-c", program]) as process:

        async def slowly(piece):
            if not received:
                await process.wait()
                await anyio.sleep(3 * local.DRAIN_TIMEOUT_S)
            received.extend(piece)

        assert await local.follow(process, slowly, slowly) == 3
    assert received == b"x" * 50_000


@pytest.mark.parametrize(("size", "pause_s"), [(0, 60), (1, 0.01), (1 << 16, 0)])
@pytest.mark.slow
async def test_a_grandchild_that_keeps_the_pipe_does_not_hide_the_exit(size, pause_s):
    async def discard(_): ...

    command = [sys.executable, "-c", WITH_CHILD.format(size=size, pause_s=pause_s)]
    async with await anyio.open_process(command, start_new_session=True) as process:
        try:
            with anyio.fail_after(30):
                assert await local.follow(process, discard, discard) == 0
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def requests_jemalloc(monkeypatch):
    monkeypatch.delenv("ARROW_DEFAULT_MEMORY_POOL", raising=False)
    with monkeypatch.context() as patch:
        patch.setattr(local, "has_jemalloc", cache(local.has_jemalloc.__wrapped__))
        return local.environment().get("ARROW_DEFAULT_MEMORY_POOL") == "jemalloc"


@pytest.mark.parametrize("backends", [["mimalloc", "system"], ["jemalloc", "system"]])
def test_only_an_allocator_that_pyarrow_has_is_requested(monkeypatch, backends):
    monkeypatch.setattr(pa, "supported_memory_backends", lambda: backends)
    assert requests_jemalloc(monkeypatch) == ("jemalloc" in backends)


def test_the_allocators_are_known_before_pyarrow_is_imported(monkeypatch, tmp_path):
    monkeypatch.delitem(sys.modules, "pyarrow")
    assert requests_jemalloc(monkeypatch) == ("jemalloc" in pa.supported_memory_backends())
    (headers := tmp_path / "pyarrow/include/arrow/util").mkdir(parents=True)
    (tmp_path / "pyarrow/__init__.py").touch()
    (headers / "config.h").write_text("/* #undef ARROW_JEMALLOC */\n#define ARROW_MIMALLOC\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert not requests_jemalloc(monkeypatch)


WORKER = "laminar.flow"


def is_gone(pid):
    return not os.path.exists(f"/proc/{pid}")


@pytest.mark.slow
async def test_a_preloaded_interpreter_becomes_a_worker_or_is_killed(monkeypatch):
    spawned, spawn = [], local._spawn
    monkeypatch.setattr(local, "_spawn", lambda *it: spawned.append(spawn(*it)) or spawned[-1])
    host = local.LocalHost(2)
    with host.preloading(WORKER, [["first"], ["unused"]]):
        first, unused = (process.pid for process in spawned)
        other = await host.start("other", WORKER, ["other"])
        worker = await host.start("first", WORKER, ["first"])
        assert (worker.pid, len(spawned)) == (first, 3)
        monkeypatch.setenv("SET_AFTER_PRELOADING", "1")
        later = await host.start("later", WORKER, ["unused"])
        assert later.pid != unused
    assert is_gone(unused)
    for child in (worker, other, later):
        await child.close_input()
        assert await child.process.wait() == 0
        await child.aclose()


@pytest.mark.slow
@pytest.mark.parametrize("has_pidfd", [True, False])
async def test_all_waiting_tasks_get_the_exit_code(monkeypatch, has_pidfd):
    if not has_pidfd:
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    child, codes = await local.LocalHost(1).start("worker", WORKER), []

    async def wait():
        codes.append(await child.process.wait())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        tasks.start_soon(wait)
        await anyio.wait_all_tasks_blocked()
        child.kill()
    await child.aclose()
    assert codes == [-signal.SIGKILL] * 2


@pytest.mark.slow
async def test_an_exit_code_that_the_program_has_collected_does_not_count_as_success():
    child = await local.LocalHost(1).start("worker", WORKER)
    child.kill()
    await anyio.to_thread.run_sync(os.waitpid, child.pid, 0)
    assert await child.process.wait() != 0
    await child.aclose()
