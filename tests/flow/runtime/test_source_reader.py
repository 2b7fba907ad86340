"""Positions and watermarks of sources: resuming, idleness, future timestamps and pausing."""

import pyarrow as pa
import pyarrow.compute as pc
import pytest

from laminar import flow
from laminar.errors import InputError
from laminar.flow.connectors.sources import Backlog, Batches
from laminar.flow.execution_plan import make_plan
from laminar.flow.kafka.topic_source import Topic
from laminar.flow.operators.times import BEGIN_OF_TIME, END_OF_TIME
from laminar.flow.runtime import source_reader, watermarks
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.source_reader import SourceReader, initial_reports
from tests.flow.operators.harness import LEFT, OUT, RIGHT, at, rows, start, tuples

S = 1_000_000
NOW, FUTURE = 1000, 2_000_000_000


class Worker:
    """The readers of one worker, and the positions that a checkpoint would hold."""

    def __init__(self, stream, positions=(), worker=0, workers=1):
        plan = make_plan(stream.write(OUT))
        plan.submitted_us = NOW * S
        self.positions = dict(positions)
        saved, reports = SavedPositions(plan, dict(positions)), initial_reports(plan, workers)
        self.reports = reports
        self.restored = saved.watermarks
        self.readers = [
            SourceReader(plan, s, saved, reports, worker, workers) for s in plan.sources
        ]
        for reader in self.readers:
            self.positions |= reader.start().positions

    def read(self, *seconds, split="0", source=0, batch=None):
        """Returns the watermark."""
        batch = rows(*(("a", second) for second in seconds)) if batch is None else batch
        self.positions |= self.readers[source].take((split, 1, batch), NOW * S, 0).positions
        return self.readers[source].sent[str(source)]


def timed(splits=1, **options):
    return flow.read(flow.batches(iter, splits=splits)).event_time("at", **options)


def counts(stream, late=None):
    return stream.key_by("key").window(10, late=late).aggregate(n="count")


def test_the_watermark_is_the_latest_time_minus_the_lateness():
    worker = Worker(timed(lateness=1))
    assert [worker.read(3, 1), worker.read(2), worker.read(9, None)] == [2 * S, 2 * S, 8 * S]


def test_a_watermark_deferred_in_a_backlog_is_not_checkpointed_until_it_is_sent(monkeypatch):
    monkeypatch.setattr(source_reader, "BACKLOG_ROWS", 2)
    worker = Worker(timed())
    assert [worker.read(1), worker.read(2, 3)] == [S, S]
    assert Worker(timed(), worker.positions).restored == {"0": S}
    assert worker.readers[0].take(None, NOW * S, 0).watermarks == {"0": 3 * S}


def test_an_unplanned_split_is_refused_unless_the_source_can_grow():
    with pytest.raises(InputError, match="unplanned split '7'"):
        Worker(timed()).read(1, split="7")


def test_the_slowest_split_holds_the_watermark():
    worker = Worker(timed(2))
    assert [worker.read(100), worker.read(1, split="1")] == [BEGIN_OF_TIME, S]


@pytest.mark.parametrize("splits", [1, 2])
def test_the_watermark_does_not_go_back_on_resume_even_with_a_new_split(splits):
    before = Worker(timed())
    before.read(9)
    after = Worker(timed(splits), before.positions)
    assert after.restored == {"0": 9 * S}
    assert after.read(5) == 9 * S


@pytest.mark.parametrize(("partitions", "watermark"), [(1, 9 * S), (2, BEGIN_OF_TIME)])
def test_an_old_checkpoint_distinguishes_added_and_empty_partitions(partitions, watermark):
    topic = Topic("unused", "t", True, {}, {"0": 1, "1": 0}).resumed(["t", partitions])
    stream = flow.read(topic).event_time("at")
    resumed = Worker(stream, {"0/0": {"at": 1, "time": 9 * S}})
    assert resumed.restored == Worker(stream, resumed.positions).restored == {"0": watermark}


def test_a_partition_that_had_ended_holds_the_watermark_for_its_new_messages():
    stream = flow.read(Topic("unused", "t", True, {}, {"0": 9, "1": 9})).event_time("at")
    ended, slow = (Worker(stream, worker=n, workers=2) for n in range(2))
    slow.read(3, split="1")
    positions = slow.positions | ended.readers[0].advance_to(END_OF_TIME).positions
    assert Worker(stream, positions, 0, 2).read(20) == 20 * S


