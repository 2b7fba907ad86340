from dataclasses import replace

import pytest

from laminar.admin.overview import (
    BARS_MAX,
    HISTORY_MAX,
    WORKERS_MAX,
    Activity,
    Figure,
    Headline,
    Recorder,
    Wait,
    WorkerRow,
)


def activity(seconds, *, rows=0, names="abc", **more):
    workers = tuple(WorkerRow(name, "reading") for name in names)
    totals = (Figure("rows read", rows, "rows"),)
    return Activity(Headline("a run", "shuffling", seconds), totals, workers, **more)


def last(*activities):
    """The overview of the last one."""
    recorder = Recorder()
    return [recorder.add(each) for each in activities][-1]


def test_rate_covers_the_last_seconds():
    found = last(*(activity(t, rows=1000 * max(0, t - 20)) for t in range(31)))
    (series,) = found.series
    assert (series.total.value, series.rate) == (10_000, 1000)
    assert series.rates == (0.0,) * 20 + (1000.0,) * 10
    assert found.times == tuple(range(31))


def test_finished_run_reports_averages():
    *before, end = (activity(t, rows=100 * t, waited_s={("a", "b"): t / 2}) for t in range(9))
    ended = replace(end, headline=replace(end.headline, seconds=80, ended=True))
    found = last(*before, ended)
    assert (found.series[0].rate, found.waits) == (10, (Wait("a", "b", 0.05),))


def test_counter_reset_gives_no_negative_rate():
    found = last(activity(0, rows=500), activity(1, rows=3))
    assert (found.series[0].rate, found.series[0].rates) == (0, (0,))


@pytest.mark.slow
def test_history_is_downsampled():
    recorder = Recorder()
    for second in range(10_000):
        found = recorder.add(activity(second, rows=second * 7))
        assert len(found.times) <= HISTORY_MAX
    assert found.times[0] == 0
    assert found.times[-1] > 9_800
    assert set(found.series[0].rates) == {7.0}
    assert len(found.times) > HISTORY_MAX / 2 - 2


def test_waits_are_shares_of_the_last_seconds():
    before = {("a", "b"): 100.0, ("b", "a"): 3.0}
    found = last(
        activity(0, waited_s=before),
        activity(4, waited_s={("a", "b"): 103.0, ("b", "a"): 3.0, ("c", "b"): 90.0}),
    )
    assert found.waits == (Wait("c", "b", 1.0), Wait("a", "b", 0.75))
    assert found.findings == ("b (reading) is the bottleneck: c, a wait for it 100% of the time",)


@pytest.mark.parametrize(
    ("waits", "slowest"),
    [
        ({("a", "b"): 0.9, ("b", "c"): 0.6}, "c (reading) is the bottleneck: b waits"),
        ({("a", "b"): 0.9, ("b", "a"): 0.8}, "backpressure on all workers"),
        ({("a", "b"): 0.9, ("b", "a"): 0.1}, "b (reading) is the bottleneck: a waits"),
        ({("a", "b"): 0.1}, None),
    ],
)
def test_bottleneck_is_the_end_of_the_wait_chain(waits, slowest):
    found = last(activity(0), activity(1, waited_s=waits)).findings
    assert len(found) == (slowest is not None)
    assert all(finding.startswith(slowest) for finding in found)


def test_skewed_partition_is_reported():
    rows = [1000] * 300
    assert last(activity(0, partition_rows=rows)).findings == ()
    rows[177] = 9000
    found = last(activity(0, partition_rows=rows))
    assert found.findings[0].startswith("partition 177 has 3% of all rows, 8.8 times the average")
    assert (found.partitions.count, found.partitions.largest) == (300, 177)
    assert len(found.partitions.bars) == BARS_MAX
    assert max(found.partitions.bars) == 9000


def test_skew_is_not_reported_for_few_rows():
    assert last(activity(0, partition_rows=[1, 0, 9, 0])).findings == ()
    assert last(activity(0, partition_rows=[0, 0])).partitions is None


def test_truncated_worker_list_keeps_the_bottleneck():
    names = [f"w{number}" for number in range(1000)]
    found = last(activity(0, names=names), activity(1, names=names, waited_s={("w1", "w999"): 1.0}))
    assert len(found.workers) == WORKERS_MAX
    assert found.workers_hidden == 1000 - WORKERS_MAX
    assert (found.workers[0].name, found.workers[-1].name) == ("w0", "w999")
