"""A block is hashed in pieces, so that the thread keeps the GIL. Its checksum stays the same."""

import random
import sys
import time
from threading import Event, Thread

import pyarrow as pa
import pytest
from xxhash import xxh3_64_intdigest

from laminar.arrow.buffer.blocks import HASHED_BYTES_MAX, resident
from laminar.support.gil import DEFAULT_INTERVAL_S
from tests.wiring import MIB


@pytest.mark.parametrize("pieces", [0, 1, 2, 17])
@pytest.mark.parametrize("excess", [0, 1, 240, 241, HASHED_BYTES_MAX - 1])
def test_the_checksum_is_that_of_one_call(pieces, excess):
    data = random.Random(excess).randbytes(pieces * HASHED_BYTES_MAX + excess)
    block = resident(pa.py_buffer(data), 1, 0)
    assert (block.checksum, block.load().to_pybytes()) == (xxh3_64_intdigest(data), data)


def test_no_other_thread_runs_while_a_block_is_verified():
    block, stop, turns = resident(pa.py_buffer(bytes(64 * MIB)), 1, 0), Event(), []

    def take_turns():
        while not stop.is_set():
            turns.append(None)
            time.sleep(0.00001)

    def turns_during_load():
        before = len(turns)
        block.load()
        return len(turns) - before

    thread = Thread(target=take_turns)
    sys.setswitchinterval(60)  # no thread is preempted
    try:
        thread.start()
        # A thread that was already waiting, with the former interval, can preempt one attempt.
        assert min(turns_during_load() for _ in range(3)) == 0
    finally:
        sys.setswitchinterval(DEFAULT_INTERVAL_S)
        stop.set()
        thread.join()
