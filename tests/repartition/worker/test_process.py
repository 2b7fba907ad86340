"""How a worker process fails, with the test as its driver."""

import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pytest

from laminar import Data, ShuffleReceiver, ShuffleSender
from laminar.batch.planner.request import PlanRequest
from laminar.batch.request.spec import JobSpec
from laminar.config import ShuffleConfig
from laminar.hosting.links.network import WorkerNetwork
from laminar.hosting.local import environment
from laminar.hosting.pipes import encode_frame
from laminar.io.memory_budget import divide
from laminar.repartition.protocol import Failure, Identity, Ready, decode, encode
from laminar.repartition.worker.process import shuffle_config

BROKEN = """
import sys
import laminar.repartition.worker.process as worker
def make_plan(spec, **options):
    raise {error}
worker.make_plan = make_plan
sys.argv = ["worker", "0", "1", str(64 << 20)]
worker.main()
"""

NETWORK = WorkerNetwork("00" * 16)
REQUEST = PlanRequest(JobSpec(inputs=("a.parquet",), by=("id",), out=Path("out")))


def run_failing_worker(error):
    """A worker's exit code, messages and stderr when planning raises ``error``."""
    with subprocess.Popen(
        [sys.executable, "-P", "-c", BROKEN.format(error=error)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment(),
    ) as process:
        # Its standard input stays open: a thread of the worker is reading it when it ends.
        process.stdin.write(NETWORK.encode())
        for command in (Identity(), REQUEST):
            process.stdin.write(encode_frame(encode(command)))
        process.stdin.flush()
        messages = [decode(line) for line in process.stdout]
        stderr = process.stderr.read().decode()
        return process.wait(20), messages, stderr


@pytest.mark.slow
def test_out_of_memory_is_reported():
    code, messages, _ = run_failing_worker("MemoryError('malloc of size 7 failed')")
    assert code == 1
    ready, failure = messages
    assert isinstance(ready, Ready)
    assert isinstance(failure, Failure)
    assert "out of memory" in failure.message


@pytest.mark.slow
@pytest.mark.parametrize("error", ["TypeError('a bug')", "RuntimeError('a bug')"])
def test_an_unexpected_exception_is_the_last_stderr_line(error):
    code, messages, stderr = run_failing_worker(error)
    assert (code, [type(message) for message in messages]) == (1, [Ready])
    assert stderr.splitlines()[-1].endswith("Error: a bug")


@pytest.mark.slow
def test_an_error_caused_by_the_data_is_an_input_failure():
    code, (_, failure), _ = run_failing_worker("UnicodeError('not text')")
    assert (code, failure) == (1, Failure("InputError", "cannot process the input: not text"))


@pytest.mark.slow
async def test_workers_exchange_rows_larger_than_the_usual_frame():
    size = ShuffleConfig().max_frame_bytes + 1
    config = shuffle_config("00" * 16, divide(64 << 20, 2))
    async with (
        ShuffleReceiver.bind("b", "127.0.0.1:0", config=config) as receiver,
        ShuffleSender("a", config=config) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", Data(pa.record_batch({"text": ["x" * size]})))
        _, message = await receiver.recv()
    assert len(message.batch["text"][0].as_buffer()) == size