def test_a_split_that_appears_is_resumed_by_the_worker_of_its_parent():
    class Growing(Batches):
        def parent(self, split):
            return "1"

        def describe(self, split):
            return split

    stream = flow.read(Growing(iter, 2)).event_time("at")
    before = Worker(stream)
    before.read(split="new")
    before.read(9)
    assert [before.read(9, split="1"), before.read(4, split="new")] == [BEGIN_OF_TIME, 4 * S]
    shares = [Worker(stream, before.positions, n, 2).readers[0].positions for n in range(2)]
    assert shares == [{"0": 1}, {"1": 1, "new": 1}]


def test_a_filter_that_keeps_nothing_still_advances_the_position():
    worker = Worker(flow.read(flow.batches(iter)).filter(lambda batch: [False]))
    worker.read(1)
    assert worker.positions["0/0"] == {"at": 1}


@pytest.mark.parametrize(("unit", "ticks"), [("s", 1), ("ms", 1000), ("ns", 10**9)])
def test_every_timestamp_unit_is_supported(unit, ticks):
    batch = pa.record_batch({"at": pa.array([3 * ticks], pa.timestamp(unit))})
    assert Worker(timed()).read(batch=batch) == 3 * S


@pytest.mark.parametrize(
    ("kind", "reason"),
    [(pa.int64(), "int64, not a timestamp"), (pa.timestamp("s"), "out of range")],
)
def test_an_invalid_event_time_is_refused(kind, reason):
    with pytest.raises(InputError, match=reason):
        Worker(timed()).read(batch=pa.record_batch({"at": pa.array([10**18], kind)}))


@pytest.mark.parametrize("workers", [1, 2, 3])
def test_an_idle_split_stops_holding_the_watermark_until_it_has_rows_again(workers):
    test = start(counts(timed(idle_timeout=30), "drop"), splits=2, workers=workers)
    test.advance_clock(29)
    test.send(rows(("a", 1), ("a", 15)))
    assert tuples(test) == []
    test.advance_clock(1)
    assert tuples(test) == [("a", 0, 1)]
    test.restart()
    test.send(rows(("a", 2), ("a", 16)), split=1)
    test.send(rows(("a", 50)))
    assert (tuples(test), test.late_rows) == ([("a", 0, 1)], 1)
    test.advance_clock(30)  # all splits are idle
    assert tuples(test) == [("a", 0, 1), ("a", 10, 2)]


def test_a_split_with_a_backlog_is_not_idle_while_others_are_read():
    (reader,) = Worker(timed(2, idle_timeout=5)).readers

    def watermark(item, elapsed_s):
        reader.take(item, NOW * S, elapsed_s * S)
        return reader.sent["0"]

    watermark(Backlog("1", 1, rows(("a", 3))), 0)
    assert watermark(("0", 1, rows(("a", 100))), 60) == 3 * S
    assert watermark(("1", 1, rows()), 4) == 3 * S
    assert watermark(("0", 2, rows(("a", 101))), 1) == 101 * S


def test_a_backlog_that_is_filtered_out_does_not_keep_its_split_active():
    stream = flow.read(flow.batches(iter, splits=2)).filter(pc.field("key") == "a")
    (reader,) = Worker(stream.event_time("at", idle_timeout=5)).readers
    reader.take(Backlog("1", 1, rows(("b", 1))), NOW * S, 0)
    reader.take(Backlog("1", 2, rows(("b", 2))), NOW * S, 5 * S)
    assert reader.take(("0", 1, rows(("a", 9))), NOW * S, 0).watermarks == {"0": 9 * S}


def test_an_idle_source_follows_the_other_input():
    left, right = (flow.read(it).event_time("at", idle_timeout=5) for it in (LEFT, RIGHT))
    test = start(counts(left.union(right)))
    test.advance_clock(5)
    test.send(rows(("a", 1), ("a", 15)), LEFT)
    assert tuples(test) == [("a", 0, 1)]


@pytest.mark.parametrize("workers", [1, 3])
def test_the_split_that_holds_the_watermark_is_named_once(workers, caplog):
    test = start(counts(timed()), splits=3, workers=workers)
    for split, second in enumerate([50, 5, 20]):
        test.send(rows(("a", second)), split=split)
    test.advance_clock(19)
    assert caplog.messages == []
    test.advance_clock(1)
    test.advance_clock(60)
    (message,) = caplog.messages
    assert "held back by split '1' of source 0" in message


def test_by_default_a_timestamp_over_a_day_ahead_closes_no_window(caplog):
    test = start(counts(timed()), now=at(NOW))
    test.send(rows(("a", FUTURE)))
    test.send(rows(("a", 1), ("a", 2)))
    assert "future timestamp 2033-05-18T03:33:20Z" in caplog.text
    test.send(rows(("a", NOW + 14 * 3600)))  # the local time of a zone in the east
    assert tuples(test) == [("a", 0, 2)]


