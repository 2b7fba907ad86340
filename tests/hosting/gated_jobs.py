"""Jobs whose tasks wait at a gate, so that a test decides what happens while they run."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import datafusion
import pyarrow as pa
import pyarrow.parquet as pq

import laminar
from tests.hosting.running_clusters import wait_for

ROWS, KEYS = 20_000, 100
TOTALS = [{"k": k, "total": sum(range(k, ROWS, KEYS))} for k in range(KEYS)]


class GatedJobs:
    """Each job sums ``id`` by key. Its tasks wait after the shuffle, whose output can be lost."""

    def __init__(self, folder):
        self.inputs, self.out = {"t": folder / "t.parquet"}, folder / "out"
        self.snapshots = []
        self._gate = folder / "gate"
        self._gate.mkdir()
        rows = pa.table({"id": range(ROWS), "k": [n % KEYS for n in range(ROWS)]})
        pq.write_table(rows, self.inputs["t"], row_group_size=ROWS // 8)

    def _waiter(self):
        gate = self._gate  # a closure is sent by value, so workers need not import the tests

        def wait(value):
            (ticket := gate / str(os.getpid())).touch()
            while ticket.exists() and not (gate / "open").exists():
                time.sleep(0.01)
            return value

        return wait

    def sql(self, context=laminar, key="k", **options):
        gate = datafusion.udf(self._waiter(), [pa.int64()], pa.int64(), "immutable", "gate")
        query = f"select {key} k, gate(sum(id)) total from t group by 1"
        return context.sql(query, self.inputs, udfs=[gate], **self._options(options))

    def map(self, context=laminar, **options):
        wait = self._waiter()

        def totals(t):
            sums = wait(t.read_all()).group_by("k").aggregate([("id", "sum")])
            return sums.rename_columns({"id_sum": "total"})

        return context.map_partitions(totals, self.inputs, by="k", **self._options(options))

    def _options(self, given):
        return {"out": self.out, "partitions": 12, "on_progress": self.snapshots.append, **given}

    @contextmanager
    def running(self, kind, *arguments, **options):
        """Yields the future of the job's summary; the gate opens at the end of the block."""
        with ThreadPoolExecutor(1) as thread:
            self._job = thread.submit(getattr(self, kind), *arguments, **options)
            try:
                yield self._job
            finally:
                self.open()
        self._job.result()

    def open(self):
        (self._gate / "open").touch()

    def wait_for(self, condition):
        def holds():
            assert not self._job.done(), self._job.result()
            return condition()

        return wait_for(holds)

    def waiting(self, count):
        """Wait until so many live workers are at the gate; returns their pids."""

        def found():
            live = set(self.snapshots[-1].pids) if self.snapshots else set()
            pids = sorted(live & {int(ticket.name) for ticket in self._gate.iterdir()})
            return len(pids) >= count and pids

        return self.wait_for(found)

    def let_pass(self, pid):
        (self._gate / str(pid)).unlink()

    def advance(self, count):
        """Let so many workers pass once, and wait until they are at the gate again."""
        for pid in self.waiting(count):
            self.let_pass(pid)
        return self.waiting(count)

    def wait_until_lost(self, pid):
        self.wait_for(lambda: pid not in self.snapshots[-1].pids)

    def wait_until_shown(self, text):
        self.wait_for(lambda: any(text in line for it in self.snapshots[-1:] for line in it.losses))

    def result(self):
        return pq.read_table(self.out).sort_by("k").to_pylist()
