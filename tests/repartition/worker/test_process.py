"""A worker's end, in a process of its own, with a job's process played by the test."""

import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pytest

from laminar import Data, ShuffleReceiver, ShuffleSender
from laminar.config import ShuffleConfig
from laminar.hosting.local import environment
from laminar.hosting.network import WorkerNetwork
from laminar.io.memory_budget import divide
from laminar.repartition.protocol import (
    Failure,
    Identity,
    PlanRequest,
    Ready,
    decode,
    encode,
)
from laminar.repartition.spec import JobSpec
from laminar.repartition.worker.process import shuffle_config

BROKEN = """
import sys
import laminar.repartition.worker.process as worker
def make_plan(spec, **options):
    raise {error}
worker.make_plan = make_plan
sys.argv = ["worker", "0", "1", str(64 << 20), "00ff"]
worker.main()
"""

NETWORK = WorkerNetwork("00" * 16)
REQUEST = PlanRequest(JobSpec(inputs=("a.parquet",), by=("id",), out=Path("out")))


def end_of_worker(error):
    """What a worker says and how it ends when planning raises ``error``."""
    with subprocess.Popen(
        [sys.executable, "-P", "-c", BROKEN.format(error=error)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment(),
    ) as process:
        # Its standard input stays open: a thread of the worker is reading it when it ends.
        process.stdin.write(NETWORK.encode() + encode(Identity()) + encode(REQUEST))
        process.stdin.flush()
        said = [decode(line) for line in process.stdout]
        last_words = process.stderr.read().decode()
        return process.wait(20), said, last_words


def test_a_lack_of_memory_is_reported():
    code, said, _ = end_of_worker("MemoryError('malloc of size 7 failed')")
    assert code == 1
    ready, failure = said
    assert isinstance(ready, Ready)
    assert isinstance(failure, Failure)
    assert "out of memory" in failure.message


@pytest.mark.parametrize("error", ["TypeError('a bug')", "RuntimeError('a bug')"])
def test_the_last_word_about_a_bug_is_the_bug(error):
    code, said, last_words = end_of_worker(error)
    assert (code, [type(message) for message in said]) == (1, [Ready])
    assert last_words.splitlines()[-1].endswith("Error: a bug")


def test_an_error_caused_by_the_data_is_reported_as_such():
    code, (_, failure), _ = end_of_worker("UnicodeError('not text')")
    assert (code, failure) == (1, Failure("input", "cannot process the input: not text"))


async def test_workers_exchange_rows_larger_than_the_usual_frame():
    size = ShuffleConfig().max_frame_bytes + 1
    config = shuffle_config("12ab", "00" * 16, divide(64 << 20, 2))
    async with (
        ShuffleReceiver.bind("b", "127.0.0.1:0", config=config) as receiver,
        ShuffleSender("a", config=config) as sender,
    ):
        sender.register_peer("b", receiver.local_addr)
        await sender.send_to("b", Data(pa.record_batch({"text": ["x" * size]})))
        _, message = await receiver.recv()
    assert len(message.batch["text"][0].as_buffer()) == size