def test_a_topic_that_is_read_to_its_end_has_no_late_rows():
    topic = flow.read(Topic("unused", "t", False, {}, {"0": 9}))
    assert Worker(counts(topic.event_time("at", lateness=5))).read(100) == BEGIN_OF_TIME


@pytest.mark.parametrize("is_running", [False, True])
def test_a_new_partition_fails_a_step_that_follows_the_order_of_offsets(is_running):
    def read_new_partition(stream_of, positions=()):
        ends = {"0": 1} if is_running else {"0": 1, "1": 1}
        topic = Topic("unused", "t", True, {}, ends).resumed(["t", 1])
        worker = Worker(stream_of(flow.read(topic)).key_by("key").deduplicate(), positions)
        worker.read(1, split="1")
        return worker.positions

    with pytest.raises(InputError, match=r"partition 1 of topic 't' is new.*event_time\(\)"):
        read_new_partition(lambda stream: stream)
    read_new_partition(lambda stream: stream.event_time("at"))
    accepted = read_new_partition(flow.Stream.any_order)
    assert read_new_partition(lambda stream: stream, accepted)["0/1"] == {"at": 1}


def test_max_future_keeps_the_row_but_ignores_its_time():
    test = start(counts(timed(max_future=60)), now=at(NOW))
    test.send(rows(("a", 1), ("a", FUTURE)))
    test.send(rows(("a", 2)))
    test.finish()
    assert tuples(test) == [("a", 0, 2), ("a", FUTURE, 1)]


def test_max_future_resets_a_checkpointed_watermark_once(caplog):
    broken = Worker(timed(max_future=FUTURE))
    broken.read(FUTURE)
    old_format = {"0/0": broken.positions["0/0"]}
    for positions in (broken.positions, old_format):
        assert Worker(timed(), positions).restored == {"0": FUTURE * S}
        fixed = Worker(timed(max_future=60), positions)
        assert Worker(timed(max_future=60), fixed.positions).read(7) == fixed.read(7) == 7 * S
    assert caplog.text.count("reset the watermark of 'at'") == 2


def test_a_reset_keeps_the_watermark_that_another_source_held():
    broken = Worker(counts(timed(max_future=FUTURE).union(timed())))
    broken.read(FUTURE)
    broken.read(30, source=1)
    fixed = Worker(counts(timed(max_future=60).union(timed())), broken.positions)
    assert fixed.restored == {"0": 30 * S, "1": 30 * S}


def test_a_source_that_runs_ahead_is_paused_while_the_other_advances(monkeypatch):
    monkeypatch.setattr(watermarks, "AHEAD_ROWS_MAX", 3)
    worker = Worker(timed().key_by("key").join(timed(lateness=500).key_by("key"), within=1))
    fast, slow = worker.readers
    worker.read(10, 20)
    assert not fast.should_pause()
    worker.read(30, 40)
    worker.read(1, 2, 3, 4, source=1)
    assert (fast.should_pause(), slow.should_pause()) == (True, False)
    worker.read(20, source=1)
    assert not fast.should_pause()
    worker.read(50)
    assert fast.should_pause()
    slow.take(None, NOW * S, watermarks.STALLED_US)
    assert not fast.should_pause()


def test_no_watermark_is_deferred_before_a_pause(monkeypatch):
    monkeypatch.setattr(watermarks, "AHEAD_ROWS_MAX", 3)
    monkeypatch.setattr(source_reader, "BACKLOG_ROWS", 2)
    worker = Worker(timed().key_by("key").join(timed().key_by("key"), within=1))
    worker.read(1, source=1)
    assert [worker.read(10, 20), worker.read(30, 40)] == [BEGIN_OF_TIME, 40 * S]
    assert worker.readers[0].should_pause()


@pytest.mark.parametrize("ordered", [False, True])
def test_a_worker_that_runs_ahead_is_paused_if_its_rows_wait_for_the_others(ordered, monkeypatch):
    monkeypatch.setattr(watermarks, "AHEAD_ROWS_MAX", 3)
    stream = timed(2).key_by("key").deduplicate() if ordered else counts(timed(2))
    worker = Worker(stream, workers=2)
    worker.reports["0"][1] = watermarks.Report(5 * S)
    worker.read(10, 20, 30, 40)
    assert worker.readers[0].should_pause() == ordered
    worker.reports["0"][1] = watermarks.Report(40 * S)
    assert not worker.readers[0].should_pause()
    worker.read(50, 60, 70)
    worker.reports["0"][1] = watermarks.Report(40 * S, advancing=False)
    assert not worker.readers[0].should_pause()
