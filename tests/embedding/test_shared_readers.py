"""Threads that share a reader get each row once between them, or an error."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pyarrow as pa
import pyarrow.dataset as ds
import pytest

from laminar import ClosedError, InputError
from laminar.arrow.readers import RepeatableReader, reader_of
from laminar.io.read.used_readers import tracked_input, tracked_reader
from tests.embedding.programs import FORKING, output_of
from tests.embedding.signals import INTERRUPTS, interrupt, interrupted_by
from tests.embedding.threads import READS, in_threads, keys_of, wait_until_inside

ROWS = pa.table({"k": range(100)})
KEYS = list(range(100))


class Source:
    """Batches whose generator stops before its second batch, until the test resumes it."""

    def __init__(self, error=None):
        self.is_paused, self.may_resume = threading.Event(), threading.Event()
        self._error = error

    def batches(self):
        first, *others = ROWS.to_batches(10)
        yield first
        self.is_paused.set()
        assert self.may_resume.wait(60)
        if self._error:
            raise self._error
        yield from others


def repeatable(source):
    return RepeatableReader(ROWS.schema, source.batches, ClosedError)


READERS = {
    "repeatable": repeatable,
    "partition": lambda source: reader_of(ROWS.schema, source.batches()),
    "result": lambda source: tracked_reader(ROWS.schema, source.batches()),
}


def contend(source, first, second):
    """Run ``first`` until it pauses in ``source``, then ``second`` until it waits or ends."""
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:
        try:
            holder = one.submit(first)
            assert source.is_paused.wait(60)
            thread = other.submit(threading.current_thread).result()
            waiter = other.submit(second)
            wait_until_inside(thread, "_wait_for_lock", unless=waiter.done)
        finally:
            source.may_resume.set()
    return holder, waiter


@pytest.mark.parametrize("first", READS)
@pytest.mark.parametrize("second", ["iterate", "steps", "cast"])
@pytest.mark.parametrize("kind", READERS)
def test_a_second_thread_waits_and_both_end_normally(kind, first, second):
    reader = READERS[kind](source := Source())
    results = contend(source, lambda: READS[first](reader), lambda: READS[second](reader))
    assert keys_of(result.result() for result in results) == KEYS


@pytest.mark.parametrize("kind", READERS)
def test_a_failure_reaches_every_thread(kind):
    reader = READERS[kind](source := Source(InputError("the disk is gone")))
    for result in contend(source, lambda: list(reader), lambda: list(reader)):
        with pytest.raises(InputError, match="the disk is gone"):
            result.result()


def test_a_second_read_all_is_refused_until_the_first_has_ended():
    reader = repeatable(source := Source())
    first, second = contend(source, reader.read_all, reader.read_all)
    assert first.result() == ROWS
    with pytest.raises(ClosedError, match="another thread"):
        second.result()
    assert in_threads(lambda _: reader.read_all()) == [ROWS] * 4


def test_a_second_native_scan_is_refused():
    reader = repeatable(source := Source())

    def scan():
        return ds.Scanner.from_batches(reader).to_table()

    first, second = contend(source, scan, scan)
    assert first.result() == ROWS
    with pytest.raises(ClosedError, match="another thread"):
        second.result()


def test_each_exported_stream_has_all_remaining_rows():
    (source := Source()).may_resume.set()
    reader = repeatable(source)
    next(reader)
    assert in_threads(lambda _: pa.table(reader)) == [ROWS.slice(10)] * 4


@pytest.mark.parametrize("first", READS)
@pytest.mark.parametrize("second", ["iterate", "steps", "cast"])
def test_an_iteration_that_begins_after_the_end_is_refused_in_any_thread(first, second):
    (source := Source()).may_resume.set()
    reader = repeatable(source)
    READS[first](reader)
    with pytest.raises(ClosedError, match="only once"):
        READS[second](reader)
    with pytest.raises(ClosedError, match="only once"):
        in_threads(lambda _: READS[second](reader))


def test_a_thread_that_comes_late_to_a_shared_iterator_ends_normally():
    (source := Source()).may_resume.set()
    batches = iter(repeatable(source))
    assert keys_of([list(batches), *in_threads(lambda _: list(batches))]) == KEYS


@pytest.mark.parametrize("make_error", INTERRUPTS)
@pytest.mark.parametrize("kind", READERS)
def test_an_interrupt_ends_the_wait_for_another_thread_and_fails_the_reader(kind, make_error):
    reader = READERS[kind](source := Source())
    has_ended = threading.Event()

    def interrupt_the_wait():
        wait_until_inside(threading.main_thread(), "_wait_for_lock", unless=has_ended.is_set)
        interrupt()

    with ThreadPoolExecutor(2) as threads:
        holder = threads.submit(list, reader)
        assert source.is_paused.wait(60)
        try:
            with interrupted_by(make_error()):
                threads.submit(interrupt_the_wait)
                reader.read_all()
        finally:
            has_ended.set()
            source.may_resume.set()
    assert holder.exception() is not None


def test_two_calls_cannot_divide_one_input_between_them():
    reader = tracked_reader(ROWS.schema, (source := Source()).batches())
    one, other, late = (tracked_input(reader) for _ in range(3))
    first, second = contend(source, one.read_all, other.read_all)
    assert first.result() == ROWS
    with pytest.raises(InputError, match="another call is reading"):
        second.result()
    with pytest.raises(InputError, match="already read"):
        late.read_all()


FORK_DURING_A_READ = f"""{FORKING}
import threading
from laminar.arrow.readers import reader_of

is_paused, may_resume = threading.Event(), threading.Event()

def batches():
    is_paused.set()
    may_resume.wait()
    yield from ROWS.to_batches()

busy, idle = reader_of(ROWS.schema, batches()), reader_of(ROWS.schema, iter(ROWS.to_batches()))
thread = threading.Thread(target=lambda: print(len(busy.read_all())))
thread.start()
is_paused.wait()
if fork():
    assert_refused(read=busy.read_all, again=busy.read_all)
    assert idle.read_all() == ROWS
    os._exit(0)
may_resume.set()
"""


@pytest.mark.slow
def test_a_child_does_not_wait_for_a_thread_of_its_parent(tmp_path):
    assert output_of(FORK_DURING_A_READ, tmp_path) == ["1000"]


@pytest.mark.parametrize(
    "wrap",
    [
        iter,
        lambda rows: rows.cast(rows.schema),
        lambda rows: pa.RecordBatchReader.from_batches(rows.schema, rows),
    ],
)
def test_an_iterator_that_is_first_used_after_the_end_is_refused(wrap):
    reader = RepeatableReader(ROWS.schema, lambda: iter(ROWS.to_batches()), ClosedError)
    late = wrap(reader)
    assert reader.read_all() == ROWS
    with pytest.raises(ClosedError, match="already read to its end"):
        list(late)
