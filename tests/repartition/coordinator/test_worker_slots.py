import signal
import subprocess
import sys
from contextlib import closing

import anyio
import psutil
import pytest

from laminar.hosting.local import ChildProcess, LocalHost, environment
from laminar.hosting.supervisor import Exited
from laminar.repartition.coordinator.worker_slots import start_workers
from laminar.repartition.protocol import Ready, encode
from laminar.repartition.scheduler import Finish
from laminar.wire import control
from laminar.wire.frames import encode_preface
from tests.wiring import Raw, hello

LIMIT = 64 << 20


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def test_workers_report_their_addresses_and_exit_on_stop():
    async with start_workers(LocalHost(2), 2, LIMIT) as pool:
        addresses = {}
        for _ in range(2):
            member, message = await pool.receive()
            assert isinstance(message, Ready)
            addresses[message.address] = member
        assert set(addresses.values()) == set(pool.slots)
        await pool.stop()
        assert [member.process.process.returncode for member in pool.slots] == [0, 0]


@pytest.mark.slow
@pytest.mark.fresh_processes
async def test_the_run_key_is_required_and_not_exposed():
    """Other users of this machine can read command lines, and some can read environments."""
    host = LocalHost(1)
    async with start_workers(host, 1, LIMIT) as pool:
        member, ready = await pool.receive()
        process = psutil.Process(member.process.pid)
        assert host.network.key not in " ".join(process.cmdline())
        assert host.network.key not in repr(process.environ())
        outsider = await Raw.dial(ready.address)
        with closing(outsider.stream):
            await outsider.send(encode_preface(), hello("worker-1", cluster="laminar-shuffle"))
            (close_frame,) = await outsider.frames()
        assert "offers no key" in control.decode_close(close_frame.body_bytes()).reason


async def test_exiting_the_context_kills_all_workers():
    async with start_workers(LocalHost(2), 2, LIMIT) as pool:
        members = pool.slots
    assert [member.process.process.returncode for member in members] == [-signal.SIGKILL] * 2


async def test_the_exit_reason_includes_the_last_stderr_line():
    async with await anyio.open_process(
        [sys.executable, "-c", "import sys; sys.exit('the disk is on fire')"],
        stdin=subprocess.PIPE,
    ) as process:
        reason = await _exit_reason(ChildProcess("worker 4", process))
    text = f"worker 4 (pid {process.pid}) exited with code 1; last output: the disk is on fire"
    assert reason == text


async def test_the_exit_reason_names_the_likely_cause_of_a_crash():
    code = "import sys, os; print(*sys.argv[1:], sep='\\n', file=sys.stderr); os.abort()"
    stderr_lines = ["Fatal Python error: too bad", "Current thread:", "  <no Python frame>"]
    async with await anyio.open_process(
        [sys.executable, "-c", code, *stderr_lines], stdin=subprocess.PIPE
    ) as process:
        reason = await _exit_reason(ChildProcess("worker 0", process))
    assert "was killed by SIGABRT (probably out of memory" in reason
    assert reason.endswith("; last output: Fatal Python error: too bad")


async def _exit_reason(child):
    messages = []
    code = await child.follow(messages.append)
    assert messages == []
    return child.exit_reason(code)


async def test_a_truncated_message_of_a_killed_worker_is_dropped():
    code = 'import os; os.write(1, b\'{"is":"Fini\'); os.kill(os.getpid(), 9)'
    async with await anyio.open_process([sys.executable, "-c", code]) as process:
        assert "was killed by SIGKILL" in await _exit_reason(ChildProcess("worker 0", process))


async def test_writing_to_a_dead_worker_does_not_raise():
    """Its exit is reported once, as an event."""
    async with await anyio.open_process([sys.executable, "-c", ""]) as process:
        await process.wait()
        member = ChildProcess("worker 0", process)
        for _ in range(1_000):
            await member.write(encode(Finish()))
        assert await _exit_reason(member) == f"{member.name} exited with code 0"


async def test_a_restarted_slot_has_a_new_incarnation():
    async with start_workers(LocalHost(2), 2, LIMIT) as pool:
        first = pool.slots[0]
        first.process.kill("was in the way")
        while not isinstance((event := await pool.receive())[1], Exited):
            pass
        assert (event[0], event[1].reason) == (first, f"{first.name} was in the way")
        await pool.start(0)
        assert pool.slots[0] is not first
        assert [member.incarnation for member in pool.slots] == [2, 1]


def test_workers_import_this_package(monkeypatch, tmp_path):
    monkeypatch.setenv("PYTHONPATH", "/somewhere")
    monkeypatch.setenv("ARROW_DEFAULT_MEMORY_POOL", "system")
    given = environment()
    assert given["PYTHONPATH"].endswith("/somewhere")
    assert given["ARROW_DEFAULT_MEMORY_POOL"] == "system"
    found = subprocess.run(
        [sys.executable, "-P", "-c", "import laminar; print(laminar.__file__)"],
        env=given,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=True,
    )
    import laminar

    assert found.stdout.strip() == laminar.__file__
