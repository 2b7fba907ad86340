"""How long rows take through an exchange: under load, and in a quiet one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from statistics import fmean, median

from benchmarks.contest import Contest, Contestant, Sample, Trial
from benchmarks.errors import ChildError
from benchmarks.exchange import mesh
from benchmarks.exchange.inputs import INTEGERS, Input
from benchmarks.exchange.mesh import ASYNC, BLOCKING
from benchmarks.settings import Settings
from benchmarks.stats import percentile

ROWS = Input(INTEGERS, 1024)
LOADS = {"a tenth": 0.1, "nine tenths": 0.9}
FULL_RATE_PASSES = 2
SECONDS, SECONDS_QUICK = 3.0, 0.2

LONE_ROWS = Input(INTEGERS, 100, mib=1)
LONE_INTERVAL_SECONDS = 0.02
LONE_MESSAGES, LONE_MESSAGES_QUICK = 75, 5

METHOD = f"""\
Four processes exchange integers in batches of {ROWS.batch_rows:,} rows. Each trial first measures
the full rate, and then sends for {SECONDS:g} s on a fixed schedule, at a share of that rate. A row
is timed from the call of `send` until another process's iteration yields it; local rows are left
out. The percentiles are those of evenly spaced samples of the rows.

The time *from the schedule* starts when the batch was due. It also counts a sender that is late,
because it was blocked, had no core, or overslept: asyncio's timers round up to a millisecond."""


def contests(settings: Settings) -> Iterator[Contest]:
    """One for each load."""
    for words, share in LOADS.items():
        groups = [
            [Contestant(name, partial(loaded_trials, settings, name, share), ours=True)]
            for name in (ASYNC, BLOCKING)
        ]
        yield Contest(f"Rows at {words} of the full rate", "ms, p50", False, groups)


@contextmanager
def loaded_trials(settings: Settings, name: str, share: float) -> Iterator[Trial]:
    """Each trial sends as fast as it can, and then at ``share`` of that rate."""
    seconds = SECONDS_QUICK if settings.quick else SECONDS

    def trial() -> Sample:
        batches = FULL_RATE_PASSES * nodes.batches
        full = nodes.run(batches, interval_s=0.0)
        interval_s = full.seconds / batches / share
        paced = nodes.run(max(1, round(seconds / interval_s)), interval_s=interval_s)
        called, due = (
            [ms for report in paced.reports for ms in report[since]] for since in ("called", "due")
        )
        notes = {
            "ms, p99": percentile(called, 99),
            "ms from the schedule, p50": median(due),
            "ms from the schedule, p99": percentile(due, 99),
            "M rows/s, full rate": full.rows / full.seconds / 1e6,
            "M rows/s, reached": paced.rows / (paced.seconds - mesh.LEAD_SECONDS) / 1e6,
        }
        return Sample(median(called), notes)

    with mesh.connected(settings, name, ROWS) as nodes:
        yield trial


@contextmanager
def quiet_trials(
    settings: Settings, name: str, *, barriers: bool, busy: bool, inside: Sequence[str] = ()
) -> Iterator[Trial]:
    """The milliseconds of a lone batch or barrier between two processes; one may be ``busy``."""
    messages = LONE_MESSAGES_QUICK if settings.quick else LONE_MESSAGES

    def batch_trial() -> Sample:
        reports = nodes.run(messages, interval_s=LONE_INTERVAL_SECONDS).reports
        # The directions differ beside a busy thread, and a median of both would jump between them.
        return Sample(fmean(median(report["called"]) for report in reports))

    def barrier_trial() -> Sample:
        reports = nodes.run(0, interval_s=LONE_INTERVAL_SECONDS, lone_barriers=messages).reports
        if any(len(report["aligned"]) != messages for report in reports):
            raise ChildError(f"not all of {messages} barriers were aligned")
        sent, aligned = (map(max, *(it[at] for it in reports)) for at in ("barriers", "aligned"))
        return Sample(1000 * median(end - start for start, end in zip(sent, aligned, strict=True)))

    options = {"processes": 2, "inside": inside, "busy_node": mesh.node_ids()[0] if busy else None}
    with mesh.connected(settings, name, LONE_ROWS, **options) as nodes:
        yield barrier_trial if barriers else batch_trial
