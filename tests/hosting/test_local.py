"""All output of a child is forwarded, and its own children do not delay its exit."""

import os
import signal
import sys

import anyio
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
async def test_a_grandchild_that_keeps_the_pipe_does_not_hide_the_exit(size, pause_s):
    async def discard(_): ...

    command = [sys.executable, "-c", WITH_CHILD.format(size=size, pause_s=pause_s)]
    async with await anyio.open_process(command, start_new_session=True) as process:
        try:
            with anyio.fail_after(30):
                assert await local.follow(process, discard, discard) == 0
        finally:
            os.killpg(process.pid, signal.SIGKILL)
