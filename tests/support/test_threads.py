"""Ctrl-C ends every blocking call, even where a library makes system calls restart."""

import subprocess
import sys

import pytest

from laminar.support.threads import run_in_thread

PRELUDE = """
import asyncio, os, signal, sys, threading, time, traceback
import pyarrow as pa
import laminar
from laminar import flow

signal.signal(signal.SIGINT, signal.default_int_handler)
signal.siginterrupt(signal.SIGINT, False)  # as importing polars does


def stack_of_main():
    frame = sys._current_frames()[threading.main_thread().ident]
    return [each.name for each in traceback.extract_stack(frame)]


def node():
    with laminar.connect(laminar.NodeConfig("a")) as node:

        async def hang():
            while "result_of" not in stack_of_main() or stack_of_main()[-1] != "wait":
                await asyncio.sleep(0.01)
            os.kill(os.getpid(), signal.SIGINT)
            await asyncio.Event().wait()

        node._thread.call(hang)


def stream_in_a_notebook():
    def hang(batch, driver=os.getpid()):
        assert open(0, closefd=False).read() == ""  # not the supervisor's pipe
        if len(batch):
            os.kill(driver, signal.SIGINT)
            time.sleep(3600)
        return batch

    async def cell():
        rows = flow.read(flow.files("in.parquet")).map(hang)
        flow.run(rows.write(flow.parquet("out")), workers=1, store="state")

    import pyarrow.parquet

    pyarrow.parquet.write_table(pa.table({"k": [1]}), "in.parquet")
    asyncio.new_event_loop().run_until_complete(cell())
"""


@pytest.mark.parametrize("call", ["node", "stream_in_a_notebook"])
@pytest.mark.slow
def test_ctrl_c_interrupts(call, tmp_path):
    program = f"{PRELUDE}\ntry:\n    {call}()\nexcept KeyboardInterrupt:\n    print('interrupted')"
    command = [sys.executable, "-c", program]
    printed = subprocess.check_output(command, stdin=subprocess.DEVNULL, cwd=tmp_path, timeout=90)
    assert printed == b"interrupted\n"


def test_a_timeout_of_the_work_is_not_mistaken_for_one_of_the_wait():
    async def work():
        raise TimeoutError("of the work")

    with pytest.raises(TimeoutError, match="of the work"):
        run_in_thread(work)
