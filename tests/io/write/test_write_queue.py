import threading

import anyio
import anyio.to_thread
import pyarrow as pa
import pytest
from anyio.lowlevel import checkpoint

from laminar.arrow.buffer.row_buffer import Run
from laminar.errors import OutputError
from laminar.io.write.write_queue import PREFETCHED_OUTPUTS, Flusher
from laminar.support.error_groups import root_cause


class RecordingFile:
    def __init__(self, gate=None):
        self.rows = []
        self.closed = False
        self.last = False
        self.gate = gate
        self.prefetches = 0

    def prefetch(self):
        self.prefetches += not self.closed

    def write(self, rows, *, last):
        if self.gate is not None:
            assert self.gate.wait(10)
        assert not self.last
        self.last = last
        self.rows += rows["x"].to_pylist()

    def close(self):
        self.closed = True
        return 10


def rows(*values):
    batch = pa.record_batch({"x": list(values)})
    return [Run(0, batch, 0, len(values), batch.nbytes)]


async def test_everything_is_written_in_order_and_every_file_closed():
    files = {number: RecordingFile() for number in range(3)}
    flusher = Flusher(files.__getitem__, threads=2)
    async with anyio.create_task_group() as tasks:
        flusher.start(tasks)
        await flusher.write({0: rows(1, 2), 1: rows(5)})
        await flusher.write({0: rows(3)}, last=True, close=True)
        taken = await flusher.take_outputs()
        assert [file.closed for file in files.values()] == [True, False, False]
        sizes = await flusher.close(taken)
        await flusher.write({2: rows(7)})
        others = await flusher.take_outputs()
        tasks.cancel_scope.cancel()
    assert [files[i].rows for i in range(3)] == [[1, 2, 3], [5], [7]]
    assert [files[i].closed for i in range(3)] == [True, True, False]
    assert flusher.rows_written == 5
    assert taken == {0: files[0], 1: files[1]}
    assert sizes == {0: 10, 1: 10}
    assert others == {2: files[2]}


async def test_a_second_generation_waits_for_the_first():
    gate = threading.Event()
    file = RecordingFile(gate)
    flusher = Flusher(lambda _: file, threads=2)
    async with anyio.create_task_group() as tasks:
        flusher.start(tasks)
        await flusher.write({0: rows(1)})
        with anyio.move_on_after(0.05) as waiting:
            await flusher.write({0: rows(2)})
        assert waiting.cancelled_caught
        gate.set()
        await flusher.write({0: rows(3)}, last=True)
        await flusher.take_outputs()
        tasks.cancel_scope.cancel()
    assert file.rows == [1, 3]


async def test_threads_count_as_idle_when_the_generation_has_no_work_for_them():
    gates = [threading.Event(), threading.Event()]
    flusher, idle = Flusher(lambda number: RecordingFile(gates[number]), threads=3), []
    reached = {count: anyio.Event() for count in (1, 2, 3)}

    async def wait_for(count):
        await flusher.wait_for_threads(count)
        idle.append((count, flusher.rows_written))
        reached[count].set()

    async with anyio.create_task_group() as tasks:
        flusher.start(tasks)
        await flusher.write({0: rows(1), 1: rows(2)})
        await anyio.wait_all_tasks_blocked()
        for count in reached:
            tasks.start_soon(wait_for, count)
        await reached[1].wait()
        await anyio.wait_all_tasks_blocked()
        for count, gate in enumerate(gates, 2):
            gate.set()
            await reached[count].wait()
        tasks.cancel_scope.cancel()
    assert idle == [(1, 0), (2, 1), (3, 2)]


async def test_outputs_are_prefetched_a_bounded_distance_before_they_are_closed():
    ahead = []

    class Counting(RecordingFile):
        def close(self):
            assert self.prefetches == 1
            ahead.append(sum(file.prefetches and not file.closed for file in files))
            return super().close()

    files = [Counting() for _ in range(50)]
    flusher = Flusher(files.__getitem__, threads=1)
    async with anyio.create_task_group() as tasks:
        flusher.start(tasks)
        await flusher.write({number: rows(number) for number in range(50)}, last=True, close=True)
        await flusher.wait_idle()
        tasks.cancel_scope.cancel()
    assert len(ahead) == 50
    assert max(ahead) == PREFETCHED_OUTPUTS + 1


async def test_a_write_error_fails_the_task_group():
    class Failing(RecordingFile):
        def write(self, rows, *, last):
            raise OutputError("cannot write")

    flusher = Flusher(lambda _: Failing(), threads=1)

    async def run():
        async with anyio.create_task_group() as tasks:
            flusher.start(tasks)
            await flusher.write({0: rows(1)})
            await anyio.sleep_forever()

    with pytest.raises(ExceptionGroup) as group:
        await run()
    assert group.group_contains(OutputError, match="cannot write")


@pytest.mark.parametrize("steps", range(6))
async def test_a_full_disk_is_the_root_cause_despite_follow_up_errors(monkeypatch, steps):
    """Also if a producer submits more rows just as the writer fails."""

    async def at_once(call, **_):
        await checkpoint()
        return call()

    monkeypatch.setattr(anyio.to_thread, "run_sync", at_once)

    class Full(RecordingFile):
        def write(self, rows, *, last):
            raise OutputError("No space left on device")

    flusher = Flusher(lambda _: Full(), 1)

    async def collect():
        await flusher.write({0: rows(1)})
        for _ in range(steps):
            await checkpoint()
        await flusher.write({1: rows(1)})

    async def work():
        async with anyio.create_task_group() as tasks:
            flusher.start(tasks)
            tasks.start_soon(collect)

    with pytest.raises(ExceptionGroup) as failed:
        await work()
    assert str(root_cause(failed.value)) == "No space left on device"
