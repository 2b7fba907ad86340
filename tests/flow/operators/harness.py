"""Shorthands for operator tests. Times are seconds since 1970."""

from datetime import UTC, datetime

import pyarrow as pa

from laminar import flow

LEFT, RIGHT = flow.files("left"), flow.files("right")
OUT, LATE = flow.parquet("out"), flow.parquet("late")

# With this lateness, only advance_watermark() moves the watermark.
TIMED, OTHER = (flow.read(it).event_time("at", lateness=1e10).key_by("key") for it in (LEFT, RIGHT))


def at(seconds):
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)


def rows(*pairs, **columns):
    times = pa.array([at(seconds) for _, seconds in pairs], pa.timestamp("us"))
    return pa.record_batch({"key": [key for key, _ in pairs], "at": times, **columns})


def start(stream, **options):
    return flow.JobTester(stream.write(OUT), **options)


def tuples(test, sink=None):
    def plain(value):
        if isinstance(value, datetime):
            return value.replace(tzinfo=value.tzinfo or UTC).timestamp()
        return value

    return [tuple(map(plain, row.values())) for row in test.output(sink).to_pylist()]


def outputs(job, batches):
    test = flow.JobTester(job)
    for batch in batches:
        test.send(batch)
    return test.output().to_pylist()
